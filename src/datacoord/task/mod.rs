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
//! - `starts`: indexes for existing segments; `inspect`, `backlog`: statistics for them.

mod answer;
mod backlog;
mod build;
mod compact;
pub(crate) mod drive;
mod inspect;
mod queue;
mod schedule;
mod slots;
mod sort;
mod starts;
mod statistics;
mod subject;
#[cfg(test)]
mod tests;
pub(crate) mod time_limit;
mod versions;

use std::sync::Arc;

use roost_core::cluster::leader::{LeaderTask, LeaderTerm};
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::{Events, Replica};
use roost_core::config::{Compaction, ObjectStorage, Quota};
use roost_core::state::Event;
use tokio::sync::broadcast::error::RecvError;

use crate::data_nodes::DataNodes;
use crate::{compaction, gc, import};
use drive::Shared;

/// The leader task that runs the tasks of data nodes.
pub struct TaskScheduler {
    replica: Arc<dyn Replica>,
    proposer: Arc<Proposer>,
    /// The cluster's name in Milvus.
    cluster: String,
    storage: Arc<ObjectStorage>,
    quota: Arc<Quota>,
    pub(super) compaction: Compaction,
    pub(super) rounds: compaction::RoundMetrics,
}

impl TaskScheduler {
    pub fn new(
        replica: Arc<dyn Replica>,
        proposer: Arc<Proposer>,
        cluster: String,
        storage: Arc<ObjectStorage>,
        quota: Arc<Quota>,
        compaction: Compaction,
    ) -> Arc<Self> {
        let rounds = compaction::RoundMetrics::default();
        Arc::new(TaskScheduler { replica, proposer, cluster, storage, quota, compaction, rounds })
    }
}

#[tonic::async_trait]
impl LeaderTask for TaskScheduler {
    fn name(&self) -> &'static str {
        "works"
    }

    async fn run(&self, leading: LeaderTerm) {
        let events = self.replica.events();
        self.proposer.clock_settled(leading.term).await;
        let nodes = DataNodes::new(self.replica.clone(), self.cluster.clone());
        let shared = Arc::new(Shared {
            replica: self.replica.clone(),
            proposer: self.proposer.clone(),
            nodes: nodes.clone(),
            cluster: self.cluster.clone(),
            storage: self.storage.clone(),
            quota: self.quota.clone(),
            settings: self.compaction,
            term: leading.term,
        });
        tokio::join!(
            schedule::run(&shared, events),
            nodes.hand_out(),
            nodes.drop_abandoned(),
            starts::look(&shared),
            inspect::run(&shared),
            compaction::plan(&shared, self.compaction, self.rounds.clone()),
            compaction::clustering::run(&shared),
            import::run(&shared),
            gc::run(&shared),
        );
    }
}

/// Waits for an event about tasks. Returns false when the node stops.
async fn changed(events: &mut Events) -> bool {
    loop {
        match events.recv().await {
            // An empty batch means that a snapshot has replaced the state.
            Ok(batch) if batch.events.is_empty() || batch.events.iter().any(concerns) => return true,
            Ok(_) => {}
            Err(RecvError::Lagged(_)) => return true,
            Err(RecvError::Closed) => return false,
        }
    }
}

fn concerns(event: &Event) -> bool {
    matches!(event, Event::TasksChanged { .. } | Event::SortQueued)
}
