//! The results of nodes. A result is accepted only if it is from the latest attempt, its segments still exist, and
//! their files have not changed since. The same entry then stores the result and removes the work.

use prost::Message;
use serde::{Deserialize, Serialize};

use super::command::BuildReply;
use super::queue::{is_compaction, remove, take_back, wanted};
use super::{deletes, exclude, failure, record, replace, totals};
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::store::{self, CompactionPlanState, WorkKind};
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::segment;
use crate::state::tables::{SEGMENT_FILES, SEGMENT_INDEXES, SEGMENTS, WORKS};

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkOutput {
    Sorted(SortedSegment),
    Index(BuiltIndex),
    /// An encoded [`store::SegmentFiles`] that contains only statistics of texts or JSON.
    Statistics(Vec<u8>),
    /// The new segments of a merge.
    Compacted(Vec<CompactedSegment>),
    /// The new files of the segments that contain deleted rows.
    Deletes(Vec<WrittenDeletes>),
}

/// The rows of a segment, sorted by primary key in a new segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SortedSegment {
    /// 0 if all rows were deleted.
    pub rows: i64,
    pub storage_version: i64,
    pub manifest_path: String,
    /// An encoded [`store::SegmentFiles`].
    pub files: Vec<u8>,
}

/// A segment with rows of several others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactedSegment {
    /// An id from the work's range.
    pub id: i64,
    pub is_sorted: bool,
    pub content: SortedSegment,
}

/// The deletes that concern one segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenDeletes {
    pub segment_id: i64,
    /// An encoded [`store::SegmentFiles`] that contains only deletes.
    pub files: Vec<u8>,
}

/// The names of an index's files, with the properties that query nodes need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuiltIndex {
    pub files: Vec<String>,
    pub disk_bytes: u64,
    pub memory_bytes: u64,
    pub engine_version: i32,
    pub scalar_engine_version: i32,
}

pub(super) fn finish(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    attempt: i64,
    made: &WorkOutput,
) -> Result<BuildReply, Refusal> {
    let is_current = |work: &store::Work| work.attempt == attempt && work.node != 0;
    let Some(work) = WORKS.get(ctx.txn, &id)?.filter(is_current) else { return Ok(BuildReply::Gone) };
    let is_truncating = exclude::is_truncating(ctx.txn, work.kind(), &work.vchannel)?;
    let Some(segments) = wanted(ctx.txn, &work)?.filter(|_| !is_truncating) else {
        end(ctx, &work, CompactionPlanState::Failed, Vec::new())?;
        return Ok(BuildReply::Gone);
    };
    if is_outdated(ctx, &work, &segments)? {
        take_back(ctx, &work);
        return Ok(BuildReply::Outdated);
    }
    let mut targets = Vec::new();
    match (work.kind(), made) {
        (WorkKind::Sort, WorkOutput::Sorted(sorted)) => replace::sorted(ctx, &work, segments, sorted)?,
        (WorkKind::Index, WorkOutput::Index(index)) => built(ctx, &work, index)?,
        (WorkKind::Text | WorkKind::Json, WorkOutput::Statistics(files)) => add_statistics(ctx, segments, files)?,
        (WorkKind::Merge | WorkKind::Cluster, WorkOutput::Compacted(made)) => {
            targets = replace::merged(ctx, &work, segments, made)?;
        }
        (WorkKind::Deletes, WorkOutput::Deletes(made)) => {
            targets = add_deletes(ctx, &work, made)?;
            drop_inputs(ctx, segments, &[])?;
        }
        _ => return Err(Rejection::invalid(format!("the result does not match the kind of work {id}")).into()),
    }
    end(ctx, &work, CompactionPlanState::Completed, targets)?;
    Ok(BuildReply::Done)
}

/// Whether the result lacks deletes, or rows that deletes concern, because they were written after the node got the
/// work.
fn is_outdated(ctx: &CommandContext<'_, '_>, work: &store::Work, segments: &[store::Segment]) -> Result<bool, Refusal> {
    let has_changed = |segment: &store::Segment| segment.files_revision > work.given_index;
    match work.kind() {
        WorkKind::Sort | WorkKind::Merge | WorkKind::Cluster => Ok(segments.iter().any(has_changed)),
        WorkKind::Deletes => {
            Ok(segments.iter().any(has_changed) || !deletes::are_complete(ctx.txn, segments, &work.targets)?)
        }
        // Deletes change no index and no statistics.
        WorkKind::Index | WorkKind::Text | WorkKind::Json | WorkKind::Unspecified => Ok(false),
    }
}

/// Removes a work, and records how it has ended. `targets` are the new segments.
pub(super) fn end(
    ctx: &mut CommandContext<'_, '_>,
    work: &store::Work,
    state: CompactionPlanState,
    targets: Vec<i64>,
) -> Result<(), Refusal> {
    remove(ctx.txn, work);
    record::end(ctx.txn, work, state, targets)?;
    let is_done = state == CompactionPlanState::Completed;
    let failure = failure::of_work(ctx.txn, work)?.filter(|failure| !is_done && failure.work_id == work.id);
    let action = match work.kind() {
        WorkKind::Index if is_done => Some("built"),
        WorkKind::Index => Some("failed"),
        kind if is_compaction(kind) => Some(if is_done { "completed" } else { "failed" }),
        _ => failure.as_ref().map(|_| "failed"),
    };
    if let Some(action) = action {
        failure::event(work, action, failure.as_ref()).write(ctx)?;
    }
    // The row of a failed index has the reason.
    if is_done || work.kind() == WorkKind::Index {
        failure::forget(ctx.txn, work)?;
    }
    if is_compaction(work.kind()) || work.kind() == WorkKind::Sort {
        // Works that were held may begin.
        ctx.events.push(Event::BuildsChanged { collection_id: work.collection_id });
    }
    Ok(())
}

