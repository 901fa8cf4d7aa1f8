//! The Rust client: [`Timestamps`], a worker node's [`WorkerSession`], and the admin API for [`data`].
//!
//! All callers share one timestamp stream. Requests are batched while earlier ones are in flight. The client retries
//! across node failures and leader changes. Once a node has identified the leader, the client connects to the leader
//! directly.
//!
//! # Example
//!
//! ```no_run
#![doc = include_str!("../../../tests/it/promised/client_example.rs")]
//! ```

mod coordinators;
pub mod data;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::HashMap;
use std::time::Duration;

use roost_platform::process::backoff::Backoff;
use roost_platform::tls;
use roost_state_machine::limits;
use roost_state_machine::pb::tso::timestamp_client::TimestampClient;
use roost_state_machine::pb::tso::{AllocateRequest, AllocateResponse};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::peers::LEADER_KEY;
pub use coordinators::Coordinators;
use coordinators::EndpointPicker;
pub use worker::{Death, Membership, Registration, Standing, WorkerSession};

/// Maximum number of queued requests. Further callers wait.
const QUEUE_CAPACITY: usize = 4096;
/// Maximum number of requests in flight. It is low to encourage batching, but above 1 to keep the connection busy.
const IN_FLIGHT_MAX: usize = 2;
/// A stream that does not answer for this long is abandoned.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The initial delay before reconnecting. It doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Why a timestamp request or a worker session call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request was rejected, e.g. for a timestamp count of 0.
    #[error("{0}")]
    Refused(String),
    #[error("no node answered in time")]
    TimedOut,
    #[error("the client has stopped")]
    Ended,
}

/// A timestamp client that many tasks can share. Its stream ends when the last clone is dropped.
#[derive(Clone)]
pub struct Timestamps {
    queue: mpsc::Sender<Waiter>,
}

struct Waiter {
    count: u32,
    reply: oneshot::Sender<Result<u64, Error>>,
}

impl Timestamps {
    /// `endpoints` are the internal listeners (`host:port`) of some nodes, ideally of all. The client connects on first
    /// use. Must be called within a runtime.
    pub fn new(endpoints: Vec<String>, secret: Option<&str>) -> Self {
        Self::with_tls(endpoints, secret, tls::Connector::default())
    }

    /// Like [`Timestamps::new`], but connects with `tls`.
    pub fn with_tls(endpoints: Vec<String>, secret: Option<&str>, tls: tls::Connector) -> Self {
        let (queue, rx) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(run(Coordinators::with_tls(endpoints, secret, tls).picker(), rx));
        Timestamps { queue }
    }

    /// Allocates `count` consecutive timestamps, 1 to 262,144, and returns the first.
    pub async fn allocate(&self, count: u32, timeout: Duration) -> Result<u64, Error> {
        // Reject an invalid count here, because it would fail the whole batch that it is merged into.
        if count == 0 || count > limits::TIMESTAMPS_PER_REQUEST_MAX {
            return Err(Error::Refused(format!("cannot allocate {count} timestamps")));
        }
        let (reply, response) = oneshot::channel();
        let allocation = async {
            self.queue.send(Waiter { count, reply }).await.map_err(|_| Error::Ended)?;
            response.await.map_err(|_| Error::Ended)?
        };
        tokio::time::timeout(timeout, allocation).await.map_err(|_| Error::TimedOut)?
    }
}

