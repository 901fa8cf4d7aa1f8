//! What one node knows of a move: the replicated row, its connection to the old etcd, and the leases it has renewed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_cluster::raft_node::{RaftNode, RaftNodeError};
use roost_state_machine::pb::migration::{LiveMove, MoveStage};
use roost_state_machine::state::cluster::migration::{self, live};
use roost_state_machine::state::cluster::worker;
use roost_state_machine::state::{Event, keyspace};
use tokio::sync::watch;

use crate::old_etcd::OldEtcdClient;

/// How long held calls wait after the cut for the leader's sessions. A node that finds no coordinator backs off.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
const PUBLISH_POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Clone, Default)]
pub(crate) struct MoveView {
    pub row: Arc<LiveMove>,
    /// `None` unless the move is open.
    pub etcd: Option<Arc<OldEtcdClient>>,
}

pub(crate) struct NodeState {
    pub raft: Arc<dyn RaftNode>,
    /// Milvus' etcd.rootPath.
    pub root_path: String,
    /// Whether the view has an etcd. Every call of a client reads this.
    is_forwarding: AtomicBool,
    is_aborted: AtomicBool,
    view: watch::Sender<MoveView>,
    renewals: Mutex<Renewals>,
}

struct Renewals {
    since: Instant,
    /// When each lease expires.
    leases: BTreeMap<i64, Instant>,
}

impl NodeState {
    pub fn new(raft: Arc<dyn RaftNode>, root_path: String) -> Arc<Self> {
        let state = NodeState {
            raft,
            root_path,
            is_forwarding: AtomicBool::new(false),
            is_aborted: AtomicBool::new(false),
            view: watch::Sender::default(),
            renewals: Mutex::new(Renewals { since: Instant::now(), leases: BTreeMap::new() }),
        };
        // A node that cannot read its tables stops.
        state.set(state.read().unwrap_or_default());
        Arc::new(state)
    }

    pub fn is_forwarding(&self) -> bool {
        self.is_forwarding.load(Ordering::Acquire)
    }

    /// Whether the last import was a move that was given up.
    pub fn is_aborted(&self) -> bool {
        self.is_aborted.load(Ordering::Acquire)
    }

    /// The view may lag behind the tables.
    pub fn subscribe(&self) -> watch::Receiver<MoveView> {
        self.view.subscribe()
    }

    pub fn read(&self) -> io::Result<LiveMove> {
        live::current(self.raft.view()?.as_ref())
    }

    /// Returns the row as it was at some moment after this call began, on any node.
    pub async fn read_current(&self, deadline: Instant) -> Result<LiveMove, RaftNodeError> {
        self.raft.read_barrier(deadline).await?;
        self.read().map_err(|error| RaftNodeError::Stopped(error.to_string()))
    }

    /// Keeps the view in sync with the tables. Never returns.
    pub async fn follow(&self) {
        let mut changes = self.raft.changes();
        loop {
            if let Ok(row) = self.read() {
                if row.stage() == MoveStage::Done && self.is_forwarding() {
                    let _ = tokio::time::timeout(PUBLISH_TIMEOUT, self.wait_until_published()).await;
                }
                self.set(row);
            }
            while !changes.next().await.may_include(|event| matches!(event, Event::MoveChanged)) {}
        }
    }

    async fn wait_until_published(&self) {
        let key = format!("{}mixcoord", worker::session_prefix(&self.root_path));
        let is_published = || keyspace::has_prefix(self.raft.view()?.as_ref(), key.as_bytes());
        while is_published().is_ok_and(|is_published| !is_published) {
            tokio::time::sleep(PUBLISH_POLL_INTERVAL).await;
        }
    }

    fn set(&self, row: LiveMove) {
        let known = self.view.borrow().etcd.clone();
        if known.is_none() {
            *self.renewals.lock() = Renewals { since: Instant::now(), leases: BTreeMap::new() };
        }
        let etcd = row.etcd.clone().map(|settings| {
            known.filter(|known| known.settings == settings).unwrap_or_else(|| OldEtcdClient::new(settings))
        });
        let import = self.raft.view().and_then(|view| migration::current(view.as_ref()));
        self.is_aborted.store(import.is_ok_and(|import| import.is_aborted_move()), Ordering::Release);
        self.is_forwarding.store(etcd.is_some(), Ordering::Release);
        self.view.send_replace(MoveView { row: Arc::new(row), etcd });
    }

    pub fn record_renewal(&self, lease: i64, ttl_s: i64) {
        let now = Instant::now();
        let until = now.checked_add(Duration::from_secs(ttl_s.max(0).unsigned_abs()));
        let leases = &mut self.renewals.lock().leases;
        if leases.insert(lease, until.unwrap_or(now)).is_none() {
            leases.retain(|_, until| *until > now);
        }
    }

    /// Returns the leases that were renewed through this node and have not expired, and for how long it has watched.
    pub fn renewed_leases(&self) -> (Vec<i64>, Duration) {
        let now = Instant::now();
        let Renewals { since, leases } = &*self.renewals.lock();
        (leases.iter().filter(|(_, until)| **until > now).map(|(lease, _)| *lease).collect(), since.elapsed())
    }
}
