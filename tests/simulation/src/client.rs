//! A simulated client. It uses one request id per command, and retries across nodes until the outcome is known. It
//! occasionally sends a delayed duplicate of a request to a random node.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use roost::cluster::call::RequestTracker;
use roost::state::{Command, Reply};
use tokio::time::{Instant, sleep, timeout};
use turmoil::net::TcpStream;

use crate::protocol::{self, Request, Response};
use crate::workload::LoadContext;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than the node's own request timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2500);
/// Total time limit of a call, including retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
const BACKOFF_MS: (u64, u64) = (5, 60);
/// One in this many proposals is duplicated.
const DUPLICATE_ONE_IN: u32 = 8;
const DUPLICATE_DELAY_MS_MAX: u64 = 400;

pub struct Client {
    pub ctx: Arc<LoadContext>,
    pub rng: SmallRng,
    requests: Arc<RequestTracker>,
    connections: BTreeMap<usize, TcpStream>,
    /// The node that executed the last proposal.
    leader: usize,
}

impl Client {
    pub fn new(ctx: Arc<LoadContext>, number: u64) -> Self {
        let rng = SmallRng::seed_from_u64(ctx.seed.wrapping_mul(1_000_003).wrapping_add(number));
        Client { ctx, rng, requests: RequestTracker::new(1000 + number, 1), connections: BTreeMap::new(), leader: 0 }
    }

    pub fn random_node(&mut self) -> usize {
        self.rng.random_range(0..self.ctx.nodes.len())
    }

    /// Makes the next call start at a random node.
    pub fn reset_leader(&mut self) {
        self.leader = self.random_node();
    }

    pub async fn think(&mut self, ms: (u64, u64)) {
        let delay = Duration::from_millis(self.rng.random_range(ms.0..=ms.1));
        sleep(delay).await;
    }

    /// Sends one request to one node, without retries.
    pub async fn call(&mut self, node: usize, request: &Request) -> io::Result<Response> {
        let cached = self.connections.remove(&node);
        let call = round_trip(&self.ctx, node, request, cached);
        let (response, stream) = timeout(RESPONSE_TIMEOUT, call).await??;
        self.connections.insert(node, stream);
        Ok(response)
    }

    /// Proposes a command, which is applied at most once. Returns `None` if the outcome is unknown.
    pub async fn propose(&mut self, command: Command) -> Option<Reply> {
        // Dropped when the client gives up, so that a late duplicate is no longer applied.
        let guard = self.requests.begin();
        let request = Request::Propose { request: guard.id, command };
        if self.rng.random_ratio(1, DUPLICATE_ONE_IN) {
            self.send_duplicate(request.clone());
        }
        let response = self.call_leader(&request, |response| match response {
            Response::Reply(reply) => match Reply::decode(&reply) {
                Ok(Reply::WindowFull) => None,
                Ok(Reply::Expired) | Err(_) => Some(None),
                Ok(reply) => Some(Some(reply)),
            },
            _ => None,
        });
        response.await.flatten()
    }

    /// Retries the request against the presumed leader until `accept` returns a value.
    pub async fn call_leader<T>(&mut self, request: &Request, accept: impl Fn(Response) -> Option<T>) -> Option<T> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        while Instant::now() < deadline {
            let node = self.leader;
            self.leader = match self.call(node, request).await {
                Ok(Response::NotLeader(Some(leader))) if leader > 0 && leader as usize <= self.ctx.nodes.len() => {
                    leader as usize - 1
                }
                Ok(response) => match accept(response) {
                    Some(accepted) => return Some(accepted),
                    None => self.random_node(),
                },
                Err(_) => self.random_node(),
            };
            self.think(BACKOFF_MS).await;
        }
        None
    }

    /// Retries the request against random nodes until one serves it.
    pub async fn read(&mut self, request: &Request) -> Option<Response> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        while Instant::now() < deadline {
            let node = self.random_node();
            match self.call(node, request).await {
                Ok(Response::Unknown) | Err(_) => self.think(BACKOFF_MS).await,
                Ok(response) => return Some(response),
            }
        }
        None
    }

    fn send_duplicate(&mut self, request: Request) {
        let ctx = self.ctx.clone();
        let node = self.random_node();
        let delay = Duration::from_millis(self.rng.random_range(0..DUPLICATE_DELAY_MS_MAX));
        tokio::spawn(async move {
            sleep(delay).await;
            // The response is ignored.
            let _ = timeout(RESPONSE_TIMEOUT, round_trip(&ctx, node, &request, None)).await;
        });
    }
}

async fn round_trip(
    ctx: &LoadContext,
    node: usize,
    request: &Request,
    cached: Option<TcpStream>,
) -> io::Result<(Response, TcpStream)> {
    let mut stream = match cached {
        Some(stream) => stream,
        None => {
            let name = ctx.nodes.get(node).cloned().unwrap_or_default();
            timeout(CONNECT_TIMEOUT, TcpStream::connect((name, protocol::PORT))).await??
        }
    };
    protocol::send(&mut stream, request).await?;
    let response = protocol::receive(&mut stream).await?;
    Ok((response, stream))
}
