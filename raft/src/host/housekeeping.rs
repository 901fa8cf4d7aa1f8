//! Periodic checks of a node: free space, Raft log size, disk speed and the state hash.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::config::KEEP_LOG_ENTRIES;
use super::disk_pressure::DiskMonitor;
use super::hash_check::HashCheck;
use super::membership::Members;
use super::node::RaftNode;
use super::propose::Proposer;
use super::warnings::WarningLimiter;
use crate::machine::Machine;
use crate::offload::blocking;
use crate::storage::marker;
use crate::system::{Alarm, AlarmKind, SystemCommand};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The log is purged in steps of at least this many entries or bytes, because an entry holds one command or many.
const PURGE_STEP: u64 = 1_000;
const PURGE_STEP_BYTES: u64 = 1 << 20;
/// How long a restart after a crash may execute entries again.
const REPLAY_TIME_MAX: Duration = Duration::from_secs(2);
/// How often a paused node re-raises its alarm, since it cannot see whether the alarm is active.
const ALARM_INTERVAL: Duration = Duration::from_secs(60);

/// The task that runs the periodic checks.
pub(super) struct Housekeeping<M: Machine> {
    node: Arc<RaftNode<M>>,
    disk: DiskMonitor<M>,
    proposer: Proposer<M>,
    members: Arc<Members<M>>,
    /// Set while the space of a purged log is being reclaimed.
    reclaiming: Arc<AtomicBool>,
}

pub(super) async fn run<M: Machine>(task: Housekeeping<M>) {
    let mut failure = task.node.failure();
    let mut hash_check = HashCheck::new(&task.node, &task.proposer, &task.members);
    let mut members = BTreeSet::new();
    let mut warnings = WarningLimiter::default();
    let mut alarm_raised_at = None;
    while failure.borrow().is_none() {
        // This comes first, because the other checks read from the disk.
        task.node.check_reads();
        task.check_environment(&mut warnings);
        task.update_space_alarm(&mut alarm_raised_at).await;
        // A failing check must not prevent the others.
        for result in [
            task.check_ballast(),
            task.resign_if_low_on_disk().await,
            task.upgrade_disk().await,
            task.limit_replay().await,
            task.compact_log().await,
            task.node.check_removals(&mut members),
        ] {
            if let Err(error) = result
                && let Some(times) = warnings.record("housekeeping")
            {
                tracing::warn!(%error, times, "housekeeping");
            }
        }
        hash_check.compare_states().await;
        let _ = tokio::time::timeout(CHECK_INTERVAL, failure.changed()).await;
    }
}

impl<M: Machine> Housekeeping<M> {
    pub fn new(
        node: &Arc<RaftNode<M>>,
        disk: &DiskMonitor<M>,
        proposer: &Proposer<M>,
        members: &Arc<Members<M>>,
    ) -> Self {
        Housekeeping {
            node: node.clone(),
            disk: disk.clone(),
            proposer: proposer.clone(),
            members: members.clone(),
            reclaiming: Arc::default(),
        }
    }

    fn check_environment(&self, warnings: &mut WarningLimiter) {
        self.node.transport.update_members(&self.node.members());
        let p99 = self.node.wal.sync_p99();
        if p99 > Duration::from_millis(self.node.config.election_min_ms) / 10
            && let Some(times) = warnings.record("slow syncs")
        {
            tracing::warn!(?p99, times, "syncing the write-ahead log takes more than a tenth of the election timeout");
        }
        if self.node.shared.engine.is_stalled()
            && let Some(times) = warnings.record("stalled writes")
        {
            tracing::warn!(times, "RocksDB delays writes: compaction is behind");
        }
    }

    /// The ballast is a reserve file that is deleted to free space when the disk is nearly full.
    fn check_ballast(&self) -> io::Result<()> {
        let needs_space = self.disk.guard().state()?.free < self.node.config.min_free_bytes / 4;
        if needs_space { self.disk.guard().drop_ballast() } else { self.disk.guard().ensure_ballast() }
    }

    /// Moves the Raft log to files, once no release that knows none can run in this cluster.
    async fn upgrade_disk(&self) -> io::Result<()> {
        let is_allowed = self.node.shared.system().apply_version >= M::LOG_FILES_VERSION;
        let has_joined = self.node.cluster_id().is_some() && self.node.log.vote().is_some();
        if is_allowed && has_joined && !self.node.log.uses_files() {
            let engine = self.node.shared.engine.clone();
            blocking(move || marker::upgrade_format(engine.as_ref())).await?;
            self.node.log.use_files();
        }
        Ok(())
    }

    /// The engine flushes by size, but slow commands may write little.
    async fn limit_replay(&self) -> io::Result<()> {
        if self.node.shared.replay_time() > REPLAY_TIME_MAX { self.node.shared.flush().await } else { Ok(()) }
    }

    async fn compact_log(&self) -> io::Result<()> {
        let (snapshot, purged) = {
            let metrics = self.node.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.snapshot.map_or(0, |id| id.index()), metrics.purged.map_or(0, |id| id.index()))
        };
        if self.node.log.bytes_after(snapshot) > self.node.config.snapshot_log_bytes {
            self.node.raft.trigger().snapshot().await.map_err(io::Error::other)?;
        }
        let upto =
            self.node.log.purge_point(self.node.config.keep_log_bytes, KEEP_LOG_ENTRIES).unwrap_or(0).min(snapshot);
        let bytes = self.node.log.bytes_after(purged).saturating_sub(self.node.log.bytes_after(upto));
        if upto >= purged + PURGE_STEP || (upto > purged && bytes >= PURGE_STEP_BYTES) {
            self.node.raft.trigger().purge_log(upto).await.map_err(io::Error::other)?;
            let log = self.node.log.clone();
            let busy = self.reclaiming.clone();
            if !busy.swap(true, Ordering::AcqRel) {
                tokio::spawn(blocking(move || {
                    // A failure does not matter: purged entries are never read.
                    let _ = log.reclaim();
                    busy.store(false, Ordering::Release);
                    Ok(())
                }));
            }
        }
        Ok(())
    }

    /// Raises or clears this node's alarm. `raised_at` is when the cluster last accepted it.
    async fn update_space_alarm(&self, raised_at: &mut Option<Instant>) {
        let alarm = Alarm { kind: AlarmKind::NoSpace, node: self.node.node_id() };
        let is_raised = self.node.shared.system().alarms.contains(&alarm);
        if !self.disk.is_low_on_disk() {
            *raised_at = None;
            if is_raised {
                self.proposer.try_submit(&SystemCommand::ClearAlarm(alarm)).await;
            }
            return;
        }
        let is_due =
            if self.disk.is_paused() { raised_at.is_none_or(|at| at.elapsed() > ALARM_INTERVAL) } else { !is_raised };
        if is_due && self.proposer.try_submit(&SystemCommand::RaiseAlarm(alarm)).await {
            *raised_at = Some(Instant::now());
        }
    }

    /// Transfers the leadership if this node is short of space and another voter is not.
    async fn resign_if_low_on_disk(&self) -> io::Result<()> {
        if !self.disk.is_low_on_disk()
            || !self.node.leadership.borrow().is_self
            || self.disk.voters_with_space().is_empty()
        {
            return Ok(());
        }
        let to_error = |error| io::Error::other(format!("this node is short of disk space, but still leads: {error}"));
        let target = self.members.start_transfer(None).await.map_err(to_error)?;
        tracing::warn!(target_node = target, "this node is short of disk space; transferring leadership");
        Ok(())
    }
}
