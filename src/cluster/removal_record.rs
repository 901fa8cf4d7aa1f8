//! Delays the response to a removal of access until it is recorded beside the backups, so that no restore revives a
//! right whose removal was acknowledged.

use roost_state_machine::state::cluster::backup;
use tokio::sync::{Notify, watch};

use super::call::Call;
use super::call_error::CallError;
use super::raft_node::{RaftNode, RaftNodeError};

pub struct RemovalRecord {
    /// How many removals this node has seen recorded.
    count: watch::Sender<u64>,
    is_awaited: Notify,
}

/// Nobody waits until a recorder sets the count.
impl Default for RemovalRecord {
    fn default() -> Self {
        RemovalRecord { count: watch::Sender::new(u64::MAX), is_awaited: Notify::new() }
    }
}

impl RemovalRecord {
    pub fn set_count(&self, count: u64) {
        self.count.send_replace(count);
    }

    /// Returns when a call waits for the recorder.
    pub async fn awaited(&self) {
        self.is_awaited.notified().await;
    }

    /// Waits until all applied removals are recorded. Only the leader records them.
    pub(super) async fn wait(&self, raft: &dyn RaftNode, call: &Call) -> Result<(), CallError> {
        let applied = backup::registry(raft.view()?.as_ref())?.removals;
        if *self.count.borrow() >= applied {
            return Ok(());
        }
        self.is_awaited.notify_one();
        let mut count = self.count.subscribe();
        let mut leadership = raft.leadership();
        let recorded = async { count.wait_for(|count| *count >= applied).await.is_ok() };
        let deposed = async { leadership.wait_for(|current| !current.is_self).await.is_ok() };
        tokio::select! {
            biased;
            _ = recorded => Ok(()),
            _ = deposed => Err(CallError::Retry(RaftNodeError::Unknown("another node leads now".into()))),
            () = tokio::time::sleep_until(call.reply_deadline().into()) => {
                Err(CallError::unfinished("the removal is not recorded at backup.url, so a restore would undo it", 0))
            }
        }
    }
}
