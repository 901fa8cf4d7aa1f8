//! Finds the definition that a collection had at a moment: the present one, with its later changes undone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use roost_machine::kv::Read;

use super::{Moment, VERSIONS};
use crate::pb::store::catalog_version::Part;
use crate::pb::store::{self, CatalogVersion, CollectionState, DroppedState};
use crate::state::catalog::collection::undrop::{DEFINITIONS, DROPPED, KEPT_INDEXES, KEPT_PARTITIONS};
use crate::state::catalog::find_field;
use crate::state::engine::tables::{COLLECTIONS, DATABASES, INDEXES, PARTITIONS};

/// A live collection, or a dropped one that can be undropped, with its changes.
pub struct PastCollection {
    /// The present name of its database, or that at the drop.
    pub database: String,
    pub collection: store::Collection,
    pub dropped: Option<store::DroppedCollection>,
    /// The oldest first. The last one of a dropped collection is its drop, which lasts for ever.
    pub versions: Vec<CatalogVersion>,
}

impl PastCollection {
    pub fn read(read: &dyn Read, id: i64) -> io::Result<Option<Self>> {
        let mut versions = VERSIONS.rows(read, &id, None, usize::MAX)?;
        if let Some(collection) = COLLECTIONS.get(read, &id)?.filter(|row| row.state() == CollectionState::Created) {
            let database = DATABASES.get_or_default(read, &collection.database_id)?.name;
            return Ok(Some(PastCollection { database, collection, dropped: None, versions }));
        }
        let dropped = DROPPED.get(read, &id)?.filter(|row| row.state() != DroppedState::Expired);
        let Some((dropped, collection)) = dropped.zip(DEFINITIONS.get(read, &id)?) else { return Ok(None) };
        versions.push(CatalogVersion {
            until_ms: u64::MAX,
            part: Some(Part::DroppedMs(dropped.dropped_ms)),
            database: String::new(),
            saved_until_ts: dropped.lost_after_ts(read)?,
        });
        Ok(Some(PastCollection { database: dropped.database.clone(), collection, dropped: Some(dropped), versions }))
    }

    fn undone(&self, at_ms: u64) -> impl DoubleEndedIterator<Item = &CatalogVersion> {
        self.versions.iter().filter(move |version| version.until_ms > at_ms)
    }

    /// Returns the name of its database and its row, or `None` if it did not exist then.
    pub fn row_at(&self, moment: Moment) -> Option<(&str, &store::Collection)> {
        let is_dropped = |version: &CatalogVersion| version.absence().is_some_and(|span| span.contains(&moment.at_ms));
        if self.collection.created_ts > moment.end_ts || self.versions.iter().any(is_dropped) {
            return None;
        }
        let old = self.undone(moment.at_ms).find_map(|version| match &version.part {
            Some(Part::Collection(row)) => Some((version.database.as_str(), row)),
            _ => None,
        });
        old.or(Some((&self.database, &self.collection)))
    }

    /// Returns the timestamp after which a later drop has lost writes of this moment, if it may have.
    pub fn lost_after_ts(&self, moment: Moment) -> Option<u64> {
        let is_later = |version: &&CatalogVersion| version.absence().is_none_or(|span| span.start > moment.at_ms);
        let existed = |version: &&CatalogVersion| match &version.part {
            Some(Part::Partition(partition)) => partition.created_ts <= moment.end_ts,
            _ => true,
        };
        let drops = self.undone(moment.at_ms).filter(is_later).filter(existed);
        drops.filter_map(|version| version.saved_until_ts).filter(|ts| *ts < moment.end_ts).min()
    }

    /// Returns the last moment up to `at_ms` at which it existed, and of which no drop has lost a write.
    pub fn last_exact_ms(&self, timeline: &store::Timeline, mut at_ms: u64) -> Option<u64> {
        loop {
            let moment = timeline.moment(at_ms);
            let absence = self.versions.iter().filter_map(CatalogVersion::absence).find(|span| span.contains(&at_ms));
            let first_bad_ms = match (absence, self.lost_after_ts(moment)) {
                (Some(span), _) => span.start,
                (None, Some(ts)) => timeline.time_of(ts).min(at_ms),
                (None, None) => return (self.collection.created_ts <= moment.end_ts).then_some(at_ms),
            };
            at_ms = first_bad_ms.checked_sub(1)?;
        }
    }

    /// Returns `None` if it did not exist then.
    pub fn definition_at(&self, read: &dyn Read, moment: Moment) -> io::Result<Option<store::SnapshotDefinition>> {
        let Some((_, row)) = self.row_at(moment) else { return Ok(None) };
        let id = row.id;
        // A drop moves them from one table to the other in batches.
        let mut partitions = BTreeMap::new();
        for table in [PARTITIONS, KEPT_PARTITIONS] {
            table.for_each(read, &id, |(_, id), partition| _ = partitions.insert(id, partition))?;
        }
        let mut indexes = BTreeMap::new();
        for table in [INDEXES, KEPT_INDEXES] {
            table.for_each(read, &id, |(_, id), index| _ = indexes.insert(id, index))?;
        }
        for version in self.undone(moment.at_ms).rev() {
            match &version.part {
                Some(Part::Partition(partition)) => _ = partitions.insert(partition.id, partition.clone()),
                Some(Part::Index(index)) => _ = indexes.insert(index.id, index.clone()),
                _ => {}
            }
        }
        // Like an index, a partition may be older than the drop of its namesake.
        let mut names = BTreeSet::new();
        let existed = |partition: &store::Partition| {
            partition.created_ts <= moment.end_ts && names.insert(partition.name.clone())
        };
        let partitions = partitions.into_values().filter(existed);
        let schema = row.decoded_schema()?;
        let is_in_use = |index: &store::Index| {
            let has_field = find_field(&schema, index.field_id).is_some();
            has_field && index.created_ts <= moment.end_ts && index.replaces().is_none()
        };
        Ok(Some(store::SnapshotDefinition {
            collection: Some(row.clone()),
            partitions: partitions.collect(),
            indexes: without_doubles(indexes.into_values().filter(is_in_use)),
        }))
    }
}

/// An index has the timestamp of its request, which may precede the drop of the one whose name or field it has taken.
fn without_doubles(indexes: impl Iterator<Item = store::Index>) -> Vec<store::Index> {
    let mut kept: Vec<store::Index> = Vec::new();
    for index in indexes {
        if !kept.iter().any(|older| older.name == index.name || older.has_same_target(&index)) {
            kept.push(index);
        }
    }
    kept
}

impl CatalogVersion {
    /// Returns the moments at which the collection was dropped, if this version stands for them.
    pub fn absence(&self) -> Option<Range<u64>> {
        match self.part {
            Some(Part::DroppedMs(dropped_ms)) => Some(dropped_ms..self.until_ms),
            _ => None,
        }
    }
}
