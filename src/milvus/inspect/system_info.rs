//! Serves the RPCs through which operators and Milvus components inspect a coordinator: its configuration, its system
//! metrics and its channel names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use futures::future::join_all;
use roost_cluster::call_error::CallError;
use roost_cluster::peers::Peers;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::handler::CallContext;
use roost_platform::process::host_stats::HostStats;
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::pb::common::{self, KeyValuePair, MsgType};
use roost_state_machine::pb::internal::{ChannelTimeTickMsg, ShowConfigurationsRequest, ShowConfigurationsResponse};
use roost_state_machine::pb::milvus::{GetMetricsRequest, GetMetricsResponse, StringResponse};
use roost_state_machine::pb::store::{Worker, WorkerRole};
use roost_state_machine::state::cluster::worker::role_name;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::other_members;
use super::webui::{MetricsQuery, check_row_limit};
use crate::VERSION;
use crate::nodes::milvus_channel::{MilvusCluster, dial};
use crate::quota::load;

/// Name suffixes (msgChannel.chanNamePrefix) of legacy channels, which Milvus 2.6 no longer writes to.
const TIME_TICK_CHANNEL: &str = "rootcoord-timetick";
const STATISTICS_CHANNEL: &str = "rootcoord-statistics";
const SEGMENT_INFO_CHANNEL: &str = "segment-info-channel";
/// The metric type that every Milvus component supports.
pub const SYSTEM_INFO: &str = "system_info";
/// The coordinators that tools expect in the topology. Their ids are negative, so they never collide with a worker's.
const COORDINATORS: [(i64, &str); 3] = [(-1, "rootcoord"), (-2, "datacoord"), (-3, "querycoord")];
/// Go's default time format, which these replies use.
const TIME_FORMAT: &str = "%Y-%m-%d %H:%M:%S%.6f +0000 UTC";

/// Reports this node's configuration and metrics in Milvus' formats.
pub struct SystemInfo {
    raft: Arc<dyn RaftNode>,
    peers: Arc<Peers>,
    cluster: MilvusCluster,
    settings: ArcSwap<BTreeMap<String, String>>,
    host: HostStats,
    started: SystemTime,
}

impl SystemInfo {
    pub fn new(raft: Arc<dyn RaftNode>, peers: Arc<Peers>, cluster: MilvusCluster) -> Arc<Self> {
        Arc::new(SystemInfo {
            raft,
            peers,
            cluster,
            settings: ArcSwap::default(),
            host: HostStats::default(),
            started: SystemTime::now(),
        })
    }

    /// Replaces the effective settings that this node reports.
    pub fn set_settings(&self, settings: BTreeMap<String, String>) {
        self.settings.store(Arc::new(settings));
    }

    /// Returns the settings of this node whose name contains the pattern, ignoring case.
    pub async fn show_configurations(
        &self,
        request: &CallContext<ShowConfigurationsRequest>,
    ) -> Result<ShowConfigurationsResponse, CallError> {
        let pattern = request.message.pattern.to_lowercase();
        let settings = self.settings.load_full();
        let matching = settings.iter().filter(|(key, _)| key.to_lowercase().contains(&pattern));
        let configuations =
            matching.map(|(key, value)| KeyValuePair { key: key.clone(), value: value.clone() }).collect();
        Ok(ShowConfigurationsResponse { status: Some(common::Status::default()), configuations })
    }

    /// Returns metrics in the format of Milvus' MixCoord.
    pub async fn coordinator_metrics(
        &self,
        request: &CallContext<GetMetricsRequest>,
    ) -> Result<GetMetricsResponse, CallError> {
        check_metric(&request.message.request)?;
        let nodes = if MetricsQuery::parse(&request.message.request)?.scope == other_members::LOCAL_SCOPE {
            vec![json!({ "infos": self.infos(other_members::ROLE) })]
        } else {
            self.topology().await?
        };
        Ok(self.reply("mixcoord", &json!({ "nodes_info": nodes })))
    }

