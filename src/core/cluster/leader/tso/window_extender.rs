//! The leader task that opens the window of a term and keeps extending it, with one proposal per half window.

use std::sync::Arc;
use std::time::Duration;

use roost_raft::mutation;
use tokio::time::Instant;

use super::oracle::Oracle;
use super::window::Window;
use crate::cluster::call_error::CallError;
use crate::cluster::leader::{Leader, LeaderTask};
use crate::cluster::peers::{MemberAddress, Peers};
use crate::cluster::replica::Replica;
use crate::limits;
use crate::pb::tso::ClockRequest;
use crate::pb::tso::timestamp_client::TimestampClient;
use crate::process::backoff::Backoff;
use crate::state::{Command, ExtendTso, Reply, RewindClock, migration};

/// How long a new leader waits for each other voter's clock if its own is suspect.
const CLOCK_ANSWER_WAIT: Duration = Duration::from_millis(500);

/// Pause after a failed attempt to open or extend the window. It is short because callers are waiting.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(320);
/// The largest extension, in windows, that needs only a commit. For a larger one, the leader waits for the reply.
const STEP_WINDOWS_MAX: u64 = 4;
/// Interval between two clock checks while this node's clock stays suspect.
const SETTLE_AGAIN: Duration = Duration::from_secs(10);

/// Reads the wall clocks of the other voters.
#[tonic::async_trait]
pub trait VoterClocks: Send + Sync + 'static {
    /// Returns the milliseconds since 1970 from each other voter that answered. `None` means that there is no other
    /// voter.
    async fn others_ms(&self) -> Option<Vec<u64>>;
}

/// Opens, extends and closes the window of an [`Oracle`].
pub struct WindowExtender {
    oracle: Arc<Oracle>,
    clocks: Arc<dyn VoterClocks>,
}

/// Why a window was not opened or extended.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Replica(#[from] crate::cluster::replica::Error),
    #[error(transparent)]
    Propose(#[from] CallError),
    #[error("cannot read the stored bound: {0}")]
    Storage(#[from] std::io::Error),
    #[error("this node's clock is suspect, and no other voter returned its time")]
    ClocksUnknown,
    #[error("most voters have another time than this node, or do not answer")]
    ClocksDisagree,
    #[error("unexpected reply to ExtendTso")]
    Reply,
}

/// Closes the window when the term ends, for whatever reason.
struct CloseOnDrop<'a>(&'a Oracle, u64);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close(self.1);
    }
}

