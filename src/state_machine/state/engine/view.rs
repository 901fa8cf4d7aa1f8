//! Typed read-only queries over one consistent view of the state machine, for the services.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use roost_machine::kv::Read;

use super::tables::{
    ALIASES, BALANCE, COLLECTION_NAMES, COLLECTION_SUMMARIES, COLLECTIONS, DATABASE_COLLECTIONS, DATABASE_NAMES,
    DATABASE_USAGE, DATABASES, DROPPING, LOADS, PARTITIONS, SERVINGS, TOTALS, TSO_BOUND,
};
use super::{clock, dedup};
use crate::pb::store::{self, WorkerRole};
use crate::state::access::AccessView;
use crate::state::catalog::{alias, channel, collection, database, index, partition};
use crate::state::cluster::id;
use crate::state::cluster::worker::{self, WorkerChanges};
use crate::state::data::garbage::GarbageView;
use crate::state::data::history::HistoryView;
use crate::state::data::import::ImportView;
use crate::state::data::segment::SegmentView;
use crate::state::data::task::TaskView;
use crate::state::streaming::broadcast::BroadcastView;
use crate::state::streaming::pchannel;
use crate::state::upgrade::Rules;
use crate::state::{ChannelNames, RequestId, serving};

/// Queries over `kv::Read`. An `Err` is a storage failure, never "not found".
pub struct View<'a> {
    rows: Rows<'a>,
}

enum Rows<'a> {
    Borrowed(&'a dyn Read),
    Pinned(Arc<dyn Read>),
}

