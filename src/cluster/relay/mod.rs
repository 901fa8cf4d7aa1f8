//! Relays etcd API commands, lease renewals and lease queries from any node to the leader.
//!
//! The leader executes its own requests directly. Other nodes send theirs over one long-lived stream to the leader's
//! peer listener, batched under load. A request is retried until it gets a response or its deadline expires, so callers
//! do not notice elections. A command keeps its request id across attempts, so it is executed only once.
//!
//! ```text
//! submit ──> Relay ──┬── this node leads ──────────────────────> LeaderHandler ──> Proposer, Lessor
//!                    └── LeaderStream ══ one stream ══> RelayService ──> LeaderHandler
//! ```

mod batcher;
mod leader_stream;
mod service;
#[cfg(test)]
mod tests;
mod wire;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use roost_raft::injected_bug;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::call::{Call, RequestTracker};
use crate::call_error::CallError;
use crate::lessor::Lessor;
pub use crate::lessor::{LeaseRenewal, LeaseTime};
use leader_stream::LeaderStream;
use roost_platform::process::backoff::{Backoff, sleep_until_change};
use roost_platform::process::metrics::Metrics;
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;
use roost_state_machine::limits;
use roost_state_machine::pb::relay::{KeepAlive, request};
use roost_state_machine::state::engine::codec;
use roost_state_machine::state::engine::codec::CodecError;
use roost_state_machine::state::{Command, Reply};

use crate::loads::WorkerLoads;
use crate::peers::Peers;
use crate::proposer::{Proposer, decode_reply};
use crate::raft_node::{RaftNode, RaftNodeError};
pub use service::RelayService;
use service::{LeaderHandler, with_deadline};
use wire::RelayResponse;

/// Sends this node's requests to the current leader.
pub struct Relay {
    handler: LeaderHandler,
    peers: Arc<Peers>,
    requests: Arc<RequestTracker>,
    metrics: Arc<Metrics>,
    stream: Mutex<Option<Arc<LeaderStream>>>,
    request_permits: Semaphore,
    byte_permits: Semaphore,
}

