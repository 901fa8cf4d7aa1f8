//! The quota report for GetQuotaMetrics and roostctl: limits, rates, denials and usage. The JSON is a stable interface:
//! fields are added, never renamed.

use std::sync::Arc;

use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::handler::CallContext;
use roost_config::QuotaConfig;
use roost_state_machine::pb::common;
use roost_state_machine::pb::internal::{GetQuotaMetricsRequest, GetQuotaMetricsResponse};
use roost_state_machine::state::{self, View};
use serde::{Deserialize, Serialize};

use crate::proxies::{ProxyRegistry, ProxyStatus};
use crate::quota::DISK_QUOTA_DENIAL;
use crate::quota::deny::{self, Denial};
use crate::quota::limits::{RATE_TYPES, RateScope, node_share, rate_limit};
use crate::quota::load::{NodeLoadInfo, NodeLoads, RateFactor};

/// Maximum number of throttled collections in a report.
const REPORTED_FACTORS_MAX: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct QuotaReport {
    /// Whether rates and denials are enforced.
    pub enabled: bool,
    /// Interval between updates of the proxies' rates.
    pub collect_interval_ms: u64,
    /// The number of Roost nodes that share the cluster's rates.
    pub nodes: usize,
    pub denials: Vec<DenialInfo>,
    pub rates: Vec<RateInfo>,
    pub counts: Vec<ObjectCount>,
    /// The registered proxies.
    pub proxies: Vec<ProxyStatus>,
    /// The load reports of Milvus' nodes.
    #[serde(default)]
    pub loads: Vec<NodeLoadInfo>,
    /// Collections with throttled writes, ordered by id. The list may be truncated.
    #[serde(default)]
    pub factors: Vec<FactorInfo>,
    /// The total number of collections with throttled writes.
    #[serde(default)]
    pub lowered: usize,
}

/// The remaining fraction of a collection's write rates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FactorInfo {
    pub collection_id: i64,
    /// 0 if writes are denied.
    pub factor: f64,
    /// Milvus' error code by name, such as `MemoryQuotaExhausted`.
    pub code: String,
}

/// A class of requests that is currently denied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DenialInfo {
    pub level: RateScope,
    /// The database; empty for the cluster.
    pub database: String,
    /// Milvus' name of the state, such as `DenyToWrite`.
    pub state: String,
    /// Set if only this rate type is denied; `None` if the denial covers the whole quota state.
    pub rate_type: Option<String>,
    /// Milvus' error code by name, such as `ForceDeny`.
    pub code: String,
    pub reason: String,
}

/// A rate in calls, bytes or vectors per second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RateInfo {
    pub rate_type: String,
    /// The scope: the cluster, or each database, collection or partition.
    pub level: RateScope,
    pub limit: f64,
    /// The part that each node admits.
    pub share: f64,
}

/// The current and maximum number of objects of one kind. `what` names the kind, such as `collections`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ObjectCount {
    pub what: String,
    /// The database; empty for the cluster.
    pub database: String,
    pub used: u64,
    pub limit: u64,
}

/// Answers GetQuotaMetrics.
pub struct QuotaReporter {
    metastore: Metastore,
    raft: Arc<dyn RaftNode>,
    proxies: Arc<ProxyRegistry>,
    loads: Arc<NodeLoads>,
}

impl QuotaReporter {
    pub fn new(
        metastore: Metastore,
        raft: Arc<dyn RaftNode>,
        proxies: Arc<ProxyRegistry>,
        loads: Arc<NodeLoads>,
    ) -> Arc<Self> {
        Arc::new(QuotaReporter { metastore, raft, proxies, loads })
    }

