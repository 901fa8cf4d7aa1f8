//! Lease deadlines, which the leader keeps in memory. The log records only which leases exist, so a keep-alive needs no
//! entry. A new leader gives every lease its whole TTL again, or the remaining time of its last checkpoint.
//!
//! A lease is renewed only if the tables hold it. The answer is sent only after this node has proved that it still led
//! after the renewal. Time during which this process was suspended is not deducted from any lease.

mod deadlines;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_raft::kv::Read;
use roost_raft::mutation;
use tokio::sync::{Notify, watch};

use crate::cluster::call_error::CallError;
use crate::cluster::leader::clock::Clock;
use crate::cluster::leader::{Leader, LeaderTask};
use crate::cluster::replica::{self, Change, ChangeFeed, Replica};
use crate::limits;
use crate::state::keyspace::{self, KeyspaceCommand, KeyspaceReply, Lease};
use crate::state::limits::{EXPIRE_KEYS, MAX_DELETED_KEY_BYTES};
use crate::state::{Command, Event, Reply};
use deadlines::{LeaseDeadlines, Renewed};

/// Maximum interval between two checks of lease deadlines.
const TICK: Duration = Duration::from_millis(250);
/// A longer gap between two checks means that the process was suspended, because several ticks were missed.
const GAP_MS: u64 = 1000;
/// Pause after a failed attempt to load, expire or checkpoint leases.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The answer to a keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    Renewed { ttl_s: i64 },
    NotFound,
}

/// The remaining time of a lease and its granted TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    pub remaining_s: i64,
    pub granted_s: i64,
}

/// Tracks lease deadlines while this node leads.
pub struct Lessor {
    replica: Arc<dyn Replica>,
    clock: Arc<dyn Clock>,
    state: Mutex<Option<LeaderState>>,
    /// Notified when checkpoints must be cleared.
    outdated: Notify,
    /// Notified when checkpoints were cleared or the term has ended.
    settled: watch::Sender<()>,
}

/// The lease deadlines of one term.
struct LeaderState {
    term: u64,
    deadlines: LeaseDeadlines,
    seen_ms: u64,
    skipped_ms: u64,
}

impl LeaderState {
    /// Returns the time by which leases end, in milliseconds: monotonic time without the gaps.
    fn now_ms(&mut self, clock: &dyn Clock) -> u64 {
        let monotonic = clock.monotonic_ms();
        let passed = monotonic.saturating_sub(self.seen_ms);
        if passed > GAP_MS {
            tracing::warn!(passed_ms = passed, "process was suspended; extending all leases");
            self.skipped_ms += passed;
        }
        self.seen_ms = monotonic.max(self.seen_ms);
        monotonic.saturating_sub(self.skipped_ms)
    }
}

/// Drops the deadlines when the term ends, for whatever reason.
struct CloseOnDrop<'a>(&'a Lessor);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        *self.0.state.lock() = None;
        self.0.settled.send_replace(());
    }
}

#[tonic::async_trait]
impl LeaderTask for Lessor {
    fn name(&self) -> &'static str {
        "lessor"
    }

    async fn run(&self, leader: &Leader) {
        let _closing = CloseOnDrop(self);
        let changes = self.load_until_done(leader).await;
        tokio::select! {
            () = self.follow(leader, changes) => {}
            () = self.work(leader) => {}
            () = self.watch_clock(leader) => {}
        }
    }
}

