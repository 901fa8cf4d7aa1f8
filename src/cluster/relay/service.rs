//! The leader's side of the relay. It executes requests concurrently and responds in completion order. One task serves
//! each stream. It stops reading while too much is in progress, so HTTP/2 flow control applies backpressure.

use std::sync::Arc;
use std::time::Instant;

use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use roost_state_machine::limits;
use roost_state_machine::pb::relay::relay_server::Relay as RelayApi;
use roost_state_machine::pb::relay::{KeepAlive, Request, RequestBatch, Response, ResponseBatch, request};
use roost_state_machine::state::Command;
use roost_state_machine::state::cluster::worker;
use tonic::{Status, Streaming};

use super::batcher::Batcher;
use super::wire::{self, RelayResponse};
use crate::call::Call;
use crate::call_error::CallError;
use crate::lessor::Lessor;
use crate::loads::WorkerLoads;
use crate::method_table::{ApiKind, MethodSpec, MethodTable};
use crate::peers::CLUSTER_KEY;
use crate::proposer::Proposer;
use crate::raft_node::{RaftNode, RaftNodeError};
use crate::retry;

/// Executes relay requests on the leader, both its own and those of other nodes.
#[derive(Clone)]
pub(super) struct LeaderHandler {
    pub raft: Arc<dyn RaftNode>,
    pub proposer: Arc<Proposer>,
    pub lessor: Arc<Lessor>,
    pub loads: Arc<WorkerLoads>,
}

impl LeaderHandler {
    pub async fn propose(&self, call: &Call, command: Command) -> Result<RelayResponse, CallError> {
        Ok(RelayResponse::Reply(self.proposer.execute(call, command).await?.into()))
    }

    pub async fn renew(&self, lease: i64) -> Result<RelayResponse, CallError> {
        Ok(RelayResponse::Lease(self.lessor.renew(lease).await?))
    }

    pub async fn time_to_live(&self, lease: i64) -> Result<RelayResponse, CallError> {
        Ok(RelayResponse::Lease(self.lessor.time_to_live(lease).await?))
    }

    /// Renews a session. Its lease must exist, and the session must not have ended in another way.
    pub async fn keep_alive(&self, request: KeepAlive) -> Result<RelayResponse, CallError> {
        let KeepAlive { server_id, lease_id, load } = request;
        let time = self.lessor.renew(lease_id).await?;
        // The tables of a leader that has just renewed the lease contain every acknowledged session.
        let is_alive = || {
            let workers = worker::by_server_id(self.raft.view()?.as_ref(), server_id)?;
            Ok::<_, CallError>(workers.iter().any(|worker| worker.lease == lease_id))
        };
        if time.is_none() || !is_alive()? {
            return Ok(RelayResponse::Lease(None));
        }
        if let Some(load) = load {
            self.loads.record(server_id, load);
        }
        Ok(RelayResponse::Lease(time))
    }

    async fn handle(&self, Request { id, time_left_ms, kind }: Request) -> Response {
        let deadline = wire::deadline(time_left_ms);
        let proposed_at = matches!(kind, Some(request::Kind::Propose(_))).then(Instant::now);
        let response = match kind {
            Some(request::Kind::Propose(proposal)) => match wire::decode_proposal(proposal, deadline) {
                Ok((call, command)) => self.propose(&call, command).await,
                Err(error) => Err(error),
            },
            Some(request::Kind::Renew(lease)) => with_deadline(deadline, self.renew(lease)).await,
            Some(request::Kind::TimeToLive(lease)) => with_deadline(deadline, self.time_to_live(lease)).await,
            Some(request::Kind::KeepAlive(request)) => with_deadline(deadline, self.keep_alive(request)).await,
            // The request comes from a newer version, which another leader may support.
            None => Err(CallError::Retry(RaftNodeError::NotLeader)),
        };
        let commit_us = proposed_at.map_or(0, |at| u32::try_from(at.elapsed().as_micros()).unwrap_or(u32::MAX));
        Response { id, kind: Some(wire::encode_response(response)), commit_us }
    }
}

/// Applies the deadline to a request that writes nothing to the Raft log.
pub(super) async fn with_deadline(
    deadline: Instant,
    response: impl Future<Output = Result<RelayResponse, CallError>>,
) -> Result<RelayResponse, CallError> {
    let timed_out = |_| Err(CallError::Retry(RaftNodeError::NoQuorum("no answer in time".into())));
    tokio::time::timeout_at(deadline.into(), response).await.unwrap_or_else(timed_out)
}

/// Serves relay streams. It trusts the caller identity in requests, so it must sit behind the peer secret check.
#[derive(Clone)]
pub struct RelayService {
    handler: LeaderHandler,
}

impl RelayService {
    pub const METHODS: MethodTable =
        MethodTable { service: "roost.relay.v1.Relay", api: ApiKind::Peers, methods: &[MethodSpec::local("Submit")] };
}

#[tonic::async_trait]
impl RelayApi for RelayService {
    type SubmitStream = BoxStream<'static, Result<ResponseBatch, Status>>;

    async fn submit(
        &self,
        request: tonic::Request<Streaming<RequestBatch>>,
    ) -> Result<tonic::Response<Self::SubmitStream>, Status> {
        let cluster_id = request.metadata().get(CLUSTER_KEY).map_or(&[][..], |value| value.as_bytes());
        if cluster_id != self.handler.raft.cluster_id().as_bytes() {
            return Err(retry::to_status(&RaftNodeError::NotLeader));
        }
        let responses = Batcher::new();
        let messages = responses.messages().map(|responses| Ok(ResponseBatch { responses }));
        tokio::spawn(serve(self.handler.clone(), request.into_inner(), CloseOnDrop(responses)));
        Ok(tonic::Response::new(messages.boxed()))
    }
}

impl RelayService {
    pub(super) fn new(handler: LeaderHandler) -> Self {
        RelayService { handler }
    }
}

/// Closes the response stream when the serving task ends, for whatever reason.
struct CloseOnDrop(Arc<Batcher<Response>>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

async fn serve(handler: LeaderHandler, mut requests: Streaming<RequestBatch>, responses: CloseOnDrop) {
    let responses = &responses.0;
    let mut running = FuturesUnordered::new();
    loop {
        let (unsent, bytes) = responses.backlog();
        let has_capacity = running.len() + unsent < limits::RELAY_IN_FLIGHT_MAX && bytes < limits::RELAY_BYTES_MAX;
        tokio::select! {
            Some(done) = running.next() => {
                let mut ready = vec![done];
                while let Some(Some(more)) = running.next().now_or_never() {
                    ready.push(more);
                }
                responses.push(ready.into_iter().map(|response: Response| (response.id, response)));
            }
            batch = requests.message(), if has_capacity => match batch {
                Ok(Some(batch)) => running.extend(batch.requests.into_iter().map(|request| handler.handle(request))),
                // The sender has disconnected. Commands that have reached the Raft log are still applied.
                Ok(None) | Err(_) => return,
            },
            () = responses.wait_dequeued(), if !has_capacity => {}
        }
    }
}