    /// Builds the topology: this node as Milvus' three coordinators, followed by the other members and the workers.
    async fn topology(&self) -> Result<Vec<Value>, CallError> {
        let mut workers = self.raft.view()?.workers()?;
        let query_nodes: BTreeSet<i64> =
            workers.iter().filter(|worker| worker.role() == WorkerRole::QueryNode).map(|worker| worker.id).collect();
        // Proxies report themselves. A streaming node shares the address of its embedded query node.
        workers.retain(|worker| match worker.role() {
            WorkerRole::Proxy => false,
            WorkerRole::StreamingNode => !query_nodes.contains(&worker.id),
            _ => true,
        });
        let coordinator = |(id, role): &(i64, &str)| {
            let others =
                COORDINATORS.iter().filter(|(other, _)| other != id).map(|(id, role)| edge(*id, "forward", role));
            let manager =
                |worker: &Worker| if worker.role() == WorkerRole::DataNode { "datacoord" } else { "querycoord" };
            let managed = workers.iter().filter(|worker| manager(worker) == *role);
            let edges: Value = others.chain(managed.map(|w| edge(w.id, "manage", role_name(w.role())))).collect();
            json!({ "identifier": id, "connected": edges, "infos": self.infos(role) })
        };
        let mut nodes: Vec<Value> = COORDINATORS.iter().map(coordinator).collect();
        let others = other_members::topology_nodes(self.raft.as_ref(), &self.peers);
        let (others, infos) = futures::future::join(others, self.collect_infos(&workers)).await;
        nodes.extend(others);
        let node =
            |(worker, infos): (&Worker, Value)| json!({ "identifier": worker.id, "connected": [], "infos": infos });
        nodes.extend(workers.iter().zip(infos).map(node));
        Ok(nodes)
    }

    /// Returns metrics in QueryCoord's format.
    pub async fn query_topology(&self) -> Result<Value, CallError> {
        let nodes = self.collect_infos(&self.workers(WorkerRole::QueryNode)?).await;
        Ok(json!({
            "cluster": { "self": self.infos("querycoord"), "connected_nodes": nodes },
            "connections": { "name": self.name("querycoord"), "connected_components": [] },
        }))
    }

    /// Sends a request to all workers of a role, and concatenates the returned lists. Fails only if all workers fail.
    pub async fn collect_worker_rows(&self, role: WorkerRole, request: &str) -> Result<Value, CallError> {
        let workers = self.workers(role)?;
        let replies =
            join_all(workers.iter().map(|worker| self.fetch_metrics(worker, request)).collect::<Vec<_>>()).await;
        if let Some(Err(detail)) = replies.first().filter(|_| replies.iter().all(Result::is_err)) {
            return Err(Rejection::Unexpected { detail: detail.clone() }.into());
        }
        let to_rows = |reply| if let Ok(Value::Array(rows)) = reply { rows } else { Vec::new() };
        let rows: Vec<Value> = replies.into_iter().flat_map(to_rows).collect();
        check_row_limit(rows.len())?;
        Ok(rows.into())
    }

    fn workers(&self, role: WorkerRole) -> Result<Vec<Worker>, CallError> {
        Ok(self.raft.view()?.workers()?.into_iter().filter(|node| node.role() == role).collect())
    }

    async fn collect_infos(&self, workers: &[Worker]) -> Vec<Value> {
        let mut all = join_all(workers.iter().map(|worker| self.worker_infos(worker)).collect::<Vec<_>>()).await;
        for (worker, infos) in
            workers.iter().zip(&mut all).filter(|(node, infos)| node.is_embedded() && infos.is_object())
        {
            infos["type"] = "streamingnode".into();
            infos["name"] = format!("streamingnode{}", worker.id).into();
        }
        all
    }

