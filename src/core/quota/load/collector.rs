//! The leader task that requests metrics from all registered Milvus nodes and follows the sizes of segments. From both
//! it calculates which writes are slower or denied.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use http::uri::PathAndQuery;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::client::Grpc;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use super::node_loads::{LoadSnapshot, NodeLine, NodeLoads};
use super::{Factors, NodeMetrics, WriteLimits, factors, has_loaded_all, lower_for_deletes, milvus, steady};
use crate::cluster::leader::clock::Clock;
use crate::cluster::leader::{Leader, LeaderTask};
use crate::config::{LiveConfig, Quota};
use crate::limits;
use crate::nodes::milvus_channel::{MilvusCluster, NodeChannel, dial};
use crate::nodes::proxy::SessionFolder;
use crate::pb::common;
use crate::pb::milvus::{GetMetricsRequest, GetMetricsResponse};
use crate::pb::store::{Worker, WorkerRole};
use crate::quota::disk::DiskUsageTracker;
use crate::state::physical_ms;
use crate::state::worker::role_name;

/// Maximum size of a node's metrics. With 65,536 collections they have 1.3 MiB.
const NODE_METRICS_BYTES_MAX: usize = 2 << 20;

/// Number of failed rounds after which a node's last metrics no longer count.
const ROUNDS_KEPT: u32 = 5;

/// Collects the load of Milvus' nodes.
pub struct Collector {
    clock: Arc<dyn Clock>,
    config: LiveConfig,
    place: SessionFolder,
    cluster: MilvusCluster,
    loads: Arc<NodeLoads>,
}

/// A registered node and its last report during this term.
struct Known {
    worker: Worker,
    channel: Option<NodeChannel>,
    last: Option<NodeMetrics>,
    missed: u32,
    error: Option<String>,
}

type Nodes = BTreeMap<(WorkerRole, i64), Known>;

impl Collector {
    /// `root` is Milvus' etcd.rootPath.
    pub fn new(
        clock: Arc<dyn Clock>,
        config: LiveConfig,
        root: &str,
        cluster: &MilvusCluster,
        loads: Arc<NodeLoads>,
    ) -> Arc<Self> {
        let (place, cluster) = (SessionFolder::under(root), cluster.clone());
        Arc::new(Collector { clock, config, place, cluster, loads })
    }

    /// Collects while any protection is on. Changed settings start a round at once.
    async fn collect(&self, leader: &Leader, reconfigured: &mut watch::Receiver<()>) {
        let _shown = ClearOnDrop(&self.loads);
        let mut nodes = Nodes::new();
        let mut last = Factors::new();
        let mut disk = DiskUsageTracker::new(leader.replica().clone());
        loop {
            let config = self.config.get();
            if !config.quota.lowers_rates() {
                return;
            }
            let due = Instant::now() + Duration::from_millis(config.quota.collect_interval_ms);
            match self.round(leader, &config.quota, &mut nodes, &mut disk, &last).await {
                Ok(factors) => last = factors,
                Err(error) => tracing::error!(%error, "cannot read the nodes' sessions or the sizes of segments"),
            }
            _ = disk.during(timeout_at(due, reconfigured.changed())).await;
        }
    }

    async fn round(
        &self,
        leader: &Leader,
        quota: &Quota,
        nodes: &mut Nodes,
        disk: &mut DiskUsageTracker,
        before: &Factors,
    ) -> io::Result<Factors> {
        self.find(leader, nodes)?;
        let wait = Duration::from_millis(quota.collect_interval_ms).min(limits::PROXY_CALL_WAIT);
        let ask = |((role, id), known): (&(WorkerRole, i64), &Known)| {
            let (key, channel) = ((*role, *id), known.channel.clone());
            async move {
                let Some(channel) = channel else { return (key, Err("invalid node address".to_owned())) };
                let asked = timeout(wait, ask(channel, key.0)).await;
                (key, asked.unwrap_or_else(|_| Err("timed out".to_owned())))
            }
        };
        let asking = futures::stream::iter(nodes.iter().map(ask).collect::<Vec<_>>());
        let answers = asking.buffer_unordered(limits::PROXY_CALLS_AT_ONCE).collect::<Vec<_>>();
        let answers = disk.during(answers).await;
        for (key, answer) in answers {
            let Some(known) = nodes.get_mut(&key) else { continue };
            known.record(answer);
        }
        disk.update(&quota.protections).await?;
        if self.loads.latest().is_none() && nodes.values().any(Known::is_pending) {
            // Publishing factors without the missing reports could lift denials that the previous leader sent to
            // proxies.
            return Ok(Factors::new());
        }
        let now_ms = self.clock.wall_ms();
        let reports = nodes.iter().filter_map(|((role, _), known)| Some((*role, known.last.as_ref()?)));
        let protections = &quota.protections;
        let mut factors = factors(reports, protections, now_ms);
        self.remove_unknown(leader, &mut factors)?;
        lower_for_deletes(&mut factors, disk.usage(), protections);
        let factors = steady(before, factors, quota.factor_change_threshold);
        let mut full = disk.usage().full().clone();
        full.cluster |= has_loaded_all(nodes.values().filter_map(|known| known.last.as_ref()), protections);
        let nodes = nodes.iter().map(|((role, _), known)| known.line(*role, now_ms)).collect();
        self.loads.show(Some(LoadSnapshot { factors: WriteLimits::new(factors.clone(), full), nodes }));
        Ok(factors)
    }

