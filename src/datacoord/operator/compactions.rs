//! Lists and describes compactions, and starts them for operators.

use std::io;

use roost_core::client::data::{
    Compaction, DescribeCompactionResponse, ListCompactionsRequest, ListCompactionsResponse, RunCompactionRequest,
};
use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::milvus::ManualCompactionRequest;
use roost_core::pb::store::{self, CompactionPlanState, TaskKind};
use roost_core::state::View;
use roost_core::state::name::shown;
use roost_core::state::tables::COMPACTIONS;
use roost_raft::kv::Read;

use super::page::{self, Cursor};
use super::tasks::{self, DataNodes};
use crate::compaction::{FollowedRequest, followed};

pub(super) const WAITING: &str = "waiting";
pub(super) const RUNNING: &str = "running";
const COMPLETED: &str = "completed";
const FAILED: &str = "failed";
/// The states of compactions in the queue, and of requests.
pub(super) const QUEUED: [&str; 2] = [WAITING, RUNNING];
const REQUESTED: [&str; 3] = [RUNNING, COMPLETED, FAILED];

/// Returns one page of the compactions in the queue, or of the requests of users.
pub(super) fn list(read: &dyn Read, asked: &ListCompactionsRequest) -> Result<ListCompactionsResponse, CallError> {
    let (view, filter) = (View::new(read), asked.filter.clone().unwrap_or_default());
    let states: &[&str] = if asked.requested { &REQUESTED } else { &QUEUED };
    page::check_state(&filter.state, states, "a listed compaction")?;
    let (collection, partition) = page::scope(&view, &filter)?;
    let is_meant = |line: &Compaction| {
        (filter.state.is_empty() || filter.state == line.state)
            && collection.is_none_or(|id| id == line.collection_id)
            && partition.is_none_or(|id| id == line.partition_id || line.partition_id < 0)
    };
    let page = if asked.requested {
        if partition.is_some() {
            return Err(Rejection::invalid("a request is recorded for a collection, not for a partition").into());
        }
        let keys = |after: Option<Cursor>, most| {
            let from = after.map_or(i64::MIN, |(_, id)| id.saturating_add(1));
            Ok(COMPACTIONS.keys(read, &from, &i64::MAX, most)?.into_iter().map(|id| (0, id)).collect())
        };
        let show = |(_, id): Cursor| {
            let found = view.tasks().compaction(id)?.map(|row| followed(&view, row)).transpose()?;
            Ok(found.as_ref().map(request).filter(is_meant))
        };
        page::read(&filter, keys, show)?
    } else {
        let vchannels = match collection {
            Some(id) => Some(view.collection_in_any_state(id)?.map(|row| row.vchannels).unwrap_or_default()),
            None => None,
        };
        let keys = |after: Option<Cursor>, most| match &vchannels {
            Some(vchannels) => of_channels(&view, vchannels, after, most),
            None => of_queue(&view, after, most),
        };
        let show =
            |(_, id): Cursor| Ok(view.tasks().task(id)?.filter(is_compaction).map(|task| line(&task)).filter(is_meant));
        page::read(&filter, keys, show)?
    };
    Ok(ListCompactionsResponse { next: page.next(), compactions: page.rows })
}

/// Returns a request with its parts, or one compaction in the queue.
pub(super) fn describe(read: &dyn Read, id: i64) -> Result<DescribeCompactionResponse, CallError> {
    let view = View::new(read);
    if let Some(row) = view.tasks().compaction(id)? {
        let found = followed(&view, row)?;
        let part = |plan: &store::CompactionPlan| {
            let queued = view.tasks().task(plan.task_id)?;
            let part = queued.map_or_else(
                || Compaction { id: plan.task_id, kind: String::new(), ..request(&found) },
                |task| line(&task),
            );
            let state = if plan.state() == CompactionPlanState::Executing { part.state.clone() } else { state(plan) };
            Ok(Compaction { state, sources: plan.sources.clone(), targets: plan.targets.clone(), ..part })
        };
        let parts = found.row.plans.iter().map(part).collect::<io::Result<_>>()?;
        let follows = view.tasks().has_earlier_compaction(found.row.collection_id, id)?;
        let waits_for = match follows {
            _ if found.row.deferred.is_some() => "the sorts and indexes of its segments (see `roostctl task list`)",
            true => "earlier compactions of the collection",
            false => "",
        };
        let waits_for = waits_for.to_owned();
        return Ok(DescribeCompactionResponse { compaction: Some(request(&found)), parts, waits_for });
    }
    let missing = || Rejection::invalid(format!("there is no compaction {id}, or no more"));
    let task = view.tasks().task(id)?.filter(is_compaction).ok_or_else(missing)?;
    let waits_for = DataNodes::read(&view)?.waits_for(&view, &task)?;
    Ok(DescribeCompactionResponse { compaction: Some(line(&task)), parts: Vec::new(), waits_for })
}

