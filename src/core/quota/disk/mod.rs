//! Quotas of disk space: which scopes have used up theirs, from the sizes of segments that the state keeps.
//!
//! - this file: the quotas that settings and properties set, and how much an import may still add
//! - `usage`: the sizes of all scopes, and the scopes that are full
//! - `tracker`: keeps the usage up to date on the leader, from the events of the log

#[cfg(test)]
mod tests;
mod tracker;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_raft::kv::Read;

pub use tracker::DiskUsageTracker;
pub use usage::Usage;

use crate::config::{Protections, Quota};
use crate::limits::LIST_PAGE;
use crate::pb::store;
use crate::state::View;
use crate::state::tables::SEGMENT_TOTALS;

const MIB: f64 = 1_048_576.0;

/// Properties that override the configured quotas, in MiB. The last two are properties of the collection.
const OF_DATABASE: &str = "database.diskQuota.mb";
const OF_COLLECTION: &str = "collection.diskProtection.diskQuota.mb";
const OF_PARTITION: &str = "partition.diskProtection.diskQuota.mb";

/// The scopes that have used up their quota of disk space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FullScopes {
    pub cluster: bool,
    pub databases: BTreeSet<i64>,
    pub collections: BTreeSet<i64>,
    /// Partitions by collection.
    pub partitions: BTreeMap<i64, BTreeSet<i64>>,
}

impl FullScopes {
    pub fn is_empty(&self) -> bool {
        !self.cluster && self.databases.is_empty() && self.collections.is_empty() && self.partitions.is_empty()
    }
}

/// Returns the quota in bytes that a property sets. Invalid values are ignored.
fn own(properties: &[store::Property], key: &str) -> Option<f64> {
    let mib: f64 = properties.iter().find(|property| property.key == key)?.value.parse().ok()?;
    (mib >= 0.0).then_some(mib * MIB)
}

fn of_database(protections: &Protections, properties: &[store::Property]) -> f64 {
    own(properties, OF_DATABASE).unwrap_or_else(|| protections.disk.database.bytes())
}

fn of_collection(protections: &Protections, properties: &[store::Property]) -> f64 {
    own(properties, OF_COLLECTION).unwrap_or_else(|| protections.disk.collection.bytes())
}

/// Returns the quota of each of the collection's partitions.
fn of_partition(protections: &Protections, properties: &[store::Property]) -> f64 {
    own(properties, OF_PARTITION).unwrap_or_else(|| protections.disk.partition.bytes())
}

/// Whether so many bytes use up the quota. A scope without files is never full, not even with a quota of 0.
fn is_full(bytes: i128, quota: f64) -> bool {
    bytes > 0 && bytes as f64 >= quota
}

/// Adds up sizes. The result is too wide to saturate, so a size can be subtracted again.
fn sum<'t>(totals: impl IntoIterator<Item = &'t store::SegmentTotals>) -> i128 {
    totals.into_iter().map(|totals| i128::from(totals.disk_bytes.max(0))).sum()
}

/// Returns how many bytes an import may add to these partitions, or `None` without a quota. An empty list means all
/// partitions. Sizes that other imports will need are not subtracted.
///
/// The answer depends only on the tables. If the cluster or the database has a quota, the sizes of all partitions are
/// read.
pub fn disk_left(read: &dyn Read, quota: &Quota, collection_id: i64, partitions: &[i64]) -> io::Result<Option<u64>> {
    let (protections, view) = (&quota.protections, View::new(read));
    if !quota.is_on() || !protections.disk.enabled {
        return Ok(None);
    }
    let Some(collection) = view.collection_by_id(collection_id)? else { return Ok(None) };
    let left = |quota: f64, used: i128| (quota - used as f64).max(0.0);
    let totals = SEGMENT_TOTALS.page(read, &collection_id, None, usize::MAX)?;
    let mut least = left(of_collection(protections, &collection.properties), sum(totals.iter().map(|(_, row)| row)));

    let of_partition = of_partition(protections, &collection.properties);
    if of_partition.is_finite() {
        let ids = match partitions {
            [] => view.partitions(collection_id)?.into_iter().map(|partition| partition.id).collect(),
            some => some.to_vec(),
        };
        let used = |id: i64| sum(totals.iter().filter(|((_, partition), _)| *partition == id).map(|(_, row)| row));
        // It is unknown how the rows will be distributed, so the partitions' space is added up.
        least = least.min(ids.into_iter().map(|id| left(of_partition, used(id))).sum());
    }

    let database = view.database_by_id(collection.database_id)?.unwrap_or_default();
    let (of_cluster, of_database) = (protections.disk.cluster.bytes(), of_database(protections, &database.properties));
    if of_cluster.is_finite() || of_database.is_finite() {
        let all = view.segments().all_totals()?;
        let siblings = collections_in(&view, collection.database_id)?;
        let in_database = all.iter().filter(|((collection, _), _)| siblings.contains(collection));
        least = least.min(left(of_database, sum(in_database.map(|(_, row)| row))));
        least = least.min(left(of_cluster, sum(all.iter().map(|(_, row)| row))));
    }
    Ok(least.is_finite().then_some(least as u64))
}

fn collections_in(view: &View<'_>, database_id: i64) -> io::Result<BTreeSet<i64>> {
    let (mut found, mut after) = (BTreeSet::new(), None);
    loop {
        let page = view.collection_ids(database_id, after, LIST_PAGE)?;
        after = page.last().copied();
        let is_last = page.len() < LIST_PAGE;
        found.extend(page);
        if is_last {
            return Ok(found);
        }
    }
}
