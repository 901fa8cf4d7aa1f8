//! The leader's task: loads pending broadcasts in the order of the log, and executes each one when it has its turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::cluster::replica::Change;
use roost_core::config::LiveConfig;
use roost_core::nodes::streaming::Nodes;
use roost_core::pb::store::BroadcastState;
use roost_core::process::backoff::Backoff;
use roost_core::state::Event;
use roost_core::state::limits::MAX_NAMED_BROADCASTS;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use super::drive::{Shared, drive};
use super::metrics::BroadcastMetrics;
use super::notices::{self, NoticeRound};
use super::producers::Producers;
use super::progress::BroadcastProgress;
use super::resource_locks::ResourceLocks;
use crate::limits;

/// Pending broadcasts that the leader holds in memory, the earliest ones: some 500 bytes each, without their messages.
/// Notices do not count, so that they never hold up other broadcasts.
const BROADCASTS_IN_MEMORY: usize = 8192;
/// Broadcasts that open streams and append at the same time. Those that wait for a node's acknowledgement do not count.
const BROADCASTS_AT_ONCE: usize = 64;

/// Executes all broadcasts while this node leads.
pub struct Broadcaster {
    pub board: Arc<BroadcastProgress>,
    pub metrics: Arc<BroadcastMetrics>,
    pub config: LiveConfig,
    /// Connections to streaming nodes.
    pub nodes: Arc<Nodes>,
}

#[tonic::async_trait]
impl LeaderTask for Broadcaster {
    fn name(&self) -> &'static str {
        "broadcaster"
    }

    async fn run(&self, leader: &Leader) {
        // Subscribe before the tables are read, so that no change is missed.
        let mut changes = leader.changes();
        let mut state = LeaderState::new(self, leader);
        loop {
            if let Err(error) = state.load_pending() {
                tracing::error!(%error, "could not read the pending broadcasts");
                tokio::time::sleep(limits::BROADCAST_RETRY_MAX).await;
                continue;
            }
            state.start();
            tokio::select! {
                change = changes.next() => match change {
                    Change::Events(events) => state.handle_events(&events),
                    Change::Reset => state.reload(),
                },
                Some(ended) = state.running.join_next() => match ended {
                    Ok(Ended::Broadcast(id)) => state.ended(id),
                    Ok(Ended::Notices(round)) => state.notices_ended(round),
                    // The broadcast's turn is lost. The restarted task reads everything again.
                    Err(error) => {
                        tracing::error!(%error, "broadcast task panicked");
                        return;
                    }
                },
            }
        }
    }
}

/// Work that is done.
enum Ended {
    Broadcast(i64),
    /// With the first of the queued notices.
    Notices(NoticeRound),
}

/// The state of one leader term. Dropping it stops every broadcast in progress.
struct LeaderState<'t> {
    task: &'t Broadcaster,
    shared: Arc<Shared>,
    /// The earliest pending broadcasts, as many as fit.
    turns: ResourceLocks,
    /// The latest id that was loaded.
    last: Option<i64>,
    /// Whether there may be more pending broadcasts than those loaded.
    more: bool,
    /// Broadcasts that were not started and may no longer be pending.
    doubtful: BTreeSet<i64>,
    /// Wakes the broadcasts that are being executed.
    driven: BTreeMap<i64, Arc<Notify>>,
    /// The ids of all pending notices in order, with those that are being sent.
    notices: VecDeque<i64>,
    /// The pauses between failed rounds of notices; `None` while a round has them.
    notice_backoff: Option<Backoff>,
    wake_notices: Arc<Notify>,
    running: JoinSet<Ended>,
}

