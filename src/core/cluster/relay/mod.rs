//! Sends commands of the etcd API, lease renewals and lease queries from any node to the leader.
//!
//! The leader executes them at once. Other nodes send them over one long-lived stream to the leader's peer listener,
//! with many in one message under load. A command keeps its request id across attempts, so it is executed once. It is
//! sent again until an answer arrives or its time is up, so callers do not notice elections.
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
use roost_raft::mutation;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::cluster::call::{Call, Requests};
use crate::cluster::call_error::CallError;
use crate::cluster::lessor::Lessor;
pub use crate::cluster::lessor::{LeaseTime, Renewal};
use crate::cluster::loads::Loads;
use crate::cluster::peers::Peers;
use crate::cluster::proposer::{Proposer, read_reply};
use crate::cluster::replica::{self, Replica};
use crate::error::Rejection;
use crate::limits;
use crate::pb::relay::{KeepAlive, question};
use crate::process::backoff::{Backoff, pause_until_change};
use crate::process::metrics::Metrics;
use crate::state::{Command, Reply, codec};
use crate::trace::{self, Phase};
use leader_stream::LeaderStream;
pub use service::RelayService;
use service::{LeaderHandler, within};
use wire::RelayResponse;

/// This node's path to the current leader.
pub struct Relay {
    handler: LeaderHandler,
    peers: Arc<Peers>,
    requests: Arc<Requests>,
    metrics: Arc<Metrics>,
    stream: Mutex<Option<Arc<LeaderStream>>>,
    questions: Semaphore,
    bytes: Semaphore,
}

