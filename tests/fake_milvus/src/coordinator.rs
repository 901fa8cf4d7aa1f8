//! The coordinator as Milvus' own client has it: a call is made again, elsewhere, after a break and after an answer
//! that says so.

use std::sync::atomic::{AtomicUsize, Ordering};

use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::limits;
use roost_core::cluster::peers::{Authenticate, Peers};
use roost_core::pb::common;
use roost_core::process::backoff::Backoff;

/// What generated clients are made of.
pub type Link = InterceptedService<Channel, Authenticate>;

/// A client of all Roost nodes, which turns to the next node when one fails.
pub struct Coordinator {
    endpoints: Vec<String>,
    peers: Peers,
    asked: AtomicUsize,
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
        Coordinator { endpoints, peers: Peers::new(secret), asked: AtomicUsize::new(0) }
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
            let why = match tokio::time::timeout(limits::CALL_WAIT, call(self.peers.authenticated(channel))).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) if is_final(status.code()) => return Err(status),
                Ok(Err(status)) => status.to_string(),
                Err(_) => "no answer in time".to_owned(),
            };
            tracing::debug!(endpoint, why, "the coordinator is asked again");
            self.asked.store(asked.wrapping_add(1), Ordering::Relaxed);
            tokio::time::sleep(backoff.pause()).await;
        }
    }
}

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
    match status {
        None => Said::Yes,
        Some(status) if status.code == 0 && status.error_code == 0 => Said::Yes,
        Some(status) if status.retriable => Said::NotNow,
        Some(status) => Said::No(status.code),
    }
}
