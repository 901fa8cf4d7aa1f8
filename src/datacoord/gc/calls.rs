//! Calls about garbage collection, from Milvus' coordinators and from backup tools.

use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::metastore::reply;
use roost_core::error::Rejection;
use roost_core::objects::Store;
use roost_core::pb::common;
use roost_core::pb::data::{GcCommand, GcConfirmRequest, GcConfirmResponse, GcControlRequest};
use roost_core::rpc::handler::CallContext;
use roost_core::state::{Command, GarbageCommand, GarbageReply, Reply};

use super::marker::Markers;
use crate::DataCoord;

/// Interval between checks whether the running step is over.
const STEP_LOOK: Duration = Duration::from_millis(20);
/// The part of a call's time that is left for its answer.
const ANSWER_WAIT: Duration = Duration::from_millis(200);

impl DataCoord {
    /// Whether no segment of a dropped collection or partition is left.
    pub(crate) async fn gc_confirm(
        &self,
        asked: &CallContext<GcConfirmRequest>,
    ) -> Result<GcConfirmResponse, CallError> {
        let GcConfirmRequest { collection_id, partition_id, .. } = asked.message;
        let partition = (partition_id >= 0).then_some(partition_id);
        let view = self.metastore.view(&asked.call).await?;
        let gc_finished = view.garbage().is_clean(collection_id, partition)?;
        Ok(GcConfirmResponse { status: Some(common::Status::default()), gc_finished })
    }

    /// Pauses or resumes garbage collection, which protects files while they are copied. A pause returns after the
    /// running step.
    pub(crate) async fn gc_control(&self, asked: &CallContext<GcControlRequest>) -> Result<(), CallError> {
        let GcControlRequest { command, params, .. } = &asked.message;
        let param = |key: &str| params.iter().find(|param| param.key == key).map(|param| param.value.as_str());
        let number = |key: &str, text: &str| {
            text.parse::<i64>().map_err(|error| Rejection::invalid(format!("{key} {}: {error}", text.escape_debug())))
        };
        let collection_id = param("collection_id").map(|text| number("collection id", text)).transpose()?;
        // A ticket names all collections by -1.
        let collection_id = collection_id.filter(|id| *id != -1).unwrap_or(0);
        let ticket = param("ticket").unwrap_or_default().to_owned();
        match GcCommand::try_from(*command) {
            Ok(GcCommand::Pause) => {
                let duration = param("duration");
                let duration = duration.ok_or_else(|| Rejection::invalid("pause duration param not found"))?;
                let seconds = u64::try_from(number("pause duration", duration)?).unwrap_or(0);
                let pause = GarbageCommand::Pause { collection_id, ticket, for_ms: seconds.saturating_mul(1000) };
                self.metastore.proposer().propose(&asked.call, Command::Garbage(pause)).await?;
                self.step_is_over(&asked.call).await
            }
            Ok(GcCommand::Resume) => {
                let resume = GarbageCommand::Resume { collection_id, ticket };
                self.metastore.proposer().propose(&asked.call, Command::Garbage(resume)).await?;
                Ok(())
            }
            _ => Err(Rejection::invalid(format!("unknown gc command: {command}")).into()),
        }
    }

    /// Allows deletions that were held back. With `adopts`, the foreign files of the last dry run become garbage.
    pub(crate) async fn gc_release(&self, call: &Call, adopts: bool) -> Result<(), CallError> {
        let done = reply!(Reply::Garbage(GarbageReply::Done) => ());
        let may_succeed = {
            let view = self.metastore.view(call).await?;
            let garbage = view.garbage();
            let status = garbage.status()?;
            (status.reviewed || (adopts && status.held.is_empty())) && garbage.objection()?.is_none()
        };
        // A refused release leaves the markers alone.
        if may_succeed && let Err(why) = self.dismiss_markers().await {
            return self.metastore.refuse(call, Rejection::invalid(why), done).await;
        }
        let command = if adopts { GarbageCommand::Adopt } else { GarbageCommand::Release };
        self.metastore.propose(call, Command::Garbage(command), done).await
    }

    /// Deletes the stale markers of other clusters. Fails if one of them is fresh.
    async fn dismiss_markers(&self) -> Result<(), String> {
        self.probe.check_no_twin()?;
        let store = Store::connect(&self.storage).await?;
        let markers = Markers::new(&store, self.metastore.replica().as_ref(), &self.config.get().object_storage);
        markers.map_err(|error| error.to_string())?.dismiss().await
    }

    /// Waits until the step of garbage collection that was running before a pause or a hold has deleted its files.
    pub async fn step_is_over(&self, call: &Call) -> Result<(), CallError> {
        self.metastore.barrier(call).await?;
        let begun = self.running_step()?;
        while begun.is_some() && self.running_step()? == begun {
            if Instant::now() + ANSWER_WAIT >= call.deadline {
                let detail = "garbage collection is still deleting some files: repeat the call".to_owned();
                return Err(Rejection::NotReady { detail }.into());
            }
            tokio::time::sleep(STEP_LOOK).await;
        }
        Ok(())
    }

    fn running_step(&self) -> Result<Option<u64>, CallError> {
        let view = self.metastore.local_view()?;
        let (status, now_ms) = (view.garbage().status()?, view.clock_ms()?);
        Ok((status.step_until_ms > now_ms).then_some(status.step))
    }
}