/// Exposes the raw rows, for queries that other modules provide as free functions.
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

    /// Returns a view that pins a snapshot of the Raft node's rows until it is dropped.
    pub fn pinned(rows: Arc<dyn Read>) -> Self {
        View { rows: Rows::Pinned(rows) }
    }

    pub fn access(&self) -> AccessView<'_> {
        AccessView::new(self.as_ref())
    }

    pub fn broadcasts(&self) -> BroadcastView<'_> {
        BroadcastView::new(self.as_ref())
    }

    pub fn segments(&self) -> SegmentView<'_> {
        SegmentView::new(self.as_ref())
    }

    /// Returns the view of data node tasks.
    pub fn tasks(&self) -> TaskView<'_> {
        TaskView::new(self.as_ref())
    }

    /// Returns the view of bulk imports.
    pub fn imports(&self) -> ImportView<'_> {
        ImportView::new(self.as_ref())
    }

    pub fn garbage(&self) -> GarbageView<'_> {
        GarbageView::new(self.as_ref())
    }

    /// Finds a database by name. An empty name means the default database.
    pub fn history(&self) -> HistoryView<'_> {
        HistoryView::new(self.as_ref())
    }

    pub fn database(&self, name: &str) -> io::Result<Option<store::Database>> {
        database::lookup(self.as_ref(), name)
    }

    pub fn database_by_id(&self, id: i64) -> io::Result<Option<store::Database>> {
        DATABASES.get(self.as_ref(), &id)
    }

    /// Returns up to `limit` databases in name order, starting after `after`.
    pub fn databases(&self, after: Option<&str>, limit: usize) -> io::Result<Vec<store::Database>> {
        let after = after.map(str::to_owned);
        let page = DATABASE_NAMES.page(self.as_ref(), &(), after.as_ref(), limit)?;
        page.into_iter().map(|(_, reference)| DATABASES.require(self.as_ref(), &reference.id)).collect()
    }

    /// Finds a collection by its name or by an alias.
    pub fn collection(&self, database_id: i64, name: &str) -> io::Result<Option<store::Collection>> {
        collection::resolve(self.as_ref(), database_id, name)
    }

    /// Returns the id of the collection to which an alias refers.
    pub fn alias(&self, database_id: i64, name: &str) -> io::Result<Option<i64>> {
        alias::resolve(self.as_ref(), database_id, name)
    }

    /// Returns up to `limit` (alias, collection id) pairs of a database in name order, starting after `after`.
    pub fn aliases(&self, database_id: i64, after: Option<&str>, limit: usize) -> io::Result<Vec<(String, i64)>> {
        let after = after.map(|after| (database_id, after.to_owned()));
        let page = ALIASES.page(self.as_ref(), &database_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, name), reference)| (name, reference.id)).collect())
    }

    /// Returns all aliases of a collection in name order. The count in `row` bounds the scan.
    pub fn aliases_of(&self, row: &store::Collection) -> io::Result<Vec<String>> {
        alias::list(self.as_ref(), row)
    }

    /// Returns `None` if the collection is being dropped.
    pub fn collection_by_id(&self, id: i64) -> io::Result<Option<store::Collection>> {
        Ok(self.collection_in_any_state(id)?.filter(|row| row.state == i32::from(store::CollectionState::Created)))
    }

    /// Whether the collection exists, even if it is being dropped. Does not read its schema.
    pub fn has_collection(&self, id: i64) -> io::Result<bool> {
        Ok(COLLECTION_SUMMARIES.get(self.as_ref(), &id)?.is_some())
    }

    pub fn collection_in_any_state(&self, id: i64) -> io::Result<Option<store::Collection>> {
        COLLECTIONS.get(self.as_ref(), &id)
    }

    /// Returns up to `limit` collections of a database in name order, starting after `after`.
    pub fn collections(
        &self,
        database_id: i64,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<store::Collection>> {
        let after = after.map(|after| (database_id, after.to_owned()));
        let page = COLLECTION_NAMES.page(self.as_ref(), &database_id, after.as_ref(), limit)?;
        page.into_iter().map(|(_, reference)| COLLECTIONS.require(self.as_ref(), &reference.id)).collect()
    }

    /// Like [`View::collections`], but decodes only the fields needed for listing.
    pub fn collection_summaries(
        &self,
        database_id: i64,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<store::CollectionLine>> {
        let after = after.map(|after| (database_id, after.to_owned()));
        let page = COLLECTION_NAMES.page(self.as_ref(), &database_id, after.as_ref(), limit)?;
        page.into_iter().map(|(_, reference)| COLLECTION_SUMMARIES.require(self.as_ref(), &reference.id)).collect()
    }

    /// Returns up to `limit` ids of a database's collections in ascending order, after the id `after`.
    pub fn collection_ids(&self, database_id: i64, after: Option<i64>, limit: usize) -> io::Result<Vec<i64>> {
        let after = after.map(|after| (database_id, after));
        let page = DATABASE_COLLECTIONS.page(self.as_ref(), &database_id, after.as_ref(), limit)?;
        Ok(page.into_iter().map(|((_, id), _)| id).collect())
    }

    /// Returns up to `limit` (database id, collection id) pairs that are being dropped, starting after `after`.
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

    /// Returns all partitions of a collection in id order.
    pub fn partitions(&self, collection_id: i64) -> io::Result<Vec<store::Partition>> {
        match self.collection_by_id(collection_id)? {
            Some(row) => self.partitions_of(&row),
            None => Ok(Vec::new()),
        }
    }

    /// Like [`View::partitions`]. For a collection that is being dropped, returns the remaining partitions.
    pub fn partitions_of(&self, row: &store::Collection) -> io::Result<Vec<store::Partition>> {
        PARTITIONS.rows(self.as_ref(), &row.id, None, row.partitions as usize)
    }

    /// Returns the indexes of a collection in id order, without those that are going to replace one.
    pub fn indexes(&self, collection_id: i64) -> io::Result<Vec<store::Index>> {
        index::list(self.as_ref(), collection_id)
    }

    pub fn indexes_with_successors(&self, collection_id: i64) -> io::Result<Vec<store::Index>> {
        index::list_with_successors(self.as_ref(), collection_id)
    }

    /// Whether query nodes should hold the collection now. Without any streaming node, Roost is only a catalog.
    pub fn is_on_query_nodes(&self, collection_id: i64) -> io::Result<bool> {
        let is_loaded = self.load(collection_id)?.is_some();
        Ok(is_loaded && !self.serving(collection_id)?.is_idle() && self.streaming()?.ever_enabled)
    }

    /// Returns how the collection is loaded, or `None` if it is not loaded.
    pub fn load(&self, collection_id: i64) -> io::Result<Option<store::Load>> {
        LOADS.get(self.as_ref(), &collection_id)
    }

    /// Returns up to `limit` loads in collection id order, starting after `after`.
    pub fn loads(&self, after: Option<i64>, limit: usize) -> io::Result<Vec<store::Load>> {
        LOADS.rows(self.as_ref(), &(), after.as_ref(), limit)
    }

    /// Returns the serving state of a loaded collection. All fields are zero until the first report.
    pub fn serving(&self, collection_id: i64) -> io::Result<store::Serving> {
        SERVINGS.get_or_default(self.as_ref(), &collection_id)
    }

    /// Returns the operator's balancing settings for query nodes.
    pub fn balance(&self) -> io::Result<store::Balance> {
        BALANCE.get_or_default(self.as_ref(), &())
    }

    /// Returns the resource groups with their query nodes. The default group always exists.
    pub fn resource_groups(&self) -> io::Result<BTreeMap<String, store::ResourceGroup>> {
        serving::groups(self.as_ref())
    }

    /// Returns the number of replicas in a resource group, by collection.
    pub fn replicas_in_group(&self, name: &str) -> io::Result<BTreeMap<i64, i32>> {
        serving::replica_counts(self.as_ref(), name)
    }

    pub fn query_node(&self, id: i64) -> io::Result<Option<store::Worker>> {
        worker::find(self.as_ref(), id, WorkerRole::QueryNode)
    }

    /// Whether the recorded resource group of any query node is outdated.
    pub fn has_unplaced_nodes(&self) -> io::Result<bool> {
        serving::needs_placement(self.as_ref())
    }

    /// Returns the worker with this server id. If the process has several roles, returns the role with the lowest
    /// number.
    pub fn worker(&self, id: i64) -> io::Result<Option<store::Worker>> {
        Ok(worker::by_server_id(self.as_ref(), id)?.into_iter().next())
    }

    pub fn worker_with_role(&self, id: i64, role: WorkerRole) -> io::Result<Option<store::Worker>> {
        worker::find(self.as_ref(), id, role)
    }

    /// Returns all workers (at most 4,096), ordered by server id and role.
    pub fn workers(&self) -> io::Result<Vec<store::Worker>> {
        worker::all(self.as_ref())
    }

    /// Returns the worker registry's session prefix, revision and worker count.
    pub fn worker_meta(&self) -> io::Result<store::WorkerBook> {
        worker::meta(self.as_ref())
    }

    /// Returns the changes of workers after a revision. Revision 0 requests all workers.
    pub fn worker_changes(&self, after: u64) -> io::Result<WorkerChanges> {
        worker::changes(self.as_ref(), after)
    }

    /// Returns the streaming settings of the whole cluster: assignment revision, control channel, balance policy.
    pub fn streaming(&self) -> io::Result<store::Streaming> {
        pchannel::streaming_meta(self.as_ref())
    }

    /// Returns how this cluster names its physical channels.
    pub fn channel_names(&self) -> io::Result<ChannelNames> {
        ChannelNames::read(self.as_ref())
    }

    /// Whether the number of pchannels can no longer fall, and their names can no longer change.
    pub fn channels_are_fixed(&self) -> io::Result<bool> {
        channel::is_layout_fixed(self.as_ref())
    }

    pub fn pchannel(&self, name: &str) -> io::Result<Option<store::PChannel>> {
        pchannel::find(self.as_ref(), name)
    }

    /// Returns all pchannels in name order.
    pub fn pchannels(&self) -> io::Result<Vec<store::PChannel>> {
        pchannel::all(self.as_ref())
    }

    /// Returns the pchannels that are being assigned, in name order.
    pub fn pchannels_assigning(&self) -> io::Result<Vec<store::PChannel>> {
        pchannel::assigning(self.as_ref())
    }

    /// Returns the latest terms of a pchannel, oldest first.
    pub fn pchannel_terms(&self, name: &str) -> io::Result<Vec<store::PChannelTerm>> {
        pchannel::terms(self.as_ref(), name)
    }

    /// Returns the number of vchannels on a pchannel.
    pub fn vchannel_count(&self, pchannel: &str) -> io::Result<u64> {
        channel::vchannel_count(self.as_ref(), pchannel)
    }

    /// Returns the version of the published assignments, which increases with every change.
    pub fn assignment_version(&self) -> io::Result<u64> {
        pchannel::version(self.as_ref())
    }

    /// Returns the encoded reply to this request, if it is still stored for deduplication.
    pub fn stored_reply(&self, request: Option<RequestId>) -> io::Result<Option<Vec<u8>>> {
        request.map_or(Ok(None), |request| dedup::stored_reply(self.as_ref(), request))
    }

    /// Returns how commands behave at the cluster's apply version.
    pub fn rules(&self) -> io::Result<Rules> {
        Rules::stored_in(self.as_ref())
    }

    /// Returns the apply version: the cluster-wide feature version, which all members support.
    pub fn apply_version(&self) -> io::Result<u32> {
        roost_machine::system::apply_version(self.as_ref())
    }

    /// Returns 0 until the first leader has set the bound.
    pub fn tso_bound_ms(&self) -> io::Result<u64> {
        Ok(TSO_BOUND.get_or_default(self.as_ref(), &())?.bound_ms)
    }

    /// Returns the time of the replicated clock.
    pub fn clock_ms(&self) -> io::Result<u64> {
        clock::now_ms(self.as_ref())
    }

    pub fn next_id(&self) -> io::Result<i64> {
        id::next(self.as_ref())
    }

    pub fn totals(&self) -> io::Result<store::Totals> {
        TOTALS.get_or_default(self.as_ref(), &())
    }

    pub fn collection_count(&self, database_id: i64) -> io::Result<u64> {
        Ok(DATABASE_USAGE.get_or_default(self.as_ref(), &database_id)?.collections)
    }
}
