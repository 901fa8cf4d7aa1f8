//! Reads new tasks from the state, and drives those that the queue gives a place.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_core::cluster::replica::ChangeFeed;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use super::changed;
use super::drive::drive;
use super::queue::{Ended, Queue, Ticket};
use crate::limits;
use crate::shared::Shared;

/// New tasks that are read at once.
const PAGE: usize = 4096;
/// The next step waits for this multiple of the time that the last one took, up to the maximum.
const REST_FACTOR: u32 = 10;
const REST_MAX: Duration = Duration::from_millis(200);
/// Events within this time are handled together: a flush writes many segments.
const GATHER: Duration = Duration::from_millis(5);

/// The tasks of one term. Dropping it aborts the running ones. A task ends only during its own turn, so each is read
/// once.
#[derive(Default)]
struct Schedule {
    queue: Queue,
    running: JoinSet<(Ticket, Ended)>,
    /// The id of the newest task in the queue.
    last_read: i64,
}

/// Runs until it is cancelled.
pub(super) async fn run(shared: &Arc<Shared>) {
    let mut changes = shared.leader.changes();
    let mut schedule = Schedule::default();
    loop {
        let started = Instant::now();
        let has_more = match schedule.step(shared) {
            Ok(has_more) => has_more,
            Err(error) => {
                tracing::error!(%error, "could not read the task queue");
                tokio::time::sleep(limits::TASKS_RETRY).await;
                true
            }
        };
        let rests_until = Instant::now() + started.elapsed().saturating_mul(REST_FACTOR).min(REST_MAX);
        if !has_more {
            schedule.wait(&mut changes).await;
        }
        tokio::time::sleep_until(rests_until.max(Instant::now() + GATHER)).await;
        while changes.try_next().is_some() {}
        while let Some(ended) = schedule.running.try_join_next() {
            schedule.ended(ended);
        }
    }
}

impl Schedule {
    /// Reads new tasks, and starts as many as have a place. Returns true if some are still unread.
    fn step(&mut self, shared: &Arc<Shared>) -> io::Result<bool> {
        let view = shared.leader.view()?;
        let tasks = view.tasks();
        let new = tasks.tasks(self.last_read, PAGE)?;
        for task in &new {
            self.queue.add(Ticket::of(task));
            self.last_read = task.id;
        }
        let now = Instant::now();
        while let Some(ticket) = self.queue.next(now) {
            // Checked here and not in the task, so that the end of the other task is seen afterwards.
            let is_held = tasks.task(ticket.id).and_then(|task| task.map_or(Ok(false), |task| tasks.is_held(&task)));
            if is_held.inspect_err(|_| self.queue.end(ticket, Ended::Again, now))? {
                self.queue.hold(ticket);
                continue;
            }
            let shared = shared.clone();
            self.running.spawn(async move { (ticket, drive(&shared, ticket).await) });
        }
        Ok(new.len() == PAGE)
    }

    /// Waits until another task may start.
    async fn wait(&mut self, changes: &mut ChangeFeed) {
        let pause_ends = self.queue.pause_ends();
        tokio::select! {
            () = changed(changes) => {}
            Some(ended) = self.running.join_next() => self.ended(ended),
            () = tokio::time::sleep_until(pause_ends.unwrap_or_else(Instant::now)), if pause_ends.is_some() => {}
        }
    }

    fn ended(&mut self, ended: Result<(Ticket, Ended), JoinError>) {
        match ended {
            Ok((ticket, ended)) => self.queue.end(ticket, ended, Instant::now()),
            // The failed task is unknown, so all tasks are restarted.
            Err(error) => {
                tracing::error!(%error, "data node task panicked");
                *self = Schedule::default();
            }
        }
    }
}
