//! Disk quotas: determines from the recorded segment sizes which scopes (cluster, database, collection or partition)
//! have exhausted their quota.
//!
//! - this file: the quotas from settings and properties, and how much an import may still add
//! - `usage`: the disk usage of all scopes, and the scopes that are full
//! - `loaded`: the same for the loaded memory of the databases that have a ceiling for it
//! - `tracker`: keeps the usage up to date on the leader, from state machine events

mod loaded;
#[cfg(test)]
mod tests;
mod tracker;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use roost_raft::kv::Read;

pub use tracker::DiskUsageTracker;
pub use usage::DiskQuotaUsage;

use roost_config::{QuotaConfig, WriteProtections};
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::database::disk::database_bytes;
use roost_state_machine::state::engine::tables::SEGMENT_TOTALS;
use roost_state_machine::state::{Ceiling, View};

const MIB: f64 = 1_048_576.0;

/// Properties that lower the operator's quotas, in MiB. The last two are properties of the collection.
const DATABASE_QUOTA_KEY: &str = "database.diskQuota.mb";
const COLLECTION_QUOTA_KEY: &str = "collection.diskProtection.diskQuota.mb";
const PARTITION_QUOTA_KEY: &str = "partition.diskProtection.diskQuota.mb";

/// The scopes that have exhausted their disk quota or their memory ceiling.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExhaustedScopes {
    pub cluster: bool,
    pub databases: BTreeSet<i64>,
    pub collections: BTreeSet<i64>,
    /// Partitions by collection.
    pub partitions: BTreeMap<i64, BTreeSet<i64>>,
    /// The loaded collections of each database that has reached its memory ceiling.
    pub memory: BTreeMap<i64, BTreeSet<i64>>,
}

impl ExhaustedScopes {
    pub fn is_empty(&self) -> bool {
        *self == ExhaustedScopes::default()
    }
}

/// Returns the operator's quota in bytes, unless a property is lower. Invalid values are ignored.
fn lowered(quota: f64, properties: &[store::Property], key: &str) -> f64 {
    let mib = properties.iter().find(|property| property.key == key).and_then(|own| own.value.parse::<f64>().ok());
    mib.filter(|mib| *mib >= 0.0).map_or(quota, |mib| quota.min(mib * MIB))
}

pub(super) fn database_quota(protections: &WriteProtections, row: &store::Database) -> f64 {
    let quota = row.ceiling(Ceiling::Disk).map_or_else(|| protections.disk.database.bytes(), |bytes| bytes as f64);
    lowered(quota, &row.properties, DATABASE_QUOTA_KEY)
}

fn collection_quota(protections: &WriteProtections, properties: &[store::Property]) -> f64 {
    lowered(protections.disk.collection.bytes(), properties, COLLECTION_QUOTA_KEY)
}

/// Returns the quota of each of the collection's partitions.
fn partition_quota(protections: &WriteProtections, properties: &[store::Property]) -> f64 {
    lowered(protections.disk.partition.bytes(), properties, PARTITION_QUOTA_KEY)
}

/// A scope without files is never full, not even with a quota of 0.
fn is_full(bytes: i128, quota: f64) -> bool {
    bytes > 0 && bytes as f64 >= quota
}

/// Sums into an `i128`, which cannot saturate, so a size can later be subtracted exactly.
fn total_bytes<'t>(totals: impl IntoIterator<Item = &'t store::SegmentTotals>) -> i128 {
    totals.into_iter().map(|totals| i128::from(totals.disk_bytes.max(0))).sum()
}

/// Returns how many bytes an import may add to these partitions, or `None` without a quota. An empty list means all
/// partitions. Sizes that other imports will need are not subtracted.
///
/// The result depends only on the replicated state. If the cluster or the database has a quota, the sizes of all its
/// partitions are read.
pub fn remaining_disk_quota(
    read: &dyn Read,
    quota: &QuotaConfig,
    collection_id: i64,
    partitions: &[i64],
) -> io::Result<Option<u64>> {
    let protections = &quota.protections;
    let view = View::new(read);
    if !quota.enabled || !protections.disk.enabled {
        return Ok(None);
    }
    let Some(collection) = view.collection_by_id(collection_id)? else { return Ok(None) };
    let free = |quota: f64, used: i128| (quota - used as f64).max(0.0);
    let totals = SEGMENT_TOTALS.page(read, &collection_id, None, usize::MAX)?;
    let mut min_free =
        free(collection_quota(protections, &collection.properties), total_bytes(totals.iter().map(|(_, row)| row)));

    let partition_quota = partition_quota(protections, &collection.properties);
    if partition_quota.is_finite() {
        let ids = match partitions {
            [] => view.partitions(collection_id)?.into_iter().map(|partition| partition.id).collect(),
            ids => ids.to_vec(),
        };
        let used =
            |id: i64| total_bytes(totals.iter().filter(|((_, partition), _)| *partition == id).map(|(_, row)| row));
        // It is unknown how the rows will be distributed, so the partitions' space is added up.
        min_free = min_free.min(ids.into_iter().map(|id| free(partition_quota, used(id))).sum());
    }

    let database = view.database_by_id(collection.database_id)?.unwrap_or_default();
    let cluster_quota = protections.disk.cluster.bytes();
    if let Some(bytes) = remaining_database_quota(read, quota, &database)? {
        min_free = min_free.min(bytes as f64);
    }
    if cluster_quota.is_finite() {
        let all = view.segments().all_totals()?;
        min_free = min_free.min(free(cluster_quota, total_bytes(all.iter().map(|(_, row)| row))));
    }
    Ok(min_free.is_finite().then_some(min_free as u64))
}

/// Like [`remaining_disk_quota`], for the quota of the database alone.
pub fn remaining_database_quota(
    read: &dyn Read,
    quota: &QuotaConfig,
    row: &store::Database,
) -> io::Result<Option<u64>> {
    let bytes = database_quota(&quota.protections, row);
    if !quota.enabled || !quota.protections.disk.enabled || !bytes.is_finite() {
        return Ok(None);
    }
    Ok(Some((bytes as u64).saturating_sub(database_bytes(read, row.id)?)))
}
