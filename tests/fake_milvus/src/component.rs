//! The RPCs that all node roles share: GetComponentStates, ShowConfigurations and GetMetrics.

use std::sync::Arc;

use roost_milvus::inspect::system_info::check_metric;
use roost_state_machine::error::ok_status;
use roost_state_machine::pb::common::StateCode;
use roost_state_machine::pb::internal::{ShowConfigurationsRequest, ShowConfigurationsResponse};
use roost_state_machine::pb::milvus::{
    ComponentInfo, ComponentStates, GetComponentStatesRequest, GetMetricsRequest, GetMetricsResponse,
};
use roost_state_machine::pb::sim::Metrics;
use roost_state_machine::pb::streaming::streaming_node_state_service_server::StreamingNodeStateService;
use serde_json::{Value, json};
use tonic::{Request, Response, Status};

use super::manager::admit;
use super::node::Node;
use super::query_state::memory;
use super::ticks::clock_tick;
use super::wal::LOGICAL_BITS;

pub(super) type RpcResult<T> = Result<Response<T>, Status>;

/// The gRPC services of one node.
#[derive(Clone)]
pub struct NodeService {
    pub(super) node: Arc<Node>,
}

impl NodeService {
    pub fn new(node: Arc<Node>) -> Self {
        NodeService { node }
    }

    pub(super) async fn states(&self) -> RpcResult<ComponentStates> {
        self.node.inject_delay().await;
        let id = self.node.server_id();
        let code = if id.is_some() { StateCode::Healthy } else { StateCode::Initializing };
        let state = ComponentInfo {
            node_id: id.unwrap_or_default(),
            role: self.node.role_name().to_owned(),
            state_code: code.into(),
            ..ComponentInfo::default()
        };
        let status = Some(ok_status());
        Ok(Response::new(ComponentStates { state: Some(state), subcomponent_states: Vec::new(), status }))
    }

    pub(super) async fn configurations(
        &self,
        request: Request<ShowConfigurationsRequest>,
    ) -> RpcResult<ShowConfigurationsResponse> {
        admit(&self.node, request.metadata()).await?;
        let settings = self.node.names.configurations(&request.get_ref().pattern);
        let mut configuations =
            settings.ok_or_else(|| Status::unimplemented("without --store-root, any store fits"))?;
        // Milvus masks the location of a remote object store from this version on.
        if roost_state_machine::state::cluster::worker::parse_version(&self.node.version()) >= Some([3, 0, 3]) {
            let store_settings = configuations.iter_mut().filter(|pair| pair.key.starts_with("minio"));
            for pair in store_settings {
                "*****".clone_into(&mut pair.value);
            }
        }
        Ok(Response::new(ShowConfigurationsResponse { status: Some(ok_status()), configuations }))
    }

    pub(super) async fn metrics(&self, request: Request<GetMetricsRequest>) -> RpcResult<GetMetricsResponse> {
        let server_id = admit(&self.node, request.metadata()).await?.server_id();
        let component_name = format!("{}{server_id}", self.node.role_name());
        let (status, response) = match check_metric(&request.get_ref().request) {
            Ok(()) => (ok_status(), system_info(&self.node, server_id).to_string()),
            Err(rejection) => (rejection.to_status(), String::new()),
        };
        Ok(Response::new(GetMetricsResponse { status: Some(status), response, component_name }))
    }
}

/// Builds the response for the metric type `system_info`. The keys in `quota_metrics` are Go field names.
fn system_info(node: &Node, server_id: i64) -> Value {
    let Metrics { memory_percent, growing_percent, late_ms, collections, error } = node.metrics();
    let role = node.role_name();
    let memory = node.memory_bytes();
    let memory_share = |percent: u32| memory / 100 * u64::from(percent.min(100));
    let address = node.address().to_string();
    let used = memory_share(memory_percent).max(memory::used_bytes(node).min(memory));
    let hardware = json!({ "ip": address, "memory": memory, "memory_usage": used });
    // A node without channels reports the largest uint64 as its minimum time tick.
    let time_tick =
        if collections.is_empty() { u64::MAX } else { clock_tick().saturating_sub(u64::from(late_ms) << LOGICAL_BITS) };
    json!({
        "has_error": !error.is_empty(),
        "error_reason": error,
        "name": format!("{role}{server_id}"),
        "type": role,
        "id": server_id,
        "hardware_infos": hardware.clone(),
        "quota_metrics": {
            "Hms": hardware,
            "Fgm": { "MinFlowGraphChannel": "", "MinFlowGraphTt": time_tick, "NumFlowGraph": collections.len() },
            "GrowingSegmentsSize": memory_share(growing_percent),
            "Effect": { "NodeID": server_id, "CollectionIDs": collections },
        },
    })
}

#[tonic::async_trait]
impl StreamingNodeStateService for NodeService {
    async fn get_component_states(&self, _: Request<GetComponentStatesRequest>) -> RpcResult<ComponentStates> {
        self.states().await
    }
}
