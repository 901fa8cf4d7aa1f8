//! The leader task that polls the metrics of all registered Milvus nodes and tracks segment sizes. From both it
//! computes which writes are throttled or denied.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use http::uri::PathAndQuery;
use roost_cluster::leader::clock::Clock;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_config::{LiveConfig, QuotaConfig};
use roost_state_machine::limits;
use roost_state_machine::pb::common;
use roost_state_machine::pb::milvus::{GetMetricsRequest, GetMetricsResponse};
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::cluster::worker::role_name;
use roost_state_machine::state::physical_ms;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::client::Grpc;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::node_loads::{LoadSnapshot, NodeLoadInfo, NodeLoads};
use super::{
    NodeMetrics, RateFactors, WriteLimits, compute_factors, is_loaded_quota_exhausted, lower_for_deletes, milvus,
    stabilize,
};
use crate::nodes::milvus_channel::{MilvusCluster, NodeChannel, dial};
use crate::nodes::proxy::SessionPrefix;
use crate::quota::disk::DiskUsageTracker;

/// Maximum size of a node's metrics response. With 65,536 collections it is 1.3 MiB.
const NODE_METRICS_BYTES_MAX: usize = 2 << 20;

/// Number of failed rounds after which a node's last metrics no longer count.
const MISSED_ROUNDS_MAX: u32 = 5;

pub struct LoadCollector {
    clock: Arc<dyn Clock>,
    config: LiveConfig,
    session_prefix: SessionPrefix,
    cluster: MilvusCluster,
    loads: Arc<NodeLoads>,
}

/// A registered node and its last report during this term.
struct NodeState {
    worker: Worker,
    channel: Option<NodeChannel>,
    metrics: Option<NodeMetrics>,
    missed_rounds: u32,
    error: Option<String>,
}

type Nodes = BTreeMap<(WorkerRole, i64), NodeState>;

impl LoadCollector {
    /// `root` is Milvus' etcd.rootPath.
    pub fn new(
        clock: Arc<dyn Clock>,
        config: LiveConfig,
        root: &str,
        cluster: &MilvusCluster,
        loads: Arc<NodeLoads>,
    ) -> Arc<Self> {
        let session_prefix = SessionPrefix::new(root);
        let cluster = cluster.clone();
        Arc::new(LoadCollector { clock, config, session_prefix, cluster, loads })
    }

    /// Polls the nodes while any write protection is enabled. A configuration change starts a new round immediately.
    async fn collect(&self, leader: &Leader, config_changes: &mut watch::Receiver<()>) {
        // Clears the published load when the term ends or the protections are turned off.
        scopeguard::defer! { self.loads.publish(None); }
        let mut nodes = Nodes::new();
        let mut last = RateFactors::new();
        let mut disk = DiskUsageTracker::new(leader.raft().clone());
        loop {
            let config = self.config.get();
            if !config.quota.can_throttle() {
                return;
            }
            let deadline = Instant::now() + Duration::from_millis(config.quota.collect_interval_ms);
            match self.collect_once(leader, &config.quota, &mut nodes, &mut disk, &last).await {
                Ok(factors) => last = factors,
                Err(error) => tracing::error!(%error, "cannot read the nodes' sessions or the sizes of segments"),
            }
            _ = disk.track_during(timeout_at(deadline, config_changes.changed())).await;
        }
    }

