//! Lets a watchdog on another thread check that the disk and the state machine are making progress.

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::time::Instant;

use super::start::HostCore;
use crate::machine::Machine;
use crate::storage::wal::SyncStart;
use crate::types::TypeConfig;

/// A progress probe. It keeps neither the host nor its database open, and never blocks on the disk.
pub struct HostProgress {
    sync_start: SyncStart,
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
}

impl HostProgress {
    /// Returns when the sync in flight began, if there is one.
    pub fn sync_in_flight(&self) -> Option<Instant> {
        *self.sync_start.lock()
    }

    /// Returns the applied index, if this node is the leader and has committed entries left to apply.
    pub fn applied_index_if_behind(&self) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let applied = metrics.last_applied?.index();
        (metrics.state.is_leader() && applied < metrics.local_committed?.index()).then_some(applied)
    }
}

impl<M: Machine> HostCore<M> {
    pub fn progress(&self) -> HostProgress {
        HostProgress { sync_start: self.wal.sync_start.clone(), metrics: self.raft.metrics() }
    }
}