/// A question before it is encoded for the wire.
#[allow(clippy::large_enum_variant, reason = "it lives in one call's future; a box would be one more allocation a put")]
enum RelayRequest<'a> {
    /// The command, and its encoded form with the permit for its bytes, once it has been encoded.
    Propose(Command, Option<(Bytes, SemaphorePermit<'a>)>),
    Renew(i64),
    TimeToLive(i64),
    KeepAlive(KeepAlive),
}

impl Relay {
    pub fn new(
        replica: Arc<dyn Replica>,
        proposer: Arc<Proposer>,
        lessor: Arc<Lessor>,
        loads: Arc<Loads>,
        peers: Arc<Peers>,
        requests: Arc<Requests>,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        Arc::new(Relay {
            handler: LeaderHandler { replica, proposer, lessor, loads },
            peers,
            requests,
            metrics,
            stream: Mutex::default(),
            questions: Semaphore::new(limits::RELAY_QUESTIONS_MAX),
            bytes: Semaphore::new(limits::RELAY_BYTES_MAX),
        })
    }

    /// Returns the service for the peer listener.
    pub fn service(&self) -> RelayService {
        RelayService::new(self.handler.clone())
    }

    /// Executes `command` exactly once on behalf of `call`, under a new request id. Returns `Retry(Unknown)` only if
    /// the time is up and some attempt may have reached the log.
    pub async fn submit(&self, call: &Call, command: Command) -> Result<Reply, CallError> {
        let open = self.requests.begin();
        let call = Call { request: Some(open.id), ..call.clone() };
        match self.ask(&call, RelayRequest::Propose(command, None)).await? {
            RelayResponse::Reply(reply) => Ok(reply),
            RelayResponse::Lease(_) => Err(unexpected_reply()),
        }
    }

    /// Renews a lease. The answer is valid as of a moment at which the leader certainly led.
    pub async fn renew(&self, call: &Call, lease: i64) -> Result<Renewal, CallError> {
        self.renewal(call, RelayRequest::Renew(lease)).await
    }

    /// Renews the session of a worker node and passes its load to the leader, in the manner of [`Relay::renew`]. A
    /// session that has ended is not found, even if its lease still exists.
    pub async fn keep_alive(&self, call: &Call, asked: KeepAlive) -> Result<Renewal, CallError> {
        self.renewal(call, RelayRequest::KeepAlive(asked)).await
    }

    async fn renewal(&self, call: &Call, ask: RelayRequest<'_>) -> Result<Renewal, CallError> {
        match self.ask(call, ask).await? {
            RelayResponse::Lease(Some(time)) => Ok(Renewal::Renewed { ttl_s: time.granted_s }),
            RelayResponse::Lease(None) => Ok(Renewal::NotFound),
            RelayResponse::Reply(_) => Err(unexpected_reply()),
        }
    }

    /// Returns the remaining time of a lease, or `None` if the lease does not exist.
    pub async fn time_to_live(&self, call: &Call, lease: i64) -> Result<Option<LeaseTime>, CallError> {
        match self.ask(call, RelayRequest::TimeToLive(lease)).await? {
            RelayResponse::Lease(time) => Ok(time),
            RelayResponse::Reply(_) => Err(unexpected_reply()),
        }
    }

    /// Sends a question until there is an answer or the time is up.
    async fn ask(&self, call: &Call, mut ask: RelayRequest<'_>) -> Result<RelayResponse<Reply>, CallError> {
        let _room = self.questions.try_acquire().map_err(|_| too_many("questions to the leader"))?;
        let mut leadership = self.handler.replica.leadership();
        let mut maybe_executed = false;
        let mut unsupported = None;
        let mut backoff = Backoff::new(limits::LEADER_RETRY_MIN, limits::LEADER_RETRY_MAX);
        loop {
            leadership.mark_unchanged();
            match self.attempt(call, &mut ask).await {
                // The members of a new or partly upgraded cluster may not support the command yet.
                Err(CallError::Rejected(refusal @ Rejection::NotSupported { .. })) => unsupported = Some(refusal),
                Err(CallError::Retry(replica::Error::Unknown(_))) => maybe_executed = true,
                Err(CallError::Retry(_)) => {}
                // An earlier attempt may still take effect, although this one was rejected before the log.
                Err(CallError::Rejected(_)) if maybe_executed => {}
                answered => return answered,
            }
            self.metrics.retried();
            if Instant::now() + backoff.peek() >= call.deadline {
                return Err(match unsupported {
                    Some(refusal) if !maybe_executed => CallError::Rejected(refusal),
                    _ => too_late(&ask, maybe_executed),
                });
            }
            // A change of leader triggers the next attempt at once.
            let _phase = trace::enter(Phase::LeaderWait);
            pause_until_change(backoff.pause(), &mut leadership).await;
        }
    }

    async fn attempt<'a>(&'a self, call: &Call, ask: &mut RelayRequest<'a>) -> Result<RelayResponse<Reply>, CallError> {
        let seen = *self.handler.replica.leadership().borrow();
        let response = if seen.is_self {
            match ask {
                RelayRequest::Propose(command, _) => self.handler.propose(call, command.clone()).await,
                RelayRequest::Renew(lease) => within(call.deadline, self.handler.renew(*lease)).await,
                RelayRequest::TimeToLive(lease) => within(call.deadline, self.handler.time_to_live(*lease)).await,
                RelayRequest::KeepAlive(asked) => within(call.deadline, self.handler.keep_alive(*asked)).await,
            }
        } else {
            let stream = seen.leader.and_then(|leader| self.stream_to(leader)).ok_or(replica::Error::NotLeader)?;
            let question = wire::question(call.deadline, self.wire_form(call, ask)?);
            self.metrics.forwarded();
            let _phase = trace::enter(Phase::Forwarding);
            match stream.ask(question) {
                Ok(asked) => wire::response(asked.answer(call.deadline).await),
                Err(attempt) => wire::response(Err(attempt)),
            }
        };
        match response? {
            RelayResponse::Reply(reply) => Ok(RelayResponse::Reply(read_reply(&reply)?)),
            RelayResponse::Lease(time) => Ok(RelayResponse::Lease(time)),
        }
    }

    fn wire_form<'a>(&'a self, call: &Call, ask: &mut RelayRequest<'a>) -> Result<question::Ask, CallError> {
        let (command, encoded) = match ask {
            RelayRequest::Renew(lease) => return Ok(question::Ask::Renew(*lease)),
            RelayRequest::TimeToLive(lease) => return Ok(question::Ask::TimeToLive(*lease)),
            RelayRequest::KeepAlive(asked) => return Ok(question::Ask::KeepAlive(*asked)),
            RelayRequest::Propose(command, encoded) => (command, encoded),
        };
        if let Some((bytes, _)) = encoded {
            return Ok(wire::propose(call, bytes.clone()));
        }
        let too_large = |error: codec::Error| Rejection::ParameterTooLarge { detail: error.to_string() };
        let bytes = Bytes::from(codec::encode(command).map_err(too_large)?);
        let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let room = self.bytes.try_acquire_many(size).map_err(|_| too_many("bytes on their way to the leader"))?;
        *encoded = Some((bytes.clone(), room));
        Ok(wire::propose(call, bytes))
    }

    /// Returns the stream to `leader`, opening it if necessary. A stream that has just broken is not reopened at once.
    fn stream_to(&self, leader: u64) -> Option<Arc<LeaderStream>> {
        if leader == self.handler.replica.node_id() {
            return None;
        }
        let mut current = self.stream.lock();
        if let Some(stream) = current.as_ref().filter(|stream| stream.leader == leader) {
            match stream.broken() {
                None => return Some(stream.clone()),
                Some(_) if mutation::active("keep-broken-link") => return None,
                Some(at) if at.elapsed() < limits::LEADER_RETRY_MIN => return None,
                Some(_) => {}
            }
        }
        let member = self.handler.replica.members().into_iter().find(|member| member.id == leader)?;
        let stream = LeaderStream::start(leader, member.peer, self.handler.replica.clone(), self.peers.clone());
        *current = Some(stream.clone());
        Some(stream)
    }
}

fn too_many(what: &str) -> CallError {
    CallError::Rejected(Rejection::RateLimited { detail: format!("too many {what}") })
}

fn too_late(ask: &RelayRequest<'_>, maybe_executed: bool) -> CallError {
    let error = match ask {
        RelayRequest::Propose(..) if maybe_executed => {
            replica::Error::Unknown("no answer in time; the request may or may not take effect".into())
        }
        _ => replica::Error::NoQuorum("no leader answered in time; nothing was done".into()),
    };
    CallError::Retry(error)
}

/// Returns the error for a reply of the wrong type.
fn unexpected_reply() -> CallError {
    CallError::Committed(Rejection::Internal { detail: "the leader's answer is of another kind".into() })
}
