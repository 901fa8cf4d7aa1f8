//! Compactions that must not run at the same time. A segment is an input of one compaction only. While deletes are
//! written into the files of a partition, none of its segments is sorted or merged, because the results would lack
//! them.
//!
//! Merges and deletes exclude each other when they are ordered. Sorts are ordered by themselves, so they wait: deletes
//! begin after the running sorts, and other sorts begin after the deletes. A user's merges and deletes are not refused:
//! each waits for those of the other kind that were ordered before it.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::queue::kind_key;
use crate::pb::store::{self, TaskKind};
use crate::state::collection_snapshot::SnapshotView;
use crate::state::table::Name;
use crate::state::tables::{CHANNEL_COMPACTIONS, COLLECTIONS, SEGMENT_TASKS, TASKS, TRUNCATIONS};

/// The kinds of tasks that replace their segments.
const REPLACING: [TaskKind; 4] = [TaskKind::Sort, TaskKind::L0Compaction, TaskKind::Merge, TaskKind::Cluster];
const ALL_PARTITIONS: i64 = -1;
const MERGING: [TaskKind; 2] = [TaskKind::Merge, TaskKind::Cluster];
const DELETING: [TaskKind; 1] = [TaskKind::L0Compaction];

fn key(task: &store::Task) -> (Name, (u8, i64)) {
    (Name::from(task.vchannel.clone()), (kind_key(task.kind()), task.id))
}

/// Lists a compaction, or a sort that a node has, among those of its vchannel.
pub(super) fn enter(txn: &mut Txn<'_>, task: &store::Task) {
    CHANNEL_COMPACTIONS.put(txn, &key(task), &store::Reference { id: task.partition_id });
}

pub(super) fn leave(txn: &mut Txn<'_>, task: &store::Task) {
    CHANNEL_COMPACTIONS.delete(txn, &key(task));
}

/// Returns the listed tasks of these kinds that concern the partition, each as its id and its own partition.
fn listed(read: &dyn Read, kinds: &[TaskKind], vchannel: &str, partition_id: i64) -> io::Result<Vec<(i64, i64)>> {
    let mut found = Vec::new();
    for kind in kinds {
        let prefix = (Name::from(vchannel.to_owned()), kind_key(*kind));
        let rows = CHANNEL_COMPACTIONS.page(read, &prefix, None, usize::MAX)?;
        found.extend(rows.into_iter().map(|((_, (_, id)), partition)| (id, partition.id)));
    }
    found.retain(|(_, other)| *other < 0 || partition_id < 0 || *other == partition_id);
    Ok(found)
}

fn is_listed(read: &dyn Read, kinds: &[TaskKind], vchannel: &str, partition_id: i64) -> io::Result<bool> {
    Ok(!listed(read, kinds, vchannel, partition_id)?.is_empty())
}

/// Whether such a task was ordered before the one with this id and partition.
fn follows(read: &dyn Read, kinds: &[TaskKind], vchannel: &str, (id, partition_id): (i64, i64)) -> io::Result<bool> {
    Ok(listed(read, kinds, vchannel, partition_id)?.iter().any(|(other, _)| *other < id))
}

/// Whether a merge would mix rows from before a truncation with later ones. They could no longer be dropped apart.
pub(super) fn is_truncating(read: &dyn Read, kind: TaskKind, vchannel: &str) -> io::Result<bool> {
    let merges = matches!(kind, TaskKind::Merge | TaskKind::Cluster);
    Ok(merges && TRUNCATIONS.get(read, &vchannel.to_owned())?.is_some())
}

/// Whether a snapshot protects an input of a merge. Sorts and deletes go on, because searches need them.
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

/// Whether a compaction of this kind must not be ordered now.
pub(super) fn prevents(read: &dyn Read, kind: TaskKind, vchannel: &str, partition_id: i64) -> io::Result<bool> {
    match kind {
        TaskKind::L0Compaction => is_listed(read, &MERGING, vchannel, partition_id),
        TaskKind::Merge | TaskKind::Cluster => is_listed(read, &DELETING, vchannel, partition_id),
        _ => Ok(false),
    }
}

/// Whether a queued task must wait. A task that a node has is never held, so two tasks never wait for each other.
pub(super) fn holds(read: &dyn Read, task: &store::Task) -> io::Result<bool> {
    let store::Task { id, partition_id, ref vchannel, .. } = *task;
    match task.kind() {
        _ if task.node != 0 => Ok(false),
        TaskKind::L0Compaction => Ok(is_listed(read, &[TaskKind::Sort], vchannel, partition_id)?
            || follows(read, &MERGING, vchannel, (id, partition_id))?),
        TaskKind::Merge | TaskKind::Cluster => follows(read, &DELETING, vchannel, (id, partition_id)),
        TaskKind::Sort => {
            for deletes in listed(read, &DELETING, vchannel, partition_id)? {
                // New segments must not stay unsorted during a long merge.
                if !follows(read, &MERGING, vchannel, deletes)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        _ => Ok(false),
    }
}

/// Whether a task will replace the segment.
pub(super) fn is_compacting(read: &dyn Read, segment_id: i64) -> io::Result<bool> {
    for kind in REPLACING {
        if SEGMENT_TASKS.get(read, &(segment_id, kind_key(kind), 0))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the compactions of a vchannel, without sorts.
pub(super) fn of_channel(read: &dyn Read, vchannel: &str) -> io::Result<Vec<store::Task>> {
    let listed = CHANNEL_COMPACTIONS.page(read, &Name::from(vchannel.to_owned()), None, usize::MAX)?;
    let sort = kind_key(TaskKind::Sort);
    let compactions = listed.into_iter().filter(|((_, (kind, _)), _)| *kind != sort);
    compactions.map(|((_, (_, id)), _)| TASKS.get(read, &id)?.ok_or_else(|| TASKS.missing(&id))).collect()
}

/// Whether a compaction of the collection that was ordered before this id has not ended. Sorts do not count.
pub(super) fn has_earlier(read: &dyn Read, collection_id: i64, id: i64) -> io::Result<bool> {
    let kinds = [TaskKind::L0Compaction, TaskKind::Merge, TaskKind::Cluster];
    for vchannel in COLLECTIONS.get(read, &collection_id)?.unwrap_or_default().vchannels {
        if follows(read, &kinds, &vchannel, (id, ALL_PARTITIONS))? {
            return Ok(true);
        }
    }
    Ok(false)
}