    async fn collect_once(
        &self,
        leader: &Leader,
        quota: &QuotaConfig,
        nodes: &mut Nodes,
        disk: &mut DiskUsageTracker,
        previous: &RateFactors,
    ) -> io::Result<RateFactors> {
        self.sync_nodes(leader, nodes)?;
        let rpc_timeout = Duration::from_millis(quota.collect_interval_ms).min(limits::PROXY_CALL_TIMEOUT);
        let fetch = |((role, id), node): (&(WorkerRole, i64), &NodeState)| {
            let key = (*role, *id);
            let channel = node.channel.clone();
            async move {
                let Some(channel) = channel else { return (key, Err("invalid node address".to_owned())) };
                let result = timeout(rpc_timeout, fetch_metrics(channel, key.0)).await;
                (key, result.unwrap_or_else(|_| Err("timed out".to_owned())))
            }
        };
        let requests = futures::stream::iter(nodes.iter().map(fetch).collect::<Vec<_>>());
        let results = requests.buffer_unordered(limits::PROXY_CONCURRENCY).collect::<Vec<_>>();
        let results = disk.track_during(results).await;
        for (key, result) in results {
            let Some(node) = nodes.get_mut(&key) else { continue };
            node.record(result);
        }
        disk.update(&quota.protections).await?;
        if self.loads.latest().is_none() && nodes.values().any(NodeState::is_pending) {
            // Publishing factors without the missing reports could lift denials that the previous leader sent to
            // proxies.
            return Ok(RateFactors::new());
        }
        let now_ms = self.clock.wall_ms();
        let reports = nodes.iter().filter_map(|((role, _), node)| Some((*role, node.metrics.as_ref()?)));
        let protections = &quota.protections;
        let mut factors = compute_factors(reports, protections, now_ms);
        self.remove_unknown(leader, &mut factors)?;
        lower_for_deletes(&mut factors, disk.usage(), protections);
        let factors = stabilize(previous, factors, quota.factor_change_threshold);
        let mut full = disk.usage().full().clone();
        full.cluster |= is_loaded_quota_exhausted(nodes.values().filter_map(|node| node.metrics.as_ref()), protections);
        let nodes = nodes.iter().map(|((role, _), node)| node.to_info(*role, now_ms)).collect();
        self.loads.publish(Some(LoadSnapshot { factors: WriteLimits::new(factors.clone(), full), nodes }));
        Ok(factors)
    }

    /// Removes factors of unknown collections. Nodes may report dropped collections or invalid ids.
    fn remove_unknown(&self, leader: &Leader, factors: &mut RateFactors) -> io::Result<()> {
        let view = leader.view()?;
        let mut existing = BTreeSet::new();
        for id in factors.keys() {
            if view.has_collection(*id)? {
                existing.insert(*id);
            }
        }
        factors.retain(|id, _| existing.contains(id));
        Ok(())
    }

