//! Typed queries over one consistent view, for the services. Every list is paged and decodes only what it returns.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use roost_raft::kv::Read;

use super::access::AccessView;
use super::broadcast::BroadcastView;
use super::garbage::GarbageView;
use super::import::ImportView;
use super::segment::SegmentView;
use super::tables::{
    ALIASES, BALANCE, COLLECTION_LINES, COLLECTION_NAMES, COLLECTIONS, DATABASE_COLLECTIONS, DATABASE_NAMES,
    DATABASE_USE, DATABASES, DROPPING, LOADS, PARTITIONS, SERVINGS, TOTALS, TSO_BOUND,
};
use super::task::TaskView;
use super::worker::{self, WorkerChanges};
use super::{
    ChannelNames, RequestId, alias, channel, clock, collection, database, dedup, id, index, partition, pchannel,
    serving,
};
use crate::pb::store::{self, WorkerRole};

/// The apply version of Roost 0.3.
const STRICT_DEFAULTS_SINCE: u32 = 10;

/// Queries over `kv::Read`. An `Err` is a storage failure, never "not found".
pub struct View<'a> {
    rows: Rows<'a>,
}

enum Rows<'a> {
    Borrowed(&'a dyn Read),
    Pinned(Arc<dyn Read>),
}

/// The rows themselves, for queries that a subject offers as functions.
impl<'a> AsRef<dyn Read + 'a> for View<'a> {
    fn as_ref(&self) -> &(dyn Read + 'a) {
        match &self.rows {
            Rows::Borrowed(rows) => *rows,
            Rows::Pinned(rows) => rows.as_ref(),
        }
    }
}

impl<'a> View<'a> {
    /// Returns a view of borrowed rows, such as those of a transaction.
    pub fn new(read: &'a dyn Read) -> Self {
        View { rows: Rows::Borrowed(read) }
    }

    /// Returns a view that keeps a replica's rows until it is dropped.
    pub fn pinned(rows: Arc<dyn Read>) -> Self {
        View { rows: Rows::Pinned(rows) }
    }

