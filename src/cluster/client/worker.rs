//! A worker node's session. A task registers the node, keeps the session alive and reports the node's load, through any
//! Roost node that answers. It tries the last known leader first, and repeats a registration under the same request id
//! until it is answered. A node that was declared dead registers again, under a new server id.
//!
//! ```text
//! Joining ── registered ──> Live ── silent for the TTL ──> Lost ── answered again ──> Live
//!    ^                        └──────── declared dead ───────┴──> Joining (what it held is reassigned)
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::session::{
    DrainRequest, KeepAliveRequest, KeepAliveResponse, LeaveRequest, LoadReport, RegisterRequest, Resources, Role,
};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::coordinators::{CALL_TIMEOUT, Client, Coordinators, EndpointPicker, is_permanent};
use super::{BACKOFF_MAX, BACKOFF_MIN, Error};
use crate::peers::LEADER_KEY;

/// Number of keep-alives per TTL. Two of them may be lost.
const KEEP_ALIVES_PER_TTL: u32 = 3;
/// Number of timed-out attempts that fit into one TTL. A keep-alive is due after a third of the TTL, which leaves time
/// to try each of three nodes once.
const ATTEMPTS_PER_TTL: u32 = 5;
const CALL_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Maximum number of unsent keep-alives on one stream. A stream that accepts no more is abandoned.
const STREAM_QUEUE_CAPACITY: usize = 4;

/// The properties that a node registers.
#[derive(Clone, Debug, Default)]
pub struct Registration {
    pub role: Role,
    /// `host:port` at which other nodes reach this one.
    pub address: String,
    /// The version of Milvus.
    pub version: String,
    pub hostname: String,
    pub labels: BTreeMap<String, String>,
    pub capacity: Option<Resources>,
    /// In seconds, 2 to 3600; 0 selects the default of 10.
    pub ttl_s: u32,
}

/// The ids and TTL of a registered worker's session. This is unrelated to Raft membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    pub server_id: i64,
    pub lease_id: i64,
    pub ttl: Duration,
}

/// The state of a session as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The node has no session. Everything assigned to it in an earlier session now belongs to other nodes.
    Joining {
        /// Why the last attempt was rejected.
        refused: Option<String>,
    },
    Live(Membership),
    /// No keep-alive was acknowledged for a whole TTL, so the node may have been declared dead.
    Lost(Membership),
    /// The node left, or its handle was dropped.
    Left,
}

/// A session that ended although the node did not leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Death {
    pub server_id: i64,
    /// How much of the TTL remained when the node learned of its death, counted from the last acknowledged renewal.
    /// This is zero unless the coordinator expired the session too early.
    pub early: Duration,
}

/// The node's handle on its session. Once the handle is dropped, keep-alives stop and the session expires.
pub struct WorkerSession {
    coordinators: Coordinators,
    state: watch::Sender<Standing>,
    load: watch::Sender<Option<LoadReport>>,
    paused: watch::Sender<bool>,
    death: Arc<Mutex<Option<Death>>>,
    task: tokio::task::JoinHandle<()>,
}

impl WorkerSession {
    /// Starts to register the node. Must be called within a runtime.
    pub fn start(coordinators: &Coordinators, registration: Registration) -> Self {
        let state = watch::Sender::new(Standing::Joining { refused: None });
        let (load, load_rx) = watch::channel(None);
        let (paused, paused_rx) = watch::channel(false);
        let death = Arc::new(Mutex::new(None));
        let picker = coordinators.picker();
        let state_tx = state.clone();
        let task = KeepAliveTask { picker, registration, state: state_tx, load_rx, paused_rx, death: death.clone() };
        let task = tokio::spawn(task.run());
        WorkerSession { coordinators: coordinators.clone(), state, load, paused, death, task }
    }

    pub fn standing(&self) -> Standing {
        self.state.borrow().clone()
    }

    /// Returns a receiver of all changes. A slow receiver misses intermediate states.
    pub fn watch(&self) -> watch::Receiver<Standing> {
        self.state.subscribe()
    }

    /// Returns the last session expiry, unless an earlier call has already returned it.
    pub fn take_death(&self) -> Option<Death> {
        self.death.lock().take()
    }

    /// Waits until the node has a session.
    pub async fn live(&self, timeout: Duration) -> Result<Membership, Error> {
        let mut state = self.state.subscribe();
        let live = state.wait_for(|state| matches!(state, Standing::Live(_)));
        match tokio::time::timeout(timeout, live).await {
            Ok(Ok(state)) => match &*state {
                Standing::Live(membership) => Ok(*membership),
                _ => Err(Error::Ended),
            },
            Ok(Err(_)) => Err(Error::Ended),
            Err(_) => match self.standing() {
                Standing::Joining { refused: Some(reason) } => Err(Error::Refused(reason)),
                _ => Err(Error::TimedOut),
            },
        }
    }