/// Drops segments whose content is now in others. Their records stay until their files are deleted.
pub(super) fn drop_inputs(
    ctx: &mut CommandContext<'_, '_>,
    inputs: Vec<store::Segment>,
    new: &[i64],
) -> Result<(), Refusal> {
    for input in inputs {
        segment::drop_one(ctx, store::Segment { compacted: true, compacted_to: new.to_vec(), ..input })?;
    }
    Ok(())
}

/// Adds deletes to the segments that they concern. Returns these segments.
fn add_deletes(
    ctx: &mut CommandContext<'_, '_>,
    work: &store::Work,
    made: &[WrittenDeletes],
) -> Result<Vec<i64>, Refusal> {
    let mut changed = Vec::with_capacity(made.len());
    for WrittenDeletes { segment_id, files } in made {
        if work.targets.binary_search(segment_id).is_err() {
            let detail = format!("work {} has no segment {segment_id}", work.id);
            return Err(Rejection::invalid(detail).into());
        }
        let is_live = |row: &store::Segment| row.state() == SegmentState::Flushed;
        let Some(target) = SEGMENTS.get(ctx.txn, segment_id)?.filter(is_live) else { continue };
        let mut files_now = SEGMENT_FILES.get_or_default(ctx.txn, segment_id)?;
        for group in decode(files)?.deltalogs {
            match files_now.deltalogs.iter_mut().find(|known| known.field_id == group.field_id) {
                Some(known) => known.binlogs.extend(group.binlogs),
                None => files_now.deltalogs.push(group),
            }
        }
        segment::save_files(ctx, target, &files_now)?;
        changed.push(*segment_id);
    }
    Ok(changed)
}

fn built(ctx: &mut CommandContext<'_, '_>, work: &store::Work, made: &BuiltIndex) -> Result<(), Refusal> {
    let key = (work.segment_id, work.index_id);
    let Some(row) = SEGMENT_INDEXES.get(ctx.txn, &key)? else { return Err(SEGMENT_INDEXES.missing(&key).into()) };
    let row = store::SegmentIndex {
        state: IndexState::Finished.into(),
        fail_reason: String::new(),
        build_id: work.task_id(),
        version: work.attempt,
        files: made.files.clone(),
        disk_bytes: made.disk_bytes,
        memory_bytes: made.memory_bytes,
        engine_version: made.engine_version,
        scalar_engine_version: made.scalar_engine_version,
        ..row
    };
    totals::put(ctx.txn, &row)?;
    ctx.events.push(Event::BuildsChanged { collection_id: work.collection_id });
    Ok(())
}

fn add_statistics(ctx: &mut CommandContext<'_, '_>, segments: Vec<store::Segment>, made: &[u8]) -> Result<(), Refusal> {
    let made = decode(made)?;
    for segment in segments {
        let mut files = SEGMENT_FILES.get_or_default(ctx.txn, &segment.id)?;
        files.text_stats.extend(made.text_stats.clone());
        files.json_stats.extend(made.json_stats.clone());
        SEGMENT_FILES.put(ctx.txn, &segment.id, &files);
        ctx.events.push(Event::SegmentsChanged { collection_id: segment.collection_id });
    }
    Ok(())
}

/// Records a failed work. A failed index is not retried, and users see the reason. Sorting is required, so it is tried
/// again. Statistics only make searches faster, so the leader orders them again much later. The segments of a failed
/// compaction are free for another one.
pub(super) fn fail(
    ctx: &mut CommandContext<'_, '_>,
    id: i64,
    attempt: i64,
    reason: &str,
) -> Result<BuildReply, Refusal> {
    let Some(work) = WORKS.get(ctx.txn, &id)?.filter(|work| work.attempt == attempt) else {
        return Ok(BuildReply::Gone);
    };
    let is_wanted = wanted(ctx.txn, &work)?.is_some();
    if work.kind() == WorkKind::Sort && is_wanted {
        return Ok(BuildReply::Done);
    }
    end(ctx, &work, CompactionPlanState::Failed, Vec::new())?;
    let key = (work.segment_id, work.index_id);
    if let Some(row) = SEGMENT_INDEXES.get(ctx.txn, &key)?.filter(|row| is_wanted && row.build_id == work.id) {
        let (state, fail_reason) = (IndexState::Failed.into(), reason.to_owned());
        totals::put(ctx.txn, &store::SegmentIndex { state, fail_reason, ..row })?;
        ctx.events.push(Event::BuildsChanged { collection_id: work.collection_id });
    }
    Ok(BuildReply::Done)
}

/// Ends a compaction that no node has finished. A sort is required, so it returns to the queue. Deletes wait for the
/// sorts that nodes have, and all other sorts wait for the deletes.
pub(super) fn give_up(ctx: &mut CommandContext<'_, '_>, id: i64, attempt: i64) -> Result<BuildReply, Refusal> {
    let is_meant = |work: &store::Work| work.attempt == attempt;
    let Some(work) = WORKS.get(ctx.txn, &id)?.filter(is_meant) else { return Ok(BuildReply::Gone) };
    match work.kind() {
        WorkKind::Sort if work.node != 0 => take_back(ctx, &work),
        kind if is_compaction(kind) => end(ctx, &work, CompactionPlanState::Timeout, Vec::new())?,
        _ => return Ok(BuildReply::Gone),
    }
    Ok(BuildReply::Done)
}

pub(super) fn decode(files: &[u8]) -> Result<store::SegmentFiles, Rejection> {
    store::SegmentFiles::decode(files).map_err(|error| Rejection::invalid(format!("files of a segment: {error}")))
}
