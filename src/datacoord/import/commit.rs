//! RPCs that commit or roll back a two-phase import (`auto_commit=false`), whose rows stay hidden until the commit.

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::pb::store::ImportStage;
use roost_core::state::{Command, ImportCommand, Reply};

use crate::DataCoord;

impl DataCoord {
    /// Must run on the leader. Returns once the job is completed, so that later deletes affect its rows.
    pub(crate) async fn commit_import(&self, call: &Call, job: i64) -> Result<(), CallError> {
        self.propose_import(call, ImportCommand::Commit { job }).await?;
        let detail = format!("import job {job} waits for streaming nodes, and is completed when they have its commit");
        match self.wait_for_import(call, job, ImportStage::Committing, detail).await? {
            Some(row) if row.stage() == ImportStage::Failed => {
                let detail = format!("job {job} has failed: {}", row.reason);
                Err(CallError::Committed(Rejection::ImportInvalid { detail }))
            }
            _ => Ok(()),
        }
    }

    /// Aborts a two-phase import at the user's request. Must run on the leader.
    pub(crate) async fn roll_back_import(&self, call: &Call, job: i64) -> Result<(), CallError> {
        self.propose_import(call, ImportCommand::Abort { job }).await
    }

    /// A no-op that streaming nodes call after reading a commit message; they stop flushing that WAL until it succeeds.
    /// Roost takes the commit timestamp from the WAL's ack, and retains later deletes until the rows are visible.
    pub(crate) async fn ack_import_commit(&self) -> Result<(), CallError> {
        Ok(())
    }

    async fn propose_import(&self, call: &Call, command: ImportCommand) -> Result<(), CallError> {
        self.metastore.propose(call, Command::Import(command), reply!(Reply::Import(_) => ())).await
    }
}
