//! Queues compactions. The inputs are checked here, because the leader or a user chose them from an older view.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::command::TaskReply;
use super::{deletes, exclude, queue, record};
use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store::{self, CollectionState, TaskKind};
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::id;
use crate::state::tables::{COLLECTIONS, SEGMENTS};

/// Maximum number of compactions in one command.
const ORDERS_AT_ONCE: usize = 256;
/// Maximum number of inputs in one command.
const INPUTS_AT_ONCE: usize = 4096;
/// Milvus returns this id if there is nothing to compact.
const NOTHING: i64 = -1;
/// The first apply version in which a user's merge is queued behind deletes.
pub const QUEUED_MERGES_SINCE: u32 = 10;
/// The first one in which a user's deletes are queued behind merges, and a request lasts until earlier compactions end.
pub const QUEUED_DELETES_SINCE: u32 = 11;

/// A compaction of segments of one vchannel that the leader plans.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderCompaction {
    /// A `store::TaskKind`: `L0Compaction`, `Merge` or `Cluster`.
    pub kind: i32,
    pub collection_id: i64,
    /// -1: level 0 segments with deletes for all partitions.
    pub partition_id: i64,
    pub vchannel: String,
    /// Level 0 segments, or the segments to merge or rewrite.
    pub inputs: Vec<i64>,
    /// Size of the new segments.
    pub max_bytes: i64,
    /// The user's compaction that it belongs to; 0: planned by the leader itself.
    pub request: i64,
}

impl OrderCompaction {
    fn kind(&self) -> TaskKind {
        TaskKind::try_from(self.kind).unwrap_or_default()
    }
}

pub(super) fn compact(ctx: &mut CommandContext<'_, '_>, orders: &[OrderCompaction]) -> Result<TaskReply, Refusal> {
    check(orders)?;
    let mut tasks = Vec::with_capacity(orders.len());
    for order in orders {
        let task = queue_one(ctx, order, order.request)?;
        if let Some(task) = &task {
            record::add(ctx.txn, task)?;
        }
        tasks.push(task.map_or(0, |task| task.id));
    }
    Ok(TaskReply::Ordered { tasks })
}

/// Queues the compactions of a user's request and records it. There is no record if it has nothing to wait for.
pub(super) fn begin(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    orders: &[OrderCompaction],
) -> Result<TaskReply, Refusal> {
    check(orders)?;
    if let Some(foreign) = orders.iter().find(|order| order.collection_id != collection_id) {
        let detail = format!("a compaction of collection {} for {collection_id}", foreign.collection_id);
        return Err(Rejection::invalid(detail).into());
    }
    let id = id::take(ctx, 1)?;
    let (mut tasks, mut plans) = (Vec::with_capacity(orders.len()), Vec::new());
    for order in orders {
        let task = queue_one(ctx, order, id)?;
        plans.extend(task.as_ref().map(record::plan));
        tasks.push(task.map_or(0, |task| task.id));
    }
    let follows = ctx.apply_version >= QUEUED_DELETES_SINCE && exclude::has_earlier(ctx.txn, collection_id, id)?;
    if plans.is_empty() && !follows {
        return Ok(TaskReply::Begun { id: NOTHING, tasks });
    }
    record::begin(ctx, store::Compaction { id, collection_id, started_ms: ctx.now_ms, plans, deferred: None })?;
    Ok(TaskReply::Begun { id, tasks })
}

fn check(orders: &[OrderCompaction]) -> Result<(), Rejection> {
    let inputs: usize = orders.iter().map(|order| order.inputs.len()).sum();
    if orders.len() > ORDERS_AT_ONCE || inputs > INPUTS_AT_ONCE {
        let detail = format!("{} compactions of {inputs} segments are too many at once", orders.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    match orders.iter().find(|order| !queue::is_compaction(order.kind())) {
        Some(order) => Err(Rejection::invalid(format!("a work of kind {} is not a compaction", order.kind))),
        None => Ok(()),
    }
}

/// Queues one compaction. Returns `None` if an input is gone, busy or unfit.
fn queue_one(
    ctx: &mut CommandContext<'_, '_>,
    order: &OrderCompaction,
    request: i64,
) -> Result<Option<store::Task>, Refusal> {
    if !fits(ctx, order, request)? {
        return Ok(None);
    }
    let task = store::Task {
        id: id::take(ctx, 1)?,
        kind: order.kind,
        collection_id: order.collection_id,
        partition_id: order.partition_id,
        vchannel: order.vchannel.clone(),
        inputs: order.inputs.clone(),
        max_bytes: order.max_bytes,
        request,
        ..store::Task::default()
    };
    queue::add(ctx.txn, &task);
    ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    Ok(Some(task))
}

fn fits(ctx: &CommandContext<'_, '_>, order: &OrderCompaction, request: i64) -> Result<bool, Refusal> {
    let is_l0 = order.kind() == TaskKind::L0Compaction;
    let may_wait = request != 0 && ctx.apply_version >= if is_l0 { QUEUED_DELETES_SINCE } else { QUEUED_MERGES_SINCE };
    let is_repeated = order.inputs.iter().collect::<BTreeSet<_>>().len() < order.inputs.len();
    let created = |row: store::Collection| row.state() == CollectionState::Created;
    if order.inputs.is_empty()
        || is_repeated
        || (order.max_bytes <= 0 && !is_l0)
        || !COLLECTIONS.get(ctx.txn, &order.collection_id)?.is_some_and(created)
        || exclude::is_truncating(ctx.txn, order.kind(), &order.vchannel)?
        || exclude::is_protected(ctx.txn, order.kind(), order.collection_id, &order.inputs)?
        || (!may_wait && exclude::prevents(ctx.txn, order.kind(), &order.vchannel, order.partition_id)?)
    {
        return Ok(false);
    }
    let mut inputs = Vec::with_capacity(order.inputs.len());
    for id in &order.inputs {
        let Some(segment) = SEGMENTS.get(ctx.txn, id)? else { return Ok(false) };
        let is_meant = segment.state() == SegmentState::Flushed
            && !segment.importing
            && segment.collection_id == order.collection_id
            && segment.partition_id == order.partition_id
            && segment.vchannel == order.vchannel;
        let is_fit = match segment.level() {
            SegmentLevel::L0 => is_l0,
            // An unsorted segment is rewritten soon anyway.
            _ => !is_l0 && segment.sorted && !segment.invisible && segment.rows > 0,
        };
        if !is_meant || !is_fit || exclude::is_compacting(ctx.txn, *id)? {
            return Ok(false);
        }
        inputs.push(segment);
    }
    // The segments with deleted rows are searched when a node gets the task, because one command has many orders.
    Ok(!is_l0 || !deletes::must_wait(ctx, &inputs)?)
}

/// Writes the compactions for the journal. It escapes names, because they come from clients.
pub(super) fn describe(f: &mut fmt::Formatter<'_>, orders: &[OrderCompaction]) -> fmt::Result {
    write!(f, "compact")?;
    orders.iter().try_for_each(|order| {
        let OrderCompaction { vchannel, partition_id, inputs, .. } = order;
        let kind = match order.kind() {
            store::TaskKind::L0Compaction => "deletes".to_owned(),
            other => other.as_str_name().trim_start_matches("TASK_KIND_").to_lowercase(),
        };
        write!(f, " {kind} {} partition={partition_id} ids={inputs:?}", vchannel.escape_debug())
    })
}
