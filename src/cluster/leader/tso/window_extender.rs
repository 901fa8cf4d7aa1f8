//! The leader task that keeps the TSO's window, its committed timestamp range, ahead of the clock, with one proposal
//! per half window. It also checks a suspect wall clock, one far ahead of replicated time, against the other voters.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use roost_platform::process::backoff::Backoff;
use roost_raft::injected_bug;
use roost_state_machine::limits;
use roost_state_machine::pb::store::TsoLead;
use roost_state_machine::pb::tso::ClockRequest;
use roost_state_machine::pb::tso::timestamp_client::TimestampClient;
use roost_state_machine::state::cluster::migration;
use roost_state_machine::state::data::history::RecordLead;
use roost_state_machine::state::streaming::quarantine;
use roost_state_machine::state::{ExtendTso, RewindClock};
use tokio::time::Instant;

use super::oracle::TsoAllocator;
use super::window::TsoWindow;
use crate::call_error::CallError;
use crate::leader::{Leader, LeaderTask};
use crate::peers::{MemberAddress, Peers};
use crate::raft_node::RaftNode;

/// How long a new leader waits for each other voter's clock if its own is suspect.
const PEER_CLOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// Delay after a failed attempt to open or extend the window. It is short because callers are waiting.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(320);
/// The largest extension, in windows, that only needs to be committed. A larger one must also be applied before use.
const STEP_WINDOWS_MAX: u64 = 4;
/// Ten of the default windows, and less than the tolerated skew of the clocks.
const HEAD_START_MAX: Duration = Duration::from_secs(30);
/// Interval between two clock checks while this node's clock stays suspect.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Reads the wall clocks of the other voters.
#[tonic::async_trait]
pub trait VoterClocks: Send + Sync + 'static {
    /// Returns the Unix time in milliseconds of each other voter that responded, or `None` if there is no other voter.
    async fn peer_times_ms(&self) -> Option<Vec<u64>>;
}

pub struct WindowExtender {
    oracle: Arc<TsoAllocator>,
    clocks: Arc<dyn VoterClocks>,
}

