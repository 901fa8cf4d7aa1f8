//! Operator API for listing, describing and starting compactions.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{
    Compaction, DescribeCompactionResponse, ListCompactionsRequest, ListCompactionsResponse, RunCompactionRequest,
};
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::milvus::ManualCompactionRequest;
use roost_state_machine::pb::store::{self, CompactionPlanState};
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::name::truncate;
use roost_state_machine::state::data::task::is_compaction;
use roost_state_machine::state::engine::tables::COMPACTIONS;

use super::page::{self, Cursor};
use super::tasks::{self, DataNodeList};
use crate::compaction::{ManualCompactionStatus, manual_status};

pub(super) const WAITING: &str = "waiting";
pub(super) const RUNNING: &str = "running";
const COMPLETED: &str = "completed";
const FAILED: &str = "failed";
/// The possible states of a queued task, and of a manual compaction request.
pub(super) const TASK_STATES: [&str; 2] = [WAITING, RUNNING];
const REQUEST_STATES: [&str; 3] = [RUNNING, COMPLETED, FAILED];

/// Returns one page of queued compactions, or of manual compaction requests if `requested` is set.
pub(super) fn list(read: &dyn Read, request: &ListCompactionsRequest) -> Result<ListCompactionsResponse, CallError> {
    let view = View::new(read);
    let filter = request.filter.clone().unwrap_or_default();
    let states: &[&str] = if request.requested { &REQUEST_STATES } else { &TASK_STATES };
    page::check_state(&filter.state, states, "a listed compaction")?;
    let (collection, partition) = page::scope(&view, &filter)?;
    let is_selected = |entry: &Compaction| {
        (filter.state.is_empty() || filter.state == entry.state)
            && collection.is_none_or(|id| id == entry.collection_id)
            && partition.is_none_or(|id| id == entry.partition_id || entry.partition_id < 0)
    };
    let page = if request.requested {
        if partition.is_some() {
            return Err(Rejection::invalid("a request is recorded for a collection, not for a partition").into());
        }
        let keys = |after: Option<Cursor>, limit| {
            let from = after.map_or(i64::MIN, |(_, id)| id.saturating_add(1));
            Ok(COMPACTIONS.keys(read, &from, &i64::MAX, limit)?.into_iter().map(|id| (0, id)).collect())
        };
        let load = |(_, id): Cursor| {
            let manual = view.tasks().compaction(id)?.map(|row| manual_status(&view, row)).transpose()?;
            Ok(manual.as_ref().map(manual_to_proto).filter(is_selected))
        };
        page::read(&filter, keys, load)?
    } else {
        let vchannels = match collection {
            Some(id) => Some(view.collection_in_any_state(id)?.map(|row| row.vchannels).unwrap_or_default()),
            None => None,
        };
        let keys = |after: Option<Cursor>, limit| match &vchannels {
            Some(vchannels) => channel_cursors(&view, vchannels, after, limit),
            None => queue_cursors(&view, after, limit),
        };
        let load = |(_, id): Cursor| {
            let task = view.tasks().task(id)?.filter(|task| is_compaction(task.kind()));
            Ok(task.map(|task| task_to_proto(&task)).filter(is_selected))
        };
        page::read(&filter, keys, load)?
    };
    Ok(ListCompactionsResponse { next: page.next_token(), compactions: page.rows })
}

/// Describes a manual compaction request with its plans, or a single queued compaction.
pub(super) fn describe(read: &dyn Read, id: i64) -> Result<DescribeCompactionResponse, CallError> {
    let view = View::new(read);
    if let Some(row) = view.tasks().compaction(id)? {
        let manual = manual_status(&view, row)?;
        let part = |plan: &store::CompactionPlan| {
            let queued = view.tasks().task(plan.task_id)?;
            let part = queued.map_or_else(
                || Compaction { id: plan.task_id, kind: String::new(), ..manual_to_proto(&manual) },
                |task| task_to_proto(&task),
            );
            let state =
                if plan.state() == CompactionPlanState::Executing { part.state.clone() } else { plan_state(plan) };
            Ok(Compaction { state, sources: plan.sources.clone(), targets: plan.targets.clone(), ..part })
        };
        let parts = manual.row.plans.iter().map(part).collect::<io::Result<_>>()?;
        let has_earlier = view.tasks().has_earlier_compaction(manual.row.collection_id, id)?;
        let waits_for = if manual.row.deferred.is_some() {
            "the sorts and indexes of its segments (see `roostctl task list`)"
        } else if has_earlier {
            "earlier compactions of the collection"
        } else {
            ""
        };
        let waits_for = waits_for.to_owned();
        return Ok(DescribeCompactionResponse { compaction: Some(manual_to_proto(&manual)), parts, waits_for });
    }
    let not_found = || Rejection::invalid(format!("compaction {id} does not exist or has ended"));
    let task = view.tasks().task(id)?.filter(|task| is_compaction(task.kind())).ok_or_else(not_found)?;
    let waits_for = DataNodeList::read(&view)?.wait_reason(&view, &task)?;
    Ok(DescribeCompactionResponse { compaction: Some(task_to_proto(&task)), parts: Vec::new(), waits_for })
}