    /// Removes factors of unknown collections. Nodes may report dropped collections or invalid ids.
    fn remove_unknown(&self, leader: &Leader, factors: &mut Factors) -> io::Result<()> {
        let view = leader.view()?;
        let mut known = BTreeSet::new();
        for id in factors.keys() {
            if view.has_collection(*id)? {
                known.insert(*id);
            }
        }
        factors.retain(|id, _| known.contains(id));
        Ok(())
    }

    /// Updates the list of nodes from the registered workers. The list is empty if another coordinator uses this
    /// cluster as its etcd, because the workers belong to it.
    fn find(&self, leader: &Leader, nodes: &mut Nodes) -> io::Result<()> {
        let view = leader.view()?;
        let mut registered = BTreeMap::new();
        if !self.place.has_another_coordinator(view.as_ref(), &leader.replica().members())? {
            let workers = view.workers()?.into_iter();
            registered.extend(workers.map(|worker| ((worker.role(), worker.id), worker)));
            // A streaming node may also be registered as a query node at another address, which then reports for both.
            let reads: BTreeSet<i64> =
                registered.keys().filter(|(role, _)| *role == WorkerRole::QueryNode).map(|(_, id)| *id).collect();
            registered.retain(|(role, id), _| *role != WorkerRole::StreamingNode || !reads.contains(id));
        }
        let same = |one: &Worker, other: &Worker| {
            (&one.address, one.created_revision) == (&other.address, other.created_revision)
        };
        nodes.retain(|key, known| registered.get(key).is_some_and(|worker| same(worker, &known.worker)));
        for (key, worker) in registered {
            nodes.entry(key).or_insert_with(|| {
                let channel = dial(&self.cluster, worker.id, &worker.address, limits::PROXY_CALL_WAIT).ok();
                Known { worker, channel, last: None, missed: 0, error: None }
            });
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl LeaderTask for Collector {
    fn name(&self) -> &'static str {
        "load"
    }

    async fn run(&self, leader: &Leader) {
        let mut reconfigured = self.config.changes();
        loop {
            self.collect(leader, &mut reconfigured).await;
            _ = reconfigured.changed().await;
        }
    }
}

/// Clears the published load when the term ends or the protections are turned off.
struct ClearOnDrop<'b>(&'b NodeLoads);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.show(None);
    }
}

impl Known {
    /// Whether the node has not reported yet but still may.
    fn is_pending(&self) -> bool {
        self.last.is_none() && self.missed < ROUNDS_KEPT
    }

    fn record(&mut self, answer: Result<NodeMetrics, String>) {
        match answer {
            Ok(metrics) => {
                self.last = Some(metrics);
                (self.missed, self.error) = (0, None);
            }
            Err(error) => {
                self.missed = self.missed.saturating_add(1);
                if self.missed >= ROUNDS_KEPT {
                    self.last = None;
                }
                self.error = Some(error);
            }
        }
    }

    fn line(&self, role: WorkerRole, now_ms: u64) -> NodeLine {
        let last = self.last.as_ref();
        let memory = last.filter(|metrics| metrics.memory_total > 0);
        let late = last.filter(|metrics| metrics.time_tick > 0);
        NodeLine {
            id: self.worker.id,
            role: role_name(role).to_owned(),
            address: self.worker.address.clone(),
            memory_ratio: memory.map(|metrics| metrics.memory_used as f64 / metrics.memory_total as f64),
            time_tick_delay_ms: late.map(|metrics| now_ms.saturating_sub(physical_ms(metrics.time_tick))),
            collections: last.map_or(0, |metrics| metrics.collections.len()),
            error: self.error.clone(),
        }
    }
}

/// Returns the method for each kind of node. In Milvus 2.6 a streaming node also serves reads and reports as a query
/// node.
fn method(role: WorkerRole) -> Option<PathAndQuery> {
    let path = match role {
        WorkerRole::DataNode => "/milvus.proto.data.DataNode/GetMetrics",
        WorkerRole::QueryNode | WorkerRole::StreamingNode => "/milvus.proto.query.QueryNode/GetMetrics",
        WorkerRole::Proxy => "/milvus.proto.proxy.Proxy/GetProxyMetrics",
        WorkerRole::Unspecified => return None,
    };
    Some(PathAndQuery::from_static(path))
}

/// Requests and parses a node's metrics.
pub async fn ask(channel: NodeChannel, role: WorkerRole) -> Result<NodeMetrics, String> {
    milvus::parse(&said(channel, role).await?)
}

/// Requests a node's metrics as JSON.
pub async fn said(channel: NodeChannel, role: WorkerRole) -> Result<String, String> {
    answer(channel, role, milvus::REQUEST).await
}

/// Sends any request of GetMetrics to a node.
pub async fn answer(channel: NodeChannel, role: WorkerRole, request: &str) -> Result<String, String> {
    let method = method(role).ok_or_else(|| "nodes of this role have no metrics".to_owned())?;
    let request = GetMetricsRequest { request: request.to_owned(), ..GetMetricsRequest::default() };
    let failed = |status: Status| format!("{:?}: {}", status.code(), status.message());
    let mut grpc = Grpc::new(channel).max_decoding_message_size(NODE_METRICS_BYTES_MAX);
    grpc.ready().await.map_err(|error| error.to_string())?;
    let codec = ProstCodec::<GetMetricsRequest, GetMetricsResponse>::default();
    let answer = grpc.unary(Request::new(request), method, codec).await.map_err(failed)?.into_inner();
    match answer.status {
        Some(status) if !is_success(&status) => {
            Err(format!("the node returned error {}: {}", status.code, status.reason))
        }
        _ => Ok(answer.response),
    }
}

/// Older nodes set only the older code.
#[allow(deprecated, reason = "older nodes set nothing else")]
fn is_success(status: &common::Status) -> bool {
    status.code == 0 && status.error_code == 0
}
