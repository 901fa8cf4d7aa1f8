//! Runs the machine's [`Sweeper`] beside apply.
//!
//! Its deletions are ordinary writes. A view that was pinned earlier keeps the rows. And they follow the entries that
//! made the rows dead in the write-ahead log, so they survive a crash only together with these.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::start::HostCore;
use crate::apply::StateShared;
use crate::kv::{Batch, Space};
use crate::machine::{Machine, Sweeper};
use crate::offload::blocking;
use crate::system;

/// The pause of a sweeper that has found nothing, and of one that has failed.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
const FAILURE_PAUSE: Duration = Duration::from_secs(60);
/// Steps on one view. All are read before the first is written, because RocksDB sorts its deleted ranges anew for the
/// first read after each change of them.
const TURN_STEPS: usize = 8;

/// What the sweeping task shares with those who wait for it.
#[derive(Default)]
pub(super) struct Sweeps {
    wanted: Notify,
    /// No row is left that the entries up to this index have made dead.
    swept: watch::Sender<u64>,
}

impl<M: Machine> HostCore<M> {
    /// Waits until this node has deleted the rows that the entries up to `index` have made dead.
    pub async fn swept(&self, index: u64) {
        self.sweeps.wanted.notify_one();
        // The sender is part of `self`.
        let _ = self.sweeps.swept.subscribe().wait_for(|swept| *swept >= index).await;
    }
}

pub(super) async fn run<M: Machine>(core: Arc<HostCore<M>>) {
    while let Some(sweeper) = core.shared.machine.sweeper() {
        if let Err(error) = sweep(&core, sweeper).await {
            tracing::warn!(%error, "could not delete dead rows");
            tokio::time::sleep(FAILURE_PAUSE).await;
        }
    }
    core.sweeps.swept.send_replace(u64::MAX);
}

/// Sweeps until a snapshot has replaced the rows. It may have dead rows that this sweeper has passed.
async fn sweep<M: Machine>(core: &HostCore<M>, sweeper: Box<dyn Sweeper>) -> io::Result<()> {
    let mut sweep = Sweep { sweeper, installs: core.shared.installs(), cleared: Vec::new() };
    loop {
        let (shared, began) = (core.shared.clone(), Instant::now());
        let applied = shared.applied.borrow().map_or(0, |id| id.index());
        let work = move || sweep.turn(&shared).map(|end| (sweep, end));
        let (same, end) = blocking(work).await?;
        sweep = same;
        match end {
            // Takes at most half a core.
            TurnEnd::More => tokio::time::sleep(began.elapsed()).await,
            TurnEnd::Clean => {
                core.sweeps.swept.send_replace(applied);
                let _ = tokio::time::timeout(IDLE_PAUSE, core.sweeps.wanted.notified()).await;
            }
            TurnEnd::Replaced => {
                tokio::time::sleep(IDLE_PAUSE).await;
                return Ok(());
            }
        }
    }
}

enum TurnEnd {
    More,
    Clean,
    Replaced,
}

/// A sweeper's work on the rows after a number of snapshots.
struct Sweep {
    sweeper: Box<dyn Sweeper>,
    installs: u64,
    /// The spaces with deleted ranges that may be only in a write buffer.
    cleared: Vec<Space>,
}

impl Sweep {
    fn turn<M: Machine>(&mut self, shared: &StateShared<M>) -> io::Result<TurnEnd> {
        let view = shared.view();
        if shared.installs() != self.installs {
            return Ok(TurnEnd::Replaced);
        }
        let apply_version = system::apply_version(&view)?;
        let steps = std::iter::from_fn(|| self.sweeper.step(&view, apply_version).transpose());
        let batches = steps.take(TURN_STEPS).collect::<io::Result<Vec<_>>>()?;
        let has_more = batches.len() == TURN_STEPS;
        for batch in batches.into_iter().filter(|batch| !batch.is_empty()) {
            self.note_ranges(&batch);
            if !shared.delete_dead(batch, self.installs)? {
                return Ok(TurnEnd::Replaced);
            }
        }
        if has_more {
            return Ok(TurnEnd::More);
        }
        // A few ranges never fill a buffer, so an idle or full node would keep the rows below them.
        self.cleared.drain(..).try_for_each(|space| shared.engine.flush(space))?;
        Ok(TurnEnd::Clean)
    }

    fn note_ranges(&mut self, batch: &Batch) {
        for (space, ..) in &batch.cleared {
            if !self.cleared.contains(space) {
                self.cleared.push(*space);
            }
        }
    }
}
