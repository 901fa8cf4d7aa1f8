//! The disk usage of the cluster, its databases and its collections. The cost of an update is proportional to the
//! number of partitions in the changed collection, regardless of the cluster's size.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_config::WriteProtections;
use roost_raft::kv::Read;
use roost_state_machine::pb::store;
use roost_state_machine::state::engine::tables::SEGMENT_TOTALS;
use roost_state_machine::state::{Event, View};

use super::loaded::LoadedMemory;
use super::{ExhaustedScopes, collection_quota, database_quota, is_full, partition_quota, total_bytes};

/// The scopes whose usage must be reread.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StaleScopes {
    pub all: bool,
    pub databases: BTreeSet<i64>,
    pub collections: BTreeSet<i64>,
}

impl StaleScopes {
    /// Records what the event changes: sizes, properties, loads, or the database of a collection.
    pub fn record(&mut self, event: &Event) {
        match event {
            Event::DatabaseCreated { database_id, .. }
            | Event::DatabaseAltered { database_id, .. }
            | Event::DatabaseDropped { database_id, .. } => {
                self.databases.insert(*database_id);
            }
            Event::CollectionCreated { collection_id, .. }
            | Event::CollectionAltered { collection_id, .. }
            | Event::CollectionRenamed { collection_id, .. }
            | Event::CollectionDropped { collection_id, .. }
            | Event::LoadChanged { collection_id }
            | Event::LoadEnded { collection_id }
            | Event::SegmentsChanged { collection_id }
            | Event::UnsortedSegmentsChanged { collection_id } => {
                self.collections.insert(*collection_id);
            }
            _ => {}
        }
    }

    pub fn is_empty(&self) -> bool {
        !self.all && self.databases.is_empty() && self.collections.is_empty()
    }
}

/// The sizes of all non-empty scopes, and the scopes that are full. It depends only on the current state, not on the
/// order of the changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DiskQuotaUsage {
    bytes: i128,
    databases: BTreeMap<i64, i128>,
    collections: BTreeMap<i64, CollectionUsage>,
    /// The quotas of existing databases.
    database_quotas: BTreeMap<i64, f64>,
    full: ExhaustedScopes,
    /// The number of deletes in L0 segments, by collection.
    deleted_rows: BTreeMap<i64, u64>,
    loaded: LoadedMemory,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct CollectionUsage {
    bytes: i128,
    /// `None` if the collection is being dropped. Its files then count only for the cluster.
    database_id: Option<i64>,
}

impl DiskQuotaUsage {
    pub fn full(&self) -> &ExhaustedScopes {
        &self.full
    }

    pub fn deleted_rows(&self) -> &BTreeMap<i64, u64> {
        &self.deleted_rows
    }

    /// Computes the usage from scratch.
    pub fn read(read: &dyn Read, protections: &WriteProtections) -> io::Result<Self> {
        let view = View::new(read);
        let mut usage = DiskQuotaUsage::default();
        for row in view.databases(None, usize::MAX)? {
            usage.set_database(row.id, Some(&row), protections);
            usage.loaded.read_database(&view, row.id)?;
        }
        usage.full.memory = usage.loaded.full();
        let totals = view.segments().all_totals()?;
        for partitions in totals.chunk_by(|((a, _), _), ((b, _), _)| a == b) {
            let Some(((id, _), _)) = partitions.first() else { continue };
            usage.set_collection(*id, view.collection_by_id(*id)?.as_ref(), partitions, protections);
        }
        Ok(usage)
    }

    /// Rereads the stale scopes. After an error, the caller must reload everything.
    pub fn update(&mut self, read: &dyn Read, stale: &StaleScopes, protections: &WriteProtections) -> io::Result<()> {
        if stale.all {
            *self = Self::read(read, protections)?;
            return Ok(());
        }
        let view = View::new(read);
        for id in &stale.databases {
            self.set_database(*id, view.database_by_id(*id)?.as_ref(), protections);
            self.loaded.read_database(&view, *id)?;
        }
        self.loaded.read_collections(&view, &stale.collections)?;
        self.full.memory = self.loaded.full();
        for id in &stale.collections {
            let totals = SEGMENT_TOTALS.page(read, id, None, usize::MAX)?;
            self.set_collection(*id, view.collection_by_id(*id)?.as_ref(), &totals, protections);
        }
        Ok(())
    }

    /// Sets the quota of a database. The row of a dropped database is `None`.
    fn set_database(&mut self, id: i64, row: Option<&store::Database>, protections: &WriteProtections) {
        match row {
            Some(row) => self.database_quotas.insert(id, database_quota(protections, row)),
            None => self.database_quotas.remove(&id),
        };
        self.refresh_database(id, protections);
    }

    fn set_collection(
        &mut self,
        id: i64,
        row: Option<&store::Collection>,
        totals: &[((i64, i64), store::SegmentTotals)],
        protections: &WriteProtections,
    ) {
        let new = CollectionUsage {
            bytes: total_bytes(totals.iter().map(|(_, row)| row)),
            database_id: row.map(|row| row.database_id),
        };
        let old = match new.bytes {
            0 => self.collections.remove(&id),
            _ => self.collections.insert(id, new),
        };
        self.add(old.unwrap_or_default(), -1, protections);
        self.add(new, 1, protections);

        let properties = row.map_or(&[][..], |row| row.properties.as_slice());
        let is_counted = row.is_some() && protections.disk.enabled;
        set_membership(
            &mut self.full.collections,
            id,
            is_counted && is_full(new.bytes, collection_quota(protections, properties)),
        );
        let quota = partition_quota(protections, properties);
        let full = totals.iter().filter(|(_, row)| is_counted && is_full(total_bytes([row]), quota));
        let full: BTreeSet<i64> = full.map(|((_, partition), _)| *partition).collect();
        if full.is_empty() {
            self.full.partitions.remove(&id);
        } else {
            self.full.partitions.insert(id, full);
        }

        let rows = totals.iter().map(|(_, row)| u64::try_from(row.deleted_rows).unwrap_or(0));
        match rows.fold(0, u64::saturating_add) {
            rows if rows > 0 && row.is_some() => self.deleted_rows.insert(id, rows),
            _ => self.deleted_rows.remove(&id),
        };
    }

    /// Adds a collection's size to its database and the cluster, or subtracts it if `sign` is -1.
    fn add(&mut self, collection: CollectionUsage, sign: i128, protections: &WriteProtections) {
        let bytes = collection.bytes.saturating_mul(sign);
        if bytes == 0 {
            return;
        }
        self.bytes = self.bytes.saturating_add(bytes);
        self.full.cluster = protections.disk.enabled && is_full(self.bytes, protections.disk.cluster.bytes());
        let Some(id) = collection.database_id else { return };
        let size = self.databases.entry(id).or_default();
        *size = size.saturating_add(bytes);
        if *size == 0 {
            self.databases.remove(&id);
        }
        self.refresh_database(id, protections);
    }

    /// Updates whether the database is full. It has no quota entry if it was dropped or has not been read yet.
    fn refresh_database(&mut self, id: i64, protections: &WriteProtections) {
        let usage = self.databases.get(&id).zip(self.database_quotas.get(&id));
        let is_full = usage.is_some_and(|(bytes, quota)| protections.disk.enabled && is_full(*bytes, *quota));
        set_membership(&mut self.full.databases, id, is_full);
    }
}

fn set_membership(ids: &mut BTreeSet<i64>, id: i64, is_member: bool) {
    if is_member {
        ids.insert(id);
    } else {
        ids.remove(&id);
    }
}