impl<'t> LeaderState<'t> {
    fn new(task: &'t Broadcaster, leader: &Leader) -> Self {
        let producers = Producers::with_own_connections(leader.clone(), task.nodes.clone());
        let shared = Arc::new(Shared {
            leader: leader.clone(),
            producers,
            board: task.board.clone(),
            metrics: task.metrics.clone(),
            config: task.config.clone(),
            rounds: Semaphore::new(BROADCASTS_AT_ONCE),
            bytes: Semaphore::new(limits::BROADCAST_COPY_BYTES_AT_ONCE),
        });
        LeaderState {
            task,
            shared,
            turns: ResourceLocks::default(),
            last: None,
            more: true,
            doubtful: BTreeSet::new(),
            driven: BTreeMap::new(),
            notices: VecDeque::new(),
            notice_backoff: Some(Backoff::new(limits::BROADCAST_RETRY_MIN, limits::BROADCAST_RETRY_MAX)),
            wake_notices: Arc::default(),
            running: JoinSet::new(),
        }
    }

    /// Updates the memory from the replicated state.
    fn load_pending(&mut self) -> io::Result<()> {
        if !self.more && self.doubtful.is_empty() {
            return Ok(());
        }
        let view = self.shared.leader.view()?;
        let broadcasts = view.broadcasts();
        while let Some(id) = self.doubtful.pop_first() {
            let pending = broadcasts.task(id)?.is_some_and(|row| row.is_pending());
            // A running broadcast may have an append in flight, so it keeps its turn until that ends.
            if !pending && !self.driven.contains_key(&id) {
                self.turns.remove(id);
            }
        }
        while self.more && self.turns.len() < BROADCASTS_IN_MEMORY {
            let room = BROADCASTS_IN_MEMORY - self.turns.len();
            let ids = broadcasts.ids(BroadcastState::Pending, self.last, room)?;
            self.more = ids.len() == room;
            for id in ids {
                match broadcasts.task(id)? {
                    Some(row) if row.is_notice => self.notices.push_back(id),
                    Some(row) => self.turns.insert(&row),
                    None => {}
                }
                self.last = Some(id);
            }
        }
        Ok(())
    }

    fn start(&mut self) {
        for id in self.turns.take_ready() {
            let shared = self.shared.clone();
            let wake = self.driven.entry(id).or_default().clone();
            self.running.spawn(async move {
                drive(shared, id, wake).await;
                Ended::Broadcast(id)
            });
        }
        self.start_notices();
        self.task.metrics.waiting(self.turns.len().saturating_sub(self.driven.len()) + self.notices.len());
        self.task.board.set_queued_notices(self.notices.len());
    }

    fn start_notices(&mut self) {
        let Some(backoff) = self.notice_backoff.take_if(|_| !self.notices.is_empty()) else { return };
        let ids: Vec<i64> = self.notices.iter().take(MAX_NAMED_BROADCASTS).copied().collect();
        let shared = self.shared.clone();
        let wake = self.wake_notices.clone();
        self.running.spawn(async move { Ended::Notices(notices::deliver(&shared, &ids, backoff, &wake).await) });
    }

    fn notices_ended(&mut self, round: NoticeRound) {
        self.notices.drain(..round.count);
        round.left.into_iter().rev().for_each(|id| self.notices.push_front(id));
        self.notice_backoff = Some(round.backoff);
    }

    fn ended(&mut self, id: i64) {
        self.driven.remove(&id);
        self.turns.remove(id);
        self.task.board.ended(id);
    }

    fn handle_events(&mut self, events: &[Event]) {
        let mut reassigned = false;
        for event in events {
            match event {
                Event::BroadcastChanged { id } if self.turns.contains(*id) => match self.driven.get(id) {
                    Some(wake) => wake.notify_one(),
                    None => _ = self.doubtful.insert(*id),
                },
                Event::BroadcastChanged { .. } => self.more = true,
                Event::AssignmentsChanged { .. } => reassigned = true,
                _ => {}
            }
        }
        if reassigned {
            self.reassigned();
        }
    }

    fn reassigned(&self) {
        self.shared.producers.recheck();
        self.driven.values().chain([&self.wake_notices]).for_each(|wake| wake.notify_one());
    }

    /// Reloads everything after missed changes.
    fn reload(&mut self) {
        self.more = true;
        self.doubtful = self.turns.ids();
        self.reassigned();
    }
}

impl Drop for LeaderState<'_> {
    fn drop(&mut self) {
        self.task.board.clear();
        self.task.metrics.waiting(0);
    }
}
