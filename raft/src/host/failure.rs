//! The end of a node that cannot continue.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use super::start::HostCore;
use crate::machine::Machine;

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
    pub(crate) fn refuse_disk(&self, why: &str) {
        self.disk_refused.store(true, Ordering::Release);
        self.fail(why);
    }

    /// Whether the node has failed, and a restart would not help.
    pub fn is_disk_unusable(&self) -> bool {
        self.disk_refused.load(Ordering::Acquire)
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
