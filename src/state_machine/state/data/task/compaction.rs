//! Queues compactions. The inputs are validated here, because they were chosen from a possibly stale view.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{deletes, exclusion, queue};
use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::store::{self, CollectionState, TaskKind};
use crate::state::catalog::name;
use crate::state::cluster::id;
use crate::state::engine::tables::{COLLECTIONS, SEGMENTS};
use crate::state::{ApplyError, CommandContext, Event};

/// Maximum number of compactions in one command.
const MAX_COMPACTIONS: usize = 256;
/// Maximum number of inputs in one command.
const MAX_INPUTS: usize = 4096;

/// A compaction that the leader has planned for segments of one vchannel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactionSpec {
    /// A `store::TaskKind`: `L0Compaction`, `Merge` or `Cluster`.
    pub kind: i32,
    pub collection_id: i64,
    /// -1 for L0 segments whose deletes apply to all partitions.
    pub partition_id: i64,
    pub vchannel: String,
    /// Level 0 segments, or the segments to merge or rewrite.
    pub inputs: Vec<i64>,
    /// Maximum size of an output segment.
    pub max_bytes: i64,
    /// The id of the manual compaction that this belongs to, or 0 for an automatic compaction.
    pub request: i64,
}

impl CompactionSpec {
    fn kind(&self) -> TaskKind {
        TaskKind::try_from(self.kind).unwrap_or_default()
    }
}

pub(super) fn check(specs: &[CompactionSpec]) -> Result<(), Rejection> {
    let inputs: usize = specs.iter().map(|spec| spec.inputs.len()).sum();
    if specs.len() > MAX_COMPACTIONS || inputs > MAX_INPUTS {
        let detail = format!("{} compactions of {inputs} segments are too many at once", specs.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    match specs.iter().find(|spec| !queue::is_compaction(spec.kind())) {
        Some(spec) => Err(Rejection::invalid(format!("a work of kind {} is not a compaction", spec.kind))),
        None => Ok(()),
    }
}

/// Queues one compaction, or returns `None` if an input is unusable. `request` is the manual compaction id, or 0.
pub(super) fn try_enqueue(
    ctx: &mut CommandContext<'_, '_>,
    spec: &CompactionSpec,
    request: i64,
) -> Result<Option<store::Task>, ApplyError> {
    if !can_enqueue(ctx, spec, request)? {
        return Ok(None);
    }
    let task = store::Task {
        id: id::alloc(ctx, 1)?,
        kind: spec.kind,
        collection_id: spec.collection_id,
        partition_id: spec.partition_id,
        vchannel: spec.vchannel.clone(),
        inputs: spec.inputs.clone(),
        max_bytes: spec.max_bytes,
        request,
        ..store::Task::default()
    };
    queue::add(ctx.txn, &task);
    ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    Ok(Some(task))
}

fn can_enqueue(ctx: &CommandContext<'_, '_>, spec: &CompactionSpec, request: i64) -> Result<bool, ApplyError> {
    let is_l0 = spec.kind() == TaskKind::L0Compaction;
    let queues_manual = if is_l0 { ctx.rules.queues_manual_l0_compactions() } else { ctx.rules.queues_manual_merges() };
    let takes_turn = !is_l0 && ctx.rules.compactions_take_turns();
    let may_wait = takes_turn || (request != 0 && queues_manual);
    let has_duplicates = spec.inputs.iter().collect::<BTreeSet<_>>().len() < spec.inputs.len();
    let is_created = |row: store::Collection| row.state() == CollectionState::Created;
    if spec.inputs.is_empty()
        || has_duplicates
        || (spec.max_bytes <= 0 && !is_l0)
        || !COLLECTIONS.get(ctx.txn, &spec.collection_id)?.is_some_and(is_created)
        || exclusion::is_truncating(ctx.txn, spec.kind(), &spec.vchannel)?
        || exclusion::is_protected(ctx.txn, spec.kind(), spec.collection_id, &spec.inputs)?
        || (!may_wait && exclusion::has_conflict(ctx.txn, spec.kind(), &spec.vchannel, spec.partition_id)?)
    {
        return Ok(false);
    }
    let mut inputs = Vec::with_capacity(spec.inputs.len());
    for id in &spec.inputs {
        let Some(segment) = SEGMENTS.get(ctx.txn, id)? else { return Ok(false) };
        let matches_spec = segment.state() == SegmentState::Flushed
            && !segment.importing
            && segment.collection_id == spec.collection_id
            && segment.partition_id == spec.partition_id
            && segment.vchannel == spec.vchannel;
        let is_eligible = match segment.level() {
            SegmentLevel::L0 => is_l0,
            // An unsorted segment is rewritten soon anyway.
            _ => !is_l0 && segment.sorted && !segment.invisible && segment.rows > 0,
        };
        if !matches_spec || !is_eligible || exclusion::is_compacting(ctx.txn, *id)? {
            return Ok(false);
        }
        inputs.push(segment);
    }
    // L0 targets are looked up only when the task is assigned, because one command queues many compactions.
    Ok(!is_l0 || !deletes::must_wait(ctx, &inputs)?)
}

/// Formats the compactions for the journal. Names are escaped because they come from clients.
pub(super) fn fmt_specs(f: &mut fmt::Formatter<'_>, specs: &[CompactionSpec]) -> fmt::Result {
    write!(f, "compact")?;
    specs.iter().try_for_each(|spec| {
        let CompactionSpec { vchannel, partition_id, inputs, .. } = spec;
        let kind = match spec.kind() {
            store::TaskKind::L0Compaction => "deletes".to_owned(),
            other => other.as_str_name().trim_start_matches("TASK_KIND_").to_lowercase(),
        };
        write!(f, " {kind} {} partition={partition_id} ids={inputs:?}", name::escape(vchannel))
    })
}
