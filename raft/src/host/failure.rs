//! The end of a node that cannot continue.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use super::start::HostCore;
use crate::machine::Machine;
use crate::storage::fence;
use crate::storage::marker::{self, Refused};

/// Why a node cannot run on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// It has lost or changed data. While a majority runs, the node may give it up.
    Damaged,
    /// It is that of another node, cluster, history or version. An operator must look at it.
    Misplaced,
}

impl<M: Machine> HostCore<M> {
    /// Marks this node as failed. The process should exit with this message.
    pub(crate) fn fail(&self, why: &str) {
        self.failure.send_if_modified(|failure| {
            let first = failure.is_none();
            if first {
                tracing::error!(why, "this node failed");
                *failure = Some(why.to_string());
            }
            first
        });
    }

    /// Contains the reason once this node must stop.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// Fails for a reason that each further start on this disk would meet too.
    pub(crate) fn refuse_disk(&self, fault: DiskFault, why: &str) {
        self.disk_fault.get_or_init(|| fault);
        self.fail(why);
    }

    /// Stops this node and marks its disk as unusable, or it would serve the wrong state after a restart.
    pub(super) fn condemn(&self, found: &str) {
        if let Err(error) = marker::condemn(self.shared.engine.as_ref(), found) {
            tracing::error!(%error, "could not mark the disk as unusable");
        }
        self.refuse_disk(DiskFault::Damaged, &Refused::Condemned(found.to_owned()).to_string());
    }

    /// Stops this node until an operator has decided between its history and another one.
    pub(super) fn fence(&self, why: &str) {
        if let Err(error) = fence::raise(&self.config.data_dir, why) {
            tracing::error!(%error, "could not fence the disk");
        }
        self.refuse_disk(DiskFault::Misplaced, &Refused::Fenced(why.to_owned()).to_string());
    }

    /// Stops this node if a read has met damage. The disk is not marked: it may hold the only copy, and the next read
    /// there detects the damage again.
    pub(super) fn check_damage(&self) {
        if let Some(damage) = self.shared.engine.damage() {
            let why = format!(
                "the disk does not return the data that was written ({damage}). Start a node on an empty directory \
                 under a new node id and run `roostctl member replace`"
            );
            self.refuse_disk(DiskFault::Damaged, &why);
        }
    }

    /// Returns why a restart would not help, if the node has failed for such a reason.
    pub fn disk_fault(&self) -> Option<DiskFault> {
        self.disk_fault.get().copied()
    }
}

/// Fails the node when Raft ends: a server must not continue without its state machine.
pub(super) async fn watch_failure<M: Machine>(core: Arc<HostCore<M>>) {
    let mut metrics = core.raft.metrics();
    loop {
        let state = metrics.borrow_watched().running_state.clone();
        if core.stopping.load(Ordering::Relaxed) {
            return;
        }
        if let Err(fatal) = state {
            core.check_damage();
            core.fail(&format!("consensus stopped: {fatal}"));
            return;
        }
        if metrics.changed().await.is_err() {
            if !core.stopping.load(Ordering::Relaxed) {
                core.fail("consensus ended without an error; see the log above for a panic");
            }
            return;
        }
    }
}
