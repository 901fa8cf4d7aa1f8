//! Compactions as clients list them: those of one request, or all that are known of a collection.

use std::io;

use roost_core::cluster::call_error::CallError;
use roost_core::error::{Rejection, ok_status};
use roost_core::pb::common::{CompactionTaskState, CompactionType, SegmentLevel};
use roost_core::pb::milvus::{CompactionMergeInfo, GetCompactionPlansRequest, GetCompactionPlansResponse};
use roost_core::pb::store::{self, CompactionPlanState, TaskKind};
use roost_core::rpc::handler::CallContext;
use roost_core::state::View;

use super::calls::{NOTHING, follow_sorts, followed, state};
use crate::DataCoord;

impl DataCoord {
    /// Returns which segments a user's compaction has replaced. For a collection, returns its compactions in the queue
    /// and the recorded ones of users: an automatic compaction leaves no record.
    pub async fn compaction_plans(
        &self,
        asked: &CallContext<GetCompactionPlansRequest>,
    ) -> Result<GetCompactionPlansResponse, CallError> {
        let GetCompactionPlansRequest { compaction_id, db_name, collection_name, collection_id } = &asked.message;
        let collection_id = match collection_name.as_str() {
            "" => *collection_id,
            name => self.collection(asked, db_name, name).await?.id,
        };
        let compaction_id = *compaction_id;
        let read = move |view: &View<'_>| {
            let request = view.tasks().compaction(compaction_id)?;
            let is_running =
                request.clone().map(|row| followed(view, row)).transpose()?.is_some_and(|one| one.is_running);
            let infos = match collection_id {
                0 => of_requests(view, Vec::from_iter(request))?,
                id => of_collection(view, id, compaction_id)?,
            };
            Ok((infos, is_running))
        };
        let (merge_infos, is_running) = self.metastore.list(&asked.call, read).await?;
        let is_open = |info: &CompactionMergeInfo| {
            matches!(info.state(), CompactionTaskState::Executing | CompactionTaskState::Pipelining)
        };
        let state = state(is_running || merge_infos.iter().any(is_open));
        Ok(GetCompactionPlansResponse { status: Some(ok_status()), state: state.into(), merge_infos })
    }
}

/// `request` is 0 for all compactions of the collection.
fn of_collection(view: &View<'_>, id: i64, request: i64) -> Result<Vec<CompactionMergeInfo>, CallError> {
    let collection = view.collection_by_id(id)?.ok_or(Rejection::CollectionIdNotFound { id })?;
    let mut infos = of_requests(view, view.tasks().compactions_of_collection(id)?)?;
    for vchannel in &collection.vchannels {
        let automatic = view.tasks().compactions_of_channel(vchannel)?.into_iter().filter(|task| task.request == 0);
        infos.extend(automatic.map(queued));
    }
    infos.retain(|info| request == 0 || info.trigger_id == request);
    infos.sort_by_key(|info| info.plan_id);
    Ok(infos)
}

fn of_requests(view: &View<'_>, requests: Vec<store::Compaction>) -> io::Result<Vec<CompactionMergeInfo>> {
    let mut infos = Vec::new();
    for store::Compaction { id, collection_id, plans, .. } in requests {
        for plan in plans {
            infos.push(CompactionMergeInfo { trigger_id: id, collection_id, ..recorded(view, plan)? });
        }
    }
    Ok(infos)
}

fn queued(task: store::Task) -> CompactionMergeInfo {
    let kind = match task.kind() {
        TaskKind::L0Compaction => CompactionType::Level0Delete,
        TaskKind::Cluster => CompactionType::Clustering,
        _ => CompactionType::Mix,
    };
    let state = if task.node == 0 { CompactionTaskState::Pipelining } else { CompactionTaskState::Executing };
    CompactionMergeInfo {
        sources: task.inputs,
        target: NOTHING,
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

/// The record of an ended task names only segments. They tell its place and its kind until they are collected.
fn recorded(view: &View<'_>, mut plan: store::CompactionPlan) -> io::Result<CompactionMergeInfo> {
    if plan.state() == CompactionPlanState::Executing
        && let Some(task) = view.tasks().task(plan.task_id)?
    {
        return Ok(CompactionMergeInfo { sources: plan.sources, ..queued(task) });
    }
    let first = |ids: &[i64]| ids.first().map(|id| view.segments().get(*id)).transpose().map(Option::flatten);
    let witness = first(&plan.targets)?.or(first(&plan.sources)?);
    let kind = match witness.as_ref().map(store::Segment::level) {
        None => CompactionType::Undefined,
        Some(SegmentLevel::L0) => CompactionType::Level0Delete,
        Some(SegmentLevel::L2) => CompactionType::Clustering,
        Some(_) => CompactionType::Mix,
    };
    let (partition_id, channel) = witness.map(|row| (row.partition_id, row.vchannel)).unwrap_or_default();
    follow_sorts(view, &mut plan)?;
    let (state, reason) = match plan.state() {
        CompactionPlanState::Executing => (CompactionTaskState::Executing, ""),
        CompactionPlanState::Completed | CompactionPlanState::Unspecified => (CompactionTaskState::Completed, ""),
        CompactionPlanState::Failed => (CompactionTaskState::Failed, "the node failed, or a segment was dropped"),
        CompactionPlanState::Timeout => (CompactionTaskState::Timeout, "no node finished it in several attempts"),
    };
    Ok(CompactionMergeInfo {
        // Older clients expect one result.
        target: plan.targets.first().copied().unwrap_or(NOTHING),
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
