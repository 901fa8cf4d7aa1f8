//! The report of GetQuotaMetrics and roostctl: limits, rates, denials and usage. The JSON is a stable interface: fields
//! are added, never renamed.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::call_error::CallError;
use crate::cluster::metastore::Metastore;
use crate::cluster::replica::Replica;
use crate::config::Quota;
use crate::limits::LIST_PAGE;
use crate::pb::common;
use crate::pb::internal::{GetQuotaMetricsRequest, GetQuotaMetricsResponse};
use crate::proxies::{ProxyLine, ProxyStatuses};
use crate::quota::DISK_QUOTA_USED;
use crate::quota::deny::{self, Denial};
use crate::quota::limits::{KINDS, Level, limit, share};
use crate::quota::load::{Factor, NodeLine, NodeLoads};
use crate::rpc::handler::CallContext;
use crate::state::{self, View};

/// Maximum number of collections with lowered rates in a report.
const FACTORS_SHOWN_MAX: usize = 1024;

/// The content of the report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Whether rates and denials are enforced.
    pub enabled: bool,
    /// Interval between updates of the proxies' rates.
    pub collect_interval_ms: u64,
    /// Nodes that share the cluster's rates.
    pub nodes: usize,
    pub denials: Vec<DenialLine>,
    pub rates: Vec<RateLine>,
    pub counts: Vec<CountLine>,
    /// The registered proxies.
    pub proxies: Vec<ProxyLine>,
    /// The load reports of Milvus' nodes.
    #[serde(default)]
    pub loads: Vec<NodeLine>,
    /// Collections with lowered rates of writes, ordered by id; the list may be incomplete.
    #[serde(default)]
    pub factors: Vec<FactorLine>,
    /// The total number of such collections.
    #[serde(default)]
    pub lowered: usize,
}

/// The remaining fraction of a collection's write rates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FactorLine {
    pub collection_id: i64,
    /// 0 if writes are denied.
    pub factor: f64,
    /// Milvus' error code by name, such as `MemoryQuotaExhausted`.
    pub code: String,
}

/// A denial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DenialLine {
    pub level: Level,
    /// The database; empty for the cluster.
    pub database: String,
    /// Milvus' name of the state, such as `DenyToWrite`.
    pub state: String,
    /// The single kind of calls that is denied; `None` if the denial covers the whole state.
    pub rate_type: Option<String>,
    /// Milvus' error code by name, such as `ForceDeny`.
    pub code: String,
    pub reason: String,
}

/// A rate in calls, bytes or vectors per second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RateLine {
    pub rate_type: String,
    /// The scope: the cluster, or each database, collection or partition.
    pub level: Level,
    pub limit: f64,
    /// The part that each node admits.
    pub share: f64,
}

/// The number of objects of a kind, and its limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CountLine {
    pub what: String,
    /// The database; empty for the cluster.
    pub database: String,
    pub used: u64,
    pub limit: u64,
}

/// Answers GetQuotaMetrics.
pub struct QuotaReports {
    metastore: Metastore,
    replica: Arc<dyn Replica>,
    statuses: Arc<ProxyStatuses>,
    loads: Arc<NodeLoads>,
}

impl QuotaReports {
    pub fn new(
        metastore: Metastore,
        replica: Arc<dyn Replica>,
        statuses: Arc<ProxyStatuses>,
        loads: Arc<NodeLoads>,
    ) -> Arc<Self> {
        Arc::new(QuotaReports { metastore, replica, statuses, loads })
    }

