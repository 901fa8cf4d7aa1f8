//! Fatal failures: stops the node, and records whether its disk is the cause.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use super::node::RaftNode;
use crate::error::DiskFault;
use crate::machine::Machine;
use crate::storage::fence;
use crate::storage::marker::{self, DiskError};

impl<M: Machine> RaftNode<M> {
    /// Marks this node as failed. The process should exit with this message.
    pub(crate) fn fail(&self, reason: &str) {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            if is_first {
                tracing::error!(reason, "this node failed");
                *failure = Some(reason.to_string());
            }
            is_first
        });
    }

    /// Returns a watch that holds the reason once this node has failed.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// Fails this node with a disk fault that a restart would not fix.
    pub(crate) fn fail_disk(&self, fault: DiskFault, reason: &str) {
        self.disk_fault.get_or_init(|| fault);
        self.fail(reason);
    }

    /// Stops this node and marks its disk as unusable, or it would serve the wrong state after a restart.
    pub(super) fn mark_disk_unusable(&self, reason: &str) {
        if let Err(error) = marker::mark_unusable(self.shared.engine.as_ref(), reason) {
            tracing::error!(%error, "could not mark the disk as unusable");
        }
        self.fail_disk(DiskFault::Damaged, &DiskError::Unusable(reason.to_owned()).to_string());
    }

    /// Stops this node, and blocks restarts until an operator has chosen between its history and the conflicting one.
    pub(super) fn fence(&self, reason: &str) {
        if let Err(error) = fence::create(&self.config.data_dir, reason) {
            tracing::error!(%error, "could not fence the disk");
        }
        self.fail_disk(DiskFault::Foreign, &DiskError::Fenced(reason.to_owned()).to_string());
    }

    /// Stops this node if a read has hit corrupt data. The disk is not marked as unusable: it may hold the only copy,
    /// and the next read of that data detects the corruption again.
    pub(super) fn check_damage(&self) {
        if let Some(damage) = self.log.damage() {
            let reason = format!(
                "the disk does not return the data that was written ({damage}). Start a node on an empty directory \
                 under a new node id and run `roostctl member replace`"
            );
            self.fail_disk(DiskFault::Damaged, &reason);
        }
    }

    /// Stops this node after any failed read. Its watches, caches and loops may have missed a change, and only a
    /// restart builds them all again.
    pub(super) fn check_reads(&self) {
        // Damage is recorded before the failed read, and must decide how the node ends.
        let failed_read = self.log.failed_read();
        self.check_damage();
        if let Some(error) = failed_read {
            self.fail(&format!("the tables could not be read: {error}"));
        }
    }

    /// Returns why a restart would not help, if the node has failed for such a reason.
    pub fn disk_fault(&self) -> Option<DiskFault> {
        self.disk_fault.get().copied()
    }
}

/// Fails the node when the Raft task exits: a server must not continue without its state machine.
pub(super) async fn watch_failure<M: Machine>(node: Arc<RaftNode<M>>) {
    let mut metrics = node.raft.metrics();
    loop {
        let state = metrics.borrow_watched().running_state.clone();
        if node.stopping.load(Ordering::Relaxed) {
            return;
        }
        if let Err(fatal) = state {
            node.check_damage();
            node.fail(&format!("consensus stopped: {fatal}"));
            return;
        }
        if metrics.changed().await.is_err() {
            if !node.stopping.load(Ordering::Relaxed) {
                node.fail("consensus ended without an error; see the log above for a panic");
            }
            return;
        }
    }
}
