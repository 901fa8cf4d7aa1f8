//! Manual compaction RPCs: starting a compaction and querying its state.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::leader::Leader;
use roost_cluster::proposer::{decode_reply, own_reply};
use roost_cluster::rpc::handler::CallContext;
use roost_config::Config;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{self, CompactionState};
use roost_state_machine::pb::milvus::{
    GetCompactionStateRequest, GetCompactionStateResponse, ManualCompactionRequest, ManualCompactionResponse,
};
use roost_state_machine::pb::store::{self, CompactionPlanState, TaskKind};
use roost_state_machine::state::View;
use roost_state_machine::state::data::task::{
    BeginCompaction, Begun, CompactionSpec, DeferCompaction, PlanCompactions,
};

use super::policy::manual::{ManualKind, ManualPlan, ManualRequest, plan_manual};
use super::{clustering, deferred, into_batches, read};
use crate::DataCoord;

/// Milvus' compaction id if there is nothing to compact, and its target segment id for an unfinished compaction.
pub(super) const NO_ID: i64 = -1;
/// How long a request waits for conflicting compactions to finish.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How to proceed with a manual compaction request.
enum NextStep {
    /// The call retries a committed request. Holds the encoded reply that was saved for deduplication.
    Duplicate(Vec<u8>),
    /// An equivalent request with this id is already running.
    Running(i64),
    /// The segments are still being sorted or indexed.
    Deferred(DeferCompaction),
    Planned(ManualPlan),
}

impl DataCoord {
    /// Compacts a collection for a client, which may identify it by name.
    pub async fn compact_by_name(
        &self,
        request: &CallContext<ManualCompactionRequest>,
    ) -> Result<ManualCompactionResponse, CallError> {
        let mut message = request.message.clone();
        if !message.collection_name.is_empty() {
            message.collection_id = self.collection(request, &message.db_name, &message.collection_name).await?.id;
        }
        self.compact(&request.with_message(message)).await
    }

    /// Starts a manual compaction. A missing collection has nothing to compact. Must run on the leader.
    pub(crate) async fn compact(
        &self,
        request: &CallContext<ManualCompactionRequest>,
    ) -> Result<ManualCompactionResponse, CallError> {
        if !self.config.get().compaction.enabled {
            let detail = "compaction disabled by the setting compaction.enabled".into();
            return Err(Rejection::Unavailable { detail }.into());
        }
        let call = &request.call;
        let collection_id = request.message.collection_id;
        let mut manual = ManualRequest::from_proto(&request.message);
        if matches!(manual.kind, ManualKind::Merge(_)) {
            manual.capacity = self.node_capacity(call, collection_id).await?;
        }
        let status = Some(common::Status::default());
        let compaction_id = self.begin_compaction(call, collection_id, &manual).await?;
        if compaction_id == NO_ID {
            return Ok(ManualCompactionResponse { status, compaction_id, compaction_plan_count: 0 });
        }
        let row = self.metastore.view(call).await?.tasks().compaction(compaction_id)?;
        if row.is_some_and(|row| row.deferred.is_none()) {
            let leader = Leader::current(self.metastore.proposer())?;
            let manual = ManualRequest { id_limit: compaction_id, ..manual };
            propose_remaining(&leader, &self.config.get(), collection_id, compaction_id, manual).await?;
        }
        let plans = self.metastore.local_view()?.tasks().compaction(compaction_id)?.map_or(0, |row| row.plans.len());
        let compaction_plan_count = i32::try_from(plans).unwrap_or(i32::MAX);
        Ok(ManualCompactionResponse { status, compaction_id, compaction_plan_count })
    }

