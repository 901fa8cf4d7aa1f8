//! The scheduler loop: reads new tasks from the state machine, and drives those that get a permit from the queue.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::raft_node::ChangeFeed;
use roost_state_machine::state::Event;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::drive::drive;
use super::is_task_event;
use super::queue::{Outcome, TaskQueue, Ticket};
use crate::context::TermContext;
use crate::limits;

/// Maximum number of new tasks read per step.
const PAGE_SIZE: usize = 4096;
/// The delay between steps is this multiple of the last step's duration, up to [`DELAY_MAX`].
const DELAY_FACTOR: u32 = 10;
const DELAY_MAX: Duration = Duration::from_millis(200);
/// Events within this window are handled together, because a flush writes many segments.
const DEBOUNCE: Duration = Duration::from_millis(5);

/// Schedules the tasks of one Raft term; dropping it aborts the running attempts. Each task is read from the state
/// machine only once: a task ends only while it is being driven, so the queue cannot go stale.
#[derive(Default)]
struct Scheduler {
    queue: TaskQueue,
    running: JoinSet<(Ticket, Outcome)>,
    /// The id of the newest task in the queue.
    last_read: i64,
    /// The (collection id, snapshot id) of the snapshots whose flushes held tasks back in the last step.
    flushing: BTreeSet<(i64, i64)>,
}

pub(super) async fn run(ctx: &Arc<TermContext>) {
    let mut changes = ctx.leader.changes();
    let mut scheduler = Scheduler::default();
    loop {
        let started = Instant::now();
        let has_more = match scheduler.step(ctx) {
            Ok(has_more) => has_more,
            Err(error) => {
                tracing::error!(%error, "could not read the task queue");
                tokio::time::sleep(limits::TASK_RETRY_DELAY).await;
                true
            }
        };
        let next_step = Instant::now() + started.elapsed().saturating_mul(DELAY_FACTOR).min(DELAY_MAX);
        if !has_more {
            scheduler.wait(&mut changes).await;
        }
        tokio::time::sleep_until(next_step.max(Instant::now() + DEBOUNCE)).await;
        while changes.try_next().is_some() {}
        while let Some(result) = scheduler.running.try_join_next() {
            scheduler.on_finished(result);
        }
    }
}

impl Scheduler {
    /// Reads new tasks, and starts as many as get a permit. Returns true if more tasks remain to be read.
    fn step(&mut self, ctx: &Arc<TermContext>) -> io::Result<bool> {
        let view = ctx.leader.view()?;
        let tasks = view.tasks();
        let page = tasks.tasks(self.last_read, PAGE_SIZE)?;
        for task in &page {
            self.queue.add(Ticket::new(task));
            self.last_read = task.id;
        }
        let flushing = BTreeSet::from_iter(SnapshotView::new(view.as_ref()).flushing(None)?);
        for (collection_id, _) in self.flushing.difference(&flushing) {
            self.queue.unblock(*collection_id);
        }
        self.flushing = flushing;
        let now = Instant::now();
        while let Some(ticket) = self.queue.next(now) {
            // A task may have to wait for another. Check here, not in the spawned future: otherwise the other task
            // could finish before this one is parked, and the wake-up would be lost.
            let is_blocked =
                tasks.task(ticket.id).and_then(|task| task.map_or(Ok(false), |task| tasks.is_waiting(&task)));
            if is_blocked.inspect_err(|_| self.queue.finish(ticket, Outcome::Requeue, now))? {
                self.queue.block(ticket);
                continue;
            }
            let ctx = ctx.clone();
            self.running.spawn(async move { (ticket, drive(&ctx, ticket).await) });
        }
        Ok(page.len() == PAGE_SIZE)
    }

    /// Waits until another task may start.
    async fn wait(&mut self, changes: &mut ChangeFeed) {
        let next_retry = self.queue.next_retry();
        let is_relevant =
            |event: &Event| is_task_event(event) || matches!(event, Event::CollectionSnapshotsChanged { .. });
        tokio::select! {
            () = async { while !changes.next().await.may_include(is_relevant) {} } => {}
            Some(result) = self.running.join_next() => self.on_finished(result),
            () = tokio::time::sleep_until(next_retry.unwrap_or_else(Instant::now)), if next_retry.is_some() => {}
        }
    }

    fn on_finished(&mut self, result: Result<(Ticket, Outcome), JoinError>) {
        match result {
            Ok((ticket, result)) => self.queue.finish(ticket, result, Instant::now()),
            // The error does not say which task panicked, so restart all tasks.
            Err(error) => {
                tracing::error!(%error, "data node task panicked");
                *self = Scheduler::default();
            }
        }
    }
}
