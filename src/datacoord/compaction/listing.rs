//! Lists compaction plans for clients, either of one manual compaction or of a whole collection.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::{Rejection, ok_status};
use roost_state_machine::pb::common::{CompactionTaskState, CompactionType, SegmentLevel};
use roost_state_machine::pb::milvus::{CompactionMergeInfo, GetCompactionPlansRequest, GetCompactionPlansResponse};
use roost_state_machine::pb::store::{self, CompactionPlanState, TaskKind};
use roost_state_machine::state::View;

use super::calls::{NO_ID, manual_status, resolve_clustering, to_state};
use crate::DataCoord;

impl DataCoord {
    /// Returns which segments a manual compaction has replaced. Given a collection, returns its queued compactions and
    /// its recorded manual ones; a finished automatic compaction leaves no record.
    pub async fn compaction_plans(
        &self,
        request: &CallContext<GetCompactionPlansRequest>,
    ) -> Result<GetCompactionPlansResponse, CallError> {
        let GetCompactionPlansRequest { compaction_id, db_name, collection_name, collection_id } = &request.message;
        let collection_id = match collection_name.as_str() {
            "" => *collection_id,
            name => self.collection(request, db_name, name).await?.id,
        };
        let compaction_id = *compaction_id;
        let read = move |view: &View<'_>| {
            let compaction = view.tasks().compaction(compaction_id)?;
            let is_running = compaction
                .clone()
                .map(|row| manual_status(view, row))
                .transpose()?
                .is_some_and(|status| status.is_running);
            let infos = match collection_id {
                0 => list_for_requests(view, Vec::from_iter(compaction))?,
                id => list_for_collection(view, id, compaction_id)?,
            };
            Ok((infos, is_running))
        };
        let (merge_infos, is_running) = self.metastore.list(&request.call, read).await?;
        let is_active = |info: &CompactionMergeInfo| {
            matches!(info.state(), CompactionTaskState::Executing | CompactionTaskState::Pipelining)
        };
        let state = to_state(is_running || merge_infos.iter().any(is_active));
        Ok(GetCompactionPlansResponse { status: Some(ok_status()), state: state.into(), merge_infos })
    }
}

/// A `trigger_id` of 0 selects all compactions of the collection.
fn list_for_collection(view: &View<'_>, id: i64, trigger_id: i64) -> Result<Vec<CompactionMergeInfo>, CallError> {
    let collection = view.collection_by_id(id)?.ok_or(Rejection::CollectionIdNotFound { id })?;
    let mut infos = list_for_requests(view, view.tasks().collection_compactions(id)?)?;
    for vchannel in &collection.vchannels {
        let automatic = view.tasks().channel_compactions(vchannel)?.into_iter().filter(|task| task.request == 0);
        infos.extend(automatic.map(info_from_task));
    }
    infos.retain(|info| trigger_id == 0 || info.trigger_id == trigger_id);
    infos.sort_by_key(|info| info.plan_id);
    Ok(infos)
}

fn list_for_requests(view: &View<'_>, requests: Vec<store::Compaction>) -> io::Result<Vec<CompactionMergeInfo>> {
    let mut infos = Vec::new();
    for store::Compaction { id, collection_id, plans, .. } in requests {
        for plan in plans {
            infos.push(CompactionMergeInfo { trigger_id: id, collection_id, ..info_from_plan(view, plan)? });
        }
    }
    Ok(infos)
}

fn info_from_task(task: store::Task) -> CompactionMergeInfo {
    let kind = match task.kind() {
        TaskKind::L0Compaction => CompactionType::Level0Delete,
        TaskKind::Cluster => CompactionType::Clustering,
        _ => CompactionType::Mix,
    };
    let state = if task.node == 0 { CompactionTaskState::Pipelining } else { CompactionTaskState::Executing };
    CompactionMergeInfo {
        sources: task.inputs,
        target: NO_ID,
        plan_id: task.id,
        trigger_id: task.request,
        collection_id: task.collection_id,
        partition_id: task.partition_id,
        channel: task.vchannel,
        r#type: kind.into(),
        state: state.into(),
        ..CompactionMergeInfo::default()
    }
}

/// A finished plan stores only segment ids. Partition, vchannel and type come from a segment, until GC removes it.
fn info_from_plan(view: &View<'_>, mut plan: store::CompactionPlan) -> io::Result<CompactionMergeInfo> {
    if plan.state() == CompactionPlanState::Executing
        && let Some(task) = view.tasks().task(plan.task_id)?
    {
        return Ok(CompactionMergeInfo { sources: plan.sources, ..info_from_task(task) });
    }
    let first = |ids: &[i64]| ids.first().map(|id| view.segments().get(*id)).transpose().map(Option::flatten);
    let sample = first(&plan.targets)?.or(first(&plan.sources)?);
    let kind = match sample.as_ref().map(store::Segment::level) {
        None => CompactionType::Undefined,
        Some(SegmentLevel::L0) => CompactionType::Level0Delete,
        Some(SegmentLevel::L2) => CompactionType::Clustering,
        Some(_) => CompactionType::Mix,
    };
    let (partition_id, channel) = sample.map(|row| (row.partition_id, row.vchannel)).unwrap_or_default();
    resolve_clustering(view, &mut plan)?;
    let (state, reason) = match plan.state() {
        CompactionPlanState::Executing => (CompactionTaskState::Executing, ""),
        CompactionPlanState::Completed | CompactionPlanState::Unspecified => (CompactionTaskState::Completed, ""),
        CompactionPlanState::Failed => (CompactionTaskState::Failed, "the node failed, or a segment was dropped"),
        CompactionPlanState::Timeout => (CompactionTaskState::Timeout, "no node finished it in several attempts"),
    };
    Ok(CompactionMergeInfo {
        // Older clients expect one result.
        target: plan.targets.first().copied().unwrap_or(NO_ID),
        sources: plan.sources,
        targets: plan.targets,
        plan_id: plan.task_id,
        partition_id,
        channel,
        r#type: kind.into(),
        state: state.into(),
        failure_reason: reason.to_owned(),
        ..CompactionMergeInfo::default()
    })
}
