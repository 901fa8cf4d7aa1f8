//! Imports from Milvus, and the preparation of exports to it (`proto/roost/migration.proto`).
//!
//! - `service`: the calls of `roostctl`; `task`: what the leader does after the last batch, and after an abort;
//! - [`run_tasks`]: replaces the leader's tasks while an import is open. `ingress::import_gate` keeps calls out.

mod service;
mod task;

use std::sync::Arc;

use roost_core::cluster::leader::{self, LeaderTask};
use roost_core::cluster::proposer::Proposer;
use tokio::sync::watch;

use super::ingress::Stage;
use super::node::Node;

pub(super) use service::MigrationService;
pub(super) use task::ImportTask;

/// The leader's tasks at usual times, and those while an import is open.
pub(super) struct LeaderTasks {
    pub usual: Vec<Arc<dyn LeaderTask>>,
    pub importing: Vec<Arc<dyn LeaderTask>>,
}

/// Keeps the node's gate up to date, and runs the leader's tasks.
pub(super) fn run_tasks(node: &Node) -> impl Future<Output = ()> + Send + use<> {
    let gate = node.ingress.import_gate.clone();
    let leading = lead(node.services.proposer.clone(), node.leader_tasks(), gate.stage());
    async move {
        tokio::join!(gate.follow(), leading);
    }
}

/// Runs the tasks of each stage, until the replica is closed. All tasks of a stage have stopped before those of the
/// next begin. Only [`ImportTask`] ends an import, so no task and no window of timestamps outlives one.
async fn lead(proposer: Arc<Proposer>, tasks: LeaderTasks, mut stage: watch::Receiver<Stage>) {
    loop {
        let is_importing = stage.borrow_and_update().is_importing;
        let chosen = if is_importing { &tasks.importing } else { &tasks.usual };
        let Some(Ok(())) = leader::run_until(&proposer, chosen, stage.changed()).await else { return };
        tracing::info!(is_open = stage.borrow().is_importing, "an import from Milvus has begun or ended");
    }
}