impl Lessor {
    pub fn new(replica: Arc<dyn Replica>, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Lessor {
            replica,
            clock,
            state: Mutex::default(),
            outdated: Notify::new(),
            settled: watch::Sender::new(()),
        })
    }

    /// Returns the number of leases that this node tracks, which is 0 unless it leads.
    pub fn leases(&self) -> usize {
        self.state.lock().as_ref().map_or(0, |state| state.deadlines.len())
    }

    /// Renews a lease to its whole TTL. Returns `None` if the lease does not exist or has run out.
    pub async fn renew(&self, id: i64) -> Result<Option<LeaseTime>, CallError> {
        let mut settled = self.settled.subscribe();
        let (term, lease) = self.find(id)?;
        let renewed = match &lease {
            Some(lease) => self.in_term(term, |deadlines, now_ms| deadlines.renew(now_ms, lease))?,
            None => Renewed::TooLate,
        };
        let lease = lease.filter(|_| renewed != Renewed::TooLate);
        if let Some(lease) = lease.as_ref().filter(|_| renewed == Renewed::AfterCheckpoint) {
            self.outdated.notify_one();
            while self.in_term(term, |deadlines, _| deadlines.checkpointed(id, lease.generation))? {
                settled.changed().await.map_err(|_| replica::Error::NotLeader)?;
            }
        }
        self.replica.confirm_leader(term).await?;
        Ok(lease.map(|lease| LeaseTime { remaining_s: lease.granted_ttl_s, granted_s: lease.granted_ttl_s }))
    }

    /// Returns the remaining time of a lease, or `None` if the lease does not exist.
    pub async fn time_to_live(&self, id: i64) -> Result<Option<LeaseTime>, CallError> {
        let (term, lease) = self.find(id)?;
        let time = match lease {
            None => None,
            Some(lease) => self.in_term(term, |deadlines, now_ms| {
                deadlines.insert(now_ms, &lease);
                Some(LeaseTime { remaining_s: deadlines.left_s(now_ms, id), granted_s: lease.granted_ttl_s })
            })?,
        };
        self.replica.confirm_leader(term).await?;
        Ok(time)
    }

    /// Reads a lease from the leader's tables. Once the term's deadlines are loaded, the tables contain everything that
    /// was ever acknowledged.
    fn find(&self, id: i64) -> Result<(u64, Option<Lease>), CallError> {
        let term = self.state.lock().as_ref().ok_or(replica::Error::NotLeader)?.term;
        let view = self.replica.view()?;
        Ok((term, keyspace::lease(view.as_ref(), id)?))
    }

    /// Calls `with` with the deadlines of `term` and the current time.
    fn in_term<T>(&self, term: u64, with: impl FnOnce(&mut LeaseDeadlines, u64) -> T) -> Result<T, replica::Error> {
        let mut state = self.state.lock();
        let state = state.as_mut().filter(|state| state.term == term).ok_or(replica::Error::NotLeader)?;
        let now_ms = state.now_ms(self.clock.as_ref());
        Ok(with(&mut state.deadlines, now_ms))
    }

    /// Loads the deadlines from the tables, or updates them. The returned changes start before the tables are read.
    async fn load(&self, leader: &Leader) -> Result<ChangeFeed, CallError> {
        let changes = leader.changes();
        self.replica.read_barrier(Instant::now() + limits::CALL_TIME_DEFAULT).await?;
        let replica = self.replica.clone();
        let leases = tokio::task::spawn_blocking(move || all_leases(replica.view()?.as_ref())).await;
        let leases = leases.map_err(|error| replica::Error::Stopped(error.to_string()))??;
        let mut state = self.state.lock();
        let opened = state.get_or_insert_with(|| {
            let seen_ms = self.clock.monotonic_ms();
            LeaderState { term: leader.term(), deadlines: LeaseDeadlines::default(), seen_ms, skipped_ms: 0 }
        });
        let now_ms = opened.now_ms(self.clock.as_ref());
        opened.deadlines.retain(&leases.iter().map(|lease| lease.id).collect::<HashSet<i64>>());
        for lease in leases {
            let ending = lease.ending || mutation::active("lease-not-extended");
            opened.deadlines.insert(now_ms, &Lease { ending, ..lease });
        }
        tracing::info!(term = leader.term(), leases = opened.deadlines.len(), "leases loaded");
        Ok(changes)
    }

    async fn load_until_done(&self, leader: &Leader) -> ChangeFeed {
        loop {
            match self.load(leader).await {
                Ok(changes) => return changes,
                Err(error) => tracing::warn!(term = leader.term(), %error, "cannot load leases; retrying"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Adds leases that were granted and removes those that ended.
    async fn follow(&self, leader: &Leader, mut changes: ChangeFeed) {
        loop {
            let Change::Events(events) = changes.next().await else {
                // One reload covers a whole burst.
                tokio::time::sleep(RETRY_DELAY).await;
                changes = self.load_until_done(leader).await;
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
                        self.in_term(leader.term(), |deadlines, now_ms| deadlines.insert(now_ms, &lease))
                    }
                    Event::LeaseEnded { id } => self.in_term(leader.term(), |deadlines, _| deadlines.remove(*id)),
                    _ => Ok(()),
                };
            }
        }
    }

    /// Reads the clock even while proposals take long, so that only a suspended process counts as a gap.
    async fn watch_clock(&self, leader: &Leader) {
        while self.in_term(leader.term(), |_, _| ()).is_ok() {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Proposes expiries and checkpoints when they are due.
    async fn work(&self, leader: &Leader) {
        loop {
            let looked = self.in_term(leader.term(), |deadlines, now_ms| {
                let (due, outdated) = (deadlines.due(now_ms), deadlines.outdated());
                (due, outdated, deadlines.next_ms().map(|next| next.saturating_sub(now_ms)))
            });
            let Ok((due, outdated, next_ms)) = looked else { return };
            if due.expired.is_empty() && due.checkpoints.is_empty() && outdated.is_empty() {
                let pause = next_ms.map_or(TICK, |next| Duration::from_millis(next.max(1)).min(TICK));
                let _ = tokio::time::timeout(pause, self.outdated.notified()).await;
                continue;
            }
            if !due.checkpoints.is_empty() {
                self.checkpoint(leader, &due.checkpoints).await;
            }
            if !outdated.is_empty() && self.checkpoint(leader, &outdated).await {
                let _ = self.in_term(leader.term(), |deadlines, _| deadlines.cleared(&outdated));
                self.settled.send_replace(());
            }
            if !due.expired.is_empty() {
                self.expire(leader, &due.expired).await;
            }
        }
    }

    /// Stores checkpoints and returns whether the log applied them. A lost checkpoint is repeated or replaced by the
    /// next.
    async fn checkpoint(&self, leader: &Leader, checkpoints: &[(i64, u64, i64)]) -> bool {
        let command = KeyspaceCommand::CheckpointLeases { leases: checkpoints.to_vec() };
        match leader.propose(Command::Keyspace(command)).await {
            Ok(Reply::Keyspace(KeyspaceReply::LeasesCheckpointed)) => true,
            other => {
                tracing::warn!(term = leader.term(), ?other, "could not checkpoint lease deadlines");
                tokio::time::sleep(RETRY_DELAY).await;
                false
            }
        }
    }

    /// Expires leases in as many steps as their keys need. A repeated step is harmless, because it names generations.
    async fn expire(&self, leader: &Leader, leases: &[(i64, u64)]) {
        let mut rest = leases;
        while !rest.is_empty() {
            let (now, later) = rest.split_at(self.fitting(rest).await);
            self.expire_at_once(leader, now).await;
            rest = later;
        }
        tracing::debug!(count = leases.len(), "leases expired");
        let _ = self.in_term(leader.term(), |deadlines, _| {
            leases.iter().for_each(|(id, generation)| deadlines.remove_generation(*id, *generation));
        });
    }

    /// Returns how many of these leases, counted from the first, one command may expire. The result is at least 1.
    async fn fitting(&self, leases: &[(i64, u64)]) -> usize {
        let ids: Vec<i64> = leases.iter().map(|(id, _)| *id).collect();
        let replica = self.replica.clone();
        let looked = move || steps::fitting(replica.view()?.as_ref(), &ids, EXPIRE_KEYS, MAX_DELETED_KEY_BYTES);
        match tokio::task::spawn_blocking(looked).await {
            Ok(Ok(fitting)) => fitting.clamp(1, leases.len()),
            Ok(Err(_)) | Err(_) => 1,
        }
    }

    async fn expire_at_once(&self, leader: &Leader, leases: &[(i64, u64)]) {
        loop {
            let command = KeyspaceCommand::ExpireLeases { leases: leases.to_vec() };
            match leader.propose(Command::Keyspace(command)).await {
                Ok(Reply::Keyspace(KeyspaceReply::LeasesExpired { remaining: 0 })) => break,
                Ok(Reply::Keyspace(KeyspaceReply::LeasesExpired { .. })) => {}
                other => {
                    tracing::warn!(term = leader.term(), ?other, "could not expire leases; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Returns every lease in the tables.
pub fn all_leases(read: &dyn Read) -> io::Result<Vec<Lease>> {
    let mut all: Vec<Lease> = Vec::new();
    loop {
        let page = keyspace::leases(read, all.last().map(|lease| lease.id), limits::LEASE_PAGE)?;
        let last = page.len() < limits::LEASE_PAGE;
        all.extend(page);
        if last {
            return Ok(all);
        }
    }
}