/// Converts an operator request to the equivalent client request.
pub(super) fn to_manual_request(
    read: &dyn Read,
    request: &RunCompactionRequest,
) -> Result<ManualCompactionRequest, CallError> {
    let view = View::new(read);
    let collection_id = page::collection_id(&view, &request.db_name, &request.collection)?;
    if view.collection_by_id(collection_id)?.is_none() {
        return Err(Rejection::CollectionIdNotFound { id: collection_id }.into());
    }
    let partition_id = match request.partition.as_str() {
        "" => 0,
        name => page::partition_id(&view, collection_id, name)?,
    };
    let compaction = ManualCompactionRequest { collection_id, partition_id, ..ManualCompactionRequest::default() };
    match request.kind.as_str() {
        "" => Ok(compaction),
        "deletes" => Ok(ManualCompactionRequest { l0_compaction: true, ..compaction }),
        "cluster" => Ok(ManualCompactionRequest { major_compaction: true, ..compaction }),
        other => Err(Rejection::invalid(format!("unknown compaction kind {}", truncate(other).escape_debug())).into()),
    }
}

fn task_to_proto(task: &store::Task) -> Compaction {
    Compaction {
        id: task.id,
        collection_id: task.collection_id,
        partition_id: task.partition_id,
        vchannel: task.vchannel.clone(),
        kind: tasks::kind_name(task.kind()).to_owned(),
        state: if task.node == 0 { WAITING } else { RUNNING }.to_owned(),
        node: task.node,
        attempt: task.attempt,
        request: task.request,
        sources: task.inputs.clone(),
        targets: Vec::new(),
        started_ms: task.assigned_ms,
    }
}

/// Summarizes a manual request as a single compaction of all its segments.
fn manual_to_proto(ManualCompactionStatus { row, is_running }: &ManualCompactionStatus) -> Compaction {
    let has_state = |state: CompactionPlanState| row.plans.iter().any(|plan| plan.state() == state);
    let state = if *is_running {
        RUNNING
    } else if has_state(CompactionPlanState::Failed) || has_state(CompactionPlanState::Timeout) {
        FAILED
    } else {
        COMPLETED
    };
    Compaction {
        id: row.id,
        collection_id: row.collection_id,
        kind: "request".to_owned(),
        state: state.to_owned(),
        request: row.id,
        sources: row.plans.iter().flat_map(|plan| &plan.sources).copied().collect(),
        targets: row.plans.iter().flat_map(|plan| &plan.targets).copied().collect(),
        started_ms: row.started_ms,
        ..Compaction::default()
    }
}

fn plan_state(plan: &store::CompactionPlan) -> String {
    match plan.state() {
        CompactionPlanState::Completed => COMPLETED,
        CompactionPlanState::Executing => RUNNING,
        _ => FAILED,
    }
    .to_owned()
}

/// Returns the cursors of queued tasks of every kind, because compactions have no separate queue.
pub(super) fn queue_cursors(view: &View<'_>, after: Option<Cursor>, limit: usize) -> io::Result<Vec<Cursor>> {
    let after = after.map(|(group, id)| (u8::try_from(group).unwrap_or(u8::MAX), id));
    Ok(view.tasks().queue(after, limit)?.into_iter().map(|(group, id)| (group.into(), id)).collect())
}

/// Returns the cursors of a collection's compactions, grouped by vchannel index.
fn channel_cursors(
    view: &View<'_>,
    vchannels: &[String],
    after: Option<Cursor>,
    limit: usize,
) -> io::Result<Vec<Cursor>> {
    let mut cursors = Vec::new();
    for (group, vchannel) in (0_i64..).zip(vchannels) {
        let tasks = view.tasks().channel_compactions(vchannel)?;
        let mut ids: Vec<Cursor> = tasks.into_iter().map(|task| (group, task.id)).collect();
        ids.retain(|cursor| after.is_none_or(|after| *cursor > after));
        ids.sort_unstable();
        cursors.extend(ids);
        if cursors.len() >= limit {
            cursors.truncate(limit);
            break;
        }
    }
    Ok(cursors)
}
