//! A coordinator client that behaves like the one in Milvus: it retries a failed call, and switches to another Roost
//! node only if [`crate::reactions`] requires a reconnect.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use roost_cluster::peers::{AuthInterceptor, Peers};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::limits;
use crate::reactions::{ATTEMPTS_MAX, CallOutcome, MISSED_DEADLINES_MAX, Reaction, reaction_to};
use crate::retries::Retries;

const OUTAGE_CODES: [Code; 4] = [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled, Code::Unknown];

/// The transport of the generated gRPC clients.
pub type AuthChannel = InterceptedService<Channel, AuthInterceptor>;

/// A client of all Roost nodes. It moves to the next endpoint whenever Milvus would look up its coordinator again.
pub struct CoordinatorClient {
    endpoints: Vec<String>,
    peers: Peers,
    index: AtomicUsize,
    /// The endpoint of [`Self::insist`].
    insisting_index: AtomicUsize,
    missed_deadlines: AtomicU32,
}

/// `call!(coordinator, Client, method, request)` sends a request with retries and returns the response.
macro_rules! call {
    ($coordinator:expr, $client:ident, $method:ident, $request:expr) => {{
        let request = $request;
        $coordinator.call(move |link| {
            let request = request.clone();
            async move { $client::new(link).$method(request).await }
        })
    }};
}
pub(super) use call;

impl CoordinatorClient {
    pub fn new(endpoints: Vec<String>, secret: Option<&str>) -> Self {
        CoordinatorClient {
            endpoints,
            peers: Peers::new(secret),
            index: AtomicUsize::new(0),
            insisting_index: AtomicUsize::new(0),
            missed_deadlines: AtomicU32::new(0),
        }
    }

    /// Retries gRPC errors as Milvus does, but waits out an outage. The response may carry an error status.
    pub async fn call<R, F>(&self, send: impl Fn(AuthChannel) -> F) -> Result<R, Status>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let mut retries = Retries::start();
        let mut attempts = 0;
        loop {
            let index = self.index.load(Ordering::Relaxed);
            let link = self.link(index)?;
            let status = match in_time(send(link)).await {
                Ok(response) => {
                    self.missed_deadlines.store(0, Ordering::Relaxed);
                    return Ok(response.into_inner());
                }
                Err(status) => status,
            };
            attempts += u32::from(!OUTAGE_CODES.contains(&status.code()));
            if attempts == ATTEMPTS_MAX {
                return Err(status);
            }
            let reconnect = match reaction_to(CallOutcome::GrpcError(&status)) {
                Reaction::Fail(_) => return Err(status),
                Reaction::RetryAfterDeadline => {
                    self.missed_deadlines.fetch_add(1, Ordering::Relaxed) >= MISSED_DEADLINES_MAX
                }
                reaction => reaction == Reaction::Reconnect,
            };
            tracing::debug!(index, %status, "the coordinator is asked again");
            if reconnect {
                self.missed_deadlines.store(0, Ordering::Relaxed);
                self.index.store(index.wrapping_add(1), Ordering::Relaxed);
            }
            retries.pause().await;
        }
    }

    /// Repeats a call until it succeeds, and moves to the next endpoint after any error.
    pub async fn insist<R, F>(&self, send: impl Fn(AuthChannel) -> F) -> R
    where
        F: Future<Output = Result<R, Status>>,
    {
        let mut retries = Retries::start();
        loop {
            let index = self.insisting_index.load(Ordering::Relaxed);
            let outcome = match self.link(index) {
                Ok(link) => in_time(send(link)).await,
                Err(status) => Err(status),
            };
            match outcome {
                Ok(reply) => return reply,
                Err(status) => tracing::debug!(index, %status, "the coordinator is asked again"),
            }
            self.insisting_index.store(index.wrapping_add(1), Ordering::Relaxed);
            retries.pause().await;
        }
    }

    fn link(&self, index: usize) -> Result<AuthChannel, Status> {
        let endpoint = self.endpoints.get(index % self.endpoints.len().max(1));
        let endpoint = endpoint.ok_or_else(|| Status::failed_precondition("there is no coordinator"))?;
        let channel = self.peers.channel(endpoint).map_err(|error| Status::internal(error.to_string()))?;
        Ok(self.peers.authenticated(channel))
    }
}

async fn in_time<R>(call: impl Future<Output = Result<R, Status>>) -> Result<R, Status> {
    let outcome = tokio::time::timeout(limits::CALL_TIMEOUT, call).await;
    outcome.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
}
