//! Replaces the input segments of a finished sort or merge with its output segments.

use super::clustering;
use super::end::drop_inputs;
use super::output::{CompactedSegment, SortedSegment, decode};
use super::trigger::enqueue_next;
use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::store::{self, TaskKind};
use crate::state::data::history;
use crate::state::data::segment;
use crate::state::engine::clock::LOGICAL_BITS;
use crate::state::engine::tables::SEGMENTS;
use crate::state::{ApplyError, CommandContext};

/// Replaces a segment with its sorted copy.
pub(super) fn finish_sort(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    inputs: Vec<store::Segment>,
    sorted: &SortedSegment,
) -> Result<(), ApplyError> {
    let Some(old) = inputs.first() else { return Ok(()) };
    let new = store::Segment {
        id: task.id.saturating_add(1),
        sorted: true,
        invisible: false,
        created_by_streaming: false,
        compaction_from: vec![old.id],
        // The data node has written the commit timestamp into the rows.
        commit_ts: 0,
        schema_version: old.schema_version.max(task.schema_version),
        ..old.clone()
    };
    drop_inputs(ctx, inputs, &[new.id])?;
    write(ctx, new, sorted)
}

/// Replaces the inputs with the segments that hold their surviving rows. Returns the ids of the new segments.
pub(super) fn finish_merge(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    inputs: Vec<store::Segment>,
    outputs: &[CompactedSegment],
) -> Result<Vec<i64>, ApplyError> {
    let starts = inputs.iter().filter_map(|row| row.start_position.clone());
    let end = |row: &store::Segment| Some(MsgPosition { timestamp: row.end_ts()?, ..row.dml_position.clone()? });
    let ends = inputs.iter().filter_map(end);
    let is_clustering = task.kind() == TaskKind::Cluster;
    let template = store::Segment {
        collection_id: task.collection_id,
        partition_id: task.partition_id,
        vchannel: task.vchannel.clone(),
        level: if is_clustering { SegmentLevel::L2 } else { SegmentLevel::L1 }.into(),
        start_position: starts.min_by_key(|position| position.timestamp),
        dml_position: ends.max_by_key(|position| position.timestamp),
        created_by_compaction: true,
        compaction_from: task.inputs.clone(),
        schema_version: inputs.iter().map(|row| row.schema_version).min().unwrap_or(0).max(task.schema_version),
        last_expire_ts: task.assigned_ms << LOGICAL_BITS,
        ..store::Segment::default()
    };
    let new_ids: Vec<i64> = outputs.iter().map(|segment| segment.id).collect();
    drop_inputs(ctx, inputs, &new_ids)?;
    for CompactedSegment { id, is_sorted, content } in outputs {
        let is_reserved = (task.first_segment..task.first_segment.saturating_add(task.segments)).contains(id);
        if !is_reserved || SEGMENTS.get(ctx.txn, id)?.is_some() {
            return Err(Rejection::invalid(format!("work {} cannot make segment {id}", task.id)).into());
        }
        // The outputs of a clustering compaction are sorted later.
        let sorted = *is_sorted && !is_clustering;
        write(ctx, store::Segment { id: *id, sorted, ..template.clone() }, content)?;
    }
    if is_clustering {
        clustering::record_output(ctx, task, &new_ids);
    }
    Ok(new_ids)
}

/// Writes an output segment. Its positions come from its binlog timestamps, or from the inputs if there are none.
fn write(ctx: &mut CommandContext<'_, '_>, new: store::Segment, content: &SortedSegment) -> Result<(), ApplyError> {
    let files = decode(&content.files)?;
    let logs = files.binlogs.iter().flat_map(|group| &group.binlogs).filter(|log| log.timestamp_to > 0);
    let first = logs.clone().map(|log| log.timestamp_from).min();
    let last = logs.map(|log| log.timestamp_to).max();
    let position_at =
        |timestamp| MsgPosition { channel_name: new.vchannel.clone(), timestamp, ..MsgPosition::default() };
    let has_rows = content.rows > 0;
    let new = store::Segment {
        state: if has_rows { SegmentState::Flushed } else { SegmentState::Dropped }.into(),
        dropped_at_ms: if has_rows { 0 } else { ctx.now_ms },
        rows: content.rows,
        start_position: first.map(position_at).or_else(|| new.start_position.clone()),
        dml_position: last.map(position_at).or_else(|| new.dml_position.clone()),
        storage_version: content.storage_version,
        manifest_path: content.manifest_path.clone(),
        ..new
    };
    let new = segment::save_files(ctx, history::joined(ctx, new), &files)?;
    enqueue_next(ctx, &new)
}
