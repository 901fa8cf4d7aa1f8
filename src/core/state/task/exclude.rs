//! Compactions that must not run at the same time. A segment is an input of one compaction only. While deletes are
//! written into the files of a partition, none of its segments is sorted or merged, because the results would lack
//! them.
//!
//! Merges and deletes exclude each other when they are ordered. Sorts are ordered by themselves, so they wait: deletes
//! begin after the running sorts, and other sorts begin after the deletes. A user's merge waits for deletes too.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::queue::kind_key;
use crate::pb::store::{self, TaskKind};
use crate::state::collection_snapshot::SnapshotView;
use crate::state::table::Name;
use crate::state::tables::{CHANNEL_COMPACTIONS, SEGMENT_TASKS, TASKS, TRUNCATIONS};

/// The kinds of tasks that replace their segments.
const REPLACING: [TaskKind; 4] = [TaskKind::Sort, TaskKind::L0Compaction, TaskKind::Merge, TaskKind::Cluster];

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

/// Whether a listed task of one of these kinds concerns the partition.
fn is_listed(read: &dyn Read, kinds: &[TaskKind], vchannel: &str, partition_id: i64) -> io::Result<bool> {
    for kind in kinds {
        let prefix = (Name::from(vchannel.to_owned()), kind_key(*kind));
        let listed = CHANNEL_COMPACTIONS.page(read, &prefix, None, usize::MAX)?;
        let concerns = |other: i64| other < 0 || partition_id < 0 || other == partition_id;
        if listed.iter().any(|(_, partition)| concerns(partition.id)) {
            return Ok(true);
        }
    }
    Ok(false)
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
        TaskKind::L0Compaction => is_listed(read, &[TaskKind::Merge, TaskKind::Cluster], vchannel, partition_id),
        TaskKind::Merge | TaskKind::Cluster => is_listed(read, &[TaskKind::L0Compaction], vchannel, partition_id),
        _ => Ok(false),
    }
}

/// Whether a queued task must wait. A task that a node has is never held, so two tasks never wait for each other.
pub(super) fn holds(read: &dyn Read, task: &store::Task) -> io::Result<bool> {
    match task.kind() {
        _ if task.node != 0 => Ok(false),
        TaskKind::L0Compaction => is_listed(read, &[TaskKind::Sort], &task.vchannel, task.partition_id),
        TaskKind::Sort | TaskKind::Merge | TaskKind::Cluster => {
            is_listed(read, &[TaskKind::L0Compaction], &task.vchannel, task.partition_id)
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
