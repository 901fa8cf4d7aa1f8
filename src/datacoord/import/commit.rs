//! RPCs that commit or roll back a two-phase import (`auto_commit=false`), whose rows stay hidden until the commit.

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store::{ImportJob, ImportStage};
use roost_state_machine::state::Event;
use roost_state_machine::state::data::import::{AbortImport, CommitImport};

use crate::DataCoord;

impl DataCoord {
    /// Must run on the leader. Returns once the job is completed, so that searches and later deletes find its rows.
    pub(crate) async fn commit_import(&self, call: &Call, job: i64) -> Result<(), CallError> {
        self.metastore.propose(call, CommitImport { job }).await?;
        let detail = format!("import job {job} waits for streaming nodes, and is completed when they have its commit");
        match self.wait_for_import(call, job, ImportStage::Committing, detail).await? {
            Some(row) if row.stage() == ImportStage::Failed => {
                let detail = format!("job {job} has failed: {}", row.reason);
                Err(CallError::Committed(Rejection::ImportInvalid { detail }))
            }
            Some(row) => self.wait_until_searched(call, &row).await,
            None => Ok(()),
        }
    }

    async fn wait_until_searched(&self, call: &Call, job: &ImportJob) -> Result<(), CallError> {
        let mut changes = self.metastore.raft().changes();
        let is_relevant = |event: &Event| {
            matches!(event, Event::ServingChanged { .. } | Event::LoadEnded { .. } | Event::CollectionDropped { .. })
        };
        while self.metastore.local_view()?.imports().is_loading(job)? {
            let changed = async { while !changes.next().await.may_include(is_relevant) {} };
            if tokio::time::timeout_at(call.reply_deadline().into(), changed).await.is_err() {
                let detail = format!("import job {} is committed, but query nodes still load its rows", job.id);
                return Err(CallError::unfinished(detail, job.collection_id));
            }
        }
        self.proxies.wait_for_stale(call).await
    }

    /// Aborts a two-phase import at the user's request. Must run on the leader.
    pub(crate) async fn roll_back_import(&self, call: &Call, job: i64) -> Result<(), CallError> {
        self.metastore.propose(call, AbortImport { job }).await?;
        Ok(())
    }

    /// A no-op that streaming nodes call after reading a commit message; they stop flushing that WAL until it succeeds.
    /// Roost takes the commit timestamp from the WAL's ack, and retains later deletes until the rows are visible.
    pub(crate) async fn ack_import_commit(&self) -> Result<(), CallError> {
        Ok(())
    }
}
