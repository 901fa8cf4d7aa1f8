//! The API by which tests, scripts and fault injection drive the simulation.

use std::sync::Arc;
use std::time::Duration;

use roost_state_machine::pb::sim::sim_server::Sim;
use roost_state_machine::pb::sim::{
    FlushRequest, FlushResponse, NodesRequest, NodesResponse, Power, RepeatRequest, RepeatResponse, RowsRequest,
    RowsResponse, SwitchRequest, SwitchResponse, WalsRequest, WalsResponse, WriteRequest, WriteResponse,
};
use tonic::{Request, Response, Status};

use super::node::Node;
use super::proxy::Proxy;
use super::wal::Wals;

/// The maximum number of collections in a node's injected metrics.
const COLLECTIONS_MAX: usize = 65_536;

/// How long Switch waits for a graceful stop. One that takes longer goes on in the background.
const STOP_WAIT: Duration = Duration::from_secs(1);

pub struct ControlService {
    /// Ordered by node number, which starts at 1.
    pub nodes: Vec<Arc<Node>>,
    pub wals: Arc<Wals>,
    pub proxy: Proxy,
}

#[tonic::async_trait]
impl Sim for ControlService {
    async fn nodes(&self, _: Request<NodesRequest>) -> Result<Response<NodesResponse>, Status> {
        let nodes = self.nodes.iter().map(|node| node.describe()).collect();
        let violations = self.nodes.iter().flat_map(|node| node.violations()).collect();
        Ok(Response::new(NodesResponse { nodes, violations }))
    }

    async fn switch(&self, request: Request<SwitchRequest>) -> Result<Response<SwitchResponse>, Status> {
        let request = request.into_inner();
        let power = Power::try_from(request.power).map_err(|_| Status::invalid_argument("no such power"))?;
        let node = self.nodes.iter().find(|node| node.number() == request.number);
        let node = node.ok_or_else(|| Status::not_found(format!("there is no node {}", request.number)))?;
        if let Some(metrics) = request.metrics {
            if metrics.collections.len() > COLLECTIONS_MAX {
                return Err(Status::invalid_argument("too many collections"));
            }
            node.set_metrics(metrics);
        }
        if let Some(knobs) = request.knobs {
            node.set_knobs(knobs);
        }
        match (request.milvus_version, power) {
            (version, _) if version.is_empty() => node.set_power(power),
            (version, Power::Crashed) => node.restart_with_version(Power::Crashed, version).await,
            (version, _) => node.restart_with_version(Power::Stopped, version).await,
        }
        if power == Power::Stopped {
            let _ = tokio::time::timeout(STOP_WAIT, node.wait_for_power(|state| !state.stopping)).await;
        }
        tracing::info!(node = node.number(), ?power, knobs = ?request.knobs, "switched");
        Ok(Response::new(SwitchResponse {}))
    }

    async fn wals(&self, request: Request<WalsRequest>) -> Result<Response<WalsResponse>, Status> {
        let WalsRequest { pchannel, after_broadcast } = request.into_inner();
        let wals = self.wals.describe(&pchannel, after_broadcast);
        let unfinished_broadcasts = self.wals.unfinished_broadcasts();
        Ok(Response::new(WalsResponse { wals, violations: self.wals.violations(), unfinished_broadcasts }))
    }

    async fn write(&self, request: Request<WriteRequest>) -> Result<Response<WriteResponse>, Status> {
        self.proxy.write(request.get_ref()).await?;
        Ok(Response::new(WriteResponse {}))
    }

    async fn flush(&self, request: Request<FlushRequest>) -> Result<Response<FlushResponse>, Status> {
        let segment_ids = self.proxy.flush(request.get_ref().collection_id).await?;
        Ok(Response::new(FlushResponse { segment_ids }))
    }

    async fn repeat(&self, request: Request<RepeatRequest>) -> Result<Response<RepeatResponse>, Status> {
        self.proxy.repeat_broadcast(request.get_ref().collection_id).await?;
        Ok(Response::new(RepeatResponse {}))
    }

    async fn rows(&self, request: Request<RowsRequest>) -> Result<Response<RowsResponse>, Status> {
        let keys = self.proxy.keys(request.get_ref().collection_id).await?;
        Ok(Response::new(RowsResponse { keys }))
    }
}
