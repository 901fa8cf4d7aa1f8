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
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::coordinators::{ANSWER_WAIT, Client, Coordinators, Finder, is_final};
use super::{Error, PAUSE_MAX, PAUSE_MIN};
use crate::cluster::peers::LEADER_KEY;
use crate::pb::session::{
    DrainRequest, KeepAliveRequest, KeepAliveResponse, LeaveRequest, LoadReport, RegisterRequest, Resources, Role,
};
use crate::process::backoff::Backoff;

/// Number of keep-alives per TTL. Two of them may be lost.
const KEEP_ALIVES_PER_TTL: u32 = 3;
/// Number of attempts that fit into one TTL if a node does not answer. A keep-alive is sent after a third of the TTL,
/// and then each of three nodes is tried once.
const ATTEMPTS_PER_TTL: u32 = 5;
const ANSWER_WAIT_LEAST: Duration = Duration::from_millis(500);
/// Maximum number of unsent keep-alives on one stream. A stream that accepts no more is abandoned.
const STREAM_QUEUE: usize = 4;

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

/// A confirmed registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    pub server_id: i64,
    pub lease_id: i64,
    pub ttl: Duration,
}

/// The state of a session as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The node has no session. Everything that it held under an earlier session belongs to other nodes.
    Joining {
        /// Why the last attempt was rejected.
        refused: Option<String>,
    },
    Live(Membership),
    /// No answer came for the whole TTL, so the node may have been declared dead.
    Lost(Membership),
    /// The node left, or its handle was dropped.
    Left,
}

/// A session that ended although the node did not leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Death {
    pub server_id: i64,
    /// How much of the TTL remained when the node learned of its death, counted from the last answered renewal. This is
    /// zero unless the coordinator errs.
    pub early: Duration,
}

/// The node's handle on its session. Once the handle is dropped, keep-alives stop and the session expires.
pub struct WorkerSession {
    coordinators: Coordinators,
    standing: watch::Sender<Standing>,
    load: watch::Sender<Option<LoadReport>>,
    paused: watch::Sender<bool>,
    death: Arc<Mutex<Option<Death>>>,
    task: tokio::task::JoinHandle<()>,
}

impl WorkerSession {
    /// Starts to register the node. Must be called within a runtime.
    pub fn start(coordinators: &Coordinators, registration: Registration) -> Self {
        let standing = watch::Sender::new(Standing::Joining { refused: None });
        let (load, loads) = watch::channel(None);
        let (paused, pauses) = watch::channel(false);
        let death = Arc::new(Mutex::new(None));
        let (finder, seen) = (coordinators.finder(), standing.clone());
        let task = Task { finder, registration, standing: seen, loads, pauses, death: death.clone() };
        let task = tokio::spawn(task.run());
        WorkerSession { coordinators: coordinators.clone(), standing, load, paused, death, task }
    }

    pub fn standing(&self) -> Standing {
        self.standing.borrow().clone()
    }

    /// Returns a receiver of all changes. A slow receiver misses intermediate states.
    pub fn watch(&self) -> watch::Receiver<Standing> {
        self.standing.subscribe()
    }

    /// Returns the latest death, unless it was returned before.
    pub fn take_death(&self) -> Option<Death> {
        self.death.lock().take()
    }