/// A request before it is encoded as the protobuf oneof `request::Kind`.
#[allow(clippy::large_enum_variant, reason = "it lives in one call's future; a box would be one more allocation a put")]
enum RelayRequest<'a> {
    /// A command and, once it has been encoded, its bytes with the permit that accounts for them.
    Propose(Command, Option<(Bytes, SemaphorePermit<'a>)>),
    Renew(i64),
    TimeToLive(i64),
    KeepAlive(KeepAlive),
}

impl Relay {
    pub fn new(
        raft: Arc<dyn RaftNode>,
        proposer: Arc<Proposer>,
        lessor: Arc<Lessor>,
        loads: Arc<WorkerLoads>,
        peers: Arc<Peers>,
        requests: Arc<RequestTracker>,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        Arc::new(Relay {
            handler: LeaderHandler { raft, proposer, lessor, loads },
            peers,
            requests,
            metrics,
            stream: Mutex::default(),
            request_permits: Semaphore::new(limits::RELAY_IN_FLIGHT_MAX),
            byte_permits: Semaphore::new(limits::RELAY_BYTES_MAX),
        })
    }

    /// Returns the service for the peer listener.
    pub fn service(&self) -> RelayService {
        RelayService::new(self.handler.clone())
    }

    /// Executes `command` exactly once on behalf of `call`, under a new request id. Returns `Retry(Unknown)` only if
    /// the deadline expired and some attempt may have reached the Raft log.
    pub async fn submit(&self, call: &Call, command: Command) -> Result<Reply, CallError> {
        let open = self.requests.begin();
        let call = Call { request: Some(open.id), ..call.clone() };
        match self.request(&call, RelayRequest::Propose(command, None)).await? {
            RelayResponse::Reply(reply) => Ok(reply),
            RelayResponse::Lease(_) => Err(unexpected_reply()),
        }
    }

    /// Renews a lease. The leader confirms its leadership before it responds.
    pub async fn renew(&self, call: &Call, lease: i64) -> Result<LeaseRenewal, CallError> {
        self.send_renewal(call, RelayRequest::Renew(lease)).await
    }

    /// Like [`Relay::renew`], but renews a worker's session and reports its load to the leader. A session that has
    /// ended yields `NotFound`, even if its lease still exists.
    pub async fn keep_alive(&self, call: &Call, request: KeepAlive) -> Result<LeaseRenewal, CallError> {
        self.send_renewal(call, RelayRequest::KeepAlive(request)).await
    }

    async fn send_renewal(&self, call: &Call, request: RelayRequest<'_>) -> Result<LeaseRenewal, CallError> {
        match self.request(call, request).await? {
            RelayResponse::Lease(Some(time)) => Ok(LeaseRenewal::Renewed { ttl_s: time.granted_s }),
            RelayResponse::Lease(None) => Ok(LeaseRenewal::NotFound),
            RelayResponse::Reply(_) => Err(unexpected_reply()),
        }
    }

    /// Returns the remaining time of a lease, or `None` if the lease does not exist.
    pub async fn time_to_live(&self, call: &Call, lease: i64) -> Result<Option<LeaseTime>, CallError> {
        match self.request(call, RelayRequest::TimeToLive(lease)).await? {
            RelayResponse::Lease(time) => Ok(time),
            RelayResponse::Reply(_) => Err(unexpected_reply()),
        }
    }

    /// Retries a request until it gets a response or the deadline expires.
    async fn request(&self, call: &Call, mut request: RelayRequest<'_>) -> Result<RelayResponse<Reply>, CallError> {
        let _permit = self.request_permits.try_acquire().map_err(|_| rate_limited("requests to the leader"))?;
        let mut leadership = self.handler.raft.leadership();
        let mut maybe_executed = false;
        let mut unsupported = None;
        let mut backoff = Backoff::new(limits::LEADER_BACKOFF_MIN, limits::LEADER_BACKOFF_MAX);
        loop {
            leadership.mark_unchanged();
            match self.try_send(call, &mut request).await {
                // The members of a new or partly upgraded cluster may not support the command yet.
                Err(CallError::Rejected(error @ Rejection::NotSupported { .. })) => unsupported = Some(error),
                Err(CallError::Retry(RaftNodeError::Unknown(_))) => maybe_executed = true,
                Err(CallError::Retry(_)) => {}
                // This attempt was rejected without being proposed, but an earlier one may still take effect.
                Err(CallError::Rejected(_)) if maybe_executed => {}
                result => return result,
            }
            self.metrics.inc_retried();
            if Instant::now() + backoff.peek() >= call.deadline {
                return Err(match unsupported {
                    Some(error) if !maybe_executed => CallError::Rejected(error),
                    _ => deadline_error(&request, maybe_executed),
                });
            }
            // A change of leader triggers the next attempt at once.
            let _phase = trace::enter(CallPhase::LeaderWait);
            sleep_until_change(backoff.next_delay(), &mut leadership).await;
        }
    }

    async fn try_send<'a>(
        &'a self,
        call: &Call,
        request: &mut RelayRequest<'a>,
    ) -> Result<RelayResponse<Reply>, CallError> {
        let status = *self.handler.raft.leadership().borrow();
        let response = if status.is_self {
            match request {
                RelayRequest::Propose(command, _) => self.handler.propose(call, command.clone()).await,
                RelayRequest::Renew(lease) => with_deadline(call.deadline, self.handler.renew(*lease)).await,
                RelayRequest::TimeToLive(lease) => {
                    with_deadline(call.deadline, self.handler.time_to_live(*lease)).await
                }
                RelayRequest::KeepAlive(inner) => with_deadline(call.deadline, self.handler.keep_alive(*inner)).await,
            }
        } else {
            let stream = status.leader.and_then(|leader| self.stream_to(leader)).ok_or(RaftNodeError::NotLeader)?;
            let message = wire::build_request(call.deadline, self.to_proto(call, request)?);
            self.metrics.inc_forwarded();
            let _phase = trace::enter(CallPhase::Forwarding);
            match stream.send(message) {
                Ok(inner) => wire::decode_response(inner.wait(call.deadline).await),
                Err(attempt) => wire::decode_response(Err(attempt)),
            }
        };
        match response? {
            RelayResponse::Reply(reply) => Ok(RelayResponse::Reply(decode_reply(&reply)?)),
            RelayResponse::Lease(time) => Ok(RelayResponse::Lease(time)),
        }
    }

    fn to_proto<'a>(&'a self, call: &Call, request: &mut RelayRequest<'a>) -> Result<request::Kind, CallError> {
        let (command, encoded) = match request {
            RelayRequest::Renew(lease) => return Ok(request::Kind::Renew(*lease)),
            RelayRequest::TimeToLive(lease) => return Ok(request::Kind::TimeToLive(*lease)),
            RelayRequest::KeepAlive(keep_alive) => return Ok(request::Kind::KeepAlive(*keep_alive)),
            RelayRequest::Propose(command, encoded) => (command, encoded),
        };
        if let Some((bytes, _)) = encoded {
            return Ok(wire::encode_proposal(call, bytes.clone()));
        }
        let too_large = |error: CodecError| Rejection::ParameterTooLarge { detail: error.to_string() };
        let bytes = Bytes::from(codec::encode(command).map_err(too_large)?);
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let permit =
            self.byte_permits.try_acquire_many(size).map_err(|_| rate_limited("bytes on their way to the leader"))?;
        *encoded = Some((bytes.clone(), permit));
        Ok(wire::encode_proposal(call, bytes))
    }

    /// Returns the stream to `leader`, opening it if necessary. A stream that has just broken is not reopened at once.
    fn stream_to(&self, leader: u64) -> Option<Arc<LeaderStream>> {
        if leader == self.handler.raft.node_id() {
            return None;
        }
        let mut current = self.stream.lock();
        if let Some(stream) = current.as_ref().filter(|stream| stream.leader == leader) {
            match stream.closed_at() {
                None => return Some(stream.clone()),
                Some(_) if injected_bug::is_active("keep-broken-link") => return None,
                Some(at) if at.elapsed() < limits::LEADER_BACKOFF_MIN => return None,
                Some(_) => {}
            }
        }
        let member = self.handler.raft.members().into_iter().find(|member| member.id == leader)?;
        let stream = LeaderStream::start(leader, member.peer, self.handler.raft.clone(), self.peers.clone());
        *current = Some(stream.clone());
        Some(stream)
    }
}

fn rate_limited(what: &str) -> CallError {
    CallError::Rejected(Rejection::RateLimited { detail: format!("too many {what}") })
}

fn deadline_error(request: &RelayRequest<'_>, maybe_executed: bool) -> CallError {
    let error = match request {
        RelayRequest::Propose(..) if maybe_executed => {
            RaftNodeError::Unknown("no answer in time; the request may or may not take effect".into())
        }
        _ => RaftNodeError::NoQuorum("no leader answered in time; nothing was done".into()),
    };
    CallError::Retry(error)
}

fn unexpected_reply() -> CallError {
    CallError::Committed(Rejection::Internal { detail: "the leader's answer is of another kind".into() })
}