    /// Returns the queries about users, roles and grants.
    pub fn access(&self) -> AccessView<'_> {
        AccessView::new(self.as_ref())
    }

    /// Returns the queries about messages that are broadcast to several vchannels.
    pub fn broadcasts(&self) -> BroadcastView<'_> {
        BroadcastView::new(self.as_ref())
    }

    /// Returns the queries about segments, their files, and the checkpoints of vchannels.
    pub fn segments(&self) -> SegmentView<'_> {
        SegmentView::new(self.as_ref())
    }

    /// Returns the queries about the tasks of data nodes on segments.
    pub fn tasks(&self) -> TaskView<'_> {
        TaskView::new(self.as_ref())
    }

    /// Returns the queries about bulk imports.
    pub fn imports(&self) -> ImportView<'_> {
        ImportView::new(self.as_ref())
    }

    /// Returns the queries about garbage collection.
    pub fn garbage(&self) -> GarbageView<'_> {
        GarbageView::new(self.as_ref())
    }

    /// Finds a database by name. An empty name means the default database.
    pub fn database(&self, name: &str) -> io::Result<Option<store::Database>> {
        database::lookup(self.as_ref(), name)
    }

    pub fn database_by_id(&self, id: i64) -> io::Result<Option<store::Database>> {
        DATABASES.get(self.as_ref(), &id)
    }

    /// Returns up to `limit` databases by name, after the name `after`.
    pub fn databases(&self, after: Option<&str>, limit: usize) -> io::Result<Vec<store::Database>> {
        let after = after.map(str::to_owned);
        let page = DATABASE_NAMES.page(self.as_ref(), &(), after.as_ref(), limit)?;
        let row = |id| DATABASES.get(self.as_ref(), &id)?.ok_or_else(|| DATABASES.missing(&id));
        page.into_iter().map(|(_, reference)| row(reference.id)).collect()
    }

    /// Finds a collection by its name or by an alias.
    pub fn collection(&self, database_id: i64, name: &str) -> io::Result<Option<store::Collection>> {
        collection::resolve(self.as_ref(), database_id, name)
    }

    /// Returns the id of the collection to which an alias refers.
    pub fn alias(&self, database_id: i64, name: &str) -> io::Result<Option<i64>> {
        alias::target(self.as_ref(), database_id, name)
    }

    /// Returns up to `limit` aliases of a database with their collections' ids, by name, after the name `after`.
    pub fn aliases(&self, database_id: i64, after: Option<&str>, limit: usize) -> io::Result<Vec<(String, i64)>> {
        let after = after.map(|after| (database_id, after.to_owned()));
        let page = ALIASES.page(self.as_ref(), &database_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, name), reference)| (name, reference.id)).collect())
    }

    /// Returns all aliases of a collection by name, as many as its row counts.
    pub fn aliases_of(&self, row: &store::Collection) -> io::Result<Vec<String>> {
        alias::of(self.as_ref(), row)
    }

    /// Returns `None` if the collection is being dropped.
    pub fn collection_by_id(&self, id: i64) -> io::Result<Option<store::Collection>> {
        Ok(self.collection_in_any_state(id)?.filter(|row| row.state == i32::from(store::CollectionState::Created)))
    }

    /// Whether the collection exists, even if it is being dropped. Does not read its schema.
    pub fn has_collection(&self, id: i64) -> io::Result<bool> {
        Ok(COLLECTION_LINES.get(self.as_ref(), &id)?.is_some())
    }

    pub fn collection_in_any_state(&self, id: i64) -> io::Result<Option<store::Collection>> {
        COLLECTIONS.get(self.as_ref(), &id)
    }

    /// Returns up to `limit` collections of a database by name, after the name `after`.
    pub fn collections(
        &self,
        database_id: i64,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<store::Collection>> {
        let after = after.map(|after| (database_id, after.to_owned()));
        let page = COLLECTION_NAMES.page(self.as_ref(), &database_id, after.as_ref(), limit)?;
        let row = |id| COLLECTIONS.get(self.as_ref(), &id)?.ok_or_else(|| COLLECTIONS.missing(&id));
        page.into_iter().map(|(_, reference)| row(reference.id)).collect()
    }

    /// Like [`View::collections`], but reads only what a listing shows.
    pub fn collection_lines(
        &self,
        database_id: i64,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<store::CollectionLine>> {
        let after = after.map(|after| (database_id, after.to_owned()));
        let page = COLLECTION_NAMES.page(self.as_ref(), &database_id, after.as_ref(), limit)?;
        let row = |id| COLLECTION_LINES.get(self.as_ref(), &id)?.ok_or_else(|| COLLECTION_LINES.missing(&id));
        page.into_iter().map(|(_, reference)| row(reference.id)).collect()
    }

    /// Returns up to `limit` ids of a database's collections in ascending order, after the id `after`.
    pub fn collection_ids(&self, database_id: i64, after: Option<i64>, limit: usize) -> io::Result<Vec<i64>> {
        let after = after.map(|after| (database_id, after));
        let page = DATABASE_COLLECTIONS.page(self.as_ref(), &database_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    /// Returns up to `limit` pairs of database and collection id for collections that are being dropped, after the pair
    /// `after`.
    pub fn dropping(&self, after: Option<(i64, i64)>, limit: usize) -> io::Result<Vec<(i64, i64)>> {
        let page = DROPPING.page(self.as_ref(), &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    /// Like [`View::dropping`], for one database.
    pub fn dropping_in(&self, database_id: i64, after: Option<i64>, limit: usize) -> io::Result<Vec<i64>> {
        let after = after.map(|after| (database_id, after));
        let page = DROPPING.page(self.as_ref(), &database_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    pub fn partition(&self, collection_id: i64, name: &str) -> io::Result<Option<store::Partition>> {
        partition::lookup(self.as_ref(), collection_id, name)
    }

    pub fn partition_by_id(&self, collection_id: i64, partition_id: i64) -> io::Result<Option<store::Partition>> {
        PARTITIONS.get(self.as_ref(), &(collection_id, partition_id))
    }

    pub fn has_partition(&self, collection_id: i64, partition_id: i64) -> io::Result<bool> {
        Ok(self.partition_by_id(collection_id, partition_id)?.is_some())
    }

    /// Returns all partitions of a collection by id, as many as its row counts.
    pub fn partitions(&self, collection_id: i64) -> io::Result<Vec<store::Partition>> {
        match self.collection_by_id(collection_id)? {
            Some(row) => self.partitions_of(&row),
            None => Ok(Vec::new()),
        }
    }

    /// Like [`View::partitions`]. For a collection that is being dropped, returns the remaining partitions.
    pub fn partitions_of(&self, row: &store::Collection) -> io::Result<Vec<store::Partition>> {
        let page = PARTITIONS.page(self.as_ref(), &row.id, None, row.partitions as usize)?;
        Ok(page.into_iter().map(|(_, partition)| partition).collect())
    }

    /// Returns all indexes of a collection by id.
    pub fn indexes(&self, collection_id: i64) -> io::Result<Vec<store::Index>> {
        index::of_collection(self.as_ref(), collection_id)
    }

    /// Returns how the collection is loaded, or `None` if it is not loaded.
    pub fn load(&self, collection_id: i64) -> io::Result<Option<store::Load>> {
        LOADS.get(self.as_ref(), &collection_id)
    }

    /// Returns up to `limit` loads by collection id, after the id `after`.
    pub fn loads(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::Load>> {
        let page = LOADS.page(self.as_ref(), &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(_, load)| load).collect())
    }

    /// Returns what query nodes serve of a loaded collection. All fields are zero until the first report.
    pub fn serving(&self, collection_id: i64) -> io::Result<store::Serving> {
        SERVINGS.get_or_default(self.as_ref(), &collection_id)
    }

    /// Returns the operators' choices for the balance of query nodes.
    pub fn balance(&self) -> io::Result<store::Balance> {
        BALANCE.get_or_default(self.as_ref(), &())
    }

    /// Returns the resource groups with their query nodes. The default group always exists.
    pub fn resource_groups(&self) -> io::Result<BTreeMap<String, store::ResourceGroup>> {
        serving::groups(self.as_ref())
    }

    /// Returns the number of replicas in a resource group, by collection.
    pub fn replicas_in_group(&self, name: &str) -> io::Result<BTreeMap<i64, i32>> {
        serving::replicas_of(self.as_ref(), name)
    }

    /// Returns the query node with this server id.
    pub fn query_node(&self, id: i64) -> io::Result<Option<store::Worker>> {
        worker::find(self.as_ref(), id, WorkerRole::QueryNode)
    }

    /// Whether the recorded resource group of any query node is outdated.
    pub fn has_unplaced_nodes(&self) -> io::Result<bool> {
        serving::is_unplaced(self.as_ref())
    }

    /// Returns the worker with this server id. If the process has several roles, returns the role with the lowest
    /// number.
    pub fn worker(&self, id: i64) -> io::Result<Option<store::Worker>> {
        Ok(worker::of_server(self.as_ref(), id)?.into_iter().next())
    }

    /// Returns the worker with this server id and role.
    pub fn worker_as(&self, id: i64, role: WorkerRole) -> io::Result<Option<store::Worker>> {
        worker::find(self.as_ref(), id, role)
    }

    /// Returns all workers by server id and role, at most 4,096.
    pub fn workers(&self) -> io::Result<Vec<store::Worker>> {
        worker::all(self.as_ref())
    }

    /// Returns the session prefix, the revision and the number of the workers.
    pub fn worker_book(&self) -> io::Result<store::WorkerBook> {
        worker::book(self.as_ref())
    }

    /// Returns the changes of workers after a revision. Revision 0 requests all workers.
    pub fn worker_changes(&self, after: u64) -> io::Result<WorkerChanges> {
        worker::changes(self.as_ref(), after)
    }

    /// Returns the streaming settings of the whole cluster: assignment revision, control channel, balance policy.
    pub fn streaming(&self) -> io::Result<store::Streaming> {
        pchannel::streaming(self.as_ref())
    }

    /// Returns how this cluster names its physical channels.
    pub fn channel_names(&self) -> io::Result<ChannelNames> {
        ChannelNames::read(self.as_ref())
    }

    /// Whether the number of pchannels can no longer fall, and their names can no longer change.
    pub fn channels_are_fixed(&self) -> io::Result<bool> {
        channel::are_fixed(self.as_ref())
    }

    pub fn pchannel(&self, name: &str) -> io::Result<Option<store::PChannel>> {
        pchannel::find(self.as_ref(), name)
    }

    /// Returns all pchannels by name.
    pub fn pchannels(&self) -> io::Result<Vec<store::PChannel>> {
        pchannel::all(self.as_ref())
    }

    /// Returns the pchannels that are being assigned, by name.
    pub fn pchannels_assigning(&self) -> io::Result<Vec<store::PChannel>> {
        pchannel::assigning(self.as_ref())
    }

    /// Returns the latest terms of a pchannel, oldest first.
    pub fn pchannel_terms(&self, name: &str) -> io::Result<Vec<store::PChannelTerm>> {
        pchannel::terms(self.as_ref(), name)
    }

    /// Returns the number of vchannels on a pchannel.
    pub fn vchannels_on(&self, pchannel: &str) -> io::Result<u64> {
        channel::vchannels(self.as_ref(), pchannel)
    }

    /// Returns the version of the published assignments. It rises with every change and never falls.
    pub fn assignment_version(&self) -> io::Result<u64> {
        pchannel::version(self.as_ref())
    }

    /// Returns the encoded reply to this request, as long as it is kept for copies of the request.
    pub fn answered(&self, request: Option<RequestId>) -> io::Result<Option<Vec<u8>>> {
        request.map_or(Ok(None), |request| dedup::stored(self.as_ref(), request))
    }

    /// Whether the cluster was made by Roost 0.2 or older. Stricter defaults must not lock its users out.
    pub fn has_old_defaults(&self) -> io::Result<bool> {
        Ok(!roost_raft::system::is_founded_since(self.as_ref(), STRICT_DEFAULTS_SINCE)?)
    }

    /// Returns the apply version that all members support.
    pub fn apply_version(&self) -> io::Result<u32> {
        roost_raft::system::apply_version(self.as_ref())
    }

    /// Whether such a cluster may still have a node of Roost 0.2 or older, or be downgraded to one.
    pub fn may_run_old_nodes(&self) -> io::Result<bool> {
        Ok(self.has_old_defaults()? && roost_raft::system::apply_version(self.as_ref())? < STRICT_DEFAULTS_SINCE)
    }

    /// Returns 0 until the first leader has set the bound.
    pub fn tso_bound_ms(&self) -> io::Result<u64> {
        Ok(TSO_BOUND.get_or_default(self.as_ref(), &())?.bound_ms)
    }

    /// Returns the time of the replicated clock.
    pub fn clock_ms(&self) -> io::Result<u64> {
        clock::now_ms(self.as_ref())
    }

    /// Returns the id that is allocated next.
    pub fn next_id(&self) -> io::Result<i64> {
        id::next(self.as_ref())
    }

    pub fn totals(&self) -> io::Result<store::Totals> {
        TOTALS.get_or_default(self.as_ref(), &())
    }

    /// Returns the number of collections in a database.
    pub fn collections_in(&self, database_id: i64) -> io::Result<u64> {
        Ok(DATABASE_USE.get_or_default(self.as_ref(), &database_id)?.collections)
    }
}
