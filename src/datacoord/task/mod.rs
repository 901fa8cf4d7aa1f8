//! Schedules data node tasks (`store::Task`) on the leader. A waiting task goes to the node with the most free slots.
//! The leader polls the node until the task ends, and commits the result. Everything that must survive a leader change
//! is in the state machine (`data::task`). A new leader polls the nodes that have tasks, and restarts any lost tasks.
//!
//! - `schedule`, `queue`: decide which tasks run now; `drive`: runs one attempt of a task;
//! - `time_limit`: attempt timeouts; `response`: interprets a node's responses; `manifests`: Storage V3 results;
//! - `input`: the input of a task; `request`: its request, as Milvus' own coordinator sends it, with a payload from
//!   `sort`, `compact`, `build` or `statistics`;
//! - `slots`: the slots that a task needs; `versions`: index versions that query nodes can load;
//! - `index_backfill`: indexes for existing segments; `inspect`, `backlog`: statistics for existing segments;
//! - `index_replacement`: notices when the successor of an index is built;
//! - `rules`: commits the settings that the state machine needs; `guard`: safety checks before a task is sent.

mod ages;
mod backlog;
mod build;
mod compact;
mod drive;
mod guard;
mod index_backfill;
mod index_replacement;
mod input;
mod inspect;
pub(crate) mod manifests;
mod queue;
mod request;
mod response;
mod rules;
mod schedule;
mod slots;
mod sort;
mod statistics;
#[cfg(test)]
mod tests;
pub(crate) mod time_limit;
pub(crate) mod versions;

use std::sync::Arc;

use roost_cluster::raft_node::ChangeFeed;
use roost_state_machine::state::Event;

pub(crate) use ages::TaskAges;

use crate::context::TermContext;

/// Queues and runs tasks while this node is the leader.
pub(crate) async fn run(ctx: &Arc<TermContext>) {
    tokio::join!(
        schedule::run(ctx),
        index_backfill::run(ctx),
        index_replacement::run(ctx),
        inspect::run(ctx),
        rules::run(ctx)
    );
}

async fn wait_for_change(changes: &mut ChangeFeed) {
    while !changes.next().await.may_include(is_task_event) {}
}

fn is_task_event(event: &Event) -> bool {
    matches!(event, Event::TasksChanged { .. } | Event::SortQueued)
}