    /// Waits until the node has a session.
    pub async fn live(&self, within: Duration) -> Result<Membership, Error> {
        let mut standing = self.standing.subscribe();
        let live = standing.wait_for(|standing| matches!(standing, Standing::Live(_)));
        match tokio::time::timeout(within, live).await {
            Ok(Ok(standing)) => match &*standing {
                Standing::Live(membership) => Ok(*membership),
                _ => Err(Error::Ended),
            },
            Ok(Err(_)) => Err(Error::Ended),
            Err(_) => match self.standing() {
                Standing::Joining { refused: Some(why) } => Err(Error::Refused(why)),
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
    pub async fn drain(&self, within: Duration) -> Result<(), Error> {
        let (Standing::Live(membership) | Standing::Lost(membership)) = self.standing() else {
            return Err(Error::Refused("the node has no session".into()));
        };
        let request = DrainRequest { server_id: membership.server_id, draining: true };
        self.until_done(within, |mut client| async move { client.drain(request).await.map(drop) }).await
    }

    /// Ends the session at once. A registration in flight may still take effect, and its session then expires.
    pub async fn leave(self, within: Duration) -> Result<(), Error> {
        self.task.abort();
        let (Standing::Live(membership) | Standing::Lost(membership)) = self.standing() else { return Ok(()) };
        let request = LeaveRequest { server_id: membership.server_id };
        self.until_done(within, |mut client| async move { client.leave(request).await.map(drop) }).await
    }

    /// Repeats an idempotent call until some node has executed it.
    async fn until_done<F>(&self, within: Duration, call: impl Fn(Client) -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Status>>,
    {
        let mut finder = self.coordinators.finder();
        let done = async {
            let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
            loop {
                match finder.ask(&call).await {
                    Ok(()) => return Ok(()),
                    Err(status) if is_final(&status) => return Err(Error::Refused(status.message().to_owned())),
                    Err(_) => {}
                }
                tokio::time::sleep(backoff.pause()).await;
            }
        };
        tokio::time::timeout(within, done).await.map_err(|_| Error::TimedOut)?
    }
}

impl Drop for WorkerSession {
    fn drop(&mut self) {
        self.task.abort();
        self.standing.send_replace(Standing::Left);
    }
}

struct Task {
    finder: Finder,
    registration: Registration,
    standing: watch::Sender<Standing>,
    loads: watch::Receiver<Option<LoadReport>>,
    pauses: watch::Receiver<bool>,
    death: Arc<Mutex<Option<Death>>>,
}

/// One stream of keep-alives.
struct Stream {
    endpoint: String,
    requests: mpsc::Sender<KeepAliveRequest>,
    answers: Streaming<KeepAliveResponse>,
}

impl Task {
    /// Runs until the task is aborted.
    async fn run(mut self) {
        loop {
            let (membership, asked_at) = self.register().await;
            tracing::info!(server = membership.server_id, "registered as a worker node");
            // A session may have expired if its registration took long. The first keep-alive reveals that.
            let in_time = asked_at.elapsed() < membership.ttl;
            self.stand(if in_time { Standing::Live(membership) } else { Standing::Lost(membership) });
            let renewed_at = self.keep_alive(membership, asked_at).await;
            let early = (renewed_at + membership.ttl).saturating_duration_since(Instant::now());
            tracing::warn!(server = membership.server_id, ?early, "declared dead; registering again");
            *self.death.lock() = Some(Death { server_id: membership.server_id, early });
            self.stand(Standing::Joining { refused: None });
        }
    }

    /// Registers under one request id, however long it takes. Also returns when the session may have begun, because an
    /// unanswered attempt may have started it.
    async fn register(&mut self) -> (Membership, Instant) {
        let request_id = rand::random::<[u8; 16]>().to_vec();
        let first_asked_at = Instant::now();
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let asked_at = Instant::now();
            match self.try_register(request_id.clone()).await {
                Ok(membership) if asked_at.elapsed() < membership.ttl => return (membership, first_asked_at),
                // The session may have expired while the answer was in flight. A repeated request reveals that.
                Ok(_) => {}
                Err(status) => {
                    tracing::debug!(%status, "not registered yet; retrying");
                    let refused = is_final(&status).then(|| status.message().to_owned());
                    self.stand(Standing::Joining { refused });
                }
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    async fn try_register(&mut self, request_id: Vec<u8>) -> Result<Membership, Status> {
        let Registration { role, address, version, hostname, labels, capacity, ttl_s } = self.registration.clone();
        let role = role.into();
        let request = RegisterRequest { request_id, role, address, version, hostname, labels, capacity, ttl_s };
        let response = self.finder.ask(|mut client| async move { client.register(request).await }).await?;
        let leader = response.metadata().get(LEADER_KEY).and_then(|value| value.to_str().ok());
        if let Some(leader) = leader {
            self.finder.answered(leader);
        }
        let answer = response.into_inner();
        let ttl = Duration::from_secs(answer.ttl_s.into());
        Ok(Membership { server_id: answer.server_id, lease_id: answer.lease_id, ttl })
    }

    /// Renews the session until the node is declared dead. Returns when the last answered renewal was sent.
    async fn keep_alive(&mut self, membership: Membership, mut renewed_at: Instant) -> Instant {
        let every = membership.ttl / KEEP_ALIVES_PER_TTL;
        let (mut stream, mut backoff) = (None, Backoff::new(PAUSE_MIN, PAUSE_MAX));
        loop {
            self.resumed().await;
            let asked_at = Instant::now();
            let lost_at = renewed_at + membership.ttl;
            match self.renew(&mut stream, membership, lost_at).await {
                Ok(true) => {
                    renewed_at = asked_at;
                    backoff.reset();
                    self.stand(Standing::Live(membership));
                    tokio::select! {
                        () = tokio::time::sleep_until(asked_at + every) => {}
                        // A new load is sent early, though not at once. `changed` fails only if the handle is gone, and
                        // this task is then aborted.
                        _ = self.loads.changed() => {
                            tokio::time::sleep_until((asked_at + every).min(Instant::now() + PAUSE_MAX)).await;
                        }
                    }
                }
                Ok(false) => return renewed_at,
                Err(status) => {
                    tracing::debug!(server = membership.server_id, %status, "keep-alive not answered");
                    stream = None;
                    let next = Instant::now() + backoff.pause();
                    tokio::time::sleep_until(next.min(lost_at)).await;
                    if Instant::now() >= lost_at {
                        self.stand(Standing::Lost(membership));
                    }
                    tokio::time::sleep_until(next).await;
                }
            }
        }
    }

    /// Waits while the session is paused.
    async fn resumed(&mut self) {
        // `wait_for` fails only if the handle is gone, and this task is then aborted.
        let _ = self.pauses.wait_for(|paused| !paused).await;
    }

    fn stand(&self, now: Standing) {
        self.standing.send_if_modified(|standing| {
            // This task may take a last step after the handle was dropped.
            let changed = *standing != Standing::Left && *standing != now;
            if changed {
                *standing = now;
            }
            changed
        });
    }

    /// Sends one keep-alive, on the existing stream or a new one, and returns whether the node is alive. The wait for
    /// an answer ends at `lost_at`, when the session may be lost.
    async fn renew(
        &mut self,
        stream: &mut Option<Stream>,
        membership: Membership,
        lost_at: Instant,
    ) -> Result<bool, Status> {
        let (now, wait) = (Instant::now(), membership.ttl / ATTEMPTS_PER_TTL);
        let until = now + wait.clamp(ANSWER_WAIT_LEAST, ANSWER_WAIT);
        let until = if now < lost_at { until.min(lost_at) } else { until };
        let late = |_| Status::deadline_exceeded("no answer in time");
        let renewing = async {
            let stream = match stream {
                Some(stream) => stream,
                None => stream.insert(self.open().await?),
            };
            let Membership { server_id, lease_id, .. } = membership;
            let load = *self.loads.borrow_and_update();
            let gone = |_| Status::unavailable("the stream is closed");
            stream.requests.send(KeepAliveRequest { server_id, lease_id, load }).await.map_err(gone)?;
            let answer = stream.answers.message().await?;
            let alive = answer.ok_or_else(|| Status::unavailable("the stream has ended"))?.alive;
            // A node that opens streams but cannot answer on them must not be preferred to the others.
            self.finder.answered(&stream.endpoint);
            Ok(alive)
        };
        tokio::time::timeout_at(until, renewing).await.map_err(late)?
    }

    async fn open(&mut self) -> Result<Stream, Status> {
        let endpoint = self.finder.endpoint()?;
        let mut client = self.finder.client(&endpoint)?;
        let (requests, sent) = mpsc::channel(STREAM_QUEUE);
        let answers = client.keep_alive(ReceiverStream::new(sent)).await?.into_inner();
        Ok(Stream { endpoint, requests, answers })
    }
}