    async fn fetch_metrics(&self, worker: &Worker, request: &str) -> Result<Value, String> {
        let channel = dial(&self.cluster, worker.id, &worker.address, limits::PROXY_CALL_TIMEOUT);
        let response = load::get_metrics(channel.map_err(|error| error.to_string())?, worker.role(), request);
        let text =
            timeout(limits::PROXY_CALL_TIMEOUT, response).await.map_err(|_| "no answer in time".to_owned())??;
        if text.is_empty() { Ok(Value::Null) } else { serde_json::from_str(&text).map_err(|error| error.to_string()) }
    }

    /// Fetches a worker's system info. On failure, returns an entry that carries the error.
    pub async fn worker_infos(&self, worker: &Worker) -> Value {
        let role = worker.role();
        let parsed = self.fetch_metrics(worker, &json!({ "metric_type": SYSTEM_INFO }).to_string()).await;
        parsed.unwrap_or_else(|reason| {
            let name = format!("{}{}", role_name(role), worker.id);
            let hardware = json!({ "ip": worker.address });
            json!({
                "has_error": true,
                "error_reason": reason,
                "name": name,
                "hardware_infos": hardware,
                "type": role_name(role),
                "id": worker.id,
            })
        })
    }

    /// Returns metrics in DataCoord's format. `quota` holds the sizes on which other coordinators base their quotas.
    pub fn data_metrics(
        &self,
        request: &CallContext<GetMetricsRequest>,
        quota: &Value,
    ) -> Result<GetMetricsResponse, CallError> {
        check_metric(&request.message.request)?;
        let name = self.name("datacoord");
        let mut infos = self.infos("datacoord");
        if let Some(infos) = infos.as_object_mut() {
            infos.insert("quota_metrics".to_owned(), quota.clone());
        }
        let topology = json!({
            "cluster": { "self": infos, "connected_data_nodes": [] },
            "connections": { "name": name, "connected_components": [] },
        });
        Ok(self.reply("datacoord", &topology))
    }

    /// Returns metrics in a proxy's format: the system as clients see it. Every node is both proxy and coordinator.
    pub async fn system_metrics(
        &self,
        request: &CallContext<GetMetricsRequest>,
    ) -> Result<GetMetricsResponse, CallError> {
        check_metric(&request.message.request)?;
        let edges = COORDINATORS.map(|(id, role)| edge(id, "forward", role));
        let mut nodes = vec![json!({ "identifier": 0, "connected": edges, "infos": self.infos("proxy") })];
        nodes.extend(self.topology().await?);
        Ok(self.reply("proxy", &json!({ "nodes_info": nodes })))
    }

    /// Wraps `content` in a response that names this node in the given role.
    pub fn reply(&self, role: &str, content: &Value) -> GetMetricsResponse {
        let response = content.to_string();
        let component_name = self.name(role);
        GetMetricsResponse { status: Some(common::Status::default()), response, component_name }
    }

    pub async fn time_tick_channel(&self) -> Result<StringResponse, CallError> {
        Ok(self.channel_name(TIME_TICK_CHANNEL))
    }

    pub async fn statistics_channel(&self) -> Result<StringResponse, CallError> {
        Ok(self.channel_name(STATISTICS_CHANNEL))
    }

    pub async fn segment_info_channel(&self) -> Result<StringResponse, CallError> {
        Ok(self.channel_name(SEGMENT_INFO_CHANNEL))
    }

    fn channel_name(&self, suffix: &str) -> StringResponse {
        StringResponse { status: Some(common::Status::default()), value: format!("{}-{suffix}", self.cluster.name) }
    }

