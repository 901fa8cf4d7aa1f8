//! The `quota` section: client rate limits, and the protections that throttle or deny writes under load. Comments name
//! the equivalent key under Milvus' `quotaAndLimits` in parentheses. The defaults match the stock milvus.yaml: memory
//! and disk protection are on, and only flushes are rate-limited.

mod protections;

use serde::{Deserialize, Serialize};

pub use protections::{BufferProtection, WriteProtections};

/// The unit of configured data rates and sizes.
const MIB: f64 = 1_048_576.0;

/// A rate per second, in the unit of the limited requests: calls, MiB or vectors. As in Milvus, -1 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd, Deserialize, Serialize)]
#[serde(from = "f64", into = "f64")]
pub struct QuotaRate(f64);

impl QuotaRate {
    pub const UNLIMITED: QuotaRate = QuotaRate(f64::INFINITY);

    /// The rate, or infinity without a limit. Validation rejects NaN.
    pub fn per_second(self) -> f64 {
        self.0
    }

    /// Converts a rate that is configured in MiB to bytes per second.
    pub fn bytes_per_second(self) -> f64 {
        self.0 * MIB
    }

    pub(super) fn is_valid(self) -> bool {
        self.0 >= 0.0
    }
}

impl From<f64> for QuotaRate {
    fn from(value: f64) -> Self {
        if value < 0.0 { QuotaRate::UNLIMITED } else { QuotaRate(value) }
    }
}

impl From<QuotaRate> for f64 {
    fn from(rate: QuotaRate) -> Self {
        if rate.0.is_finite() { rate.0 } else { -1.0 }
    }
}

impl Default for QuotaRate {
    fn default() -> Self {
        QuotaRate::UNLIMITED
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct QuotaConfig {
    /// Master switch; if false, the other settings have no effect (enabled).
    pub enabled: bool,
    /// Interval between updates of the proxies' rates (quotaCenterCollectInterval).
    pub collect_interval_ms: u64,
    /// Denies all DDL calls (forceDenyAllDDL).
    pub force_deny_ddl: bool,
    /// Denies writes, at the proxies (limitWriting.forceDeny).
    pub force_deny_writing: bool,
    /// Denies searches and queries, at the proxies (limitReading.forceDeny).
    pub force_deny_reading: bool,
    /// Calls that create, change, drop, load or release collections and partitions (ddl.*).
    pub ddl: DdlRates,
    /// Calls that create, change or drop indexes (indexRate.*).
    pub index: DatabaseRates,
    /// Flush calls (flushRate.*).
    pub flush: FlushRates,
    /// Manual compaction calls (compactionRate.*).
    pub compaction: DatabaseRates,
    /// Calls that create, change or drop databases (dbRate.*).
    pub database: ClusterRate,
    /// Written data in MiB per second (dml.*).
    pub dml: DmlRates,
    /// Searches in vectors per second, queries in calls per second (dql.*).
    pub dql: DqlRates,
    /// Conditions that lower or stop writes (limitWriting.*).
    pub protections: WriteProtections,
    /// A rate changes only if its relative change is at least this large (factorChangeThreshold).
    pub factor_change_threshold: f64,
}

impl Default for QuotaConfig {
    fn default() -> Self {
        Self {
            enabled: true,
            collect_interval_ms: 3000,
            force_deny_ddl: false,
            force_deny_writing: false,
            force_deny_reading: false,
            ddl: DdlRates::default(),
            index: DatabaseRates::default(),
            flush: FlushRates::default(),
            compaction: DatabaseRates::default(),
            database: ClusterRate::default(),
            dml: DmlRates::default(),
            dql: DqlRates::default(),
            protections: WriteProtections::default(),
            factor_change_threshold: 0.05,
        }
    }
}

impl QuotaConfig {
    /// Whether the load of nodes or the size of segments can lower any rate.
    pub fn can_throttle(&self) -> bool {
        self.enabled && self.protections.is_any_enabled()
    }
}

/// Rate limits of collection and partition DDL.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DdlRates {
    pub enabled: bool,
    /// (collectionRate, db.collectionRate)
    pub collection: CallRates,
    /// (partitionRate, db.partitionRate)
    pub partition: CallRates,
}

/// Rates for the whole cluster and for each database.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct CallRates {
    pub cluster: QuotaRate,
    pub database: QuotaRate,
}