    /// Records the request together with its first batch of tasks, and returns the compaction id.
    async fn begin_compaction(
        &self,
        call: &Call,
        collection_id: i64,
        manual: &ManualRequest,
    ) -> Result<i64, CallError> {
        let deadline = call.deadline.min(Instant::now() + CONFLICT_TIMEOUT);
        let specs = loop {
            match self.next_step(call, collection_id, manual).await? {
                NextStep::Duplicate(reply) => return Ok(own_reply::<Begun>(decode_reply(&reply)?)?.id),
                NextStep::Running(id) => return Ok(id),
                NextStep::Deferred(command) => return Ok(self.metastore.propose(call, command).await?.id),
                NextStep::Planned(ManualPlan { should_wait: true, .. })
                    if Instant::now() + POLL_INTERVAL < deadline => {}
                NextStep::Planned(ManualPlan { specs, .. }) => break specs,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let specs = into_batches(specs).into_iter().next().unwrap_or_default();
        if specs.is_empty() && !self.metastore.local_view()?.tasks().has_earlier_compaction(collection_id, i64::MAX)? {
            return Ok(NO_ID);
        }
        Ok(self.metastore.propose(call, BeginCompaction { collection_id, plans: specs }).await?.id)
    }

    /// Reads the collection and plans the compactions for a new request.
    async fn next_step(&self, call: &Call, collection_id: i64, manual: &ManualRequest) -> Result<NextStep, CallError> {
        let request_id = call.request;
        let manual = manual.clone();
        let config = self.config.get();
        let read = move |view: &View<'_>| {
            if let Some(reply) = view.stored_reply(request_id)? {
                return Ok(NextStep::Duplicate(reply));
            }
            if manual.kind == ManualKind::Cluster
                && let Some(id) = running_clustering(view, collection_id)?
            {
                return Ok(NextStep::Running(id));
            }
            // Planning also validates the request.
            let plan = plan_request(view, collection_id, &manual, &config)?;
            Ok(match deferred::build_command(view, collection_id, &manual, &config.compaction)? {
                Some(command) => {
                    deferred::find_duplicate(view, &command)?.map_or(NextStep::Deferred(command), NextStep::Running)
                }
                None => NextStep::Planned(plan),
            })
        };
        self.metastore.list(call, read).await
    }

    /// Returns the state of a manual compaction. An unknown id counts as completed, as in Milvus.
    pub async fn compaction_state(
        &self,
        request: &CallContext<GetCompactionStateRequest>,
    ) -> Result<GetCompactionStateResponse, CallError> {
        let id = request.message.compaction_id;
        let read =
            move |view: &View<'_>| Ok(view.tasks().compaction(id)?.map(|row| manual_status(view, row)).transpose()?);
        let ManualCompactionStatus { row, is_running } =
            self.metastore.list(&request.call, read).await?.unwrap_or_default();
        let count = |state: CompactionPlanState| {
            i64::try_from(row.plans.iter().filter(|plan| plan.state() == state).count()).unwrap_or(i64::MAX)
        };
        Ok(GetCompactionStateResponse {
            status: Some(common::Status::default()),
            state: to_state(is_running).into(),
            executing_plan_no: count(CompactionPlanState::Executing),
            timeout_plan_no: count(CompactionPlanState::Timeout),
            completed_plan_no: count(CompactionPlanState::Completed),
            failed_plan_no: count(CompactionPlanState::Failed),
        })
    }
}

fn plan_request(
    view: &View<'_>,
    collection_id: i64,
    manual: &ManualRequest,
    config: &Config,
) -> Result<ManualPlan, CallError> {
    let settings = &config.compaction;
    let manual = ManualRequest { now_ms: view.clock_ms()?, ..manual.clone() };
    let collection = read::collection(view, collection_id, settings, read::RewriteGoal::read(view, config)?)?;
    Ok(collection.map(|collection| plan_manual(&collection, &manual, settings)).transpose()?.unwrap_or_default())
}

/// Proposes the remaining tasks of a recorded request. Plans from the current state, so a retry is safe.
pub(super) async fn propose_remaining(
    leader: &Leader,
    config: &Arc<Config>,
    collection_id: i64,
    request_id: i64,
    manual: ManualRequest,
) -> Result<(), CallError> {
    loop {
        let manual = manual.clone();
        let config = config.clone();
        let read = move |view: &View<'_>| Ok(plan_request(view, collection_id, &manual, &config));
        let ManualPlan { specs, .. } = leader.read(read).await??;
        let mut has_progress = false;
        for batch in
            into_batches(specs.into_iter().map(|spec| CompactionSpec { request: request_id, ..spec }).collect())
        {
            let planned = leader.propose(PlanCompactions { plans: batch }).await?;
            has_progress |= planned.tasks.iter().any(|id| *id != 0);
        }
        if !has_progress {
            return Ok(());
        }
    }
}

/// Returns the id of the collection's manual clustering compaction, if one is in progress.
fn running_clustering(view: &View<'_>, collection_id: i64) -> io::Result<Option<i64>> {
    let mut requests = Vec::new();
    for vchannel in view.collection_by_id(collection_id)?.unwrap_or_default().vchannels {
        let tasks = view.tasks().channel_compactions(&vchannel)?;
        requests.extend(tasks.iter().filter(|task| task.kind() == TaskKind::Cluster).map(|task| task.request));
        for pending in view.tasks().clusterings(Some(&vchannel))? {
            if !clustering::is_ready(view, &pending)? {
                requests.push(pending.request);
            }
        }
    }
    Ok(requests.into_iter().filter(|id| *id != 0).max())
}

/// Marks a clustering plan as executing until its output is sorted and indexed, and maps its targets to the sorted ids.
pub(super) fn resolve_clustering(view: &View<'_>, plan: &mut store::CompactionPlan) -> io::Result<()> {
    let first = plan.targets.first().map(|id| view.segments().get(*id)).transpose()?.flatten();
    let Some(first) = first.filter(|row| row.level() == common::SegmentLevel::L2) else { return Ok(()) };
    let pending = view.tasks().clusterings(Some(&first.vchannel))?;
    if let Some(current) = pending.iter().find(|pending| pending.segments == plan.targets)
        && !clustering::is_ready(view, current)?
    {
        plan.set_state(CompactionPlanState::Executing);
    }
    for id in &mut plan.targets {
        *id = clustering::sorted_id(view, *id)?;
    }
    Ok(())
}

/// A manual compaction, and whether it or any work that it waits for is still running.
#[derive(Default)]
pub(crate) struct ManualCompactionStatus {
    pub row: store::Compaction,
    pub is_running: bool,
}

/// The single place that decides whether a manual compaction has finished.
pub(crate) fn manual_status(view: &View<'_>, mut row: store::Compaction) -> io::Result<ManualCompactionStatus> {
    row.plans.iter_mut().try_for_each(|plan| resolve_clustering(view, plan))?;
    let is_running = row.deferred.is_some()
        || row.plans.iter().any(|plan| plan.state() == CompactionPlanState::Executing)
        || view.tasks().has_earlier_compaction(row.collection_id, row.id)?;
    Ok(ManualCompactionStatus { row, is_running })
}

pub(super) fn to_state(is_running: bool) -> CompactionState {
    if is_running { CompactionState::Executing } else { CompactionState::Completed }
}
