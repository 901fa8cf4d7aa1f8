//! Compactions that must not run at the same time. A segment is an input of one compaction only. While deletes are
//! written into the files of a partition, none of its segments is sorted or merged, because the results would lack
//! them.
//!
//! Merges and deletes exclude each other when they are ordered. Sorts are ordered by themselves, so they wait: deletes
//! begin after the running sorts, and other sorts begin after the deletes. A user's merge waits for deletes too.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::queue::kind_key;
use crate::pb::store::{self, WorkKind};
use crate::state::table::Name;
use crate::state::tables::{CHANNEL_COMPACTIONS, SEGMENT_WORKS, TRUNCATIONS, WORKS};

/// The kinds of works that replace their segments.
const REPLACING: [WorkKind; 4] = [WorkKind::Sort, WorkKind::Deletes, WorkKind::Merge, WorkKind::Cluster];

fn key(work: &store::Work) -> (Name, (u8, i64)) {
    (Name::from(work.vchannel.clone()), (kind_key(work.kind()), work.id))
}

/// Lists a compaction, or a sort that a node has, among those of its vchannel.
pub(super) fn enter(txn: &mut Txn<'_>, work: &store::Work) {
    CHANNEL_COMPACTIONS.put(txn, &key(work), &store::Reference { id: work.partition_id });
}

pub(super) fn leave(txn: &mut Txn<'_>, work: &store::Work) {
    CHANNEL_COMPACTIONS.delete(txn, &key(work));
}

/// Whether a listed work of one of these kinds concerns the partition.
fn is_listed(read: &dyn Read, kinds: &[WorkKind], vchannel: &str, partition_id: i64) -> io::Result<bool> {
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
pub(super) fn is_truncating(read: &dyn Read, kind: WorkKind, vchannel: &str) -> io::Result<bool> {
    let merges = matches!(kind, WorkKind::Merge | WorkKind::Cluster);
    Ok(merges && TRUNCATIONS.get(read, &vchannel.to_owned())?.is_some())
}

/// Whether a compaction of this kind must not be ordered now.
pub(super) fn prevents(read: &dyn Read, kind: WorkKind, vchannel: &str, partition_id: i64) -> io::Result<bool> {
    match kind {
        WorkKind::Deletes => is_listed(read, &[WorkKind::Merge, WorkKind::Cluster], vchannel, partition_id),
        WorkKind::Merge | WorkKind::Cluster => is_listed(read, &[WorkKind::Deletes], vchannel, partition_id),
        _ => Ok(false),
    }
}

/// Whether a queued work must wait. A work that a node has is never held, so two works never wait for each other.
pub(super) fn holds(read: &dyn Read, work: &store::Work) -> io::Result<bool> {
    match work.kind() {
        _ if work.node != 0 => Ok(false),
        WorkKind::Deletes => is_listed(read, &[WorkKind::Sort], &work.vchannel, work.partition_id),
        WorkKind::Sort | WorkKind::Merge | WorkKind::Cluster => {
            is_listed(read, &[WorkKind::Deletes], &work.vchannel, work.partition_id)
        }
        _ => Ok(false),
    }
}

/// Whether a work will replace the segment.
pub(super) fn is_compacting(read: &dyn Read, segment_id: i64) -> io::Result<bool> {
    for kind in REPLACING {
        if SEGMENT_WORKS.get(read, &(segment_id, kind_key(kind), 0))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the compactions of a vchannel, without sorts.
pub(super) fn of_channel(read: &dyn Read, vchannel: &str) -> io::Result<Vec<store::Work>> {
    let listed = CHANNEL_COMPACTIONS.page(read, &Name::from(vchannel.to_owned()), None, usize::MAX)?;
    let sort = kind_key(WorkKind::Sort);
    let compactions = listed.into_iter().filter(|((_, (kind, _)), _)| *kind != sort);
    compactions.map(|((_, (_, id)), _)| WORKS.get(read, &id)?.ok_or_else(|| WORKS.missing(&id))).collect()
}
