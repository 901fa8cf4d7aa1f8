//! Runs the state machine's [`RowSweeper`], which deletes dead (no longer readable) rows concurrently with apply.
//!
//! The deletions are ordinary writes, so a view that was pinned earlier keeps the rows. They follow the writes
//! that made the rows dead, so they survive a crash only if those do.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::node::RaftNode;
use crate::apply::SharedState;
use crate::machine::{Machine, RowSweeper};
use crate::offload::blocking;
use crate::system;

/// The delays after a sweep that found nothing and after a failed sweep.
const IDLE_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The number of steps per view. All steps read before any is written, because RocksDB re-sorts its range tombstones on
/// the first read after each change to them.
const STEPS_PER_ROUND: usize = 8;

/// State shared between the sweep task and its waiters.
pub(super) struct Sweeps<M: Machine> {
    node: Arc<RaftNode<M>>,
    wakeup: Notify,
    /// All rows that became dead up to this index have been deleted.
    swept_index: watch::Sender<u64>,
}

impl<M: Machine> Sweeps<M> {
    pub fn new(node: &Arc<RaftNode<M>>) -> Self {
        Sweeps { node: node.clone(), wakeup: Notify::new(), swept_index: watch::Sender::default() }
    }

    /// Waits until this node has deleted the rows that the entries up to `index` have made dead.
    pub async fn wait_for_sweep(&self, index: u64) {
        self.wakeup.notify_one();
        // This cannot fail, because `self` owns the sender.
        let _ = self.swept_index.subscribe().wait_for(|swept| *swept >= index).await;
    }
}

pub(super) async fn run<M: Machine>(sweeps: Arc<Sweeps<M>>) {
    while let Some(sweeper) = sweeps.node.shared.machine.sweeper() {
        if let Err(error) = sweep(&sweeps, sweeper).await {
            tracing::warn!(%error, "could not delete dead rows");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    sweeps.swept_index.send_replace(u64::MAX);
}

/// Sweeps until a snapshot is installed, which may contain dead rows in ranges that this sweeper has already passed.
async fn sweep<M: Machine>(sweeps: &Sweeps<M>, sweeper: Box<dyn RowSweeper>) -> io::Result<()> {
    let mut sweep = Sweep { sweeper, generation: sweeps.node.shared.generation(), has_deleted_ranges: false };
    loop {
        let shared = sweeps.node.shared.clone();
        let started = Instant::now();
        let applied = shared.applied.borrow().map_or(0, |id| id.index());
        let work = move || sweep.run_round(&shared).map(|outcome| (sweep, outcome));
        let (returned, outcome) = blocking(work).await?;
        sweep = returned;
        match outcome {
            // Sleep as long as the round took, to use at most half a core.
            RoundOutcome::More => tokio::time::sleep(started.elapsed()).await,
            RoundOutcome::Done => {
                sweeps.swept_index.send_replace(applied);
                let _ = tokio::time::timeout(IDLE_DELAY, sweeps.wakeup.notified()).await;
            }
            RoundOutcome::SnapshotInstalled => {
                tokio::time::sleep(IDLE_DELAY).await;
                return Ok(());
            }
        }
    }
}

enum RoundOutcome {
    More,
    Done,
    SnapshotInstalled,
}

/// A sweeper and its progress, valid until the next snapshot install.
struct Sweep {
    sweeper: Box<dyn RowSweeper>,
    generation: u64,
    /// Whether range tombstones may still be only in a memtable.
    has_deleted_ranges: bool,
}

impl Sweep {
    fn run_round<M: Machine>(&mut self, shared: &SharedState<M>) -> io::Result<RoundOutcome> {
        let view = shared.view();
        if shared.generation() != self.generation {
            return Ok(RoundOutcome::SnapshotInstalled);
        }
        let apply_version = system::apply_version(&view)?;
        let steps = std::iter::from_fn(|| self.sweeper.step(&view, apply_version).transpose());
        let batches = steps.take(STEPS_PER_ROUND).collect::<io::Result<Vec<_>>>()?;
        let has_more = batches.len() == STEPS_PER_ROUND;
        for batch in batches.into_iter().filter(|batch| !batch.is_empty()) {
            self.has_deleted_ranges |= !batch.range_deletes.is_empty();
            if !shared.delete_dead_rows(batch, self.generation)? {
                return Ok(RoundOutcome::SnapshotInstalled);
            }
        }
        if has_more {
            return Ok(RoundOutcome::More);
        }
        // A few range tombstones never fill a memtable, so without a flush an idle or full node would free no space.
        if std::mem::take(&mut self.has_deleted_ranges) {
            shared.engine.flush()?;
        }
        Ok(RoundOutcome::Done)
    }
}
