//! The leader task that loads pending broadcasts in Raft log order and executes each once it holds its resource locks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::leader::{Leader, LeaderTask};
use roost_cluster::raft_node::StateChange;
use roost_config::LiveConfig;
use roost_milvus::nodes::streaming::StreamingNodeClients;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::store::BroadcastState;
use roost_state_machine::state::Event;
use roost_state_machine::state::engine::limits::MAX_BROADCAST_BATCH;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::drive::{BroadcastContext, PartitionGate, drive};
use super::metrics::BroadcastMetrics;
use super::notice_limiter::NoticeLimiter;
use super::notices::{self, NoticeBatchResult};
use super::producer_pool::ProducerPool;
use super::progress::BroadcastProgress;
use super::resource_locks::ResourceLocks;
use crate::limits;

/// The leader loads at most this many of the earliest pending broadcasts, at about 500 bytes each without their
/// messages. Notices (broadcasts to the control channel only) do not count, so they never block other broadcasts.
const LOADED_BROADCASTS_MAX: usize = 8192;
/// Limits the broadcasts that connect and append concurrently. Broadcasts that only await an ack do not count.
const BROADCAST_CONCURRENCY: usize = 64;

pub struct Broadcaster {
    pub progress: Arc<BroadcastProgress>,
    pub metrics: Arc<BroadcastMetrics>,
    pub config: LiveConfig,
    pub nodes: Arc<StreamingNodeClients>,
    pub partition_gate: Option<Arc<PartitionGate>>,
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
            state.start_ready();
            let notice_delay = state.start_notices();
            tokio::select! {
                () = tokio::time::sleep(notice_delay.unwrap_or_default()), if notice_delay.is_some() => {}
                change = changes.next() => match change {
                    StateChange::Events(events) => state.handle_events(&events),
                    StateChange::Reset => state.reload(),
                },
                Some(result) = state.running.join_next() => match result {
                    Ok(Completion::Broadcast(id)) => state.finish_broadcast(id),
                    Ok(Completion::Notices(batch)) => state.finish_notices(batch),
                    // The broadcast would never release its locks. Return, so that this task restarts and reloads.
                    Err(error) => {
                        tracing::error!(%error, "broadcast task panicked");
                        return;
                    }
                },
            }
        }
    }
}

enum Completion {
    Broadcast(i64),
    /// An attempt to send the batch at the front of the notice queue.
    Notices(NoticeBatchResult),
}

/// The state of one leader term. Dropping it stops every broadcast in progress.
struct LeaderState<'t> {
    broadcaster: &'t Broadcaster,
    ctx: Arc<BroadcastContext>,
    /// The lock queues of the loaded broadcasts.
    locks: ResourceLocks,
    /// The latest id that was loaded.
    last_id: Option<i64>,
    /// Whether there may be more pending broadcasts than those loaded.
    has_more: bool,
    /// Broadcasts that were not started and may no longer be pending.
    to_recheck: BTreeSet<i64>,
    /// Wakes the broadcasts that are being executed.
    wakers: BTreeMap<i64, Arc<Notify>>,
    /// The ids of all pending notices in order, including the batch in flight.
    notices: VecDeque<i64>,
    /// The backoff between failed notice batches; `None` while a batch is in flight.
    notice_backoff: Option<Backoff>,
    notice_limiter: NoticeLimiter,
    wake_notices: Arc<Notify>,
    running: JoinSet<Completion>,
}

impl<'t> LeaderState<'t> {
    fn new(broadcaster: &'t Broadcaster, leader: &Leader) -> Self {
        let producers = ProducerPool::with_dedicated_connections(leader.clone(), broadcaster.nodes.clone());
        let ctx = Arc::new(BroadcastContext {
            leader: leader.clone(),
            producers,
            progress: broadcaster.progress.clone(),
            metrics: broadcaster.metrics.clone(),
            config: broadcaster.config.clone(),
            partition_gate: broadcaster.partition_gate.clone(),
            attempt_permits: Semaphore::new(BROADCAST_CONCURRENCY),
            byte_permits: Semaphore::new(limits::IN_FLIGHT_BYTES_MAX),
        });
        LeaderState {
            broadcaster,
            ctx,
            locks: ResourceLocks::default(),
            last_id: None,
            has_more: true,
            to_recheck: BTreeSet::new(),
            wakers: BTreeMap::new(),
            notices: VecDeque::new(),
            notice_backoff: Some(Backoff::new(limits::BROADCAST_RETRY_MIN, limits::BROADCAST_RETRY_MAX)),
            notice_limiter: NoticeLimiter::default(),
            wake_notices: Arc::default(),
            running: JoinSet::new(),
        }
    }

