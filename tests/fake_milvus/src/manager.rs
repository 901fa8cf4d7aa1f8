//! The RPCs with which the coordinator manages a simulated streaming node: Assign, Remove and CollectStatus.

use std::sync::Arc;

use roost_milvus::nodes::streaming_error::streaming_status;
use roost_state_machine::pb::streaming::streaming_node_manager_service_server::StreamingNodeManagerService;
use roost_state_machine::pb::streaming::{
    PChannelAccessMode, PChannelInfo, StreamingCode, StreamingNodeManagerAssignRequest,
    StreamingNodeManagerAssignResponse, StreamingNodeManagerCollectStatusRequest,
    StreamingNodeManagerCollectStatusResponse, StreamingNodeManagerRemoveRequest, StreamingNodeManagerRemoveResponse,
    StreamingNodeMetrics, StreamingNodeRowalMetrics, StreamingNodeRwwalMetrics, StreamingNodeWalMetrics,
    streaming_node_wal_metrics,
};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::channels::ChannelManager;
use super::flusher::Flusher;
use super::node::Node;
use super::replay::replay;
use super::ticks::clock_tick;
use super::wal::{LOGICAL_BITS, WalError};
use super::{recovery_key, single_writer};

/// The service by which the coordinator assigns pchannels to a node.
pub struct ManagerService {
    node: Arc<Node>,
}

impl ManagerService {
    pub fn new(node: Arc<Node>) -> Self {
        ManagerService { node }
    }
}

/// Applies the injected faults, then returns the node's pchannels if the request is addressed to it.
pub async fn admit(node: &Node, metadata: &MetadataMap) -> Result<Arc<ChannelManager>, Status> {
    if node.knobs().closed_port {
        return Err(Status::unavailable("connection refused"));
    }
    node.wait_reachable().await;
    node.wait_callable().await;
    node.inject_delay().await;
    check_target(node, metadata)
}

/// Rejects a request whose metadata names another cluster or server id, as Milvus does. Returns the node's pchannels.
pub fn check_target(node: &Node, metadata: &MetadataMap) -> Result<Arc<ChannelManager>, Status> {
    node.names.check_cluster(metadata)?;
    let channels =
        node.channels().ok_or_else(|| streaming_status(StreamingCode::OnShutdown, "the node is not registered"))?;
    let target_id = metadata.get("serverid").and_then(|value| value.to_str().ok()?.parse::<i64>().ok());
    match target_id {
        Some(id) if id != channels.server_id() => {
            Err(Status::unknown(format!("node not match[expectedNodeID={id}][actualNodeID={}]", channels.server_id())))
        }
        _ => Ok(channels),
    }
}

impl From<WalError> for Status {
    fn from(error: WalError) -> Self {
        streaming_status(error.code, error.cause)
    }
}

/// Fails with the code in the `reject` knob, if one is set.
fn check_injected_error(node: &Node) -> Result<(), Status> {
    match node.knobs().reject() {
        StreamingCode::Ok => Ok(()),
        code => Err(streaming_status(code, "the simulated node was told to reject")),
    }
}

/// A node that keeps its channels fails Remove under even terms, and leaves it unanswered under odd ones.
async fn refuse_if_kept(node: &Node, term: i64) -> Result<(), Status> {
    let mut faults = node.watcher();
    while node.knobs().keeps_channels {
        if term % 2 == 0 {
            return Err(streaming_status(StreamingCode::Inner, "the simulated node was told to keep its channels"));
        }
        faults.changed().await;
    }
    Ok(())
}

fn require_pchannel(pchannel: Option<PChannelInfo>) -> Result<PChannelInfo, Status> {
    pchannel.ok_or_else(|| streaming_status(StreamingCode::InvaildArgument, "no pchannel"))
}

#[tonic::async_trait]
impl StreamingNodeManagerService for ManagerService {
    async fn assign(
        &self,
        request: Request<StreamingNodeManagerAssignRequest>,
    ) -> Result<Response<StreamingNodeManagerAssignResponse>, Status> {
        let channels = admit(&self.node, request.metadata()).await?;
        check_injected_error(&self.node)?;
        let info = require_pchannel(request.into_inner().pchannel)?;
        if info.access_mode != PChannelAccessMode::PchannelAccessReadonly as i32 {
            let wal = self.node.world.wals.get(&info.name)?;
            recovery_key::load(&self.node, &wal, info.term).await?;
            replay(&self.node, &wal, info.term).await?;
        }
        channels.assign(&self.node.world.wals, &info)?;
        self.node.world.owners.send_replace(());
        // A pchannel that was removed in the meantime needs no flusher.
        if let Some(open) = channels.get(&info).ok().filter(|open| !open.is_read_only()) {
            single_writer::check(&self.node.world, &open);
            tokio::spawn(Flusher::run(self.node.clone(), open));
        }
        tracing::debug!(node = self.node.number(), pchannel = info.name, term = info.term, "assigned");
        Ok(Response::new(StreamingNodeManagerAssignResponse {}))
    }

    async fn remove(
        &self,
        request: Request<StreamingNodeManagerRemoveRequest>,
    ) -> Result<Response<StreamingNodeManagerRemoveResponse>, Status> {
        let channels = admit(&self.node, request.metadata()).await?;
        let info = require_pchannel(request.into_inner().pchannel)?;
        refuse_if_kept(&self.node, info.term).await?;
        let open = channels.get(&info).ok().filter(|open| !open.is_read_only());
        channels.remove(&info)?;
        if let Some(closed) = open {
            recovery_key::save_at_close(&self.node, &closed).await;
        }
        tracing::debug!(node = self.node.number(), pchannel = info.name, term = info.term, "removed");
        Ok(Response::new(StreamingNodeManagerRemoveResponse {}))
    }

    async fn collect_status(
        &self,
        request: Request<StreamingNodeManagerCollectStatusRequest>,
    ) -> Result<Response<StreamingNodeManagerCollectStatusResponse>, Status> {
        let channels = admit(&self.node, request.metadata()).await?;
        let mvcc_time_tick = clock_tick();
        let lag = u64::from(self.node.knobs().lag_ms) << LOGICAL_BITS;
        let recovery_time_tick = mvcc_time_tick.saturating_sub(lag);
        let metrics = |info: PChannelInfo| {
            let metrics = if info.access_mode == PChannelAccessMode::PchannelAccessReadonly as i32 {
                streaming_node_wal_metrics::Metrics::Ro(StreamingNodeRowalMetrics {})
            } else {
                let rw = StreamingNodeRwwalMetrics { mvcc_time_tick, recovery_time_tick };
                streaming_node_wal_metrics::Metrics::Rw(rw)
            };
            StreamingNodeWalMetrics { info: Some(info), metrics: Some(metrics) }
        };
        let wals = channels.served().into_iter().map(metrics).collect();
        let metrics = Some(StreamingNodeMetrics { wals });
        Ok(Response::new(StreamingNodeManagerCollectStatusResponse { metrics }))
    }
}