/// Converts an operator's request to that of a client.
pub(super) fn order(read: &dyn Read, asked: &RunCompactionRequest) -> Result<ManualCompactionRequest, CallError> {
    let view = View::new(read);
    let collection_id = page::collection_id(&view, &asked.db_name, &asked.collection)?;
    if view.collection_by_id(collection_id)?.is_none() {
        return Err(Rejection::CollectionIdNotFound { id: collection_id }.into());
    }
    let partition_id = match asked.partition.as_str() {
        "" => 0,
        name => page::partition_id(&view, collection_id, name)?,
    };
    let (l0_compaction, major_compaction) = match asked.kind.as_str() {
        "" => (false, false),
        "deletes" => (true, false),
        "cluster" => (false, true),
        other => {
            let name = shown(other).escape_debug();
            return Err(Rejection::invalid(format!("no kind of compaction is called {name}")).into());
        }
    };
    Ok(ManualCompactionRequest {
        collection_id,
        partition_id,
        l0_compaction,
        major_compaction,
        ..ManualCompactionRequest::default()
    })
}

fn is_compaction(task: &store::Task) -> bool {
    matches!(task.kind(), TaskKind::L0Compaction | TaskKind::Merge | TaskKind::Cluster)
}

fn line(task: &store::Task) -> Compaction {
    Compaction {
        id: task.id,
        collection_id: task.collection_id,
        partition_id: task.partition_id,
        vchannel: task.vchannel.clone(),
        kind: tasks::kind(task).to_owned(),
        state: if task.node == 0 { WAITING } else { RUNNING }.to_owned(),
        node: task.node,
        attempt: task.attempt,
        request: task.request,
        sources: task.inputs.clone(),
        targets: Vec::new(),
        started_ms: task.given_ms,
    }
}

/// Returns a request as one compaction of all its segments.
fn request(FollowedRequest { row, is_running }: &FollowedRequest) -> Compaction {
    let has = |state: CompactionPlanState| row.plans.iter().any(|plan| plan.state() == state);
    let state = match () {
        () if *is_running => RUNNING,
        () if has(CompactionPlanState::Failed) || has(CompactionPlanState::Timeout) => FAILED,
        () => COMPLETED,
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

fn state(plan: &store::CompactionPlan) -> String {
    match plan.state() {
        CompactionPlanState::Completed => COMPLETED,
        CompactionPlanState::Executing => RUNNING,
        _ => FAILED,
    }
    .to_owned()
}

/// Returns the places of all tasks in the queue, because compactions have no queue of their own.
pub(super) fn of_queue(view: &View<'_>, after: Option<Cursor>, most: usize) -> io::Result<Vec<Cursor>> {
    let after = after.map(|(place, id)| (u8::try_from(place).unwrap_or(u8::MAX), id));
    Ok(view.tasks().queue(after, most)?.into_iter().map(|(place, id)| (place.into(), id)).collect())
}

/// Returns the places of a collection's compactions, grouped by the number of their vchannel.
fn of_channels(view: &View<'_>, vchannels: &[String], after: Option<Cursor>, most: usize) -> io::Result<Vec<Cursor>> {
    let mut places = Vec::new();
    for (group, vchannel) in (0_i64..).zip(vchannels) {
        let tasks = view.tasks().compactions_of_channel(vchannel)?;
        let mut ids: Vec<Cursor> = tasks.into_iter().map(|task| (group, task.id)).collect();
        ids.retain(|place| after.is_none_or(|after| *place > after));
        ids.sort_unstable();
        places.extend(ids);
        if places.len() >= most {
            places.truncate(most);
            break;
        }
    }
    Ok(places)
}
