//! The lessor tracks lease deadlines in the leader's memory. The Raft log records only which leases exist, so a
//! keep-alive needs no entry. A new leader resets every lease to its full TTL, or to its last checkpointed time.
//!
//! A lease is renewed only if it exists in the tables, and the response is sent only after this node has confirmed that
//! it was still the leader. Time during which this process was suspended is not deducted from any lease.

mod deadlines;
mod expiry_batch;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use deadlines::{LeaseCheckpoint, LeaseDeadlines, LeaseRef, RenewStatus};
use parking_lot::Mutex;
use roost_raft::injected_bug;
use roost_raft::kv::Read;
use roost_state_machine::limits;
use roost_state_machine::state::Event;
use roost_state_machine::state::engine::limits::{MAX_DELETED_KEY_BYTES, MAX_EXPIRED_KEYS};
use roost_state_machine::state::keyspace::{self, CheckpointLeases, ExpireLeases, Lease, LeasesExpired};
use tokio::sync::{Notify, watch};

use crate::call_error::CallError;
use crate::leader::clock::Clock;
use crate::leader::{Leader, LeaderTask};
use crate::raft_node::{ChangeFeed, RaftNode, RaftNodeError, StateChange};

/// Maximum interval between two checks of lease deadlines.
const TICK: Duration = Duration::from_millis(250);
/// A longer gap between two checks means that the process was suspended, because several ticks were missed.
const SUSPEND_THRESHOLD_MS: u64 = 1000;
/// Delay after a failed attempt to load, expire or checkpoint leases.
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRenewal {
    Renewed { ttl_s: i64 },
    NotFound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    pub remaining_s: i64,
    pub granted_s: i64,
}

/// Tracks lease deadlines while this node leads.
pub struct Lessor {
    raft: Arc<dyn RaftNode>,
    clock: Arc<dyn Clock>,
    state: Mutex<Option<LeaderState>>,
    /// Notified when checkpoints must be cleared.
    clear_needed: Notify,
    /// Notified when checkpoints were cleared or the term has ended.
    cleared: watch::Sender<()>,
}

/// The lease deadlines of one term.
struct LeaderState {
    term: u64,
    deadlines: LeaseDeadlines,
    last_tick_ms: u64,
    suspended_ms: u64,
}

impl LeaderState {
    /// Returns the lease clock in milliseconds: monotonic time, minus the time for which the process was suspended.
    fn now_ms(&mut self, clock: &dyn Clock) -> u64 {
        let monotonic = clock.monotonic_ms();
        let elapsed = monotonic.saturating_sub(self.last_tick_ms);
        if elapsed > SUSPEND_THRESHOLD_MS {
            tracing::warn!(passed_ms = elapsed, "process was suspended; extending all leases");
            self.suspended_ms += elapsed;
        }
        self.last_tick_ms = monotonic.max(self.last_tick_ms);
        monotonic.saturating_sub(self.suspended_ms)
    }
}

#[tonic::async_trait]
impl LeaderTask for Lessor {
    fn name(&self) -> &'static str {
        "lessor"
    }

    async fn run(&self, leader: &Leader) {
        // Drops the deadlines when the term ends, for whatever reason.
        scopeguard::defer! {
            *self.state.lock() = None;
            self.cleared.send_replace(());
        }
        let changes = self.load_with_retry(leader).await;
        tokio::select! {
            () = self.follow_changes(leader, changes) => {}
            () = self.process_due(leader) => {}
            () = self.watch_clock(leader) => {}
        }
    }
}