/// Rates for the whole cluster and for each database, with an enable flag (max, db.max).
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DatabaseRates {
    pub enabled: bool,
    pub cluster: QuotaRate,
    pub database: QuotaRate,
}

/// Rates of flushes (max, db.max, collection.max). The default allows one flush of a collection in ten seconds.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct FlushRates {
    pub enabled: bool,
    pub cluster: QuotaRate,
    pub database: QuotaRate,
    pub collection: QuotaRate,
}

impl Default for FlushRates {
    fn default() -> Self {
        Self {
            enabled: true,
            cluster: QuotaRate::UNLIMITED,
            database: QuotaRate::UNLIMITED,
            collection: QuotaRate(0.1),
        }
    }
}

/// A rate for the whole cluster only (max).
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterRate {
    pub enabled: bool,
    pub cluster: QuotaRate,
}

/// Rates of writes.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DmlRates {
    pub enabled: bool,
    /// The floor below which throttling never lowers a collection's insert rate, unless writes are denied altogether
    /// (insertRate.collection.min).
    pub insert_min: QuotaRate,
    /// Minimum rate of deletes (deleteRate.collection.min).
    pub delete_min: QuotaRate,
    /// (insertRate.*)
    pub insert: DataRates,
    /// (deleteRate.*)
    pub delete: DataRates,
    /// (bulkLoadRate.*)
    pub bulk_load: DataRates,
}

impl Default for DmlRates {
    fn default() -> Self {
        let zero = QuotaRate(0.0);
        let no_limit = DataRates::default();
        Self {
            enabled: false,
            insert_min: zero,
            delete_min: zero,
            insert: no_limit,
            delete: no_limit,
            bulk_load: no_limit,
        }
    }
}

/// Rates of reads.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DqlRates {
    pub enabled: bool,
    /// (searchRate.*)
    pub search: DataRates,
    /// (queryRate.*)
    pub query: DataRates,
}

/// Rates for the cluster and for each database, collection and partition (max, db.max, collection.max, partition.max).
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DataRates {
    pub cluster: QuotaRate,
    pub database: QuotaRate,
    pub collection: QuotaRate,
    pub partition: QuotaRate,
}

impl QuotaConfig {
    /// All rates by key.
    pub(super) fn rates(&self) -> Vec<(String, QuotaRate)> {
        let mut rates = vec![
            ("quota.ddl.collection.cluster".to_owned(), self.ddl.collection.cluster),
            ("quota.ddl.collection.database".to_owned(), self.ddl.collection.database),
            ("quota.ddl.partition.cluster".to_owned(), self.ddl.partition.cluster),
            ("quota.ddl.partition.database".to_owned(), self.ddl.partition.database),
            ("quota.index.cluster".to_owned(), self.index.cluster),
            ("quota.index.database".to_owned(), self.index.database),
            ("quota.flush.cluster".to_owned(), self.flush.cluster),
            ("quota.flush.database".to_owned(), self.flush.database),
            ("quota.flush.collection".to_owned(), self.flush.collection),
            ("quota.compaction.cluster".to_owned(), self.compaction.cluster),
            ("quota.compaction.database".to_owned(), self.compaction.database),
            ("quota.database.cluster".to_owned(), self.database.cluster),
            ("quota.dml.insert_min".to_owned(), self.dml.insert_min),
            ("quota.dml.delete_min".to_owned(), self.dml.delete_min),
        ];
        let data = [
            ("quota.dml.insert", self.dml.insert),
            ("quota.dml.delete", self.dml.delete),
            ("quota.dml.bulk_load", self.dml.bulk_load),
            ("quota.dql.search", self.dql.search),
            ("quota.dql.query", self.dql.query),
        ];
        for (key, DataRates { cluster, database, collection, partition }) in data {
            let levels =
                [("cluster", cluster), ("database", database), ("collection", collection), ("partition", partition)];
            rates.extend(levels.map(|(level, rate)| (format!("{key}.{level}"), rate)));
        }
        rates
    }
}
