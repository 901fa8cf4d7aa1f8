//! The leader task of an import: it verifies the tables after the last batch, and clears them after an abort. The
//! import phase is replicated, so a new leader resumes the work.

use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::leader::cleanup::CleanupTask;
use roost_state_machine::pb::migration::{Import, Phase};
use roost_state_machine::state::check::{self, CheckFinding};
use roost_state_machine::state::cluster::migration::{
    self, ClearMigration, FailMigration, FinishMigration, MigrationDigest,
};
use roost_state_machine::state::engine::reply::MigrationAck;

/// Short, because the cluster accepts no writes during an import. The task runs only while an import is open.
const INTERVAL: Duration = Duration::from_millis(50);

pub(in crate::server) struct ImportTask;

#[tonic::async_trait]
impl CleanupTask for ImportTask {
    fn name(&self) -> &'static str {
        "import from Milvus"
    }

    fn interval(&self) -> Duration {
        INTERVAL
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        loop {
            let import = migration::current(leader.view()?.as_ref())?;
            match import.phase() {
                Phase::Verifying => verify(leader, &import).await?,
                Phase::Aborting => leader.propose(ClearMigration).await?,
                Phase::None | Phase::Receiving | Phase::Failed | Phase::Done => return Ok(()),
            };
        }
    }
}

/// Checks all tables, and finishes or fails the import.
async fn verify(leader: &Leader, import: &Import) -> Result<MigrationAck, CallError> {
    let digest = MigrationDigest::try_from(import.digest.as_slice())?;
    let started = Instant::now();
    // The checks stop when this future is dropped, at the end of the term.
    let alive = Arc::new(());
    let weak_alive = Arc::downgrade(&alive);
    let report = leader.read(move |view| check::run(view.as_ref(), &|| weak_alive.strong_count() == 0)).await?;
    drop(alive);
    let took_ms = started.elapsed().as_millis();
    if report.findings.is_empty() {
        tracing::info!(%digest, records = import.records, took_ms, "the import from Milvus is verified");
        return leader.propose(FinishMigration { digest }).await;
    }
    let line = |CheckFinding { table, key, problem }| format!("row {key} of table {table}: {problem}");
    let problems: Vec<String> = report.findings.into_iter().map(line).collect();
    tracing::error!(%digest, ?problems, "the tables of the import from Milvus disagree");
    leader.propose(FailMigration { digest, problems }).await
}
