//! The client for Rust programs: [`Timestamps`], a worker node's [`WorkerSession`], and the operators' API for
//! [`data`].
//!
//! All callers share one stream of timestamps. Requests are merged while earlier ones are in flight. The client retries
//! through the loss of a node and through a change of leader. Once the first node has named the leader, the stream goes
//! directly to the leader.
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
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::cluster::peers::{LEADER_KEY, Peers};
use crate::limits;
use crate::pb::tso::timestamp_client::TimestampClient;
use crate::pb::tso::{AllocateRequest, AllocateResponse};
use crate::process::backoff::Backoff;
use crate::tls;
pub use coordinators::Coordinators;
pub use worker::{Death, Membership, Registration, Standing, WorkerSession};

/// Capacity of the queue. Further callers wait until there is room.
const QUEUE: usize = 4096;
/// Maximum number of requests in flight. It is low, so that callers are merged, but above 1, so that the connection is
/// not idle.
const PIPELINE: usize = 2;
/// A stream that does not answer for this long is abandoned.
const STALL: Duration = Duration::from_secs(2);
/// Pause after no node could be used. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Why no timestamp was returned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The oracle rejected the request, e.g. for a count of 0.
    #[error("{0}")]
    Refused(String),
    #[error("no node answered in time")]
    TimedOut,
    #[error("the client has stopped")]
    Ended,
}

/// A handle that many tasks share. The stream ends when the last clone is dropped.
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

    /// Works as [`Timestamps::new`], and connects with `tls`.
    pub fn with_tls(endpoints: Vec<String>, secret: Option<&str>, tls: tls::Connector) -> Self {
        let (queue, asks) = mpsc::channel(QUEUE);
        let link = Connector { endpoints, next: 0, peers: Arc::new(Peers::new(secret).secured(tls.clone(), tls)) };
        tokio::spawn(run(link, asks));
        Timestamps { queue }
    }

    /// Allocates `count` consecutive timestamps, 1 to 262,144, and returns the first.
    pub async fn allocate(&self, count: u32, within: Duration) -> Result<u64, Error> {
        // A bad count must be rejected here, because it would spoil the request that it is merged into.
        if count == 0 || count > limits::TIMESTAMPS_PER_REQUEST_MAX {
            return Err(Error::Refused(format!("cannot allocate {count} timestamps")));
        }
        let (reply, answer) = oneshot::channel();
        let asked = async {
            self.queue.send(Waiter { count, reply }).await.map_err(|_| Error::Ended)?;
            answer.await.map_err(|_| Error::Ended)?
        };
        tokio::time::timeout(within, asked).await.map_err(|_| Error::TimedOut)?
    }
}

/// Serves the queue until its last handle is dropped.
async fn run(mut link: Connector, mut asks: mpsc::Receiver<Waiter>) {
    let (mut waiting, mut backoff) = (Vec::new(), Backoff::new(PAUSE_MIN, PAUSE_MAX));
    loop {
        waiting.retain(|ask: &Waiter| !ask.reply.is_closed());
        if waiting.is_empty() && asks.recv_many(&mut waiting, QUEUE).await == 0 {
            return;
        }
        match link.open().await {
            Ok((requests, answers)) => {
                let mut session = Session { requests, answers, last_id: 0, sent: HashMap::new() };
                if session.serve(&mut asks, &mut waiting).await {
                    backoff.reset();
                }
                // Unanswered requests are sent again. A range that was never answered is only a gap.
                waiting.extend(session.sent.into_values().flatten());
            }
            Err(error) => tracing::debug!(%error, "cannot open a stream of timestamps"),
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}

type Stream = (mpsc::Sender<AllocateRequest>, Streaming<AllocateResponse>);

struct Connector {
    endpoints: Vec<String>,
    next: usize,
    peers: Arc<Peers>,
}

impl Connector {
    /// Opens a stream to the leader, or through the first node if the leader cannot be reached directly.
    async fn open(&mut self) -> Result<Stream, tonic::Status> {
        let none = || tonic::Status::invalid_argument("no endpoints");
        let asked = self.endpoints.get(self.next % self.endpoints.len().max(1)).ok_or_else(none)?.clone();
        self.next = self.next.wrapping_add(1);
        let (through, leader) = self.open_to(&asked).await?;
        match leader.filter(|leader| *leader != asked) {
            None => Ok(through),
            Some(leader) => match self.open_to(&leader).await {
                Ok((direct, _)) => Ok(direct),
                // That node can reach the leader, but this client cannot.
                Err(_) => Ok(through),
            },
        }
    }

    async fn open_to(&self, endpoint: &str) -> Result<(Stream, Option<String>), tonic::Status> {
        let invalid = |error: tonic::transport::Error| tonic::Status::invalid_argument(error.to_string());
        let channel = self.peers.internal_channel(endpoint).map_err(invalid)?;
        let mut client = TimestampClient::new(self.peers.authenticated(channel));
        let (requests, sent) = mpsc::channel(PIPELINE);
        let opening = client.allocate(ReceiverStream::new(sent));
        let late = |_| tonic::Status::deadline_exceeded("no answer in time");
        let response = tokio::time::timeout(STALL, opening).await.map_err(late)??;
        let leader = response.metadata().get(LEADER_KEY).and_then(|value| value.to_str().ok()).map(str::to_owned);
        Ok(((requests, response.into_inner()), leader))
    }
}

struct Session {
    requests: mpsc::Sender<AllocateRequest>,
    answers: Streaming<AllocateResponse>,
    last_id: u64,
    /// The callers that share the range of each request in flight.
    sent: HashMap<u64, Vec<Waiter>>,
}

impl Session {
    /// Serves the stream until it fails. Returns whether it answered at least once.
    async fn serve(&mut self, asks: &mut mpsc::Receiver<Waiter>, waiting: &mut Vec<Waiter>) -> bool {
        let mut useful = false;
        loop {
            while !waiting.is_empty() && self.sent.len() < PIPELINE {
                if !self.send(waiting).await {
                    return useful;
                }
            }
            let idle = self.sent.is_empty();
            tokio::select! {
                received = asks.recv_many(waiting, QUEUE), if waiting.is_empty() => {
                    // Requests in flight are not awaited: each caller holds its own handle.
                    if received == 0 {
                        return useful;
                    }
                }
                answer = tokio::time::timeout(STALL, self.answers.message()), if !idle => match answer {
                    Ok(Ok(Some(answer))) => {
                        useful = true;
                        self.hand_out(answer);
                    }
                    Ok(Ok(None) | Err(_)) | Err(_) => return useful,
                },
            }
        }
    }

    /// Merges as many callers into one request as it may serve.
    async fn send(&mut self, waiting: &mut Vec<Waiter>) -> bool {
        let (mut total, mut served) = (0u32, 0);
        for ask in waiting.iter() {
            let sum = total.saturating_add(ask.count);
            if sum > limits::TIMESTAMPS_PER_REQUEST_MAX {
                break;
            }
            (total, served) = (sum, served + 1);
        }
        self.last_id += 1;
        let id = self.last_id;
        self.sent.insert(id, waiting.drain(..served).collect());
        self.requests.send(AllocateRequest { id, count: total }).await.is_ok()
    }

    fn hand_out(&mut self, answer: AllocateResponse) {
        let mut first = answer.first;
        for ask in self.sent.remove(&answer.id).unwrap_or_default() {
            let given = if answer.error.is_empty() { Ok(first) } else { Err(Error::Refused(answer.error.clone())) };
            first += u64::from(ask.count);
            // A caller that has left leaves a gap.
            let _ = ask.reply.send(given);
        }
    }
}
