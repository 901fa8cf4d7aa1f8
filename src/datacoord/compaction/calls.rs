//! Requests of users to compact a collection, and the state of these compactions.

use std::io;
use std::time::{Duration, Instant};

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::Leader;
use roost_core::cluster::metastore::reply;
use roost_core::cluster::proposer::read_reply;
use roost_core::config::Compaction;
use roost_core::error::Rejection;
use roost_core::pb::common::{self, CompactionState};
use roost_core::pb::milvus::{
    GetCompactionStateRequest, GetCompactionStateResponse, ManualCompactionRequest, ManualCompactionResponse,
};
use roost_core::pb::store::{self, CompactionPlanState, TaskKind};
use roost_core::rpc::handler::CallContext;
use roost_core::state::task::{DeferCompaction, OrderCompaction, QUEUED_DELETES_SINCE, QUEUED_MERGES_SINCE};
use roost_core::state::{Command, Reply, TaskCommand, TaskReply, View};

use super::policy::manual::{Chosen, Effect, ManualRequest, chosen};
use super::{clustering, deferred, portions, read};
use crate::DataCoord;
use crate::task::versions::Rebuild;

/// Milvus returns this id if there is nothing to compact, and as the result of an unfinished compaction.
pub(super) const NOTHING: i64 = -1;
/// How long a request waits for the compactions that prevent it.
const HELD_MAX: Duration = Duration::from_secs(5);
const HELD_INTERVAL: Duration = Duration::from_millis(100);

/// What a request may still do.
enum Next {
    /// An earlier copy of the call has this reply in the log.
    Answered(Vec<u8>),
    /// This earlier request does the same.
    Running(i64),
    /// Its segments are not ready.
    Deferred(DeferCompaction),
    Chosen(Chosen),
}

impl DataCoord {
    /// Compacts a collection for a client, which may identify it by name.
    pub async fn compact_named(
        &self,
        asked: &CallContext<ManualCompactionRequest>,
    ) -> Result<ManualCompactionResponse, CallError> {
        let mut request = asked.message.clone();
        if !request.collection_name.is_empty() {
            request.collection_id = self.collection(asked, &request.db_name, &request.collection_name).await?.id;
        }
        self.compact(&asked.about(request)).await
    }

    /// Compacts a collection. There is nothing to compact if it does not exist. Must run on the leader.
    pub(crate) async fn compact(
        &self,
        asked: &CallContext<ManualCompactionRequest>,
    ) -> Result<ManualCompactionResponse, CallError> {
        if !self.config.get().compaction.enabled {
            let detail = "compaction disabled by the setting compaction.enabled".into();
            return Err(Rejection::Unavailable { detail }.into());
        }
        let call = &asked.call;
        let collection_id = asked.message.collection_id;
        let mut wanted = ManualRequest::of(&asked.message);
        if matches!(wanted.effect, Effect::Merge(_)) {
            wanted.room = self.room(call, collection_id).await?;
        }
        let status = Some(common::Status::default());
        let compaction_id = self.begin(call, collection_id, &wanted).await?;
        if compaction_id == NOTHING {
            return Ok(ManualCompactionResponse { status, compaction_id, compaction_plan_count: 0 });
        }
        let row = self.metastore.view(call).await?.tasks().compaction(compaction_id)?;
        if row.is_some_and(|row| row.deferred.is_none()) {
            let (leader, settings) = (Leader::current(self.metastore.proposer())?, self.config.get().compaction);
            let wanted = ManualRequest { below: compaction_id, ..wanted };
            order_rest(&leader, settings, collection_id, compaction_id, wanted).await?;
        }
        let plans = self.metastore.local_view()?.tasks().compaction(compaction_id)?.map_or(0, |row| row.plans.len());
        let compaction_plan_count = i32::try_from(plans).unwrap_or(i32::MAX);
        Ok(ManualCompactionResponse { status, compaction_id, compaction_plan_count })
    }

    /// Orders the first compactions of a request with its record, and returns the id.
    async fn begin(&self, call: &Call, collection_id: i64, wanted: &ManualRequest) -> Result<i64, CallError> {
        let until = call.deadline.min(Instant::now() + HELD_MAX);
        let begun = reply!(Reply::Task(TaskReply::Begun { id, .. }) => id);
        let orders = loop {
            match self.next(call, collection_id, wanted).await? {
                Next::Answered(reply) => match read_reply(&reply)? {
                    Reply::Task(TaskReply::Begun { id, .. }) => return Ok(id),
                    other => {
                        tracing::error!(?other, "unexpected reply to a compaction");
                        return Err(Rejection::Internal { detail: "unexpected reply of the log".into() }.into());
                    }
                },
                Next::Running(id) => return Ok(id),
                Next::Deferred(command) => {
                    let command = Command::Task(TaskCommand::DeferCompaction(command));
                    return self.metastore.propose(call, command, begun).await;
                }
                Next::Chosen(Chosen { waits: true, .. }) if Instant::now() + HELD_INTERVAL < until => {}
                Next::Chosen(Chosen { orders, .. }) => break orders,
            }
            tokio::time::sleep(HELD_INTERVAL).await;
        };
        let orders = portions(orders).into_iter().next().unwrap_or_default();
        if orders.is_empty() && !self.metastore.local_view()?.tasks().has_earlier_compaction(collection_id, i64::MAX)? {
            return Ok(NOTHING);
        }
        let command = Command::Task(TaskCommand::BeginCompaction { collection_id, orders });
        self.metastore.propose(call, command, begun).await
    }