    pub async fn metrics(
        &self,
        asked: &CallContext<GetQuotaMetricsRequest>,
    ) -> Result<GetQuotaMetricsResponse, CallError> {
        let config = self.metastore.config();
        let limits = state::Limits::from(&config.limits);
        let most_users = config.limits.max_users;
        let most_roles = config.limits.max_roles;
        let mut report = self.without_tables(&*config.quota.in_force(&self.metastore.local_view()?)?);
        let full = self.loads.latest().map(|latest| latest.factors.full.databases.clone()).unwrap_or_default();
        let tables = self.metastore.list(&asked.call, move |view| {
            let mut counts = counts_of_cluster(view, &limits, most_users, most_roles)?;
            let mut denials = Vec::new();
            let mut after: Option<String> = None;
            loop {
                let page = view.databases(after.as_deref(), LIST_PAGE)?;
                after = page.last().map(|database| database.name.clone());
                for database in &page {
                    let used = view.collections_in(database.id)?;
                    // With a limit that is not a number, no collection can be created.
                    let limit = state::max_collections(database, &limits).unwrap_or(0);
                    let limit = u64::try_from(limit.max(0)).unwrap_or(u64::MAX);
                    counts.push(CountLine { what: "collections".into(), database: database.name.clone(), used, limit });
                    let mut of_database = deny::in_database(&database.properties);
                    of_database.extend(full.contains(&database.id).then_some(DISK_QUOTA_USED));
                    denials.extend(of_database.iter().map(|denial| DenialLine::of(denial, &database.name)));
                }
                if page.len() < LIST_PAGE {
                    return Ok((counts, denials));
                }
            }
        });
        let (counts, denials) = tables.await?;
        report.counts = counts;
        if report.enabled {
            report.denials.extend(denials);
        }
        let metrics_info = serde_json::to_string(&report).unwrap_or_default();
        Ok(GetQuotaMetricsResponse { status: Some(common::Status::default()), metrics_info })
    }

    /// The part of the report that comes from the configuration and the disks.
    fn without_tables(&self, quota: &Quota) -> Report {
        let nodes = self.replica.members().len().max(1);
        let rate = |(kind, level)| {
            let limit = limit(quota, kind, level)?;
            let share = share(limit, kind, nodes);
            Some(RateLine { rate_type: kind.as_str_name().to_owned(), level, limit, share })
        };
        let pairs = KINDS.into_iter().flat_map(|kind| Level::ALL.map(|level| (kind, level)));
        let mut denials = deny::in_cluster(quota, self.replica.disk_full());
        let snapshot = self.loads.latest().unwrap_or_default();
        denials.extend(snapshot.factors.full.cluster.then_some(DISK_QUOTA_USED));
        let factor = |(id, factor): (&i64, &Factor)| FactorLine {
            collection_id: *id,
            factor: factor.value,
            code: factor.why.as_str_name().to_owned(),
        };
        Report {
            enabled: quota.is_on(),
            collect_interval_ms: quota.collect_interval_ms,
            nodes,
            denials: denials.iter().map(|denial| DenialLine::of(denial, "")).collect(),
            rates: pairs.filter_map(rate).collect(),
            counts: Vec::new(),
            proxies: self.statuses.lines(),
            loads: snapshot.nodes.clone(),
            factors: snapshot.factors.iter().take(FACTORS_SHOWN_MAX).map(factor).collect(),
            lowered: snapshot.factors.len(),
        }
    }
}

impl DenialLine {
    /// `database` is empty for the cluster.
    fn of(denial: &Denial, database: &str) -> Self {
        let one = match denial.what {
            deny::Denied::OneDdl(kind) => Some(kind.as_str_name().to_owned()),
            _ => None,
        };
        DenialLine {
            level: if database.is_empty() { Level::Cluster } else { Level::Database },
            database: database.to_owned(),
            state: denial.what.state().as_str_name().to_owned(),
            rate_type: one,
            code: denial.code.as_str_name().to_owned(),
            reason: denial.reason().to_owned(),
        }
    }
}

fn counts_of_cluster(
    view: &View<'_>,
    limits: &state::Limits,
    most_users: u64,
    most_roles: u64,
) -> Result<Vec<CountLine>, CallError> {
    let (totals, access) = (view.totals()?, view.access().totals()?);
    let rows = [
        ("databases", totals.databases, limits.max_databases),
        ("collections", totals.collections, limits.max_collections),
        ("partitions x shards", totals.general_capacity, limits.max_general_capacity),
        ("users", access.users, most_users),
        ("roles", access.roles, most_roles),
    ];
    let line =
        |(what, used, limit): (&str, u64, u64)| CountLine { what: what.into(), database: String::new(), used, limit };
    Ok(rows.map(line).into())
}