    /// Rejects a time tick, which proxies sent before there was a streaming service. No such proxy can register here.
    pub async fn time_tick(&self, request: &CallContext<ChannelTimeTickMsg>) -> Result<(), CallError> {
        let ChannelTimeTickMsg { base, channel_names, timestamps, .. } = &request.message;
        let base = base.clone().unwrap_or_default();
        if base.msg_type != i32::from(MsgType::TimeTick) {
            let actual = MsgType::try_from(base.msg_type).unwrap_or(MsgType::Undefined);
            return Err(Rejection::ParameterUnexpected {
                expected: MsgType::TimeTick.as_str_name().to_owned(),
                actual: actual.as_str_name().to_owned(),
                detail: "invalid message type".to_owned(),
            }
            .into());
        }
        let detail = if channel_names.len() == timestamps.len() {
            format!("skip ChannelTimeTickMsg from un-recognized session {}", base.source_id)
        } else {
            "invalid TimeTickMsg, timestamp and channelname size mismatch".to_owned()
        };
        Err(Rejection::Internal { detail }.into())
    }

    fn name(&self, role: &str) -> String {
        format!("{role}{}", self.raft.node_id())
    }

    /// Clients read the segment size, because the target of a compaction must not be smaller.
    fn configurations(&self, role: &str) -> Value {
        let mib = self.settings.load().get("dataCoord.segment.maxSize").and_then(|text| text.parse::<f64>().ok());
        if role == "datacoord" { json!({ "segment_max_size": mib }) } else { json!({}) }
    }

    /// Builds this node's `infos` object, which is Milvus' name for a component's entry in the topology.
    fn infos(&self, role: &str) -> Value {
        let node_id = self.raft.node_id();
        let member = self.raft.members().into_iter().find(|member| member.id == node_id).unwrap_or_default();
        let address = if role == "proxy" { member.client } else { member.internal };
        json!({
            "has_error": false,
            "error_reason": "",
            "name": self.name(role),
            "hardware_infos": {
                "ip": address,
                "cpu_core_count": self.host.cores(),
                "cpu_core_usage": self.host.cpu_percent(),
                "memory": self.host.memory_bytes(),
                "memory_usage": self.host.used_bytes(),
            },
            "system_info": {
                "system_version": VERSION,
                "deploy_mode": "DISTRIBUTED",
                "build_version": VERSION,
                "build_time": "",
                "used_go_version": "",
            },
            "system_configurations": self.configurations(role),
            "created_time": format_time(self.started),
            "updated_time": format_time(SystemTime::now()),
            "type": role,
            "id": node_id,
        })
    }
}

fn edge(to: i64, kind: &str, role: &str) -> Value {
    json!({ "connected_identifier": to, "type": kind, "target_type": role })
}

fn format_time(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = i64::try_from(since.as_secs()).unwrap_or(i64::MAX);
    let time = chrono::DateTime::from_timestamp(seconds, since.subsec_nanos()).unwrap_or_default();
    time.format(TIME_FORMAT).to_string()
}

/// Checks that a GetMetrics request asks for `system_info`.
pub fn check_metric(request: &str) -> Result<(), Rejection> {
    let request = MetricsQuery::parse(request)?;
    if request.metric == SYSTEM_INFO { Ok(()) } else { Err(request.unknown_metric()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_existing_metrics_can_be_requested() {
        check_metric("{\"metric_type\": \"system_info\"}").unwrap();
        let unnamed = "metric_type or req_type not found in request: invalid parameter";
        for (request, code, text) in [
            ("", 1100, unnamed),
            ("{}", 1100, unnamed),
            ("{\"metric_type\": 7}", 1200, "metric not found[metric=7]"),
            ("{\"metric_type\": \"moon\"}", 1200, "metric not found[metric=moon]"),
            ("{\"metric_type\": \"system_info\", \"req_type\": \"index\"}", 1200, "metric not found[metric=index]"),
        ] {
            let error = check_metric(request).unwrap_err();
            assert_eq!((error.code(), error.reason().as_str()), (code, text), "{request}");
        }
    }

    #[test]
    fn times_are_written_as_go_writes_them() {
        let time = UNIX_EPOCH + std::time::Duration::from_micros(1_735_660_800_000_001);
        assert_eq!(format_time(time), "2024-12-31 16:00:00.000001 +0000 UTC");
    }
}