    /// Reads the collection and chooses compactions for a new request.
    async fn next(&self, call: &Call, collection_id: i64, wanted: &ManualRequest) -> Result<Next, CallError> {
        let (request, wanted) = (call.request, wanted.clone());
        let settings = self.config.get().compaction;
        let read = move |view: &View<'_>| {
            if let Some(reply) = view.answered(request)? {
                return Ok(Next::Answered(reply));
            }
            if wanted.effect == Effect::Cluster
                && let Some(id) = running_clustering(view, collection_id)?
            {
                return Ok(Next::Running(id));
            }
            // This also checks the request.
            let chosen = choose(view, collection_id, &wanted, &settings)?;
            Ok(match deferred::deferral(view, collection_id, &wanted, &settings)? {
                Some(command) => deferred::equal(view, &command)?.map_or(Next::Deferred(command), Next::Running),
                None => Next::Chosen(chosen),
            })
        };
        self.metastore.list(call, read).await
    }

    /// Returns the state of a user's compaction. Unknown ones count as completed, as in Milvus.
    pub async fn compaction_state(
        &self,
        asked: &CallContext<GetCompactionStateRequest>,
    ) -> Result<GetCompactionStateResponse, CallError> {
        let id = asked.message.compaction_id;
        let read =
            move |view: &View<'_>| Ok(view.tasks().compaction(id)?.map(|row| followed(view, row)).transpose()?);
        let FollowedRequest { row, is_running } = self.metastore.list(&asked.call, read).await?.unwrap_or_default();
        let count = |state: CompactionPlanState| {
            i64::try_from(row.plans.iter().filter(|plan| plan.state() == state).count()).unwrap_or(i64::MAX)
        };
        Ok(GetCompactionStateResponse {
            status: Some(common::Status::default()),
            state: state(is_running).into(),
            executing_plan_no: count(CompactionPlanState::Executing),
            timeout_plan_no: count(CompactionPlanState::Timeout),
            completed_plan_no: count(CompactionPlanState::Completed),
            failed_plan_no: count(CompactionPlanState::Failed),
        })
    }
}

fn choose(
    view: &View<'_>,
    collection_id: i64,
    wanted: &ManualRequest,
    settings: &Compaction,
) -> Result<Chosen, CallError> {
    let version = view.apply_version()?;
    let wanted = ManualRequest {
        queues_merges: version >= QUEUED_MERGES_SINCE,
        queues_deletes: version >= QUEUED_DELETES_SINCE,
        ..wanted.clone()
    };
    let known = read::collection(view, collection_id, settings, Rebuild::default())?;
    Ok(known.map(|known| chosen(&known, &wanted, settings)).transpose()?.unwrap_or_default())
}

/// Orders the compactions that a recorded request still lacks. This may be a repetition, so the state decides.
pub(super) async fn order_rest(
    leader: &Leader,
    settings: Compaction,
    collection_id: i64,
    request: i64,
    wanted: ManualRequest,
) -> Result<(), CallError> {
    loop {
        let wanted = wanted.clone();
        let reading = move |view: &View<'_>| Ok(choose(view, collection_id, &wanted, &settings));
        let Chosen { orders, .. } = leader.read(reading).await??;
        let mut fits = false;
        for portion in portions(orders.into_iter().map(|order| OrderCompaction { request, ..order }).collect()) {
            let reply = leader.propose(Command::Task(TaskCommand::Compact(portion))).await?;
            fits |= matches!(reply, Reply::Task(TaskReply::Ordered { tasks }) if tasks.iter().any(|id| *id != 0));
        }
        if !fits {
            return Ok(());
        }
    }
}

/// Returns the user's compaction whose clustering of the collection has not ended.
fn running_clustering(view: &View<'_>, collection_id: i64) -> io::Result<Option<i64>> {
    let mut requests = Vec::new();
    for vchannel in view.collection_by_id(collection_id)?.unwrap_or_default().vchannels {
        let tasks = view.tasks().compactions_of_channel(&vchannel)?;
        requests.extend(tasks.iter().filter(|task| task.kind() == TaskKind::Cluster).map(|task| task.request));
        for written in view.tasks().clusterings(Some(&vchannel))? {
            if !clustering::is_ready(view, &written)? {
                requests.push(written.request);
            }
        }
    }
    Ok(requests.into_iter().filter(|id| *id != 0).max())
}

/// A clustering goes on until its segments are sorted and indexed, and its results are the sorted ones.
pub(super) fn follow_sorts(view: &View<'_>, plan: &mut store::CompactionPlan) -> io::Result<()> {
    let first = plan.targets.first().map(|id| view.segments().get(*id)).transpose()?.flatten();
    let Some(first) = first.filter(|row| row.level() == common::SegmentLevel::L2) else { return Ok(()) };
    let open = view.tasks().clusterings(Some(&first.vchannel))?;
    if let Some(own) = open.iter().find(|open| open.segments == plan.targets)
        && !clustering::is_ready(view, own)?
    {
        plan.set_state(CompactionPlanState::Executing);
    }
    for id in &mut plan.targets {
        *id = clustering::sorted_id(view, *id)?;
    }
    Ok(())
}

/// A user's compaction with all that it waits for.
#[derive(Default)]
pub(crate) struct FollowedRequest {
    pub row: store::Compaction,
    pub is_running: bool,
}

/// Every answer about the end of a user's compaction comes from here.
pub(crate) fn followed(view: &View<'_>, mut row: store::Compaction) -> io::Result<FollowedRequest> {
    row.plans.iter_mut().try_for_each(|plan| follow_sorts(view, plan))?;
    let is_running = row.deferred.is_some()
        || row.plans.iter().any(|plan| plan.state() == CompactionPlanState::Executing)
        || view.tasks().has_earlier_compaction(row.collection_id, row.id)?;
    Ok(FollowedRequest { row, is_running })
}

pub(super) fn state(is_running: bool) -> CompactionState {
    if is_running { CompactionState::Executing } else { CompactionState::Completed }
}
