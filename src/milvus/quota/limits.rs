//! Looks up the configured rate limit for each rate type and scope.

use roost_config::{CallRates, DataRates, QuotaConfig, QuotaRate};
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::store;
use roost_state_machine::state::Ceiling;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RateScope {
    Cluster,
    Database,
    Collection,
    Partition,
}

impl RateScope {
    pub const ALL: [RateScope; 4] =
        [RateScope::Cluster, RateScope::Database, RateScope::Collection, RateScope::Partition];
}

/// All rate types in numeric order, except upserts, which count as inserts.
pub const RATE_TYPES: [RateType; 11] = [
    RateType::DdlCollection,
    RateType::DdlPartition,
    RateType::DdlIndex,
    RateType::DdlFlush,
    RateType::DdlCompaction,
    RateType::DmlInsert,
    RateType::DmlDelete,
    RateType::DmlBulkLoad,
    RateType::DqlSearch,
    RateType::DqlQuery,
    RateType::Ddldb,
];

/// Returns the cluster-wide rate per second in the unit of Milvus' API (calls, bytes, vectors), or `None` without a
/// limit.
pub fn rate_limit(quota: &QuotaConfig, kind: RateType, level: RateScope) -> Option<f64> {
    let rate = match kind {
        RateType::DdlCollection => call_rate(quota.ddl.enabled, quota.ddl.collection, level),
        RateType::DdlPartition => call_rate(quota.ddl.enabled, quota.ddl.partition, level),
        RateType::DdlIndex => {
            let rates = quota.index;
            call_rate(rates.enabled, CallRates { cluster: rates.cluster, database: rates.database }, level)
        }
        RateType::DdlFlush if quota.flush.enabled => match level {
            RateScope::Cluster => quota.flush.cluster,
            RateScope::Database => quota.flush.database,
            RateScope::Collection => quota.flush.collection,
            RateScope::Partition => QuotaRate::UNLIMITED,
        },
        RateType::DdlFlush => QuotaRate::UNLIMITED,
        RateType::DdlCompaction => {
            let rates = quota.compaction;
            call_rate(rates.enabled, CallRates { cluster: rates.cluster, database: rates.database }, level)
        }
        RateType::Ddldb => {
            let cluster = CallRates { cluster: quota.database.cluster, database: QuotaRate::UNLIMITED };
            call_rate(quota.database.enabled, cluster, level)
        }
        RateType::DmlInsert | RateType::DmlUpsert => {
            return bytes(data_rate(quota.dml.enabled, quota.dml.insert, level));
        }
        RateType::DmlDelete => return bytes(data_rate(quota.dml.enabled, quota.dml.delete, level)),
        RateType::DmlBulkLoad => return bytes(data_rate(quota.dml.enabled, quota.dml.bulk_load, level)),
        RateType::DqlSearch => data_rate(quota.dql.enabled, quota.dql.search, level),
        RateType::DqlQuery => data_rate(quota.dql.enabled, quota.dql.query, level),
    };
    finite(rate.per_second())
}

/// Returns the database's ceiling for a rate. It replaces the setting for databases, even if that is switched off.
pub fn rate_ceiling(database: &store::Database, kind: RateType) -> Option<f64> {
    let ceiling = match kind {
        RateType::DmlInsert | RateType::DmlUpsert => Ceiling::Insert,
        RateType::DmlDelete => Ceiling::Delete,
        RateType::DqlSearch => Ceiling::Search,
        RateType::DqlQuery => Ceiling::Query,
        RateType::DdlCollection
        | RateType::DdlPartition
        | RateType::DdlIndex
        | RateType::DdlFlush
        | RateType::DdlCompaction => Ceiling::Ddl,
        // Proxies count only the bytes of an import's request, which names its files.
        RateType::DmlBulkLoad | RateType::Ddldb => return None,
    };
    database.ceiling(ceiling).map(|rate| rate as f64)
}

/// Whether the leader counts all calls of this type. The flush rate is too low to be divided among the nodes.
pub fn is_counted_by_leader(kind: RateType) -> bool {
    kind == RateType::DdlFlush
}

/// Returns the share of a cluster-wide rate that each node admits.
pub fn node_share(rate: f64, kind: RateType, nodes: usize) -> f64 {
    if is_counted_by_leader(kind) { rate } else { rate / nodes.max(1) as f64 }
}

fn call_rate(enabled: bool, rates: CallRates, level: RateScope) -> QuotaRate {
    match level {
        RateScope::Cluster if enabled => rates.cluster,
        RateScope::Database if enabled => rates.database,
        _ => QuotaRate::UNLIMITED,
    }
}

fn data_rate(enabled: bool, rates: DataRates, level: RateScope) -> QuotaRate {
    match level {
        _ if !enabled => QuotaRate::UNLIMITED,
        RateScope::Cluster => rates.cluster,
        RateScope::Database => rates.database,
        RateScope::Collection => rates.collection,
        RateScope::Partition => rates.partition,
    }
}

fn bytes(rate: QuotaRate) -> Option<f64> {
    finite(rate.bytes_per_second())
}

fn finite(per_second: f64) -> Option<f64> {
    per_second.is_finite().then_some(per_second)
}
