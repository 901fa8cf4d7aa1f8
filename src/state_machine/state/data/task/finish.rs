//! Applies task results from data nodes. A result is accepted only if it is from the latest attempt, its segments still
//! exist, and their files are unchanged. The same Raft entry then stores the result and removes the task.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::attempt::expiry_rule;
use super::end::{drop_inputs, end};
use super::manifests::{self, ManifestUpdate};
use super::output::{BuiltIndex, TaskOutput, WrittenDeletes, decode};
use super::queue::{live_inputs, unassign};
use super::{TaskReply, deletes, exclusion, replace, totals};
use crate::error::Rejection;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::store::{self, CompactionPlanState, TaskKind};
use crate::state::data::history;
use crate::state::data::segment;
use crate::state::engine::registry::outcomes;
use crate::state::engine::tables::{SEGMENT_FILES, SEGMENT_INDEXES, SEGMENTS, TASKS};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Reports that a node has finished a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishTask {
    pub id: i64,
    pub attempt: i64,
    pub output: TaskOutput,
}

/// Finishes a task whose result is listed in new manifests of Storage V3 segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishTaskWithManifests {
    pub task: FinishTask,
    pub manifests: Vec<ManifestUpdate>,
}

outcomes! {
    pub enum FinishOutcome of TaskReply {
        Done,
        Gone,
        Outdated,
    }
}

impl Apply for FinishTask {
    const NAME: &'static str = "finish_work";
    type Reply = FinishOutcome;

    fn flags(&self) -> Flags {
        // A task has up to 4,096 inputs, and deletes apply to all segments of their partition.
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<FinishOutcome, ApplyError> {
        finish(ctx, self, &[])
    }
}

impl fmt::Display for FinishTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "finish work {} attempt={}", self.id, self.attempt)
    }
}

impl Apply for FinishTaskWithManifests {
    const NAME: &'static str = FinishTask::NAME;
    type Reply = FinishOutcome;

    fn flags(&self) -> Flags {
        self.task.flags()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<FinishOutcome, ApplyError> {
        finish(ctx, &self.task, &self.manifests)
    }
}

impl fmt::Display for FinishTaskWithManifests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} manifests={}", self.task, self.manifests.len())
    }
}

fn finish(
    ctx: &mut CommandContext<'_, '_>,
    command: &FinishTask,
    updates: &[ManifestUpdate],
) -> Result<FinishOutcome, ApplyError> {
    let FinishTask { id, attempt, ref output } = *command;
    let is_current = |task: &store::Task| task.attempt == attempt && task.node != 0;
    let Some(task) = TASKS.get(ctx.txn, &id)?.filter(is_current) else { return Ok(FinishOutcome::Gone) };
    let is_truncating = exclusion::is_truncating(ctx.txn, task.kind(), &task.vchannel)?;
    let Some(segments) = live_inputs(ctx.txn, &task)?.filter(|_| !is_truncating) else {
        end(ctx, &task, CompactionPlanState::Failed, Vec::new())?;
        return Ok(FinishOutcome::Gone);
    };
    if is_outdated(ctx, &task, &segments)? || !manifests::swap_all(ctx, &task, output, updates)? {
        unassign(ctx, &task);
        return Ok(FinishOutcome::Outdated);
    }
    let mut targets = Vec::new();
    match (task.kind(), output) {
        (TaskKind::Sort, TaskOutput::Sorted(sorted)) => replace::finish_sort(ctx, &task, segments, sorted)?,
        (TaskKind::Index, TaskOutput::Index(index)) => finish_index(ctx, &task, index)?,
        (TaskKind::Text | TaskKind::Json, TaskOutput::Statistics(files)) => add_statistics(ctx, segments, files)?,
        (TaskKind::Merge | TaskKind::Cluster, TaskOutput::Compacted(output)) => {
            targets = replace::finish_merge(ctx, &task, segments, output)?;
        }
        (TaskKind::L0Compaction, TaskOutput::Deletes(output)) => {
            targets = add_deletes(ctx, &task, output)?;
            drop_inputs(ctx, segments, &[])?;
        }
        _ => return Err(Rejection::invalid(format!("the result does not match the kind of work {id}")).into()),
    }
    end(ctx, &task, CompactionPlanState::Completed, targets)?;
    Ok(FinishOutcome::Done)
}

