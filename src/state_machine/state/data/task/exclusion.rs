//! Mutual exclusion between compactions. A segment is an input of at most one compaction. While an L0 compaction runs
//! on a partition, none of its segments is sorted or merged, because the output would miss the deletes.
//!
//! A task waits for the conflicting ones that run or were queued before it, so no kind starves another. A sort counts
//! as queued only once it has been held back. It loses that turn with each attempt, so that one which keeps failing
//! stops no deletes. An automatic L0 compaction is not queued behind merges: the leader collects its deletes instead.

use std::io;

use roost_machine::kv::{Read, Txn};

use super::queue::{RANK_ASSIGNED, kind_key};
use crate::pb::store::{self, TaskKind};
use crate::state::Rules;
use crate::state::data::collection_snapshot::SnapshotView;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{CHANNEL_COMPACTIONS, COLLECTIONS, SEGMENT_TASKS, TASK_QUEUE, TASKS, TRUNCATIONS};

/// The kinds of tasks that replace their segments.
const REPLACING_KINDS: [TaskKind; 4] = [TaskKind::Sort, TaskKind::L0Compaction, TaskKind::Merge, TaskKind::Cluster];
const ALL_PARTITIONS: i64 = -1;
const MERGE_KINDS: [TaskKind; 2] = [TaskKind::Merge, TaskKind::Cluster];
const L0_KINDS: [TaskKind; 1] = [TaskKind::L0Compaction];

fn key(task: &store::Task) -> (KeyName, (u8, i64)) {
    (KeyName::from(task.vchannel.clone()), (kind_key(task.kind()), task.id))
}

/// Registers a compaction, or a sort that is assigned or has its turn, under its vchannel.
pub(super) fn register(txn: &mut Txn<'_>, task: &store::Task) {
    CHANNEL_COMPACTIONS.put(txn, &key(task), &store::Reference { id: task.partition_id });
}

pub(super) fn unregister(txn: &mut Txn<'_>, task: &store::Task) {
    CHANNEL_COMPACTIONS.delete(txn, &key(task));
}

/// Returns the registered tasks of these kinds that overlap the partition, as (task id, task's partition id).
fn find_tasks(read: &dyn Read, kinds: &[TaskKind], vchannel: &str, partition_id: i64) -> io::Result<Vec<(i64, i64)>> {
    let mut tasks = Vec::new();
    for kind in kinds {
        let prefix = (KeyName::from(vchannel.to_owned()), kind_key(*kind));
        let rows = CHANNEL_COMPACTIONS.page(read, &prefix, None, usize::MAX)?;
        tasks.extend(rows.into_iter().map(|((_, (_, id)), partition)| (id, partition.id)));
    }
    tasks.retain(|(_, other)| *other < 0 || partition_id < 0 || *other == partition_id);
    Ok(tasks)
}

fn has_task(read: &dyn Read, kinds: &[TaskKind], vchannel: &str, partition_id: i64) -> io::Result<bool> {
    Ok(!find_tasks(read, kinds, vchannel, partition_id)?.is_empty())
}

/// Whether an overlapping task of one of these kinds was queued before task `id`.
fn is_behind(read: &dyn Read, kinds: &[TaskKind], vchannel: &str, (id, partition_id): (i64, i64)) -> io::Result<bool> {
    Ok(find_tasks(read, kinds, vchannel, partition_id)?.iter().any(|(other, _)| *other < id))
}

/// Whether a merge would mix rows from before and after a truncation, which could then not be dropped separately.
pub(super) fn is_truncating(read: &dyn Read, kind: TaskKind, vchannel: &str) -> io::Result<bool> {
    let is_merge = matches!(kind, TaskKind::Merge | TaskKind::Cluster);
    Ok(is_merge && TRUNCATIONS.get(read, &vchannel.to_owned())?.is_some())
}

