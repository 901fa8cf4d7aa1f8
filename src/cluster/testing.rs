//! An in-memory Raft node for unit tests. The test controls whether it is the leader.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_raft::apply::AppliedEvents;
use roost_raft::kv::{MemTables, Txn};
use roost_raft::machine::{ApplyContext, Machine, RowSweeper};
use roost_raft::system::{self, SystemCommand};
use roost_raft::types::Leadership;
use roost_state_machine::state::keyspace::HistorySweeper;
use roost_state_machine::state::{Event, Roost, View};
use tokio::sync::{broadcast, watch};

use crate::call::Call;
use crate::leader::Leader;
use crate::leader::clock::{GuardedClock, SystemClock};
use crate::proposer::Proposer;
use crate::raft_node::{AppliedCommand, ChangeFeed, ClusterMember, Proposal, RaftNode, RaftNodeError};

/// Number of event batches by which a subscriber may lag. It is small, so that tests can exceed it.
const EVENTS_MAX: usize = 64;

/// Applies proposals to in-memory tables, which several nodes may share.
pub struct SoloRaftNode {
    pub id: u64,
    tables: Arc<Mutex<SharedTables>>,
    leadership: watch::Sender<Leadership>,
    /// While set, proposals are executed but reported as unknown.
    pub lose_replies: AtomicBool,
    /// While set, proposals never complete.
    pub stall: AtomicBool,
    /// While set, proposals are rejected as by a cluster with an outdated member.
    pub outdated: AtomicBool,
    /// Number of proposals that were rejected because of `outdated`.
    pub rejected_count: AtomicU64,
    /// The apply version (feature version) of the oldest member. Commands that need a newer one are rejected.
    pub apply_version_max: AtomicU32,
    /// Whether the apply version is one that Roost serves at.
    pub has_served_version: watch::Sender<bool>,
    /// While set, this node has been deposed without knowing it. The value counts the leadership checks that failed.
    pub deposed: Mutex<Option<u64>>,
    /// Simulates a member that has raised NOSPACE.
    pub disk_full: AtomicBool,
    pub alarms: Mutex<Vec<roost_raft::system::Alarm>>,
    pub members: Mutex<Vec<ClusterMember>>,
    pub cluster: Mutex<String>,
}

pub struct SharedTables {
    /// Copied on write, so that views can share the rows.
    rows: Arc<MemTables>,
    index: u64,
    /// The current leader's term. Proposals and checks of a deposed node fail even before it notices.
    term: u64,
    events: broadcast::Sender<Arc<AppliedEvents<Event>>>,
    all_events: broadcast::Sender<Arc<AppliedEvents<Event>>>,
}

impl Default for SharedTables {
    fn default() -> Self {
        let events = broadcast::Sender::new(EVENTS_MAX);
        let all_events = broadcast::Sender::new(EVENTS_MAX);
        SharedTables { rows: Arc::default(), index: 0, term: 0, events, all_events }
    }
}

impl SharedTables {
    fn publish(&self, events: Vec<Event>) {
        let common = !events.is_empty() && events.iter().all(Event::is_non_session_key_change);
        let batch = Arc::new(AppliedEvents { index: self.index, events });
        let _ = self.all_events.send(batch.clone());
        if !common {
            let _ = self.events.send(batch);
        }
    }
}

impl SoloRaftNode {
    pub fn new() -> Arc<Self> {
        Self::with_tables(1, Arc::default())
    }

    pub fn with_tables(id: u64, tables: Arc<Mutex<SharedTables>>) -> Arc<Self> {
        Arc::new(SoloRaftNode {
            id,
            tables,
            leadership: watch::Sender::new(Leadership::default()),
            lose_replies: AtomicBool::new(false),
            stall: AtomicBool::new(false),
            outdated: AtomicBool::new(false),
            rejected_count: AtomicU64::new(0),
            apply_version_max: AtomicU32::new(Roost::APPLY_VERSION),
            has_served_version: watch::Sender::new(true),
            deposed: Mutex::default(),
            disk_full: AtomicBool::new(false),
            alarms: Mutex::default(),
            members: Mutex::default(),
            cluster: Mutex::new("solo".into()),
        })
    }

    pub fn lead(&self, term: u64) {
        self.tables.lock().term = term;
        self.leadership.send_replace(Leadership { term, leader: Some(self.id), is_self: true });
    }

    /// Becomes the leader with a verified clock, and returns the handle for that term's tasks.
    pub fn leader(self: &Arc<Self>, term: u64) -> Leader {
        let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
        clock.mark_verified(term);
        self.lead(term);
        Leader::new(Proposer::new(self.clone(), clock), term)
    }

    pub fn follow(&self, term: u64, leader: Option<u64>) {
        self.leadership.send_replace(Leadership { term, leader, is_self: false });
    }