impl Lessor {
    pub fn new(raft: Arc<dyn RaftNode>, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Lessor {
            raft,
            clock,
            state: Mutex::default(),
            clear_needed: Notify::new(),
            cleared: watch::Sender::new(()),
        })
    }

    /// Returns the number of leases that this node tracks, which is 0 unless it leads.
    pub fn lease_count(&self) -> usize {
        self.state.lock().as_ref().map_or(0, |state| state.deadlines.len())
    }

    /// Renews a lease to its whole TTL. Returns `None` if the lease does not exist or has run out.
    pub async fn renew(&self, id: i64) -> Result<Option<LeaseTime>, CallError> {
        let mut cleared = self.cleared.subscribe();
        let (term, lease) = self.find_lease(id)?;
        let status = match &lease {
            Some(lease) => self.with_deadlines(term, |deadlines, now_ms| deadlines.renew(now_ms, lease))?,
            None => RenewStatus::Expired,
        };
        let lease = lease.filter(|_| status != RenewStatus::Expired);
        if let Some(lease) = lease.as_ref().filter(|_| status == RenewStatus::AfterCheckpoint) {
            self.clear_needed.notify_one();
            while self.with_deadlines(term, |deadlines, _| deadlines.has_checkpoint(id, lease.generation))? {
                cleared.changed().await.map_err(|_| RaftNodeError::NotLeader)?;
            }
        }
        self.raft.confirm_leader(term).await?;
        Ok(lease.map(|lease| LeaseTime { remaining_s: lease.granted_ttl_s, granted_s: lease.granted_ttl_s }))
    }

    /// Returns the remaining time of a lease, or `None` if the lease does not exist.
    pub async fn time_to_live(&self, id: i64) -> Result<Option<LeaseTime>, CallError> {
        let (term, lease) = self.find_lease(id)?;
        let time = match lease {
            None => None,
            Some(lease) => self.with_deadlines(term, |deadlines, now_ms| {
                deadlines.insert(now_ms, &lease);
                Some(LeaseTime { remaining_s: deadlines.remaining_s(now_ms, id), granted_s: lease.granted_ttl_s })
            })?,
        };
        self.raft.confirm_leader(term).await?;
        Ok(time)
    }

    /// Returns the current term, and the lease from the leader's tables. Once the term's deadlines are loaded, the
    /// tables contain every acknowledged write.
    fn find_lease(&self, id: i64) -> Result<(u64, Option<Lease>), CallError> {
        let term = self.state.lock().as_ref().ok_or(RaftNodeError::NotLeader)?.term;
        let view = self.raft.view()?;
        Ok((term, keyspace::lease(view.as_ref(), id)?))
    }

    /// Calls `f` with the deadlines and the current time. Fails if `term` has ended.
    fn with_deadlines<T>(&self, term: u64, f: impl FnOnce(&mut LeaseDeadlines, u64) -> T) -> Result<T, RaftNodeError> {
        let mut state = self.state.lock();
        let state = state.as_mut().filter(|state| state.term == term).ok_or(RaftNodeError::NotLeader)?;
        let now_ms = state.now_ms(self.clock.as_ref());
        Ok(f(&mut state.deadlines, now_ms))
    }

    /// Loads or refreshes the deadlines from the tables. The returned feed starts before the read, so it has no gap.
    async fn load(&self, leader: &Leader) -> Result<ChangeFeed, CallError> {
        let changes = leader.changes();
        self.raft.read_barrier(Instant::now() + limits::CALL_TIMEOUT_DEFAULT).await?;
        let raft = self.raft.clone();
        let leases = tokio::task::spawn_blocking(move || all_leases(raft.view()?.as_ref())).await;
        let leases = leases.map_err(|error| RaftNodeError::Stopped(error.to_string()))??;
        let mut state = self.state.lock();
        let loaded = state.get_or_insert_with(|| {
            let last_tick_ms = self.clock.monotonic_ms();
            LeaderState { term: leader.term(), deadlines: LeaseDeadlines::default(), last_tick_ms, suspended_ms: 0 }
        });
        let now_ms = loaded.now_ms(self.clock.as_ref());
        loaded.deadlines.retain(&leases.iter().map(|lease| lease.id).collect::<HashSet<i64>>());
        for lease in leases {
            let ending = lease.ending || injected_bug::is_active("lease-not-extended");
            loaded.deadlines.insert(now_ms, &Lease { ending, ..lease });
        }
        tracing::info!(term = leader.term(), leases = loaded.deadlines.len(), "leases loaded");
        Ok(changes)
    }

    async fn load_with_retry(&self, leader: &Leader) -> ChangeFeed {
        loop {
            match self.load(leader).await {
                Ok(changes) => return changes,
                Err(error) => tracing::warn!(term = leader.term(), %error, "cannot load leases; retrying"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Adds leases that were granted and removes those that ended.
    async fn follow_changes(&self, leader: &Leader, mut changes: ChangeFeed) {
        loop {
            let StateChange::Events(events) = changes.next().await else {
                // Wait briefly, so that one reload covers a whole burst of changes.
                tokio::time::sleep(RETRY_DELAY).await;
                changes = self.load_with_retry(leader).await;
                continue;
            };
            for event in events.iter() {
                // An error means that the term is over, and that this task is about to be cancelled.
                let _ = match event {
                    Event::LeaseGranted { id, generation, ttl_s } => {
                        let lease = Lease {
                            id: *id,
                            generation: *generation,
                            granted_ttl_s: *ttl_s,
                            remaining_ttl_s: 0,
                            ending: false,
                        };
                        self.with_deadlines(leader.term(), |deadlines, now_ms| deadlines.insert(now_ms, &lease))
                    }
                    Event::LeaseEnded { id } => {
                        self.with_deadlines(leader.term(), |deadlines, _| deadlines.remove(*id))
                    }
                    _ => Ok(()),
                };
            }
        }
    }

    /// Keeps reading the clock, so that a slow proposal is not mistaken for a suspended process.
    async fn watch_clock(&self, leader: &Leader) {
        while self.with_deadlines(leader.term(), |_, _| ()).is_ok() {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Proposes expiries and checkpoints when they are due.
    async fn process_due(&self, leader: &Leader) {
        loop {
            let polled = self.with_deadlines(leader.term(), |deadlines, now_ms| {
                let due = deadlines.take_due(now_ms);
                let outdated = deadlines.outdated_checkpoints();
                (due, outdated, deadlines.next_check_ms().map(|next| next.saturating_sub(now_ms)))
            });
            let Ok((due, outdated, next_ms)) = polled else { return };
            if due.expired.is_empty() && due.checkpoints.is_empty() && outdated.is_empty() {
                let delay = next_ms.map_or(TICK, |next| Duration::from_millis(next.max(1)).min(TICK));
                let _ = tokio::time::timeout(delay, self.clear_needed.notified()).await;
                continue;
            }
            if !due.checkpoints.is_empty() {
                self.checkpoint(leader, &due.checkpoints).await;
            }
            if !outdated.is_empty() && self.checkpoint(leader, &outdated).await {
                let _ = self.with_deadlines(leader.term(), |deadlines, _| deadlines.mark_cleared(&outdated));
                self.cleared.send_replace(());
            }
            if !due.expired.is_empty() {
                self.expire(leader, &due.expired).await;
            }
        }
    }

    /// Proposes checkpoints, and returns whether they were applied. A lost one is retried or superseded by the next.
    async fn checkpoint(&self, leader: &Leader, checkpoints: &[LeaseCheckpoint]) -> bool {
        let command = CheckpointLeases { leases: checkpoints.to_vec() };
        match leader.propose(command).await {
            Ok(Ok(_)) => true,
            other => {
                tracing::warn!(term = leader.term(), ?other, "could not checkpoint lease deadlines");
                tokio::time::sleep(RETRY_DELAY).await;
                false
            }
        }
    }

    /// Expires leases in batches that are sized by their keys. Retries are safe, because commands carry generations.
    async fn expire(&self, leader: &Leader, leases: &[LeaseRef]) {
        let mut rest = leases;
        while !rest.is_empty() {
            let (batch, tail) = rest.split_at(self.batch_len(rest).await);
            self.expire_batch(leader, batch).await;
            rest = tail;
        }
        tracing::debug!(count = leases.len(), "leases expired");
        let _ = self.with_deadlines(leader.term(), |deadlines, _| {
            for (id, generation) in leases {
                deadlines.remove_generation(*id, *generation);
            }
        });
    }

    /// Returns how many leases from the start of the slice fit into one expiry command, at least 1.
    async fn batch_len(&self, leases: &[LeaseRef]) -> usize {
        let ids: Vec<i64> = leases.iter().map(|(id, _)| *id).collect();
        let raft = self.raft.clone();
        let count =
            move || expiry_batch::batch_len(raft.view()?.as_ref(), &ids, MAX_EXPIRED_KEYS, MAX_DELETED_KEY_BYTES);
        match tokio::task::spawn_blocking(count).await {
            Ok(Ok(batch_len)) => batch_len.clamp(1, leases.len()),
            Ok(Err(_)) | Err(_) => 1,
        }
    }

    async fn expire_batch(&self, leader: &Leader, leases: &[LeaseRef]) {
        loop {
            let command = ExpireLeases { leases: leases.to_vec() };
            match leader.propose(command).await {
                Ok(Ok(LeasesExpired { remaining: 0 })) => break,
                Ok(Ok(_)) => {}
                other => {
                    tracing::warn!(term = leader.term(), ?other, "could not expire leases; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

pub fn all_leases(read: &dyn Read) -> io::Result<Vec<Lease>> {
    keyspace::leases(read, None, usize::MAX)
}
