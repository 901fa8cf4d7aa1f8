//! Periodic checks of a node: free space, Raft log size and disk speed. The leader also raises the apply version (the
//! cluster-wide feature version), and records the lineage, which tells the cluster from restored copies of it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::config::KEEP_LOG_ENTRIES;
use super::hash_check::HashComparison;
use super::start::HostCore;
use super::warnings::WarningLimiter;
use crate::machine::Machine;
use crate::offload::blocking;
use crate::system::SystemCommand;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The log is purged in steps of at least this many entries or bytes, because an entry holds one command or many.
const PURGE_STEP: u64 = 1_000;
const PURGE_STEP_BYTES: u64 = 1 << 20;

const SUBMIT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    let mut failure = core.failure();
    let mut comparison = HashComparison::new();
    let mut members = BTreeSet::new();
    let mut warnings = WarningLimiter::default();
    let mut alarm_raised_at = None;
    let mut founder_wait_start = None;
    while failure.borrow().is_none() {
        // Check for corruption first, because the other checks read from the disk.
        core.check_damage();
        core.check_environment(&mut warnings);
        core.update_space_alarm(&mut alarm_raised_at).await;
        // A failing check must not prevent the others.
        for result in [
            core.check_ballast(),
            core.resign_if_low_on_disk().await,
            core.compact_log().await,
            core.check_removals(&mut members),
            core.raise_apply_version(&mut founder_wait_start).await,
            core.record_lineage().await,
        ] {
            if let Err(error) = result
                && let Some(times) = warnings.record("housekeeping")
            {
                tracing::warn!(%error, times, "housekeeping");
            }
        }
        core.compare_states(&mut comparison).await;
        let _ = tokio::time::timeout(CHECK_INTERVAL, failure.changed()).await;
    }
}

impl<M: Machine> HostCore<M> {
    fn check_environment(&self, warnings: &mut WarningLimiter) {
        self.transport.update_members(&self.members());
        let p99 = self.wal.sync_p99();
        if p99 > Duration::from_millis(self.config.election_min_ms) / 10
            && let Some(times) = warnings.record("slow syncs")
        {
            tracing::warn!(?p99, times, "syncing the write-ahead log takes more than a tenth of the election timeout");
        }
        if self.shared.engine.is_stalled()
            && let Some(times) = warnings.record("stalled writes")
        {
            tracing::warn!(times, "RocksDB delays writes: compaction is behind");
        }
    }

    /// The ballast is a reserve file that is deleted to free space when the disk is nearly full.
    fn check_ballast(&self) -> std::io::Result<()> {
        let needs_space = self.disk.state()?.free < self.config.min_free_bytes / 4;
        if needs_space { self.disk.drop_ballast() } else { self.disk.ensure_ballast() }
    }

    /// Submits a command, and returns whether it was accepted in time. If not, a later round submits it again.
    pub(super) async fn try_submit(&self, command: &SystemCommand) -> bool {
        matches!(tokio::time::timeout(SUBMIT_TIMEOUT, self.submit_system(command)).await, Ok(Ok(_)))
    }

    async fn compact_log(&self) -> std::io::Result<()> {
        let (snapshot, purged) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.snapshot.map_or(0, |id| id.index()), metrics.purged.map_or(0, |id| id.index()))
        };
        if self.log.bytes_after(snapshot) > self.config.snapshot_log_bytes {
            self.raft.trigger().snapshot().await.map_err(std::io::Error::other)?;
        }
        let upto = self.log.purge_point(self.config.keep_log_bytes, KEEP_LOG_ENTRIES).unwrap_or(0).min(snapshot);
        let bytes = self.log.bytes_after(purged).saturating_sub(self.log.bytes_after(upto));
        if upto >= purged + PURGE_STEP || (upto > purged && bytes >= PURGE_STEP_BYTES) {
            self.raft.trigger().purge_log(upto).await.map_err(std::io::Error::other)?;
            let log = self.log.clone();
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
}