    /// Writes rows directly, standing in for another part of the state machine.
    pub fn write(&self, change: impl FnOnce(&mut Txn<'_>) -> Vec<Event>) {
        let mut tables = self.tables.lock();
        tables.index += 1;
        let (events, rows) = {
            let mut txn = Txn::new(tables.rows.as_ref());
            (change(&mut txn), txn.into_rows())
        };
        Arc::make_mut(&mut tables.rows).commit(rows);
        tables.publish(events);
    }

    /// Records the version in the tables. Proposals are still applied with the newest version.
    pub fn raise_apply_version(&self, version: u32) {
        self.write(|txn| {
            system::apply(&SystemCommand::RaiseApplyVersion { version }, txn).unwrap();
            Vec::new()
        });
    }

    /// Publishes the event for an installed snapshot, which replaces all rows.
    pub fn notify_snapshot_installed(&self) {
        self.tables.lock().publish(Vec::new());
    }

    fn leader_term(&self) -> Option<u64> {
        let seen = *self.leadership.borrow();
        (seen.is_self && self.tables.lock().term == seen.term).then_some(seen.term)
    }
}

#[tonic::async_trait]
impl RaftNode for SoloRaftNode {
    fn node_id(&self) -> u64 {
        self.id
    }

    async fn propose(&self, proposal: Proposal) -> Result<AppliedCommand, RaftNodeError> {
        while self.stall.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let apply_version = self.apply_version_max.load(Ordering::Relaxed);
        if self.outdated.load(Ordering::Relaxed) || proposal.min_apply_version > apply_version {
            self.rejected_count.fetch_add(1, Ordering::Relaxed);
            return Err(RaftNodeError::Unsupported("a member is too old".into()));
        }
        let term = self.leader_term().ok_or(RaftNodeError::NotLeader)?;
        if proposal.term.is_some_and(|named| named != term) {
            return Err(RaftNodeError::NotLeader);
        }
        let mut tables = self.tables.lock();
        tables.index += 1;
        let context = ApplyContext { index: tables.index, term, leader: self.id, apply_version };
        let mut events = Vec::new();
        let (reply, rows) = {
            let mut txn = Txn::new(tables.rows.as_ref());
            let reply = Roost.apply(&context, &proposal.command, &mut txn, &mut events).unwrap();
            assert!(!txn.is_suspect(), "{:?}", roost_state_machine::state::engine::invariant::alarms(&txn));
            (reply, txn.into_rows())
        };
        Arc::make_mut(&mut tables.rows).commit(rows);
        if !events.is_empty() {
            tables.publish(events);
        }
        if self.lose_replies.load(Ordering::Relaxed) {
            return Err(RaftNodeError::Unknown("the test lost the answer".into()));
        }
        Ok(AppliedCommand { index: context.index, term, reply })
    }

    async fn wait_compacted(&self, _index: u64) {
        let apply_version = self.apply_version_max.load(Ordering::Relaxed);
        let mut tables = self.tables.lock();
        let mut sweeper = HistorySweeper::default();
        while let Some(batch) = sweeper.step(tables.rows.as_ref(), apply_version).unwrap() {
            Arc::make_mut(&mut tables.rows).write(&batch);
        }
    }

    fn has_served_version(&self) -> bool {
        *self.has_served_version.borrow()
    }

    async fn wait_for_served_version(&self) {
        self.has_served_version.subscribe().wait_for(|has_it| *has_it).await.unwrap();
    }

    async fn read_barrier(&self, _deadline: Instant) -> Result<u64, RaftNodeError> {
        if self.leadership.borrow().leader.is_none() {
            return Err(RaftNodeError::NoQuorum("no leader".into()));
        }
        Ok(self.tables.lock().index)
    }

    fn view(&self) -> io::Result<View<'_>> {
        Ok(View::pinned(self.tables.lock().rows.clone()))
    }

    fn changes(&self) -> ChangeFeed {
        ChangeFeed::new(self.tables.lock().events.subscribe())
    }

    fn all_changes(&self) -> ChangeFeed {
        ChangeFeed::new(self.tables.lock().all_events.subscribe())
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    async fn confirm_leader(&self, term: u64) -> Result<(), RaftNodeError> {
        tokio::task::yield_now().await;
        if let Some(failed) = self.deposed.lock().as_mut() {
            *failed += 1;
            return Err(RaftNodeError::NotLeader);
        }
        if self.leader_term() == Some(term) { Ok(()) } else { Err(RaftNodeError::NotLeader) }
    }

    fn members(&self) -> Vec<ClusterMember> {
        self.members.lock().clone()
    }

    fn alarms(&self) -> Vec<roost_raft::system::Alarm> {
        self.alarms.lock().clone()
    }

    fn is_disk_full(&self) -> bool {
        self.disk_full.load(Ordering::Relaxed)
    }

    fn cluster_id(&self) -> String {
        self.cluster.lock().clone()
    }

    async fn transfer_leadership(&self) {}

    async fn wait_failed(&self) -> String {
        std::future::pending().await
    }

    async fn close(&self) {}
}

/// A call without a request id.
pub fn call() -> Call {
    let deadline = Instant::now() + Duration::from_secs(20);
    Call { request: None, principal: String::new(), source: "test".into(), deadline }
}

/// Waits until the condition holds, and returns false if it does not within a minute.
pub async fn eventually(mut condition: impl AsyncFnMut() -> bool) -> bool {
    let waiting = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), waiting).await.is_ok()
}

/// Waits until the condition holds, and fails with `what` if it does not.
pub async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    assert!(eventually(async || condition()).await, "timed out: {what}");
}
