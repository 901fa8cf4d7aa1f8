//! New segments in place of those that were sorted or merged.

use super::clustering;
use super::needs::follow;
use super::outcome::{CompactedSegment, SortedSegment, decode, drop_inputs};
use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::store::{self, TaskKind};
use crate::state::clock::LOGICAL_BITS;
use crate::state::context::{CommandContext, Refusal};
use crate::state::segment;
use crate::state::tables::SEGMENTS;

/// Replaces a segment with the sorted one.
pub(super) fn sorted(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    inputs: Vec<store::Segment>,
    sorted: &SortedSegment,
) -> Result<(), Refusal> {
    let Some(old) = inputs.first() else { return Ok(()) };
    let new = store::Segment {
        id: task.id.saturating_add(1),
        sorted: true,
        invisible: false,
        created_by_streaming: false,
        compaction_from: vec![old.id],
        // The node has written it into the rows.
        commit_ts: 0,
        ..old.clone()
    };
    drop_inputs(ctx, inputs, &[new.id])?;
    write(ctx, new, sorted)
}

/// Replaces segments with those that contain their remaining rows. Returns the new ones.
pub(super) fn merged(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    inputs: Vec<store::Segment>,
    made: &[CompactedSegment],
) -> Result<Vec<i64>, Refusal> {
    let begins = inputs.iter().filter_map(|row| row.start_position.clone());
    let end = |row: &store::Segment| Some(MsgPosition { timestamp: row.end_ts()?, ..row.dml_position.clone()? });
    let ends = inputs.iter().filter_map(end);
    let of_cluster = task.kind() == TaskKind::Cluster;
    let common = store::Segment {
        collection_id: task.collection_id,
        partition_id: task.partition_id,
        vchannel: task.vchannel.clone(),
        level: if of_cluster { SegmentLevel::L2 } else { SegmentLevel::L1 }.into(),
        start_position: begins.min_by_key(|position| position.timestamp),
        dml_position: ends.max_by_key(|position| position.timestamp),
        created_by_compaction: true,
        compaction_from: task.inputs.clone(),
        schema_version: inputs.iter().map(|row| row.schema_version).min().unwrap_or(0),
        last_expire_ts: task.given_ms << LOGICAL_BITS,
        ..store::Segment::default()
    };
    let new: Vec<i64> = made.iter().map(|segment| segment.id).collect();
    drop_inputs(ctx, inputs, &new)?;
    for CompactedSegment { id, is_sorted, content } in made {
        let is_reserved = (task.first_segment..task.first_segment.saturating_add(task.segments)).contains(id);
        if !is_reserved || SEGMENTS.get(ctx.txn, id)?.is_some() {
            return Err(Rejection::invalid(format!("work {} cannot make segment {id}", task.id)).into());
        }
        // Segments of a clustering are sorted later.
        let sorted = *is_sorted && !of_cluster;
        write(ctx, store::Segment { id: *id, sorted, ..common.clone() }, content)?;
    }
    if of_cluster {
        clustering::written(ctx, task, &new);
    }
    Ok(new)
}

/// Writes a new segment. Its positions are those of its rows, and those of its inputs if its files contain no times.
fn write(ctx: &mut CommandContext<'_, '_>, new: store::Segment, content: &SortedSegment) -> Result<(), Refusal> {
    let files = decode(&content.files)?;
    let times = files.binlogs.iter().flat_map(|group| &group.binlogs).filter(|log| log.timestamp_to > 0);
    let (first, last) = (times.clone().map(|log| log.timestamp_from).min(), times.map(|log| log.timestamp_to).max());
    let at = |timestamp| MsgPosition { channel_name: new.vchannel.clone(), timestamp, ..MsgPosition::default() };
    let has_rows = content.rows > 0;
    let new = store::Segment {
        state: if has_rows { SegmentState::Flushed } else { SegmentState::Dropped }.into(),
        dropped_at_ms: if has_rows { 0 } else { ctx.now_ms },
        rows: content.rows,
        start_position: first.map(at).or_else(|| new.start_position.clone()),
        dml_position: last.map(at).or_else(|| new.dml_position.clone()),
        storage_version: content.storage_version,
        manifest_path: content.manifest_path.clone(),
        ..new
    };
    let new = segment::save_files(ctx, new, &files)?;
    follow(ctx, &new)
}
