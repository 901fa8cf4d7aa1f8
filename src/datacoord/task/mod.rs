//! Runs the tasks of data nodes (`store::Task`) on the leader. A waiting task goes to the node with the most free
//! slots. The leader polls the node until the task has ended, and commits the result. Everything that must survive a
//! change of leader is in the log (`state/task`). A new leader polls the nodes that have tasks, and restarts tasks
//! that these nodes have lost.
//!
//! - `schedule`, `queue`: which tasks run now; `drive`: runs one attempt of a task;
//! - `time_limit`: attempts that do not end; `answer`: interprets the answers of a node;
//! - `subject`: the input of a task; `sort`, `compact`, `build`, `statistics`: the requests, as Milvus' own
//!   coordinator sends them;
//! - `slots`: the slots that a task needs; `versions`: index versions that query nodes can load;
//! - `starts`: indexes for existing segments; `inspect`, `backlog`: statistics for them;
//! - `rules`: commits the settings that commands need; `guard`: what must hold before a node gets a task.

mod ages;
mod answer;
mod backlog;
mod build;
mod compact;
mod drive;
mod guard;
mod inspect;
mod queue;
mod rules;
mod schedule;
mod slots;
mod sort;
mod starts;
mod statistics;
mod subject;
#[cfg(test)]
mod tests;
pub(crate) mod time_limit;
pub(crate) mod versions;

use std::sync::Arc;

use roost_core::cluster::replica::ChangeFeed;
use roost_core::state::Event;

pub(crate) use ages::Ages;

use crate::shared::Shared;

/// Orders and runs tasks while this node leads.
pub(crate) async fn run(shared: &Arc<Shared>) {
    tokio::join!(schedule::run(shared), starts::look(shared), inspect::run(shared), rules::run(shared));
}

/// Waits for a change of tasks.
async fn changed(changes: &mut ChangeFeed) {
    while !changes.next().await.may_include(concerns) {}
}

fn concerns(event: &Event) -> bool {
    matches!(event, Event::TasksChanged { .. } | Event::SortQueued)
}
