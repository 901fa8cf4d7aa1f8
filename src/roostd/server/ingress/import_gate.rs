//! Rejects calls during a metadata import from Milvus, when the state is incomplete, and after an export, when Milvus
//! owns it. The state machine has its own gate for these in `apply`. Calls are also rejected until the apply version is
//! one that Roost serves at.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use roost_cluster::raft_node::{NO_SERVED_VERSION, RaftNode, StateChange};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::migration::Import;
use roost_state_machine::state::cluster::migration;
use tokio::sync::watch;

/// Path prefixes that pass the closed gate. Operators and peers need them, and they expose no imported data.
pub(in crate::server) const ALLOWED_PREFIXES: [&str; 12] = [
    "/roost.migration.v1.LiveMoves/",
    "/roost.migration.v1.Migration/",
    "/roost.admin.v1.Admin/",
    "/roost.monitor.v1.Monitor/",
    "/roost.settings.v1.Settings/",
    "/roost.calls.v1.Calls/",
    "/roost.access.v1.Logins/",
    "/roost.access.v1.Operators/",
    "/roost.relay.v1.Relay/",
    "/roost.tso.v1.Timestamp/Clock",
    "/milvus.proto.milvus.MilvusService/CheckHealth",
    "/milvus.proto.rootcoord.RootCoord/CheckHealth",
];
/// How long a call at the closed gate waits for this node to catch up with the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Changes when an import begins or ends. `since_ms` reveals an import that a Raft snapshot skipped over entirely.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportStage {
    /// Also true after an export.
    pub is_importing: bool,
    since_ms: u64,
}

/// This node's cached view of the import state.
pub struct ImportGate {
    raft: Arc<dyn RaftNode>,
    /// A copy of `ImportStage::is_importing` that needs no lock.
    is_closed: AtomicBool,
    /// Whether the etcd API goes to Milvus' etcd, so that its calls may pass.
    is_forwarding: AtomicBool,
    stage: watch::Sender<ImportStage>,
}

impl ImportGate {
    pub(super) fn new(raft: Arc<dyn RaftNode>) -> Arc<Self> {
        let gate =
            ImportGate { raft, is_closed: false.into(), is_forwarding: false.into(), stage: watch::Sender::default() };
        gate.refresh();
        Arc::new(gate)
    }

    pub fn stage(&self) -> watch::Receiver<ImportStage> {
        self.stage.subscribe()
    }

    /// Keeps the gate in sync with the state machine. Never returns.
    pub async fn watch_state(self: Arc<Self>) {
        let mut changes = self.raft.changes();
        loop {
            self.refresh();
            // The start and the end of an import both emit a reset.
            while !matches!(changes.next().await, StateChange::Reset) {}
        }
    }

    fn refresh(&self) {
        // A node that cannot read its tables stops.
        let Ok(import) = self.import() else { return };
        let current =
            ImportStage { is_importing: import.blocks_serving(), since_ms: import.began_ms.max(import.ended_ms) };
        self.is_forwarding.store(import.is_forwarding(), Ordering::Release);
        self.is_closed.store(current.is_importing, Ordering::Release);
        self.stage.send_if_modified(|stage| std::mem::replace(stage, current) != current);
    }

    fn import(&self) -> io::Result<Import> {
        migration::current(self.raft.view()?.as_ref())
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire) || !self.raft.has_served_version()
    }

    pub(super) fn is_forwarding(&self) -> bool {
        self.is_forwarding.load(Ordering::Acquire)
    }

    /// Returns `None` if the gate has opened. Catches up first: once a caller has seen that, every node must serve.
    pub(super) async fn rejection(&self) -> Option<Rejection> {
        // Without a leader, this node's own state decides.
        let _ = self.raft.read_barrier(Instant::now() + CATCH_UP_TIMEOUT).await;
        if !self.raft.has_served_version() {
            return Some(Rejection::NotReady { detail: NO_SERVED_VERSION.to_owned() });
        }
        match self.import() {
            Ok(import) => import.blocks_serving().then(|| import.not_ready()),
            Err(error) => Some(Rejection::Internal { detail: format!("cannot read the tables: {error}") }),
        }
    }
}