/// Serves the queue until its last handle is dropped.
async fn run(mut picker: EndpointPicker, mut rx: mpsc::Receiver<Waiter>) {
    let mut waiters = Vec::new();
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        waiters.retain(|waiter: &Waiter| !waiter.reply.is_closed());
        if waiters.is_empty() && rx.recv_many(&mut waiters, QUEUE_CAPACITY).await == 0 {
            return;
        }
        match open(&mut picker).await {
            Ok((requests, responses)) => {
                let mut stream = TsoStream { requests, responses, last_id: 0, in_flight: HashMap::new() };
                if stream.serve(&mut rx, &mut waiters).await {
                    backoff.reset();
                }
                // Resend unanswered requests. A lost response only leaves a gap in the timestamps.
                waiters.extend(stream.in_flight.into_values().flatten());
            }
            Err(error) => tracing::debug!(%error, "cannot open a stream of timestamps"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

type StreamHalves = (mpsc::Sender<AllocateRequest>, Streaming<AllocateResponse>);

/// Opens a stream to the leader, or through the next endpoint if the leader cannot be reached directly.
async fn open(picker: &mut EndpointPicker) -> Result<StreamHalves, tonic::Status> {
    let endpoint = picker.next_endpoint()?;
    let (proxied, leader) = open_to(picker, &endpoint).await?;
    match leader.filter(|leader| *leader != endpoint) {
        None => Ok(proxied),
        Some(leader) => match open_to(picker, &leader).await {
            Ok((direct, _)) => Ok(direct),
            // That node can reach the leader, but this client cannot.
            Err(_) => Ok(proxied),
        },
    }
}

async fn open_to(picker: &EndpointPicker, endpoint: &str) -> Result<(StreamHalves, Option<String>), tonic::Status> {
    let mut client = TimestampClient::new(picker.channel(endpoint)?);
    let (requests, rx) = mpsc::channel(IN_FLIGHT_MAX);
    let call = client.allocate(ReceiverStream::new(rx));
    let timed_out = |_| tonic::Status::deadline_exceeded("no answer in time");
    let response = tokio::time::timeout(STALL_TIMEOUT, call).await.map_err(timed_out)??;
    let leader = response.metadata().get(LEADER_KEY).and_then(|value| value.to_str().ok()).map(str::to_owned);
    Ok(((requests, response.into_inner()), leader))
}

struct TsoStream {
    requests: mpsc::Sender<AllocateRequest>,
    responses: Streaming<AllocateResponse>,
    last_id: u64,
    /// The callers that share the range of each request in flight.
    in_flight: HashMap<u64, Vec<Waiter>>,
}

impl TsoStream {
    /// Drives the stream until it fails. Returns whether at least one response arrived.
    async fn serve(&mut self, rx: &mut mpsc::Receiver<Waiter>, waiters: &mut Vec<Waiter>) -> bool {
        let mut responded = false;
        loop {
            while !waiters.is_empty() && self.in_flight.len() < IN_FLIGHT_MAX {
                if !self.send(waiters).await {
                    return responded;
                }
            }
            let idle = self.in_flight.is_empty();
            tokio::select! {
                received = rx.recv_many(waiters, QUEUE_CAPACITY), if waiters.is_empty() => {
                    // All handles were dropped, so no caller is waiting for the requests in flight.
                    if received == 0 {
                        return responded;
                    }
                }
                response = tokio::time::timeout(STALL_TIMEOUT, self.responses.message()), if !idle => match response {
                    Ok(Ok(Some(response))) => {
                        responded = true;
                        self.distribute(response);
                    }
                    Ok(Ok(None) | Err(_)) | Err(_) => return responded,
                },
            }
        }
    }

    /// Batches as many waiters as fit into one request, and sends it. Returns false if the stream is closed.
    async fn send(&mut self, waiters: &mut Vec<Waiter>) -> bool {
        let mut total = 0u32;
        let mut batch_len = 0;
        for waiter in waiters.iter() {
            let sum = total.saturating_add(waiter.count);
            if sum > limits::TIMESTAMPS_PER_REQUEST_MAX {
                break;
            }
            total = sum;
            batch_len += 1;
        }
        self.last_id += 1;
        let id = self.last_id;
        self.in_flight.insert(id, waiters.drain(..batch_len).collect());
        self.requests.send(AllocateRequest { id, count: total }).await.is_ok()
    }

    fn distribute(&mut self, response: AllocateResponse) {
        let mut first = response.first;
        for waiter in self.in_flight.remove(&response.id).unwrap_or_default() {
            let result =
                if response.error.is_empty() { Ok(first) } else { Err(Error::Refused(response.error.clone())) };
            first += u64::from(waiter.count);
            // If the caller has stopped waiting, its timestamps are simply skipped.
            let _ = waiter.reply.send(result);
        }
    }
}
