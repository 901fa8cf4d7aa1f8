//! The sizes of the cluster, its databases and its collections. A change costs as much as the collection has
//! partitions, however large the cluster is.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_raft::kv::Read;

use super::{FullScopes, is_full, of_collection, of_database, of_partition, sum};
use crate::config::Protections;
use crate::limits::LIST_PAGE;
use crate::pb::store;
use crate::state::tables::SEGMENT_TOTALS;
use crate::state::{Event, View};

/// What must be read again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stale {
    pub everything: bool,
    pub databases: BTreeSet<i64>,
    pub collections: BTreeSet<i64>,
}

impl Stale {
    /// Records what the event changes: sizes, properties, or the database of a collection.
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
            | Event::SegmentsChanged { collection_id }
            | Event::UnsortedSegmentsChanged { collection_id } => {
                self.collections.insert(*collection_id);
            }
            _ => {}
        }
    }

    pub fn is_empty(&self) -> bool {
        !self.everything && self.databases.is_empty() && self.collections.is_empty()
    }
}

/// The sizes of the scopes that have files, and what follows from them. It depends only on the tables, not on the order
/// of the changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Usage {
    bytes: i128,
    databases: BTreeMap<i64, i128>,
    collections: BTreeMap<i64, CollectionUsage>,
    /// The quotas of existing databases.
    database_quotas: BTreeMap<i64, f64>,
    full: FullScopes,
    /// Deleted rows in level 0 segments, by collection.
    deleted_rows: BTreeMap<i64, u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct CollectionUsage {
    bytes: i128,
    /// `None` if the collection is being dropped. Its files then count only for the cluster.
    database_id: Option<i64>,
}

impl Usage {
    pub fn full(&self) -> &FullScopes {
        &self.full
    }

    pub fn deleted_rows(&self) -> &BTreeMap<i64, u64> {
        &self.deleted_rows
    }

    /// Reads everything.
    pub fn read(read: &dyn Read, protections: &Protections) -> io::Result<Self> {
        let (view, mut usage) = (View::new(read), Usage::default());
        let mut after: Option<String> = None;
        loop {
            let page = view.databases(after.as_deref(), LIST_PAGE)?;
            after = page.last().map(|database| database.name.clone());
            page.iter().for_each(|row| usage.set_database(row.id, Some(row), protections));
            if page.len() < LIST_PAGE {
                break;
            }
        }
        let totals = view.segments().all_totals()?;
        for of_one in totals.chunk_by(|((one, _), _), ((other, _), _)| one == other) {
            let Some(((id, _), _)) = of_one.first() else { continue };
            usage.set_collection(*id, view.collection_by_id(*id)?.as_ref(), of_one, protections);
        }
        Ok(usage)
    }

    /// Reads what changed. After an error, everything must be read again.
    pub fn update(&mut self, read: &dyn Read, stale: &Stale, protections: &Protections) -> io::Result<()> {
        if stale.everything {
            *self = Self::read(read, protections)?;
            return Ok(());
        }
        let view = View::new(read);
        for id in &stale.databases {
            self.set_database(*id, view.database_by_id(*id)?.as_ref(), protections);
        }
        for id in &stale.collections {
            let totals = SEGMENT_TOTALS.page(read, id, None, usize::MAX)?;
            self.set_collection(*id, view.collection_by_id(*id)?.as_ref(), &totals, protections);
        }
        Ok(())
    }

    /// Sets the quota of a database. The row of a dropped database is `None`.
    fn set_database(&mut self, id: i64, row: Option<&store::Database>, protections: &Protections) {
        match row {
            Some(row) => self.database_quotas.insert(id, of_database(protections, &row.properties)),
            None => self.database_quotas.remove(&id),
        };
        self.check_database(id, protections);
    }

    fn set_collection(
        &mut self,
        id: i64,
        row: Option<&store::Collection>,
        totals: &[((i64, i64), store::SegmentTotals)],
        protections: &Protections,
    ) {
        let now = CollectionUsage {
            bytes: sum(totals.iter().map(|(_, row)| row)),
            database_id: row.map(|row| row.database_id),
        };
        let before = match now.bytes {
            0 => self.collections.remove(&id),
            _ => self.collections.insert(id, now),
        };
        self.add(before.unwrap_or_default(), -1, protections);
        self.add(now, 1, protections);

        let properties = row.map_or(&[][..], |row| row.properties.as_slice());
        let is_counted = row.is_some() && protections.disk.enabled;
        keep(&mut self.full.collections, id, is_counted && is_full(now.bytes, of_collection(protections, properties)));
        let quota = of_partition(protections, properties);
        let full = totals.iter().filter(|(_, row)| is_counted && is_full(sum([row]), quota));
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

    /// Adds a collection to the scopes above it, or subtracts it with the sign -1.
    fn add(&mut self, collection: CollectionUsage, sign: i128, protections: &Protections) {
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
        self.check_database(id, protections);
    }

    /// A database without a quota is not read yet, or dropped.
    fn check_database(&mut self, id: i64, protections: &Protections) {
        let usage = self.databases.get(&id).zip(self.database_quotas.get(&id));
        let is_full = usage.is_some_and(|(bytes, quota)| protections.disk.enabled && is_full(*bytes, *quota));
        keep(&mut self.full.databases, id, is_full);
    }
}

fn keep(ids: &mut BTreeSet<i64>, id: i64, is_in: bool) {
    if is_in {
        ids.insert(id);
    } else {
        ids.remove(&id);
    }
}
