//! Background backup tasks. The leader starts backups when they are due; followers clean up their local directories.

use std::io;
use std::time::{Duration, Instant};

use roost_cluster::backup_store::{BackupStore, ReadError, SCRATCH_DIR};
use roost_cluster::call_error::CallError;
use roost_cluster::data_dir;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_config::{BackupLocation, BackupSchedule};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::migration::{Import, Phase};
use roost_state_machine::pb::store::{BackupBook, PChannel, PChannelState};
use roost_state_machine::state::cluster::backup::{self, ConfigureBackups};
use roost_state_machine::state::cluster::migration;
use roost_state_machine::state::{Apply, Command, View};

use super::{BackupContext, LeaderStatus, retention};

/// How often the leader checks for due work, and thus how long an on-demand backup may wait to start.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Backoff after a Raft error.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Sweeps repeat because a deposed leader may still write a file after its aborted backup was swept.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// A failed backup is retried after this delay or at the next scheduled time, whichever comes first.
const RETRY_MS: u64 = 5 * 60 * 1000;
/// The first backup is retried sooner, because the store may still be starting, and only Milvus creates the bucket.
const FIRST_RETRY_MS: u64 = 5000;
/// Limits the attempts, so that a backup that crashes the leader does not crash every successor too.
const ATTEMPTS_MAX: u32 = 3;

#[derive(Debug, thiserror::Error)]
pub(super) enum BackupError {
    /// This node may not lead any more.
    #[error(transparent)]
    Raft(#[from] CallError),
    #[error("{0}")]
    Failed(String),
}

impl From<ReadError> for BackupError {
    fn from(error: ReadError) -> Self {
        BackupError::Failed(error.to_string())
    }
}

impl From<String> for BackupError {
    fn from(reason: String) -> Self {
        BackupError::Failed(reason)
    }
}

/// A backup is due if an operator requested one (`wanted`), one was interrupted (`writing`), or the schedule says so.
pub(super) fn is_due(state: &BackupBook, schedule: Option<&BackupSchedule>, now_ms: u64) -> bool {
    let due_ms = |schedule: &BackupSchedule| {
        if !state.failure.is_empty() {
            schedule.next_ms(state.failed_ms).min(state.failed_ms.saturating_add(retry_ms(state)))
        } else if state.success_ms == 0 {
            0
        } else {
            schedule.next_ms(state.success_ms)
        }
    };
    state.wanted != 0 || !state.writing.is_empty() || schedule.is_some_and(|schedule| now_ms >= due_ms(schedule))
}

fn retry_ms(state: &BackupBook) -> u64 {
    if state.success_ms == 0 { state.failures.saturating_mul(FIRST_RETRY_MS).min(RETRY_MS) } else { RETRY_MS }
}

/// Whether an import from Milvus has ended since the last attempt. Earlier backups are those of an empty cluster.
fn has_new_import(state: &BackupBook, import: &Import, now_ms: u64) -> bool {
    import.phase() == Phase::Done
        && state.success_ms.max(state.failed_ms) < import.ended_ms
        && import.ended_ms <= now_ms
}

/// Whether the channels are open again after a backup that began at `begun_ms`, and could not flush.
pub(super) fn have_channels_returned(channels: &[PChannel], begun_ms: u64) -> bool {
    channels.iter().all(|row| row.state() == PChannelState::Assigned)
        && channels.iter().any(|row| row.last_assigned_ms > begun_ms)
}

/// The time of the last sweep, with the backup revision and whether GC was on hold at that time.
#[derive(Default)]
struct LastSweep {
    started: Option<Instant>,
    revision: u64,
    is_gc_held: bool,
}

impl LastSweep {
    /// Returns whether a sweep is due and, if so, records it as started. No sweep runs until this node has verified
    /// that its tables lack no rows, since a lost row would make a live backup look orphaned.
    fn start_if_due(&mut self, ctx: &BackupContext) -> Result<bool, BackupError> {
        let (revision, is_gc_held) =
            ctx.read(|read| Ok((backup::registry(read)?.revision, retention::is_gc_held(read)?)))?;
        let is_changed = revision != self.revision || is_gc_held != self.is_gc_held;
        let is_stale = self.started.is_none_or(|started| started.elapsed() >= SWEEP_INTERVAL);
        let is_due = (is_changed || is_stale) && ctx.raft.has_checked_rows();
        if is_due {
            *self = LastSweep { started: Some(Instant::now()), revision, is_gc_held };
        }
        Ok(is_due)
    }
}

#[tonic::async_trait]
impl LeaderTask for BackupContext {
    fn name(&self) -> &'static str {
        "backups"
    }

    async fn run(&self, leader: &Leader) {
        *self.status.lock() = LeaderStatus::default();
        *self.clone_detector.lock().await = None;
        tokio::join!(self.run_marker_loop(leader), self.run_removals_loop(), self.run_leader_loop(leader));
    }
}

