//! Migrates a cluster's metadata from Milvus (import) and back (export). See `proto/roost/migration.proto`.
//!
//! - `service`: the calls of `roostctl`; `task`: what the leader does after the last batch, and after an abort;
//! - [`run_tasks`]: replaces the leader's tasks while an import is open. `ingress::import_gate` keeps calls out.

mod service;
mod task;

use std::sync::Arc;

use roost_cluster::leader::{self, LeaderTask};
use roost_cluster::proposer::Proposer;
use tokio::sync::watch;

use super::ingress::ImportStage;
use super::node::ServerNode;

pub(super) use service::MigrationService;
pub(super) use task::ImportTask;

/// The leader tasks for normal operation, and those that run during an import.
pub(super) struct LeaderTasks {
    pub normal: Vec<Arc<dyn LeaderTask>>,
    pub importing: Vec<Arc<dyn LeaderTask>>,
}

/// Keeps the node's gate up to date, and runs the leader's tasks.
pub(super) fn run_tasks(node: &ServerNode) -> impl Future<Output = ()> + Send + use<> {
    let gate = node.ingress.import_gate.clone();
    let leader_loop = run_leader_loop(node.services.proposer.clone(), node.leader_tasks(), gate.stage());
    async move {
        tokio::join!(gate.watch_state(), leader_loop);
    }
}

/// Runs each stage's tasks until the Raft node closes. All tasks of a stage stop before the next stage starts. Only
/// [`ImportTask`] ends an import, so no task or reserved TSO range survives past an import.
async fn run_leader_loop(proposer: Arc<Proposer>, tasks: LeaderTasks, mut stage: watch::Receiver<ImportStage>) {
    loop {
        let is_importing = stage.borrow_and_update().is_importing;
        let active = if is_importing { &tasks.importing } else { &tasks.normal };
        let Some(Ok(())) = leader::run_until(&proposer, active, stage.changed()).await else { return };
        tracing::info!(is_open = stage.borrow().is_importing, "an import from Milvus has begun or ended");
    }
}
