//! The coordinator as Milvus' own client has it: a failed call is repeated, and goes to another node only if
//! [`crate::reactions`] says so.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::limits;
use crate::reactions::{CallOutcome, MISSED_DEADLINES_MAX, Reaction, reaction_to};
use roost_core::cluster::peers::{Authenticate, Peers};
use roost_core::pb::common;
use roost_core::process::backoff::Backoff;

/// What generated clients are made of.
pub type Link = InterceptedService<Channel, Authenticate>;

/// A client of all Roost nodes, which takes the next node where Milvus looks up its coordinator again.
pub struct Coordinator {
    endpoints: Vec<String>,
    peers: Peers,
    asked: AtomicUsize,
    missed_deadlines: AtomicU32,
}

/// `ask!(coordinator, Client, method, request)`: the answer, once there is one.
macro_rules! ask {
    ($coordinator:expr, $client:ident, $method:ident, $request:expr) => {{
        let request = $request;
        $coordinator.ask(move |link| {
            let request = request.clone();
            async move { $client::new(link).$method(request).await }
        })
    }};
}
pub(super) use ask;

impl Coordinator {
    pub fn new(endpoints: Vec<String>, secret: Option<&str>) -> Self {
        Coordinator {
            endpoints,
            peers: Peers::new(secret),
            asked: AtomicUsize::new(0),
            missed_deadlines: AtomicU32::new(0),
        }
    }

    /// Until somebody answers, however long that takes; an answer may be a refusal.
    pub async fn ask<R, F>(&self, call: impl Fn(Link) -> F) -> Result<R, Status>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let mut backoff = Backoff::new(limits::RETRY_MIN, limits::RETRY_MAX);
        loop {
            let asked = self.asked.load(Ordering::Relaxed);
            let endpoint = self.endpoints.get(asked % self.endpoints.len().max(1));
            let endpoint = endpoint.ok_or_else(|| Status::failed_precondition("there is no coordinator"))?;
            let channel = self.peers.channel(endpoint).map_err(|error| Status::internal(error.to_string()))?;
            let answer = tokio::time::timeout(limits::CALL_WAIT, call(self.peers.authenticated(channel))).await;
            let status = match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time"))) {
                Ok(answer) => {
                    self.missed_deadlines.store(0, Ordering::Relaxed);
                    return Ok(answer.into_inner());
                }
                Err(status) if is_final(status.code()) => return Err(status),
                Err(status) => status,
            };
            tracing::debug!(endpoint, %status, "the coordinator is asked again");
            if self.must_reconnect(&status) {
                self.missed_deadlines.store(0, Ordering::Relaxed);
                self.asked.store(asked.wrapping_add(1), Ordering::Relaxed);
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    fn must_reconnect(&self, status: &Status) -> bool {
        match reaction_to(CallOutcome::GrpcError(status)) {
            Reaction::RepeatAfterDeadline => {
                self.missed_deadlines.fetch_add(1, Ordering::Relaxed) >= MISSED_DEADLINES_MAX
            }
            reaction => reaction == Reaction::Reconnect,
        }
    }
}

/// Every node would give these errors, so Milvus returns them after its last attempt.
fn is_final(code: Code) -> bool {
    !matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
}

/// What the status of an answer says to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Said {
    Yes,
    /// Ask again.
    NotNow,
    No(i32),
}

pub fn said(status: Option<&common::Status>) -> Said {
    match reaction_to(CallOutcome::Reply(status)) {
        Reaction::Succeed => Said::Yes,
        Reaction::Fail(code) => Said::No(code),
        Reaction::Repeat | Reaction::RepeatAfterDeadline | Reaction::Reconnect => Said::NotNow,
    }
}