    pub async fn metrics(
        &self,
        request: &CallContext<GetQuotaMetricsRequest>,
    ) -> Result<GetQuotaMetricsResponse, CallError> {
        let config = self.metastore.config();
        let limits = state::DdlLimits::from(&config.limits);
        let max_users = config.limits.max_users;
        let max_roles = config.limits.max_roles;
        let mut report = self.base_report(&config.quota);
        let full_databases =
            self.loads.latest().map(|latest| latest.factors.full.databases.clone()).unwrap_or_default();
        let scan = self.metastore.list(&request.call, move |view| {
            let mut counts = cluster_counts(view, &limits, max_users, max_roles)?;
            let mut denials = Vec::new();
            for database in view.databases(None, usize::MAX)? {
                let used = view.collection_count(database.id)?;
                // With a limit that is not a number, no collection can be created.
                let limit = state::max_collections(&database, &limits, view.rules()?).unwrap_or(0);
                let limit = u64::try_from(limit.max(0)).unwrap_or(u64::MAX);
                counts.push(ObjectCount { what: "collections".into(), database: database.name.clone(), used, limit });
                let mut db_denials = deny::database_denials(&database.properties);
                db_denials.extend(full_databases.contains(&database.id).then_some(DISK_QUOTA_DENIAL));
                denials.extend(db_denials.iter().map(|denial| DenialInfo::new(denial, &database.name)));
            }
            Ok((counts, denials))
        });
        let (counts, denials) = scan.await?;
        report.counts = counts;
        if report.enabled {
            report.denials.extend(denials);
        }
        let metrics_info = serde_json::to_string(&report).unwrap_or_default();
        Ok(GetQuotaMetricsResponse { status: Some(common::Status::default()), metrics_info })
    }

    /// Builds the part of the report that needs no catalog scan.
    fn base_report(&self, quota: &QuotaConfig) -> QuotaReport {
        let nodes = self.raft.members().len().max(1);
        let rate = |(kind, level)| {
            let limit = rate_limit(quota, kind, level)?;
            let share = node_share(limit, kind, nodes);
            Some(RateInfo { rate_type: kind.as_str_name().to_owned(), level, limit, share })
        };
        let pairs = RATE_TYPES.into_iter().flat_map(|kind| RateScope::ALL.map(|level| (kind, level)));
        let mut denials = deny::cluster_denials(quota, self.raft.is_disk_full());
        let snapshot = self.loads.latest().unwrap_or_default();
        denials.extend(snapshot.factors.full.cluster.then_some(DISK_QUOTA_DENIAL));
        let factor = |(id, factor): (&i64, &RateFactor)| FactorInfo {
            collection_id: *id,
            factor: factor.value,
            code: factor.code.as_str_name().to_owned(),
        };
        QuotaReport {
            enabled: quota.enabled,
            collect_interval_ms: quota.collect_interval_ms,
            nodes,
            denials: denials.iter().map(|denial| DenialInfo::new(denial, "")).collect(),
            rates: pairs.filter_map(rate).collect(),
            counts: Vec::new(),
            proxies: self.proxies.statuses(),
            loads: snapshot.nodes.clone(),
            factors: snapshot.factors.iter().take(REPORTED_FACTORS_MAX).map(factor).collect(),
            lowered: snapshot.factors.len(),
        }
    }
}

impl DenialInfo {
    /// `database` is empty for the cluster.
    fn new(denial: &Denial, database: &str) -> Self {
        let rate_type = match denial.ops {
            deny::DeniedOps::DdlType(kind) => Some(kind.as_str_name().to_owned()),
            _ => None,
        };
        DenialInfo {
            level: if database.is_empty() { RateScope::Cluster } else { RateScope::Database },
            database: database.to_owned(),
            state: denial.ops.state().as_str_name().to_owned(),
            rate_type,
            code: denial.code.as_str_name().to_owned(),
            reason: denial.reason().to_owned(),
        }
    }
}

fn cluster_counts(
    view: &View<'_>,
    limits: &state::DdlLimits,
    max_users: u64,
    max_roles: u64,
) -> Result<Vec<ObjectCount>, CallError> {
    let totals = view.totals()?;
    let access = view.access().totals()?;
    let rows = [
        ("databases", totals.databases, limits.max_databases),
        ("collections", totals.collections, limits.max_collections),
        ("partitions x shards", totals.general_capacity, limits.max_general_capacity),
        ("users", access.users, max_users),
        ("roles", access.roles, max_roles),
    ];
    let to_count =
        |(what, used, limit): (&str, u64, u64)| ObjectCount { what: what.into(), database: String::new(), used, limit };
    Ok(rows.map(to_count).into())
}