#[derive(Debug, thiserror::Error)]
enum ExtendError {
    #[error(transparent)]
    Raft(#[from] crate::raft_node::RaftNodeError),
    #[error(transparent)]
    Propose(#[from] CallError),
    #[error("cannot read the stored bound: {0}")]
    Storage(#[from] std::io::Error),
    #[error("this node's clock is suspect, and no other voter returned its time")]
    ClocksUnknown,
    #[error("most voters disagree with this node's clock, or do not respond")]
    ClocksDisagree,
}

#[tonic::async_trait]
impl LeaderTask for WindowExtender {
    fn name(&self) -> &'static str {
        "tso"
    }

    /// This task verifies the clock, so it cannot wait for the verification.
    fn starts_at_election(&self) -> bool {
        true
    }

    async fn run(&self, leader: &Leader) {
        // Closes the window when the term ends, for whatever reason.
        let _guard = scopeguard::guard(leader.term(), |term| self.oracle.close(term));
        let (window, mut recorded_lead) = self.open_with_retry(leader).await;
        let interval = Duration::from_millis((self.oracle.window_ms / 8).max(1));
        let mut last_check: Option<Instant> = None;
        let mut last_rewind: Option<Instant> = None;
        let mut last_extension = Instant::now();
        loop {
            if let Some(lead) = window.lead().filter(|lead| Some(*lead) != recorded_lead) {
                recorded_lead = record_lead(leader, lead).await.unwrap_or(None);
            }
            // The timeout also extends an idle cluster's window, so that the next request need not wait for a commit.
            let _ = tokio::time::timeout(interval, self.oracle.window_low.notified()).await;
            if self.oracle.clock.is_suspect() && last_check.is_none_or(|last| last.elapsed() > CLOCK_CHECK_INTERVAL) {
                last_check = Some(Instant::now());
                if let Err(error) = self.verify_clock().await {
                    tracing::warn!(%error, "cannot check the clock; using trusted time");
                }
            }
            if last_rewind.is_none_or(|last| last.elapsed() > CLOCK_CHECK_INTERVAL)
                && self.is_state_clock_ahead(leader).unwrap_or(false)
            {
                last_rewind = Some(Instant::now());
                if let Err(error) = self.rewind_clock(leader).await {
                    tracing::warn!(%error, "the replicated clock is ahead, and cannot be rewound");
                }
            }
            // Timestamps that are ahead of the clock use no window. But the replicated clock, and so each schedule,
            // advances only with entries, of which an idle cluster has no others.
            let is_recent = last_extension.elapsed() < Duration::from_millis(self.oracle.window_ms);
            if is_recent && !window.is_half_used(self.oracle.clock.now_ms(), self.oracle.window_ms) {
                continue;
            }
            last_extension = Instant::now();
            if let Err(error) = self.extend(leader, &window).await {
                tracing::warn!(term = leader.term(), %error, "cannot extend the timestamp window; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl WindowExtender {
    pub fn new(oracle: Arc<TsoAllocator>, clocks: Arc<dyn VoterClocks>) -> Self {
        WindowExtender { oracle, clocks }
    }

    async fn open_with_retry(&self, leader: &Leader) -> (Arc<TsoWindow>, Option<TsoLead>) {
        let mut backoff = Backoff::new(RETRY_DELAY, RETRY_DELAY_MAX);
        loop {
            match self.open(leader).await {
                Ok(opened) => return opened,
                Err(error) => {
                    tracing::warn!(term = leader.term(), %error, "cannot open the timestamp window; retrying")
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Also returns the lead that it has recorded.
    async fn open(&self, leader: &Leader) -> Result<(Arc<TsoWindow>, Option<TsoLead>), ExtendError> {
        leader.raft().read_barrier((Instant::now() + limits::CALL_TIMEOUT_DEFAULT).into_std()).await?;
        // Read the migration state before the bound, because finishing a migration raises the bound.
        let is_migrating = migration::current(leader.view()?.as_ref())?.blocks_serving();
        let found_ms = leader.view()?.tso_bound_ms()?;
        // Replicated time is trusted. If this node's clock is far ahead of it, the other voters must confirm the clock.
        let clock = &self.oracle.clock;
        let clock_ms = leader.view()?.clock_ms()?;
        // After a rewind of the replicated clock, the bound is still in the future, so trust the replicated clock.
        clock.trust(if clock_ms > 0 && clock.is_far_ahead(found_ms, clock_ms) { clock_ms } else { found_ms });
        if self.oracle.clock.is_suspect() {
            self.verify_clock().await?;
        }
        self.oracle.clock.mark_verified(leader.term());
        if is_migrating {
            // The migration imports its own bound. This task is restarted when the migration ends.
            return std::future::pending().await;
        }
        let reused = injected_bug::is_active("reuse-tso-window");
        let earliest_ms = self.oracle.clock.now_ms().saturating_add(head_start_ms(leader)?);
        let from_ms = earliest_ms.max(if reused { 0 } else { found_ms });
        let committed_ms = self.propose_bound(leader, from_ms + self.oracle.window_ms).await?;
        let window = Arc::new(TsoWindow::new(leader.term(), from_ms, committed_ms));
        // If this node's clock is behind, the moments up to the last entry still belong to earlier leaders.
        window.skip_to(from_ms, self.oracle.clock.now_ms().max(clock_ms));
        let recorded_lead =
            OptionFuture::from(window.lead().map(|lead| record_lead(leader, lead))).await.transpose()?;
        self.oracle.open(window.clone());
        tracing::info!(term = leader.term(), found_ms, from_ms, committed_ms, "timestamp oracle opened");
        Ok((window, recorded_lead.flatten()))
    }

    async fn extend(&self, leader: &Leader, window: &TsoWindow) -> Result<(), ExtendError> {
        let used_ms = super::physical_ms(window.peek_next(self.oracle.clock.now_ms()));
        let bound_ms = used_ms + self.oracle.window_ms;
        if bound_ms > window.bound_ms() + STEP_WINDOWS_MAX * self.oracle.window_ms {
            // The clock jumped ahead, so let the state machine decide the bound.
            window.raise_bound(self.propose_bound(leader, bound_ms).await?);
        } else {
            // A commit is enough. The next leader applies all entries of earlier terms before it reads the bound, and
            // the state machine never rejects a step this small. Timestamps must not wait while this node applies a
            // slow command, such as the deletion of half a million keys.
            leader.commit_without_apply(extend_command(bound_ms).into()).await?;
            window.raise_bound(bound_ms);
        }
        self.oracle.notify_changed();
        Ok(())
    }

    /// Proposes a new bound, and returns the bound that took effect.
    async fn propose_bound(&self, leader: &Leader, bound_ms: u64) -> Result<u64, ExtendError> {
        Ok(leader.propose(extend_command(bound_ms)).await?.bound_ms)
    }

    fn is_state_clock_ahead(&self, leader: &Leader) -> Result<bool, ExtendError> {
        let clock = &self.oracle.clock;
        Ok(clock.is_far_ahead(leader.view()?.clock_ms()?, clock.wall_ms()))
    }

    /// Rewinds the replicated clock to this node's time, provided that a majority of the voters agrees with that time.
    async fn rewind_clock(&self, leader: &Leader) -> Result<(), ExtendError> {
        let others = self.clocks.peer_times_ms().await.unwrap_or_default();
        let clock = &self.oracle.clock;
        let to_ms = clock.now_ms();
        let agrees = |other_ms: &&u64| !clock.is_far_ahead(**other_ms, to_ms) && !clock.is_far_ahead(to_ms, **other_ms);
        let voters = leader.raft().members().iter().filter(|member| member.voter).count();
        if others.iter().filter(agrees).count() < voters / 2 {
            return Err(ExtendError::ClocksDisagree);
        }
        leader.propose(RewindClock { to_ms }).await?;
        clock.trust(to_ms);
        tracing::warn!(to_ms, "the replicated clock was ahead of the voters' clocks, and was rewound");
        Ok(())
    }

    async fn verify_clock(&self) -> Result<(), ExtendError> {
        let others = match self.clocks.peer_times_ms().await {
            None => Vec::new(),
            Some(others) if others.is_empty() => return Err(ExtendError::ClocksUnknown),
            Some(others) => others,
        };
        let clock = &self.oracle.clock;
        if !clock.verify(&others) {
            let own_ms = clock.wall_ms();
            let trusted_ms = clock.trusted_ms();
            tracing::error!(own_ms, trusted_ms, "this node's clock is far ahead of the other voters'; ignoring it");
        }
        Ok(())
    }
}

/// Each election put the old cluster's timestamps up to a window ahead of the clock, so those of a restored cluster
/// begin further ahead. The clock catches up while the quarantine lasts.
fn head_start_ms(leader: &Leader) -> Result<u64, ExtendError> {
    let quarantine = quarantine::duration(leader.view()?.as_ref())?.unwrap_or_default();
    Ok(quarantine.min(HEAD_START_MAX).as_secs() * 1000)
}

/// Returns `None` while the cluster keeps no history. Like an extension, it does not wait for a slow apply.
async fn record_lead(leader: &Leader, lead: TsoLead) -> Result<Option<TsoLead>, ExtendError> {
    if !leader.view()?.rules()?.keeps_history() {
        return Ok(None);
    }
    leader.commit_without_apply(RecordLead { since_ms: lead.since_ms, start_ms: lead.start_ms }.into()).await?;
    Ok(Some(lead))
}

fn extend_command(bound_ms: u64) -> ExtendTso {
    ExtendTso { bound_ms, operator_override: false }
}

/// Reads the clocks of the other voters over their peer listeners.
pub struct PeerClocks {
    raft: Arc<dyn RaftNode>,
    peers: Arc<Peers>,
}

impl PeerClocks {
    pub fn new(raft: Arc<dyn RaftNode>, peers: Arc<Peers>) -> Self {
        PeerClocks { raft, peers }
    }

    async fn fetch_time(&self, address: &str) -> Option<u64> {
        let call = |channel| async move { TimestampClient::new(channel).clock(ClockRequest {}).await };
        Some(self.peers.call(MemberAddress::Peer(address), PEER_CLOCK_TIMEOUT, call).await.ok()?.now_ms)
    }
}

#[tonic::async_trait]
impl VoterClocks for PeerClocks {
    async fn peer_times_ms(&self) -> Option<Vec<u64>> {
        let node_id = self.raft.node_id();
        let others: Vec<String> =
            self.raft.members().into_iter().filter(|m| m.voter && m.id != node_id).map(|m| m.peer).collect();
        if others.is_empty() {
            return None;
        }
        let times = futures::future::join_all(others.iter().map(|address| self.fetch_time(address))).await;
        Some(times.into_iter().flatten().collect())
    }
}