/// Whether the result is stale: it misses deletes or target rows written after the task was assigned (at Raft index
/// `given_index`), or it may have discarded rows under an expiry rule that has since changed.
fn is_outdated(
    ctx: &CommandContext<'_, '_>,
    task: &store::Task,
    segments: &[store::Segment],
) -> Result<bool, ApplyError> {
    let has_changed = |segment: &store::Segment| segment.files_revision > task.given_index;
    match task.kind() {
        TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster => {
            let rule_changed = !task.expiry_rule.is_empty() && task.expiry_rule != expiry_rule(ctx, task)?;
            Ok(rule_changed || segments.iter().any(has_changed))
        }
        TaskKind::L0Compaction => {
            Ok(segments.iter().any(has_changed) || !deletes::has_all_targets(ctx, segments, &task.targets)?)
        }
        // Deletes do not affect indexes or statistics.
        TaskKind::Index | TaskKind::Text | TaskKind::Json | TaskKind::Unspecified => Ok(false),
    }
}

/// Appends the new deltalogs to their target segments, and returns the ids of these segments.
fn add_deletes(
    ctx: &mut CommandContext<'_, '_>,
    task: &store::Task,
    output: &[WrittenDeletes],
) -> Result<Vec<i64>, ApplyError> {
    let mut changed = Vec::with_capacity(output.len());
    for WrittenDeletes { segment_id, files } in output {
        if task.targets.binary_search(segment_id).is_err() {
            let detail = format!("work {} has no segment {segment_id}", task.id);
            return Err(Rejection::invalid(detail).into());
        }
        let is_live = |row: &store::Segment| row.state() == SegmentState::Flushed;
        let Some(target) = SEGMENTS.get(ctx.txn, segment_id)?.filter(is_live) else { continue };
        // That of a V3 segment was recorded before its manifest changed.
        if !target.is_v3() {
            history::before_deletes_added(ctx, &target)?;
        }
        let mut stored = SEGMENT_FILES.get_or_default(ctx.txn, segment_id)?;
        for group in decode(files)?.deltalogs {
            match stored.deltalogs.iter_mut().find(|old| old.field_id == group.field_id) {
                Some(old) => old.binlogs.extend(group.binlogs),
                None => stored.deltalogs.push(group),
            }
        }
        segment::save_files(ctx, target, &stored)?;
        changed.push(*segment_id);
    }
    Ok(changed)
}

fn finish_index(ctx: &mut CommandContext<'_, '_>, task: &store::Task, output: &BuiltIndex) -> Result<(), ApplyError> {
    let key = (task.segment_id, task.index_id);
    let row = SEGMENT_INDEXES.require(ctx.txn, &key)?;
    let row = store::SegmentIndex {
        state: IndexState::Finished.into(),
        fail_reason: String::new(),
        build_id: task.task_id(),
        version: task.attempt,
        files: output.files.clone(),
        disk_bytes: output.disk_bytes,
        memory_bytes: output.memory_bytes,
        engine_version: output.engine_version,
        scalar_engine_version: output.scalar_engine_version,
        ..row
    };
    totals::put(ctx.txn, &row)?;
    ctx.events.push(Event::TasksChanged { collection_id: task.collection_id });
    Ok(())
}

fn add_statistics(
    ctx: &mut CommandContext<'_, '_>,
    segments: Vec<store::Segment>,
    stats: &[u8],
) -> Result<(), ApplyError> {
    let stats = decode(stats)?;
    for segment in segments {
        let mut files = SEGMENT_FILES.get_or_default(ctx.txn, &segment.id)?;
        files.text_stats.extend(stats.text_stats.clone());
        files.json_stats.extend(stats.json_stats.clone());
        SEGMENT_FILES.put(ctx.txn, &segment.id, &files);
        ctx.events.push(Event::SegmentsChanged { collection_id: segment.collection_id });
    }
    Ok(())
}
