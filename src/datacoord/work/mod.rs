//! Runs the tasks of data nodes (`store::Work`) on the leader. A waiting task goes to the node with the most free
//! slots. The leader polls the node until the task has ended, and commits the result. Everything that must survive a
//! change of leader is in the log (`state/build`). A new leader polls the nodes that have tasks, and restarts tasks
//! that these nodes have lost.
//!
//! - `drive`: runs one task; `nodes`: assigns tasks to data nodes;
//! - `node`: calls to a data node; `poll`: waits for the end of a task; `answer`: interprets its answers;
//! - `subject`: the input of a task; `sort`, `compact`, `build`, `statistics`: the requests, as Milvus' own
//!   coordinator sends them;
//! - `room`: the slots that a task needs; `versions`: index versions that query nodes can load;
//! - `starts`: indexes for existing segments.

mod answer;
mod build;
mod compact;
pub(crate) mod drive;
pub(crate) mod node;
pub(crate) mod nodes;
pub(crate) mod poll;
mod room;
mod sort;
mod starts;
mod statistics;
mod subject;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_core::cluster::leader::{LeaderTask, LeaderTerm};
use roost_core::cluster::proposer::Proposer;
use roost_core::cluster::replica::{Events, Replica};
use roost_core::config::{Compaction, ObjectStorage, Quota};
use roost_core::limits;
use roost_core::state::build::{GIVEN, SORTS};
use roost_core::state::{Event, View};
use tokio::sync::broadcast::error::RecvError;
use tokio::task::{JoinError, JoinSet};

use crate::{compaction, gc, import};
use drive::{Shared, drive};
use nodes::DataNodes;

/// Maximum number of tasks that the leader handles at the same time, including those that wait for a node.
const WORKS_AT_ONCE: usize = 1024;
/// The same including sorts. Searches wait for segments to be sorted, so other tasks must not delay the sorts.
const URGENT_WORKS_AT_ONCE: usize = 2 * WORKS_AT_ONCE;
/// A long queue is not read again for this multiple of the time that the last read took, up to the maximum.
const REST_FACTOR: u32 = 50;
const REST_MAX: Duration = Duration::from_millis(200);
/// Events within this time are handled together: a flush writes many segments.
const WORKS_GATHER: Duration = Duration::from_millis(5);

/// The leader task that runs the tasks of data nodes.
pub struct WorkTask {
    replica: Arc<dyn Replica>,
    proposer: Arc<Proposer>,
    /// The cluster's name in Milvus.
    cluster: String,
    storage: Arc<ObjectStorage>,
    quota: Arc<Quota>,
    pub(super) compaction: Compaction,
    pub(super) rounds: compaction::RoundMetrics,
}

impl WorkTask {
    pub fn new(
        replica: Arc<dyn Replica>,
        proposer: Arc<Proposer>,
        cluster: String,
        storage: Arc<ObjectStorage>,
        quota: Arc<Quota>,
        compaction: Compaction,
    ) -> Arc<Self> {
        let rounds = compaction::RoundMetrics::default();
        Arc::new(WorkTask { replica, proposer, cluster, storage, quota, compaction, rounds })
    }

    /// Starts the next tasks in the queue, up to the limit.
    fn begin(&self, shared: &Arc<Shared>, running: &mut Running) -> std::io::Result<()> {
        if running.ids.len() >= URGENT_WORKS_AT_ONCE {
            return Ok(());
        }
        let view = self.replica.view()?;
        let builds = View::new(view.as_ref()).builds();
        let mut after = None;
        loop {
            // All tasks of a page may be held, even by a task on a later page.
            let page = builds.queue(after, WORKS_AT_ONCE)?;
            after = page.last().copied();
            if after.is_none() {
                return Ok(());
            }
            for (place, id) in page {
                let room = if place <= SORTS { URGENT_WORKS_AT_ONCE } else { WORKS_AT_ONCE };
                if running.ids.len() >= room {
                    return Ok(());
                }
                if running.ids.contains(&id) {
                    continue;
                }
                // The end of the other task emits an event, so a held task is seen again.
                if place == SORTS
                    && let Some(work) = builds.work(id)?
                    && builds.is_held(&work)?
                {
                    continue;
                }
                running.ids.insert(id);
                let shared = shared.clone();
                running.set.spawn(async move {
                    drive(&shared, id, place == GIVEN).await;
                    id
                });
            }
        }
    }
}

/// The running tasks. Dropped when the leader's term ends, which aborts them.
#[derive(Default)]
struct Running {
    set: JoinSet<i64>,
    ids: BTreeSet<i64>,
}

impl Running {
    fn ended(&mut self, ended: Result<i64, JoinError>) {
        match ended {
            Ok(id) => _ = self.ids.remove(&id),
            // The failed task is unknown, so all tasks are restarted.
            Err(error) => {
                tracing::error!(%error, "data node task panicked");
                *self = Running::default();
            }
        }
    }
}

#[tonic::async_trait]
impl LeaderTask for WorkTask {
    fn name(&self) -> &'static str {
        "works"
    }

    async fn run(&self, leading: LeaderTerm) {
        let mut events = self.replica.events();
        self.proposer.clock_settled(leading.term).await;
        let nodes = DataNodes::new(self.replica.clone(), self.cluster.clone());
        let shared = Arc::new(Shared {
            replica: self.replica.clone(),
            proposer: self.proposer.clone(),
            nodes: nodes.clone(),
            cluster: self.cluster.clone(),
            storage: self.storage.clone(),
            quota: self.quota.clone(),
            term: leading.term,
        });
        let look = async {
            let mut running = Running::default();
            loop {
                let started = Instant::now();
                if let Err(error) = self.begin(&shared, &mut running) {
                    tracing::error!(%error, "could not read the task queue");
                    tokio::time::sleep(limits::WORKS_RETRY).await;
                }
                let rests_until = Instant::now() + started.elapsed().saturating_mul(REST_FACTOR).min(REST_MAX);
                tokio::select! {
                    more = changed(&mut events) => if !more { return },
                    Some(ended) = running.set.join_next() => running.ended(ended),
                }
                tokio::time::sleep(rests_until.saturating_duration_since(Instant::now()).max(WORKS_GATHER)).await;
                while events.try_recv().is_ok() {}
                while let Some(ended) = running.set.try_join_next() {
                    running.ended(ended);
                }
            }
        };
        tokio::join!(
            look,
            nodes.hand_out(),
            starts::look(&shared),
            compaction::plan(&shared, self.compaction, self.rounds.clone()),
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
    matches!(event, Event::BuildsChanged { .. } | Event::SortQueued)
}