/// Whether a collection snapshot protects a merge input. Sorts and L0 compactions are exempt: searches need them.
pub(super) fn is_protected(read: &dyn Read, kind: TaskKind, collection_id: i64, inputs: &[i64]) -> io::Result<bool> {
    if !matches!(kind, TaskKind::Merge | TaskKind::Cluster) {
        return Ok(false);
    }
    let protection = SnapshotView::new(read).protection(collection_id)?;
    for id in inputs {
        if protection.covers(*id)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a conflicting task prevents queuing a compaction of this kind.
pub(super) fn has_conflict(read: &dyn Read, kind: TaskKind, vchannel: &str, partition_id: i64) -> io::Result<bool> {
    match kind {
        TaskKind::L0Compaction => has_task(read, &MERGE_KINDS, vchannel, partition_id),
        TaskKind::Merge | TaskKind::Cluster => has_task(read, &L0_KINDS, vchannel, partition_id),
        _ => Ok(false),
    }
}

/// Whether a queued task must wait. An assigned task is never blocked, so two tasks never wait for each other.
pub(super) fn is_blocked(read: &dyn Read, task: &store::Task, rules: Rules) -> io::Result<bool> {
    let store::Task { id, partition_id, ref vchannel, .. } = *task;
    let goes_first = |other: i64| {
        io::Result::Ok(
            !rules.compactions_take_turns() || other < id || TASK_QUEUE.get(read, &(RANK_ASSIGNED, other))?.is_some(),
        )
    };
    match task.kind() {
        _ if task.node != 0 => Ok(false),
        _ if awaited_snapshot(read, task)?.is_some() => Ok(true),
        TaskKind::L0Compaction => {
            for (sort, _) in find_tasks(read, &[TaskKind::Sort], vchannel, partition_id)? {
                if goes_first(sort)? {
                    return Ok(true);
                }
            }
            is_behind(read, &MERGE_KINDS, vchannel, (id, partition_id))
        }
        TaskKind::Merge | TaskKind::Cluster => is_behind(read, &L0_KINDS, vchannel, (id, partition_id)),
        TaskKind::Sort => {
            for l0_task in find_tasks(read, &L0_KINDS, vchannel, partition_id)? {
                // New segments must not stay unsorted during a long merge.
                if goes_first(l0_task.0)? && !is_behind(read, &MERGE_KINDS, vchannel, l0_task)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        _ => Ok(false),
    }
}

/// Returns the snapshot whose flush the task waits for, because it could mix rows from both sides of the cut.
fn awaited_snapshot(read: &dyn Read, task: &store::Task) -> io::Result<Option<i64>> {
    if !REPLACING_KINDS.contains(&task.kind()) {
        return Ok(None);
    }
    Ok(SnapshotView::new(read).oldest_flushing(task.collection_id)?.filter(|id| *id < task.id))
}

/// Whether the task is a sort for which later L0 compactions do not wait yet.
pub(super) fn needs_turn(task: &store::Task, rules: Rules) -> bool {
    rules.compactions_take_turns() && task.kind() == TaskKind::Sort && !task.has_turn
}

/// Whether a task will replace the segment.
pub(super) fn is_compacting(read: &dyn Read, segment_id: i64) -> io::Result<bool> {
    for kind in REPLACING_KINDS {
        if SEGMENT_TASKS.get(read, &(segment_id, kind_key(kind), 0))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the compactions of a vchannel, without sorts.
pub(super) fn channel_compactions(read: &dyn Read, vchannel: &str) -> io::Result<Vec<store::Task>> {
    let rows = CHANNEL_COMPACTIONS.page(read, &KeyName::from(vchannel.to_owned()), None, usize::MAX)?;
    let sort = kind_key(TaskKind::Sort);
    let compactions = rows.into_iter().filter(|((_, (kind, _)), _)| *kind != sort);
    compactions.map(|((_, (_, id)), _)| TASKS.require(read, &id)).collect()
}

/// Whether the collection has an unfinished compaction that was queued before `id`. Sorts do not count.
pub(super) fn has_earlier(read: &dyn Read, collection_id: i64, id: i64) -> io::Result<bool> {
    let kinds = [TaskKind::L0Compaction, TaskKind::Merge, TaskKind::Cluster];
    for vchannel in COLLECTIONS.get(read, &collection_id)?.unwrap_or_default().vchannels {
        if is_behind(read, &kinds, &vchannel, (id, ALL_PARTITIONS))? {
            return Ok(true);
        }
    }
    Ok(false)
}