    /// Syncs the in-memory queues with the replicated state.
    fn load_pending(&mut self) -> io::Result<()> {
        if !self.has_more && self.to_recheck.is_empty() {
            return Ok(());
        }
        let view = self.ctx.leader.view()?;
        let broadcasts = view.broadcasts();
        while let Some(id) = self.to_recheck.pop_first() {
            let pending = broadcasts.task(id)?.is_some_and(|row| row.is_pending());
            // A running broadcast may have an append in flight, so it keeps its locks until it returns.
            if !pending && !self.wakers.contains_key(&id) {
                self.locks.remove(id);
            }
        }
        while self.has_more && self.locks.len() < LOADED_BROADCASTS_MAX {
            let capacity = LOADED_BROADCASTS_MAX - self.locks.len();
            let ids = broadcasts.ids(BroadcastState::Pending, self.last_id, capacity)?;
            self.has_more = ids.len() == capacity;
            for id in ids {
                match broadcasts.task(id)? {
                    Some(row) if row.is_notice => self.notices.push_back(id),
                    Some(row) => self.locks.insert(&row),
                    None => {}
                }
                self.last_id = Some(id);
            }
        }
        Ok(())
    }

    fn start_ready(&mut self) {
        for id in self.locks.take_ready() {
            let ctx = self.ctx.clone();
            let wake = self.wakers.entry(id).or_default().clone();
            self.running.spawn(async move {
                drive(ctx, id, wake).await;
                Completion::Broadcast(id)
            });
        }
        self.broadcaster.metrics.set_waiting(self.locks.len().saturating_sub(self.wakers.len()) + self.notices.len());
        self.broadcaster.progress.set_queued_notices(self.notices.len());
    }

    /// Returns when to try again if the notices are held back.
    fn start_notices(&mut self) -> Option<Duration> {
        let delay = self.notice_limiter.delay(Instant::now(), self.notices.len());
        let is_due = delay.is_none() && !self.notices.is_empty();
        let Some(backoff) = self.notice_backoff.take_if(|_| is_due) else { return delay };
        let ids: Vec<i64> = self.notices.iter().take(MAX_BROADCAST_BATCH).copied().collect();
        let ctx = self.ctx.clone();
        let wake = self.wake_notices.clone();
        self.running.spawn(async move { Completion::Notices(notices::deliver(&ctx, &ids, backoff, &wake).await) });
        None
    }

    fn finish_notices(&mut self, batch: NoticeBatchResult) {
        if batch.remaining.len() < batch.count {
            self.notice_limiter.record_batch(Instant::now());
        }
        self.notices.drain(..batch.count);
        for id in batch.remaining.into_iter().rev() {
            self.notices.push_front(id);
        }
        self.notice_backoff = Some(batch.backoff);
    }

    fn finish_broadcast(&mut self, id: i64) {
        self.wakers.remove(&id);
        self.locks.remove(id);
        self.broadcaster.progress.mark_finished(id);
    }

    fn handle_events(&mut self, events: &[Event]) {
        let mut reassigned = false;
        for event in events {
            match event {
                Event::BroadcastChanged { id } if self.locks.contains(*id) => match self.wakers.get(id) {
                    Some(wake) => wake.notify_one(),
                    None => _ = self.to_recheck.insert(*id),
                },
                Event::BroadcastChanged { .. } => self.has_more = true,
                Event::AssignmentsChanged { .. } => reassigned = true,
                _ => {}
            }
        }
        if reassigned {
            self.on_reassignment();
        }
    }

    fn on_reassignment(&self) {
        self.ctx.producers.close_stale();
        for wake in self.wakers.values().chain([&self.wake_notices]) {
            wake.notify_one();
        }
    }

    /// Reloads everything after missed changes.
    fn reload(&mut self) {
        self.has_more = true;
        self.to_recheck = self.locks.ids();
        self.on_reassignment();
    }
}

impl Drop for LeaderState<'_> {
    fn drop(&mut self) {
        self.broadcaster.progress.clear();
        self.broadcaster.metrics.set_waiting(0);
    }
}
