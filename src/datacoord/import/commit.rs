//! The calls about the second phase of an import.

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
        self.change_import(call, ImportCommand::Commit { job }).await?;
        let waiting = format!("import job {job} waits for streaming nodes, and is completed when they have its commit");
        match self.import_after(call, job, ImportStage::Committing, waiting).await? {
            Some(row) if row.stage() == ImportStage::Failed => {
                let detail = format!("job {job} has failed: {}", row.reason);
                Err(CallError::Committed(Rejection::ImportInvalid { detail }))
            }
            _ => Ok(()),
        }
    }

    /// Must run on the leader. Ends a job in two phases for its user.
    pub(crate) async fn roll_back_import(&self, call: &Call, job: i64) -> Result<(), CallError> {
        self.change_import(call, ImportCommand::Abort { job }).await
    }

    /// A streaming node has read a commit, and saves nothing of that log until it gets a success. Roost has the time of
    /// the commit from the log's acknowledgement, and keeps the later deletes until the rows are visible.
    pub(crate) async fn commit_was_read(&self) -> Result<(), CallError> {
        Ok(())
    }

    async fn change_import(&self, call: &Call, command: ImportCommand) -> Result<(), CallError> {
        self.metastore.propose(call, Command::Import(command), reply!(Reply::Import(_) => ())).await
    }
}
