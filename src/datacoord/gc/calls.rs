//! Garbage collection RPCs, called by Milvus' coordinators and by backup tools.

use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_platform::objects::StorageClient;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::data::{GcCommand, GcConfirmRequest, GcConfirmResponse, GcControlRequest};
use roost_state_machine::state::data::garbage::{AdoptFiles, Done, PauseGc, ReleaseGc, ResumeGc};
use roost_state_machine::state::streaming::quarantine;

use super::marker::{ForeignMarkers, Markers};
use crate::DataCoord;

const STEP_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl DataCoord {
    /// Whether no segment of a dropped collection or partition is left.
    pub(crate) async fn gc_confirm(
        &self,
        request: &CallContext<GcConfirmRequest>,
    ) -> Result<GcConfirmResponse, CallError> {
        let GcConfirmRequest { collection_id, partition_id, .. } = request.message;
        let partition = (partition_id >= 0).then_some(partition_id);
        let view = self.metastore.view(&request.call).await?;
        let gc_finished = view.garbage().is_purged(collection_id, partition)?;
        Ok(GcConfirmResponse { status: Some(common::Status::default()), gc_finished })
    }

    /// Pauses or resumes garbage collection, so that files can be copied safely. A pause returns once the running step
    /// (one batch of deletions) has finished.
    pub(crate) async fn gc_control(&self, request: &CallContext<GcControlRequest>) -> Result<(), CallError> {
        let GcControlRequest { command, params, .. } = &request.message;
        let param = |key: &str| params.iter().find(|param| param.key == key).map(|param| param.value.as_str());
        let parse_int = |key: &str, text: &str| {
            text.parse::<i64>().map_err(|error| Rejection::invalid(format!("{key} {}: {error}", text.escape_debug())))
        };
        let collection_id = param("collection_id").map(|text| parse_int("collection id", text)).transpose()?;
        // The request uses -1 for all collections; the command uses 0.
        let collection_id = collection_id.filter(|id| *id != -1).unwrap_or(0);
        let ticket = param("ticket").unwrap_or_default().to_owned();
        match GcCommand::try_from(*command) {
            Ok(GcCommand::Pause) => {
                let duration = param("duration");
                let duration = duration.ok_or_else(|| Rejection::invalid("pause duration param not found"))?;
                let seconds = u64::try_from(parse_int("pause duration", duration)?).unwrap_or(0);
                let pause = PauseGc { collection_id, ticket, for_ms: seconds.saturating_mul(1000) };
                self.metastore.proposer().propose(&request.call, pause).await?;
                self.wait_for_gc_step(&request.call).await
            }
            Ok(GcCommand::Resume) => {
                let resume = ResumeGc { collection_id, ticket };
                self.metastore.proposer().propose(&request.call, resume).await?;
                Ok(())
            }
            _ => Err(Rejection::invalid(format!("unknown gc command: {command}")).into()),
        }
    }

    /// Lifts the safety hold that suspends GC. With `adopt`, other clusters' files from the last dry run become
    /// garbage.
    pub(crate) async fn gc_release(&self, call: &Call, adopt: bool) -> Result<(), CallError> {
        let is_quarantined;
        let may_succeed = {
            let view = self.metastore.view(call).await?;
            is_quarantined = quarantine::duration(view.as_ref())?.is_some() && quarantine::is_restoring(view.as_ref())?;
            let garbage = view.garbage();
            let status = garbage.status()?;
            (status.reviewed || (adopt && status.held.is_empty())) && garbage.release_blocker()?.is_none()
        };
        // Keep other clusters' marker files if the release is going to be rejected.
        if may_succeed && let Err(reason) = self.delete_stale_markers(is_quarantined).await {
            return self.metastore.reject::<Done>(call, Rejection::invalid(reason)).await.map(drop);
        }
        if adopt {
            self.metastore.propose(call, AdoptFiles).await?;
        } else {
            self.metastore.propose(call, ReleaseGc).await?;
        }
        Ok(())
    }

    /// Deletes the marker (heartbeat) files that other clusters left in the object store. Fails if any is still fresh.
    /// A quarantine ends by what they say, so it keeps them too.
    async fn delete_stale_markers(&self, is_quarantined: bool) -> Result<(), String> {
        self.probe.check_no_clone()?;
        let store = StorageClient::connect(&self.storage).await?;
        let markers = Markers::new(&store, self.metastore.raft().as_ref(), &self.config.get().object_storage);
        let check = |foreign: &ForeignMarkers| -> Result<(), String> {
            self.quarantine.watch.lock().check_all_stale(foreign)?;
            if is_quarantined && !foreign.is_empty() {
                return Err("the restored cluster assigns no channel yet: see `roostctl problems`".to_owned());
            }
            Ok(())
        };
        markers.map_err(|error| error.to_string())?.delete_foreign(check).await
    }

    /// Waits for the running GC step, which may have started before a pause or hold, to finish deleting its files.
    pub async fn wait_for_gc_step(&self, call: &Call) -> Result<(), CallError> {
        self.metastore.read_barrier(call).await?;
        let step = self.running_step()?;
        while step.is_some() && self.running_step()? == step {
            if Instant::now() >= call.reply_deadline() {
                let detail = "garbage collection is still deleting some files: repeat the call".to_owned();
                return Err(Rejection::NotReady { detail }.into());
            }
            tokio::time::sleep(STEP_POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn running_step(&self) -> Result<Option<u64>, CallError> {
        let view = self.metastore.local_view()?;
        let status = view.garbage().status()?;
        let now_ms = view.clock_ms()?;
        Ok((status.step_until_ms > now_ms).then_some(status.step))
    }
}