#[tonic::async_trait]
impl LeaderTask for WindowExtender {
    fn name(&self) -> &'static str {
        "tso"
    }

    /// It is this task that settles the clock.
    fn starts_at_election(&self) -> bool {
        true
    }

    async fn run(&self, leader: &Leader) {
        let _closing = CloseOnDrop(&self.oracle, leader.term());
        let window = self.open_until_done(leader).await;
        let check_every = Duration::from_millis((self.oracle.window_ms / 8).max(1));
        let mut settled: Option<Instant> = None;
        let mut rewound: Option<Instant> = None;
        loop {
            // The timeout serves idle clusters, whose first timestamp must not wait for a commit.
            let _ = tokio::time::timeout(check_every, self.oracle.low.notified()).await;
            if self.oracle.clock.suspect() && settled.is_none_or(|last| last.elapsed() > SETTLE_AGAIN) {
                settled = Some(Instant::now());
                if let Err(error) = self.settle_clock().await {
                    tracing::warn!(%error, "cannot check the clock; using trusted time");
                }
            }
            if rewound.is_none_or(|last| last.elapsed() > SETTLE_AGAIN) && self.is_log_ahead(leader).unwrap_or(false) {
                rewound = Some(Instant::now());
                if let Err(error) = self.rewind_clock(leader).await {
                    tracing::warn!(%error, "the replicated clock is ahead, and cannot be taken back");
                }
            }
            if !window.half_used(self.oracle.clock.now_ms(), self.oracle.window_ms) {
                continue;
            }
            if let Err(error) = self.extend(leader, &window).await {
                tracing::warn!(term = leader.term(), %error, "cannot extend the timestamp window; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl WindowExtender {
    pub fn new(oracle: Arc<Oracle>, clocks: Arc<dyn VoterClocks>) -> Self {
        WindowExtender { oracle, clocks }
    }

    async fn open_until_done(&self, leader: &Leader) -> Arc<Window> {
        let mut backoff = Backoff::new(RETRY_DELAY, RETRY_DELAY_MAX);
        loop {
            match self.open(leader).await {
                Ok(window) => return window,
                Err(error) => {
                    tracing::warn!(term = leader.term(), %error, "cannot open the timestamp window; retrying")
                }
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }

    async fn open(&self, leader: &Leader) -> Result<Arc<Window>, Error> {
        leader.replica().read_barrier((Instant::now() + limits::CALL_TIME_DEFAULT).into_std()).await?;
        // Read first, because the end of an import raises the bound.
        let is_importing = migration::import(leader.view()?.as_ref())?.is_closed();
        let found_ms = leader.view()?.tso_bound_ms()?;
        // Replicated time is trusted. If this node's clock is far ahead of it, the other voters must confirm the clock.
        let clock = &self.oracle.clock;
        let clock_ms = leader.view()?.clock_ms()?;
        // The bound stays ahead when the replicated clock is taken back.
        clock.trust(if clock_ms > 0 && clock.is_far_ahead(found_ms, clock_ms) { clock_ms } else { found_ms });
        if self.oracle.clock.suspect() {
            self.settle_clock().await?;
        }
        self.oracle.clock.settled_for(leader.term());
        if is_importing {
            // The import brings its own bound. This task starts anew at its end.
            return std::future::pending().await;
        }
        let reused = mutation::active("reuse-tso-window");
        let from_ms = self.oracle.clock.now_ms().max(if reused { 0 } else { found_ms });
        let committed_ms = self.execute(leader, from_ms + self.oracle.window_ms).await?;
        let window = Arc::new(Window::new(leader.term(), from_ms, committed_ms));
        self.oracle.open(window.clone());
        tracing::info!(term = leader.term(), found_ms, from_ms, committed_ms, "timestamp oracle opened");
        Ok(window)
    }

    async fn extend(&self, leader: &Leader, window: &Window) -> Result<(), Error> {
        let used_ms = super::physical_ms(window.upcoming(self.oracle.clock.now_ms()));
        let bound_ms = used_ms + self.oracle.window_ms;
        if bound_ms > window.bound_ms() + STEP_WINDOWS_MAX * self.oracle.window_ms {
            // The clock jumped ahead, so apply decides on the bound.
            window.raise(self.execute(leader, bound_ms).await?);
        } else {
            // A commit is enough. The next leader executes all entries of earlier terms before it reads the bound, and
            // apply never rejects a step this small. Timestamps must not wait while this node executes a long command,
            // such as the deletion of half a million keys.
            leader.commit(extended(bound_ms)).await?;
            window.raise(bound_ms);
        }
        self.oracle.announce();
        Ok(())
    }

    /// Proposes a new bound and returns the one in force.
    async fn execute(&self, leader: &Leader, bound_ms: u64) -> Result<u64, Error> {
        match leader.propose(extended(bound_ms)).await? {
            Reply::TsoExtended { bound_ms } => Ok(bound_ms),
            _ => Err(Error::Reply),
        }
    }

    fn is_log_ahead(&self, leader: &Leader) -> Result<bool, Error> {
        let clock = &self.oracle.clock;
        Ok(clock.is_far_ahead(leader.view()?.clock_ms()?, clock.wall_ms()))
    }

    /// Takes the replicated clock back to this node's, if that of most voters agrees with it.
    async fn rewind_clock(&self, leader: &Leader) -> Result<(), Error> {
        let others = self.clocks.others_ms().await.unwrap_or_default();
        let clock = &self.oracle.clock;
        let to_ms = clock.now_ms();
        let agrees = |other_ms: &&u64| !clock.is_far_ahead(**other_ms, to_ms) && !clock.is_far_ahead(to_ms, **other_ms);
        let voters = leader.replica().members().iter().filter(|member| member.voter).count();
        if others.iter().filter(agrees).count() < voters / 2 {
            return Err(Error::ClocksDisagree);
        }
        leader.propose(Command::RewindClock(RewindClock { to_ms })).await?;
        clock.trust(to_ms);
        tracing::warn!(to_ms, "the replicated clock was ahead of the voters' clocks, and was taken back");
        Ok(())
    }

    async fn settle_clock(&self) -> Result<(), Error> {
        let others = match self.clocks.others_ms().await {
            None => Vec::new(),
            Some(others) if others.is_empty() => return Err(Error::ClocksUnknown),
            Some(others) => others,
        };
        let clock = &self.oracle.clock;
        if !clock.settle(&others) {
            let (own_ms, trusted_ms) = (clock.wall_ms(), clock.trusted_ms());
            tracing::error!(own_ms, trusted_ms, "this node's clock is far ahead of the other voters'; ignoring it");
        }
        Ok(())
    }
}

fn extended(bound_ms: u64) -> Command {
    Command::ExtendTso(ExtendTso { bound_ms, operator_override: false })
}

/// Reads the clocks of the other voters over their peer listeners.
pub struct PeerClocks {
    replica: Arc<dyn Replica>,
    peers: Arc<Peers>,
}

impl PeerClocks {
    pub fn new(replica: Arc<dyn Replica>, peers: Arc<Peers>) -> Self {
        PeerClocks { replica, peers }
    }

    async fn ask(&self, address: &str) -> Option<u64> {
        let call = |channel| async move { TimestampClient::new(channel).clock(ClockRequest {}).await };
        Some(self.peers.ask(MemberAddress::Peer(address), CLOCK_ANSWER_WAIT, call).await.ok()?.now_ms)
    }
}

#[tonic::async_trait]
impl VoterClocks for PeerClocks {
    async fn others_ms(&self) -> Option<Vec<u64>> {
        let own = self.replica.node_id();
        let others: Vec<String> =
            self.replica.members().into_iter().filter(|m| m.voter && m.id != own).map(|m| m.peer).collect();
        if others.is_empty() {
            return None;
        }
        let answers = futures::future::join_all(others.iter().map(|address| self.ask(address))).await;
        Some(answers.into_iter().flatten().collect())
    }
}
