//! The section `quota`: rate limits for clients, and the conditions that lower them or deny requests. Comments name the
//! corresponding settings of Milvus' quotaAndLimits in parentheses. The defaults are those of its shipped milvus.yaml:
//! memory and disk space are protected, and only flushes have a rate.

mod protections;

use std::borrow::Cow;
use std::io;

use serde::{Deserialize, Serialize};

use crate::state::View;

pub use protections::{BufferProtection, Protections};

/// A mebibyte, the unit of data rates and sizes in the file.
const MIB: f64 = 1_048_576.0;

/// A rate per second, in the unit of the limited requests: calls, MiB or vectors. As in Milvus, -1 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd, Deserialize, Serialize)]
#[serde(from = "f64", into = "f64")]
pub struct Rate(f64);

impl Rate {
    pub const UNLIMITED: Rate = Rate(f64::INFINITY);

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

impl From<f64> for Rate {
    fn from(value: f64) -> Self {
        if value < 0.0 { Rate::UNLIMITED } else { Rate(value) }
    }
}

impl From<Rate> for f64 {
    fn from(rate: Rate) -> Self {
        if rate.0.is_finite() { rate.0 } else { -1.0 }
    }
}

impl Default for Rate {
    fn default() -> Self {
        Rate::UNLIMITED
    }
}

/// Rate limits for clients.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Quota {
    /// The main switch: if it is off, the other settings have no effect (enabled). Unset, it is on, but a cluster with
    /// old defaults then has only the protections and the denials of properties.
    pub enabled: Option<bool>,
    /// Whether properties set no rates, and proxies keep those of their own settings. Only [`Quota::in_force`] sets it.
    #[serde(skip)]
    pub only_protects: bool,
    /// Interval between updates of the proxies' rates (quotaCenterCollectInterval).
    pub collect_interval_ms: u64,
    /// Denies all DDL calls (forceDenyAllDDL).
    pub force_deny_ddl: bool,
    /// Denies writes, at the proxies (limitWriting.forceDeny).
    pub force_deny_writing: bool,
    /// Denies searches and queries, at the proxies (limitReading.forceDeny).
    pub force_deny_reading: bool,
    /// Calls that create, change, drop, load or release collections and partitions (ddl.*).
    pub ddl: Ddl,
    /// Calls that create, change or drop indexes (indexRate.*).
    pub index: DatabaseRates,
    /// (flushRate.*)
    pub flush: Flush,
    /// (compactionRate.*)
    pub compaction: DatabaseRates,
    /// Calls that create, change or drop databases (dbRate.*).
    pub database: ClusterRate,
    /// Written data in MiB per second (dml.*).
    pub dml: Dml,
    /// Searches in vectors per second, queries in calls per second (dql.*).
    pub dql: Dql,
    /// Conditions that lower or stop writes (limitWriting.*).
    pub protections: Protections,
    /// A rate changes only if its relative change is at least this large (factorChangeThreshold).
    pub factor_change_threshold: f64,
}

impl Default for Quota {
    fn default() -> Self {
        Self {
            enabled: None,
            only_protects: false,
            collect_interval_ms: 3000,
            force_deny_ddl: false,
            force_deny_writing: false,
            force_deny_reading: false,
            ddl: Ddl::default(),
            index: DatabaseRates::default(),
            flush: Flush::default(),
            compaction: DatabaseRates::default(),
            database: ClusterRate::default(),
            dml: Dml::default(),
            dql: Dql::default(),
            protections: Protections::default(),
            factor_change_threshold: 0.05,
        }
    }
}

impl Quota {
    pub fn is_on(&self) -> bool {
        self.enabled != Some(false)
    }

    /// Whether the load of nodes or the size of segments can lower any rate.
    pub fn lowers_rates(&self) -> bool {
        self.is_on() && self.protections.is_any_enabled()
    }

    /// Whether proxies get limits. While a node of 0.2 may lead, the default sends none: it would never lift a denial.
    pub fn reaches_proxies(&self, view: &View<'_>) -> io::Result<bool> {
        self.enabled.map_or_else(|| view.may_run_old_nodes().map(|may| !may), Ok)
    }

    /// Returns the settings that apply to this cluster. One with old defaults gets no limit that it did not have.
    pub fn in_force(&self, view: &View<'_>) -> io::Result<Cow<'_, Quota>> {
        if self.enabled.is_some() || !view.has_old_defaults()? {
            return Ok(Cow::Borrowed(self));
        }
        Ok(Cow::Owned(Quota {
            only_protects: true,
            collect_interval_ms: self.collect_interval_ms,
            flush: Flush { enabled: false, ..Flush::default() },
            protections: self.protections.clone(),
            factor_change_threshold: self.factor_change_threshold,
            ..Quota::default()
        }))
    }
}

/// Rates of calls for collections and for partitions.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Ddl {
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
    pub cluster: Rate,
    pub database: Rate,
}

/// Rates for the whole cluster and for each database, with a switch (max, db.max).
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DatabaseRates {
    pub enabled: bool,
    pub cluster: Rate,
    pub database: Rate,
}

/// Rates of flushes (max, db.max, collection.max). The default allows one flush of a collection in ten seconds.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Flush {
    pub enabled: bool,
    pub cluster: Rate,
    pub database: Rate,
    pub collection: Rate,
}

impl Default for Flush {
    fn default() -> Self {
        Self { enabled: true, cluster: Rate::UNLIMITED, database: Rate::UNLIMITED, collection: Rate(0.1) }
    }
}

/// A rate for the whole cluster only (max).
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterRate {
    pub enabled: bool,
    pub cluster: Rate,
}

/// Rates of writes.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Dml {
    pub enabled: bool,
    /// Minimum rate of inserts into a collection, however full its nodes are, unless writes are denied
    /// (insertRate.collection.min).
    pub insert_min: Rate,
    /// Minimum rate of deletes (deleteRate.collection.min).
    pub delete_min: Rate,
    /// (insertRate.*)
    pub insert: DataRates,
    /// (deleteRate.*)
    pub delete: DataRates,
    /// (bulkLoadRate.*)
    pub bulk_load: DataRates,
}

impl Default for Dml {
    fn default() -> Self {
        let (nothing, free) = (Rate(0.0), DataRates::default());
        Self { enabled: false, insert_min: nothing, delete_min: nothing, insert: free, delete: free, bulk_load: free }
    }
}

/// Rates of reads.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Dql {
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
    pub cluster: Rate,
    pub database: Rate,
    pub collection: Rate,
    pub partition: Rate,
}

impl Quota {
    /// All rates by key.
    pub(super) fn rates(&self) -> Vec<(String, Rate)> {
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
