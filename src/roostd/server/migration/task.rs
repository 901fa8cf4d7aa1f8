//! The leader's part of an import: it verifies the tables after the last batch, and empties them after an abort. The
//! import's row says what is due, so a new leader goes on.

use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::leader::cleanup::Cleanup;
use roost_core::pb::migration::{Import, Phase};
use roost_core::state::check::{self, Finding};
use roost_core::state::migration::{self, Digest};
use roost_core::state::{Command, MigrationCommand};

/// Short, because writes are away meanwhile. The task runs only while an import is open.
const INTERVAL: Duration = Duration::from_millis(50);

pub(in crate::server) struct ImportTask;

#[tonic::async_trait]
impl Cleanup for ImportTask {
    fn name(&self) -> &'static str {
        "import from Milvus"
    }

    fn interval(&self) -> Duration {
        INTERVAL
    }

    async fn clean(&self, leader: &Leader) -> Result<(), CallError> {
        loop {
            let import = migration::import(leader.view()?.as_ref())?;
            let command = match import.phase() {
                Phase::Verifying => verify(leader, &import).await?,
                Phase::Aborting => MigrationCommand::Clear,
                Phase::None | Phase::Receiving | Phase::Failed | Phase::Done => return Ok(()),
            };
            leader.propose(Command::Migration(command)).await?;
        }
    }
}

/// Checks all tables, and returns the command with the verdict.
async fn verify(leader: &Leader, import: &Import) -> Result<MigrationCommand, CallError> {
    let digest = Digest::try_from(import.digest.as_slice())?;
    let began = Instant::now();
    // The checks stop when this future is dropped, at the end of the term.
    let wanted = Arc::new(());
    let is_wanted = Arc::downgrade(&wanted);
    let report = leader.read(move |view| check::run(view.as_ref(), &|| is_wanted.strong_count() == 0)).await?;
    drop(wanted);
    let took_ms = began.elapsed().as_millis();
    if report.findings.is_empty() {
        tracing::info!(%digest, records = import.records, took_ms, "the import from Milvus is verified");
        return Ok(MigrationCommand::Finish { digest });
    }
    let line = |Finding { table, key, problem }| format!("row {key} of table {table}: {problem}");
    let problems: Vec<String> = report.findings.into_iter().map(line).collect();
    tracing::error!(%digest, ?problems, "the tables of the import from Milvus disagree");
    Ok(MigrationCommand::Fail { digest, problems })
}