    /// Syncs `nodes` with the registered Milvus nodes. If another coordinator uses this cluster only as its etcd, the
    /// Milvus nodes belong to that coordinator and none are polled.
    fn sync_nodes(&self, leader: &Leader, nodes: &mut Nodes) -> io::Result<()> {
        let view = leader.view()?;
        let mut registered = BTreeMap::new();
        if !self.session_prefix.has_another_coordinator(view.as_ref())? {
            let workers = view.workers()?.into_iter();
            registered.extend(workers.map(|worker| ((worker.role(), worker.id), worker)));
            // A streaming node may also be registered as a query node at another address, which then reports for both.
            let query_nodes: BTreeSet<i64> =
                registered.keys().filter(|(role, _)| *role == WorkerRole::QueryNode).map(|(_, id)| *id).collect();
            registered.retain(|(role, id), _| *role != WorkerRole::StreamingNode || !query_nodes.contains(id));
        }
        let is_same = |a: &Worker, b: &Worker| (&a.address, a.created_revision) == (&b.address, b.created_revision);
        nodes.retain(|key, node| registered.get(key).is_some_and(|worker| is_same(worker, &node.worker)));
        for (key, worker) in registered {
            nodes.entry(key).or_insert_with(|| {
                let channel = dial(&self.cluster, worker.id, &worker.address, limits::PROXY_CALL_TIMEOUT).ok();
                NodeState { worker, channel, metrics: None, missed_rounds: 0, error: None }
            });
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl LeaderTask for LoadCollector {
    fn name(&self) -> &'static str {
        "load"
    }

    async fn run(&self, leader: &Leader) {
        let mut config_changes = self.config.subscribe();
        loop {
            self.collect(leader, &mut config_changes).await;
            _ = config_changes.changed().await;
        }
    }
}

impl NodeState {
    /// Whether the node has not reported yet but still may.
    fn is_pending(&self) -> bool {
        self.metrics.is_none() && self.missed_rounds < MISSED_ROUNDS_MAX
    }

    fn record(&mut self, result: Result<NodeMetrics, String>) {
        match result {
            Ok(metrics) => {
                self.metrics = Some(metrics);
                self.missed_rounds = 0;
                self.error = None;
            }
            Err(error) => {
                self.missed_rounds = self.missed_rounds.saturating_add(1);
                if self.missed_rounds >= MISSED_ROUNDS_MAX {
                    self.metrics = None;
                }
                self.error = Some(error);
            }
        }
    }

    fn to_info(&self, role: WorkerRole, now_ms: u64) -> NodeLoadInfo {
        let last = self.metrics.as_ref();
        let memory = last.filter(|metrics| metrics.memory_total > 0);
        let ticking = last.filter(|metrics| metrics.time_tick > 0);
        NodeLoadInfo {
            id: self.worker.id,
            role: role_name(role).to_owned(),
            address: self.worker.address.clone(),
            memory_ratio: memory.map(|metrics| metrics.memory_used as f64 / metrics.memory_total as f64),
            time_tick_delay_ms: ticking.map(|metrics| now_ms.saturating_sub(physical_ms(metrics.time_tick))),
            collections: last.map_or(0, |metrics| metrics.collections.len()),
            error: self.error.clone(),
        }
    }
}

/// Returns the method for each kind of node. In Milvus 2.6 a streaming node also serves reads and reports as a query
/// node.
fn metrics_method(role: WorkerRole) -> Option<PathAndQuery> {
    let path = match role {
        WorkerRole::DataNode => "/milvus.proto.data.DataNode/GetMetrics",
        WorkerRole::QueryNode | WorkerRole::StreamingNode => "/milvus.proto.query.QueryNode/GetMetrics",
        WorkerRole::Proxy => "/milvus.proto.proxy.Proxy/GetProxyMetrics",
        WorkerRole::Unspecified => return None,
    };
    Some(PathAndQuery::from_static(path))
}

pub async fn fetch_metrics(channel: NodeChannel, role: WorkerRole) -> Result<NodeMetrics, String> {
    milvus::parse(&fetch_system_info(channel, role).await?)
}

/// Requests a node's metrics as JSON.
pub async fn fetch_system_info(channel: NodeChannel, role: WorkerRole) -> Result<String, String> {
    get_metrics(channel, role, milvus::SYSTEM_INFO_REQUEST).await
}

/// Sends a GetMetrics RPC with the given JSON request, and returns the JSON response.
pub async fn get_metrics(channel: NodeChannel, role: WorkerRole, request: &str) -> Result<String, String> {
    let method = metrics_method(role).ok_or_else(|| "nodes of this role have no metrics".to_owned())?;
    let request = GetMetricsRequest { request: request.to_owned(), ..GetMetricsRequest::default() };
    let format_status = |status: Status| format!("{:?}: {}", status.code(), status.message());
    let mut grpc = Grpc::new(channel).max_decoding_message_size(NODE_METRICS_BYTES_MAX);
    grpc.ready().await.map_err(|error| error.to_string())?;
    let codec = ProstCodec::<GetMetricsRequest, GetMetricsResponse>::default();
    let reply = grpc.unary(Request::new(request), method, codec).await.map_err(format_status)?.into_inner();
    match reply.status {
        Some(status) if !is_success(&status) => {
            Err(format!("the node returned error {}: {}", status.code, status.reason))
        }
        _ => Ok(reply.response),
    }
}

/// Older nodes set only the deprecated `error_code`.
#[allow(deprecated, reason = "older nodes set nothing else")]
fn is_success(status: &common::Status) -> bool {
    status.code == 0 && status.error_code == 0
}
