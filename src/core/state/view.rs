//! Typed queries over one consistent view, for the services. Every list is paged and decodes only what it returns.

use std::collections::BTreeMap;
use std::io;

use roost_raft::kv::Read;

use super::access::AccessView;
use super::broadcast::BroadcastView;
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
#[derive(Clone, Copy)]
pub struct View<'a> {
    read: &'a dyn Read,
}

impl<'a> View<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        View { read }
    }

    /// Returns the queries about users, roles and grants.
    pub fn access(&self) -> AccessView<'a> {
        AccessView::new(self.read)
    }

    /// Returns the queries about messages that are broadcast to several vchannels.
    pub fn broadcasts(&self) -> BroadcastView<'a> {
        BroadcastView::new(self.read)
    }

    /// Returns the queries about segments, their files, and the checkpoints of vchannels.
    pub fn segments(&self) -> SegmentView<'a> {
        SegmentView::new(self.read)
    }

    /// Returns the queries about the work of data nodes on segments.
    pub fn tasks(&self) -> TaskView<'a> {
        TaskView::new(self.read)
    }

    /// Returns the queries about bulk imports.
    pub fn imports(&self) -> ImportView<'a> {
        ImportView::new(self.read)
    }

    /// Finds a database by name. An empty name means the default database.
    pub fn database(&self, name: &str) -> io::Result<Option<store::Database>> {
        database::lookup(self.read, name)
    }

    pub fn database_by_id(&self, id: i64) -> io::Result<Option<store::Database>> {
        DATABASES.get(self.read, &id)
    }

    /// Returns up to `limit` databases by name, after the name `after`.
    pub fn databases(&self, after: Option<&str>, limit: usize) -> io::Result<Vec<store::Database>> {
        let after = after.map(str::to_owned);
        let page = DATABASE_NAMES.page(self.read, &(), after.as_ref(), limit)?;
        let row = |id| DATABASES.get(self.read, &id)?.ok_or_else(|| DATABASES.missing(&id));
        page.into_iter().map(|(_, reference)| row(reference.id)).collect()
    }

    /// Finds a collection by its name or by an alias.
    pub fn collection(&self, database_id: i64, name: &str) -> io::Result<Option<store::Collection>> {
        collection::resolve(self.read, database_id, name)
    }

    /// Returns the id of the collection to which an alias refers.
    pub fn alias(&self, database_id: i64, name: &str) -> io::Result<Option<i64>> {
        alias::target(self.read, database_id, name)
    }

    /// Returns up to `limit` aliases of a database with their collections' ids, by name, after the name `after`.
    pub fn aliases(&self, database_id: i64, after: Option<&str>, limit: usize) -> io::Result<Vec<(String, i64)>> {
        let after = after.map(|after| (database_id, after.to_owned()));
        let page = ALIASES.page(self.read, &database_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, name), reference)| (name, reference.id)).collect())
    }

    /// Returns all aliases of a collection by name, as many as its row counts.
    pub fn aliases_of(&self, row: &store::Collection) -> io::Result<Vec<String>> {
        alias::of(self.read, row)
    }

    /// Returns `None` if the collection is being dropped.
    pub fn collection_by_id(&self, id: i64) -> io::Result<Option<store::Collection>> {
        Ok(self.collection_in_any_state(id)?.filter(|row| row.state == i32::from(store::CollectionState::Created)))
    }

    /// Whether the collection exists, even if it is being dropped. Does not read its schema.
    pub fn has_collection(&self, id: i64) -> io::Result<bool> {
        Ok(COLLECTION_LINES.get(self.read, &id)?.is_some())
    }

    pub fn collection_in_any_state(&self, id: i64) -> io::Result<Option<store::Collection>> {
        COLLECTIONS.get(self.read, &id)
    }

    /// Returns up to `limit` collections of a database by name, after the name `after`.
    pub fn collections(
        &self,
        database_id: i64,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<store::Collection>> {
        let after = after.map(|after| (database_id, after.to_owned()));
        let page = COLLECTION_NAMES.page(self.read, &database_id, after.as_ref(), limit)?;
        let row = |id| COLLECTIONS.get(self.read, &id)?.ok_or_else(|| COLLECTIONS.missing(&id));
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
        let page = COLLECTION_NAMES.page(self.read, &database_id, after.as_ref(), limit)?;
        let row = |id| COLLECTION_LINES.get(self.read, &id)?.ok_or_else(|| COLLECTION_LINES.missing(&id));
        page.into_iter().map(|(_, reference)| row(reference.id)).collect()
    }

    /// Returns up to `limit` ids of a database's collections in ascending order, after the id `after`.
    pub fn collection_ids(&self, database_id: i64, after: Option<i64>, limit: usize) -> io::Result<Vec<i64>> {
        let after = after.map(|after| (database_id, after));
        let page = DATABASE_COLLECTIONS.page(self.read, &database_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    /// Returns up to `limit` pairs of database and collection id for collections that are being dropped, after the pair
    /// `after`.
    pub fn dropping(&self, after: Option<(i64, i64)>, limit: usize) -> io::Result<Vec<(i64, i64)>> {
        let page = DROPPING.page(self.read, &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(key, _)| key).collect())
    }

    /// Like [`View::dropping`], for one database.
    pub fn dropping_in(&self, database_id: i64, after: Option<i64>, limit: usize) -> io::Result<Vec<i64>> {
        let after = after.map(|after| (database_id, after));
        let page = DROPPING.page(self.read, &database_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    pub fn partition(&self, collection_id: i64, name: &str) -> io::Result<Option<store::Partition>> {
        partition::lookup(self.read, collection_id, name)
    }

    pub fn has_partition(&self, collection_id: i64, partition_id: i64) -> io::Result<bool> {
        Ok(PARTITIONS.get(self.read, &(collection_id, partition_id))?.is_some())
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
        let page = PARTITIONS.page(self.read, &row.id, None, row.partitions as usize)?;
        Ok(page.into_iter().map(|(_, partition)| partition).collect())
    }

    /// Returns all indexes of a collection by id.
    pub fn indexes(&self, collection_id: i64) -> io::Result<Vec<store::Index>> {
        index::of_collection(self.read, collection_id)
    }

    /// Returns how the collection is loaded, or `None` if it is not loaded.
    pub fn load(&self, collection_id: i64) -> io::Result<Option<store::Load>> {
        LOADS.get(self.read, &collection_id)
    }

    /// Returns up to `limit` loads by collection id, after the id `after`.
    pub fn loads(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::Load>> {
        let page = LOADS.page(self.read, &(), after.as_ref(), limit)?;
        Ok(page.into_iter().map(|(_, load)| load).collect())
    }

    /// Returns what query nodes serve of a loaded collection. All fields are zero until the first report.
    pub fn serving(&self, collection_id: i64) -> io::Result<store::Serving> {
        SERVINGS.get_or_default(self.read, &collection_id)
    }

    /// Returns the operators' choices for the balance of query nodes.
    pub fn balance(&self) -> io::Result<store::Balance> {
        BALANCE.get_or_default(self.read, &())
    }

    /// Returns the resource groups with their query nodes. The default group always exists.
    pub fn resource_groups(&self) -> io::Result<BTreeMap<String, store::ResourceGroup>> {
        serving::groups(self.read)
    }

    /// Returns the number of replicas in a resource group, by collection.
    pub fn replicas_in_group(&self, name: &str) -> io::Result<BTreeMap<i64, i32>> {
        serving::replicas_of(self.read, name)
    }

    /// Returns the query node with this server id.
    pub fn query_node(&self, id: i64) -> io::Result<Option<store::Worker>> {
        worker::find(self.read, id, WorkerRole::QueryNode)
    }

    /// Whether the recorded resource group of any query node is outdated.
    pub fn has_unplaced_nodes(&self) -> io::Result<bool> {
        serving::is_unplaced(self.read)
    }

    /// Returns the worker with this server id. If the process has several roles, returns the role with the lowest
    /// number.
    pub fn worker(&self, id: i64) -> io::Result<Option<store::Worker>> {
        Ok(worker::of_server(self.read, id)?.into_iter().next())
    }

    /// Returns the worker with this server id and role.
    pub fn worker_as(&self, id: i64, role: WorkerRole) -> io::Result<Option<store::Worker>> {
        worker::find(self.read, id, role)
    }

    /// Returns all workers by server id and role, at most 4,096.
    pub fn workers(&self) -> io::Result<Vec<store::Worker>> {
        worker::all(self.read)
    }

    /// Returns the session prefix, the revision and the number of the workers.
    pub fn worker_book(&self) -> io::Result<store::WorkerBook> {
        worker::book(self.read)
    }

    /// Returns the changes of workers after a revision. Revision 0 requests all workers.
    pub fn worker_changes(&self, after: u64) -> io::Result<WorkerChanges> {
        worker::changes(self.read, after)
    }

    /// Returns the streaming settings of the whole cluster: assignment revision, control channel, balance policy.
    pub fn streaming(&self) -> io::Result<store::Streaming> {
        pchannel::streaming(self.read)
    }

    /// Returns how this cluster names its physical channels.
    pub fn channel_names(&self) -> io::Result<ChannelNames> {
        ChannelNames::read(self.read)
    }

    pub fn pchannel(&self, name: &str) -> io::Result<Option<store::PChannel>> {
        pchannel::find(self.read, name)
    }

    /// Returns all pchannels by name.
    pub fn pchannels(&self) -> io::Result<Vec<store::PChannel>> {
        pchannel::all(self.read)
    }

    /// Returns the pchannels that are being assigned, by name.
    pub fn pchannels_assigning(&self) -> io::Result<Vec<store::PChannel>> {
        pchannel::assigning(self.read)
    }

    /// Returns the latest terms of a pchannel, oldest first.
    pub fn pchannel_terms(&self, name: &str) -> io::Result<Vec<store::PChannelTerm>> {
        pchannel::terms(self.read, name)
    }

    /// Returns the number of vchannels on a pchannel.
    pub fn vchannels_on(&self, pchannel: &str) -> io::Result<u64> {
        channel::vchannels(self.read, pchannel)
    }

    /// Returns the version of the published assignments. It rises with every change and never falls.
    pub fn assignment_version(&self) -> io::Result<u64> {
        pchannel::version(self.read)
    }

    /// Returns the encoded reply to this request, as long as it is kept for copies of the request.
    pub fn answered(&self, request: Option<RequestId>) -> io::Result<Option<Vec<u8>>> {
        request.map_or(Ok(None), |request| dedup::stored(self.read, request))
    }

    /// Whether the cluster was made by Roost 0.2 or older. Stricter defaults must not lock its users out.
    pub fn has_old_defaults(&self) -> io::Result<bool> {
        Ok(!roost_raft::system::is_founded_since(self.read, STRICT_DEFAULTS_SINCE)?)
    }

    /// Returns the apply version that all members support.
    pub fn apply_version(&self) -> io::Result<u32> {
        roost_raft::system::apply_version(self.read)
    }

    /// Whether such a cluster may still have a node of Roost 0.2 or older, or be downgraded to one.
    pub fn may_run_old_nodes(&self) -> io::Result<bool> {
        Ok(self.has_old_defaults()? && roost_raft::system::apply_version(self.read)? < STRICT_DEFAULTS_SINCE)
    }

    /// Returns 0 until the first leader has set the bound.
    pub fn tso_bound_ms(&self) -> io::Result<u64> {
        Ok(TSO_BOUND.get_or_default(self.read, &())?.bound_ms)
    }

    /// Returns the time of the replicated clock.
    pub fn clock_ms(&self) -> io::Result<u64> {
        clock::now_ms(self.read)
    }

    /// Returns the id that is allocated next.
    pub fn next_id(&self) -> io::Result<i64> {
        id::next(self.read)
    }

    pub fn totals(&self) -> io::Result<store::Totals> {
        TOTALS.get_or_default(self.read, &())
    }

    /// Returns the number of collections in a database.
    pub fn collections_in(&self, database_id: i64) -> io::Result<u64> {
        Ok(DATABASE_USE.get_or_default(self.read, &database_id)?.collections)
    }
}