    /// Sets the load that the next keep-alives report.
    pub fn report(&self, load: LoadReport) {
        self.load.send_replace(Some(load));
    }

    /// Stops or resumes all messages, so that simulations can imitate a process that hangs.
    pub fn pause(&self, paused: bool) {
        self.paused.send_replace(paused);
    }

    /// Requests that everything be moved off this node before it leaves.
    pub async fn drain(&self, timeout: Duration) -> Result<(), Error> {
        let (Standing::Live(membership) | Standing::Lost(membership)) = self.standing() else {
            return Err(Error::Refused("the node has no session".into()));
        };
        let request = DrainRequest { server_id: membership.server_id, draining: true };
        self.call_with_retry(timeout, |mut client| async move { client.drain(request).await.map(drop) }).await
    }

    /// Ends the session at once. A registration in flight may still take effect, and its session then expires.
    pub async fn leave(self, timeout: Duration) -> Result<(), Error> {
        self.task.abort();
        let (Standing::Live(membership) | Standing::Lost(membership)) = self.standing() else { return Ok(()) };
        let request = LeaveRequest { server_id: membership.server_id };
        self.call_with_retry(timeout, |mut client| async move { client.leave(request).await.map(drop) }).await
    }

    /// Repeats an idempotent call until some node has executed it.
    async fn call_with_retry<F>(&self, timeout: Duration, call: impl Fn(Client) -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Status>>,
    {
        let mut picker = self.coordinators.picker();
        let attempts = async {
            let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
            loop {
                match picker.call(&call).await {
                    Ok(()) => return Ok(()),
                    Err(status) if is_permanent(&status) => return Err(Error::Refused(status.message().to_owned())),
                    Err(_) => {}
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        };
        tokio::time::timeout(timeout, attempts).await.map_err(|_| Error::TimedOut)?
    }
}

impl Drop for WorkerSession {
    fn drop(&mut self) {
        self.task.abort();
        self.state.send_replace(Standing::Left);
    }
}

struct KeepAliveTask {
    picker: EndpointPicker,
    registration: Registration,
    state: watch::Sender<Standing>,
    load_rx: watch::Receiver<Option<LoadReport>>,
    paused_rx: watch::Receiver<bool>,
    death: Arc<Mutex<Option<Death>>>,
}

struct KeepAliveStream {
    endpoint: String,
    requests: mpsc::Sender<KeepAliveRequest>,
    responses: Streaming<KeepAliveResponse>,
}

impl KeepAliveTask {
    /// Runs until the task is aborted.
    async fn run(mut self) {
        loop {
            let (membership, sent_at) = self.register().await;
            tracing::info!(server = membership.server_id, "registered as a worker node");
            // A session may have expired if its registration took long. The first keep-alive reveals that.
            let in_time = sent_at.elapsed() < membership.ttl;
            self.set_state(if in_time { Standing::Live(membership) } else { Standing::Lost(membership) });
            let renewed_at = self.keep_alive(membership, sent_at).await;
            let early = (renewed_at + membership.ttl).saturating_duration_since(Instant::now());
            tracing::warn!(server = membership.server_id, ?early, "declared dead; registering again");
            *self.death.lock() = Some(Death { server_id: membership.server_id, early });
            self.set_state(Standing::Joining { refused: None });
        }
    }

    /// Retries the registration under one request id until it succeeds. Also returns the time of the first attempt,
    /// because an unanswered attempt may already have started the session.
    async fn register(&mut self) -> (Membership, Instant) {
        let request_id = rand::random::<[u8; 16]>().to_vec();
        let first_sent_at = Instant::now();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let sent_at = Instant::now();
            match self.try_register(request_id.clone()).await {
                Ok(membership) if sent_at.elapsed() < membership.ttl => return (membership, first_sent_at),
                // The session may have expired while the answer was in flight. A repeated request reveals that.
                Ok(_) => {}
                Err(status) => {
                    tracing::debug!(%status, "not registered yet; retrying");
                    let refused = is_permanent(&status).then(|| status.message().to_owned());
                    self.set_state(Standing::Joining { refused });
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn try_register(&mut self, request_id: Vec<u8>) -> Result<Membership, Status> {
        let Registration { role, address, version, hostname, labels, capacity, ttl_s } = self.registration.clone();
        let role = role.into();
        let request = RegisterRequest { request_id, role, address, version, hostname, labels, capacity, ttl_s };
        let response = self.picker.call(|mut client| async move { client.register(request).await }).await?;
        let leader = response.metadata().get(LEADER_KEY).and_then(|value| value.to_str().ok());
        if let Some(leader) = leader {
            self.picker.prefer(leader);
        }
        let reply = response.into_inner();
        let ttl = Duration::from_secs(reply.ttl_s.into());
        Ok(Membership { server_id: reply.server_id, lease_id: reply.lease_id, ttl })
    }

    /// Renews the session until the node is declared dead. Returns the send time of the last acknowledged renewal.
    async fn keep_alive(&mut self, membership: Membership, mut renewed_at: Instant) -> Instant {
        let interval = membership.ttl / KEEP_ALIVES_PER_TTL;
        let mut stream = None;
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            self.wait_until_resumed().await;
            let sent_at = Instant::now();
            let lost_at = renewed_at + membership.ttl;
            match self.renew(&mut stream, membership, lost_at).await {
                Ok(true) => {
                    renewed_at = sent_at;
                    backoff.reset();
                    self.set_state(Standing::Live(membership));
                    tokio::select! {
                        () = tokio::time::sleep_until(sent_at + interval) => {}
                        // Report a load change early, after a short delay. `changed` fails only if the handle was
                        // dropped, which also aborts this task.
                        _ = self.load_rx.changed() => {
                            tokio::time::sleep_until((sent_at + interval).min(Instant::now() + BACKOFF_MAX)).await;
                        }
                    }
                }
                Ok(false) => return renewed_at,
                Err(status) => {
                    tracing::debug!(server = membership.server_id, %status, "keep-alive not answered");
                    stream = None;
                    let next = Instant::now() + backoff.next_delay();
                    tokio::time::sleep_until(next.min(lost_at)).await;
                    if Instant::now() >= lost_at {
                        self.set_state(Standing::Lost(membership));
                    }
                    tokio::time::sleep_until(next).await;
                }
            }
        }
    }

    async fn wait_until_resumed(&mut self) {
        // `wait_for` fails only if the handle is gone, and this task is then aborted.
        let _ = self.paused_rx.wait_for(|paused| !paused).await;
    }

    fn set_state(&self, new_state: Standing) {
        self.state.send_if_modified(|state| {
            // Never overwrite `Left`: this task may still run briefly after the handle was dropped.
            let changed = *state != Standing::Left && *state != new_state;
            if changed {
                *state = new_state;
            }
            changed
        });
    }

    /// Sends one keep-alive, on the existing stream or a new one, and returns whether the node is alive. The wait for
    /// an answer ends at `lost_at`, when the session may be lost.
    async fn renew(
        &mut self,
        stream: &mut Option<KeepAliveStream>,
        membership: Membership,
        lost_at: Instant,
    ) -> Result<bool, Status> {
        let now = Instant::now();
        let timeout = membership.ttl / ATTEMPTS_PER_TTL;
        let deadline = now + timeout.clamp(CALL_TIMEOUT_MIN, CALL_TIMEOUT);
        let deadline = if now < lost_at { deadline.min(lost_at) } else { deadline };
        let timed_out = |_| Status::deadline_exceeded("no answer in time");
        let renewal = async {
            let stream = match stream {
                Some(stream) => stream,
                None => stream.insert(self.open().await?),
            };
            let Membership { server_id, lease_id, .. } = membership;
            let load = *self.load_rx.borrow_and_update();
            let closed = |_| Status::unavailable("the stream is closed");
            stream.requests.send(KeepAliveRequest { server_id, lease_id, load }).await.map_err(closed)?;
            let reply = stream.responses.message().await?;
            let alive = reply.ok_or_else(|| Status::unavailable("the stream has ended"))?.alive;
            // A node that opens streams but cannot answer on them must not be preferred to the others.
            self.picker.prefer(&stream.endpoint);
            Ok(alive)
        };
        tokio::time::timeout_at(deadline, renewal).await.map_err(timed_out)?
    }

    async fn open(&mut self) -> Result<KeepAliveStream, Status> {
        let endpoint = self.picker.next_endpoint()?;
        let mut client = Client::new(self.picker.channel(&endpoint)?);
        let (requests, rx) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        let responses = client.keep_alive(ReceiverStream::new(rx)).await?.into_inner();
        Ok(KeepAliveStream { endpoint, requests, responses })
    }
}