impl BackupContext {
    async fn run_leader_loop(&self, leader: &Leader) {
        let mut last_sweep = LastSweep::default();
        loop {
            match self.tick(leader, &mut last_sweep).await {
                Ok(()) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(halt) => {
                    tracing::warn!(%halt, "backups were interrupted");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn tick(&self, leader: &Leader, last_sweep: &mut LastSweep) -> Result<(), BackupError> {
        let import = self.read(migration::current)?;
        // The state machine rejects backup commands while an import from Milvus keeps the cluster closed.
        if import.blocks_serving() {
            return Ok(());
        }
        let (state, now_ms) = self.read(|read| Ok((backup::registry(read)?, View::new(read).clock_ms()?)))?;
        let default_ms = self.live_config.get().object_storage.gc_drop_tolerance_ms;
        let drop_tolerance_ms = self.read(|read| View::new(read).history().shortest_window_ms(default_ms))?;
        if drop_tolerance_ms != state.shortest_window_ms() {
            self.propose(leader, ConfigureBackups { drop_tolerance_ms }).await?;
        }
        // The replicated clock advances only when an entry is applied.
        let now_ms = now_ms.max(leader.now_ms());
        let follows_import = self.schedule.is_some() && has_new_import(&state, &import, now_ms);
        let can_complete = self.schedule.is_some() && self.can_complete(&state)?;
        if state.attempts >= ATTEMPTS_MAX {
            self.record_failure(leader, format!("it was interrupted {ATTEMPTS_MAX} times, as by changes of leader"))
                .await?;
        } else if follows_import || can_complete || is_due(&state, self.schedule.as_ref(), now_ms) {
            self.back_up(leader).await?;
        }
        if self.config.backup.url().is_some() && last_sweep.start_if_due(self)? {
            self.clean_up(leader).await.inspect_err(|_| *last_sweep = LastSweep::default())?;
        }
        Ok(())
    }

    /// Whether the last backup is incomplete, and a new one would not be.
    fn can_complete(&self, state: &BackupBook) -> Result<bool, CallError> {
        if !state.is_incomplete || !state.failure.is_empty() {
            return Ok(false);
        }
        Ok(have_channels_returned(&self.read(|read| View::new(read).pchannels())?, state.success_ms))
    }

    /// Reconciles the stored files with the retained backups, and records any problems for `health`.
    async fn clean_up(&self, leader: &Leader) -> Result<(), BackupError> {
        let cleanup = async {
            let store = BackupStore::open(&self.config).await?;
            self.adopt_backups(leader, &store).await?;
            self.remove_excess(leader, &store).await?;
            self.sweep(&store).await
        };
        let (missing, cleanup_error) = match cleanup.await {
            Ok(missing) => (missing, None),
            Err(BackupError::Failed(reason)) => {
                tracing::warn!(reason, "old backups cannot be removed");
                (Default::default(), Some(reason))
            }
            Err(error) => return Err(error),
        };
        let mut status = self.status.lock();
        status.missing = missing;
        status.cleanup_error = cleanup_error;
        Ok(())
    }

    /// Deletes obsolete backups that this node wrote while it led, since other nodes may not share its directory.
    pub(super) async fn run_follower_loop(&self) {
        let guard = self.scratch_lock.lock().await;
        if let Err(error) = data_dir::remove(&self.config.node.data_dir.join(SCRATCH_DIR)) {
            tracing::warn!(%error, "cannot remove the scratch folder of backups");
        }
        drop(guard);
        let location = self.config.backup.location(&self.config.object_storage);
        if !matches!(location, Ok(Some(BackupLocation::Dir(_)))) {
            return;
        }
        let mut last_sweep = LastSweep::default();
        loop {
            tokio::time::sleep(RETRY_DELAY).await;
            let is_leader = self.raft.leadership().borrow().is_self;
            if is_leader || !last_sweep.start_if_due(self).unwrap_or(false) {
                continue;
            }
            match async { self.sweep(&BackupStore::open(&self.config).await?).await }.await {
                Ok(_) => {}
                Err(BackupError::Failed(reason)) => tracing::warn!(reason, "old backups cannot be removed"),
                Err(BackupError::Raft(_)) => last_sweep = LastSweep::default(),
            }
        }
    }

    /// Too many kept backups are a failure that operators must see, so that rejection is not retried silently.
    pub(super) async fn propose<C>(&self, leader: &Leader, command: C) -> Result<C::Reply, BackupError>
    where
        C: Apply + Into<Command>,
    {
        leader.propose(command).await.map_err(|error| match error {
            CallError::Rejected(full @ Rejection::QuotaExceeded { .. }) => BackupError::Failed(full.to_string()),
            error => error.into(),
        })
    }

    pub(super) fn read<T>(
        &self,
        read: impl FnOnce(&dyn roost_raft::kv::Read) -> io::Result<T>,
    ) -> Result<T, CallError> {
        Ok(read(self.raft.view()?.as_ref())?)
    }
}
