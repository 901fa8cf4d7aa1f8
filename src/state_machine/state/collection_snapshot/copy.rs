//! The attempts of a restore's tasks. A node changes only the ids in the names of files, so the records of the new
//! segments are known in advance. They are written before the files, which garbage collection therefore always finds.
//!
//! Each attempt has its own segments and builds, because a node may delete the files of a failed one at any time.

use std::collections::BTreeMap;
use std::io;

use roost_raft::kv::Read;
use serde::{Deserialize, Serialize};

use super::{Answer, DEFINITIONS, JOBS, SnapshotReply, SnapshotView, TASKS, restore, save_job};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::pb::store::{self, RestoreStage};
use crate::state::context::{CommandContext, Refusal};
use crate::state::tables::{COLLECTIONS, INDEXES, SEGMENT_INDEXES, SEGMENTS};
use crate::state::task::{self, TaskView};
use crate::state::{id, partition, segment};

/// Begins a new attempt of a task, and drops the segments of the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignCopy {
    pub job: i64,
    pub task: u64,
    pub node: i64,
    /// The revision of the key space at which the node registered.
    pub node_revision: i64,
}

/// Where the segments of a snapshot belong in the new collection.
struct Destination<'a> {
    job: &'a store::RestoreJob,
    collection: store::Collection,
    definition: store::SnapshotDefinition,
}

impl AssignCopy {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Answer {
        if self.node <= 0 {
            return Err(Rejection::invalid(format!("a task of restore {} for node {}", self.job, self.node)).into());
        }
        let Some((job, mut task)) = open_task(ctx.txn, self.job, self.task)? else { return Ok(SnapshotReply::Gone) };
        let collection = COLLECTIONS.get(ctx.txn, &job.id)?.ok_or_else(|| COLLECTIONS.missing(&job.id))?;
        let view = SnapshotView::new(ctx.txn);
        let sources = task.sources.iter().map(|id| view.source(&job, &task, *id)).collect::<io::Result<Vec<_>>>()?;
        // A node copies only the listed logs, so the copy would go on reading the files of its source.
        if let Some(old) = sources.iter().flat_map(|source| &source.segment).find(|old| !old.manifest_path.is_empty()) {
            restore::fail(ctx, job, &format!("Roost cannot copy the segment {}, which has a manifest", old.id))?;
            return Ok(SnapshotReply::Gone);
        }
        discard(ctx, &task)?;
        let definition = DEFINITIONS.get(ctx.txn, &job.snapshot_id)?;
        let definition = definition.ok_or_else(|| DEFINITIONS.missing(&job.snapshot_id))?;
        let destination = Destination { job: &job, collection, definition };
        let mut copies = Vec::with_capacity(task.sources.len());
        for source in sources {
            copies.extend(destination.write_hidden(ctx, source)?);
        }
        task.copies = copies;
        task.attempt = task.attempt.saturating_add(1);
        task.attempt_id = id::take(ctx, 1)?;
        (task.node, task.node_revision) = (self.node, self.node_revision);
        TASKS.put(ctx.txn, &(self.job, self.task), &task);
        Ok(SnapshotReply::Done)
    }
}

fn open_task(read: &dyn Read, job: i64, number: u64) -> io::Result<Option<(store::RestoreJob, store::RestoreTask)>> {
    let task = TASKS.get(read, &(job, number))?.filter(|task| !task.done);
    Ok(JOBS.get(read, &job)?.filter(|job| job.stage() == RestoreStage::Copying).zip(task))
}

impl Destination<'_> {
    /// Writes the records of a segment's copy. Returns `None` if a client has dropped its partition.
    fn write_hidden(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        source: store::SnapshotSegment,
    ) -> Result<Option<store::SegmentCopy>, Refusal> {
        let (old, mut files) = (source.segment.unwrap_or_default(), source.files.unwrap_or_default());
        let Some(partition_id) = self.partition(ctx.txn, old.partition_id)? else { return Ok(None) };
        let mut made =
            store::SegmentCopy { source: old.id, target: id::take(ctx, 1)?, partition_id, builds: BTreeMap::new() };
        let texts = files.text_stats.values_mut().map(|text| &mut text.build_id);
        for build_id in texts.chain(files.json_stats.values_mut().map(|json| &mut json.build_id)) {
            *build_id = new_build(ctx, &mut made, *build_id)?;
        }
        segment::save_files(ctx, self.hidden(old, &made)?, &files)?;
        for built in source.indexes {
            let Some(index_id) = self.job.indexes.get(&built.index_id).copied() else { continue };
            let build_id = new_build(ctx, &mut made, built.build_id)?;
            let (segment_id, collection_id) = (made.target, self.job.id);
            // The progress of the index does not count it yet.
            let new = store::SegmentIndex { segment_id, index_id, collection_id, partition_id, build_id, ..built };
            SEGMENT_INDEXES.put(ctx.txn, &(segment_id, index_id), &new);
        }
        Ok(Some(made))
    }

    fn partition(&self, read: &dyn Read, old_id: i64) -> io::Result<Option<i64>> {
        // Deletes for all partitions have none.
        let Some(old) = self.definition.partitions.iter().find(|old| old.id == old_id) else { return Ok(Some(old_id)) };
        Ok(partition::lookup(read, self.job.id, &old.name)?.map(|new| new.id))
    }

    /// A segment keeps its shard's position, because proxies hash a key to a position.
    fn hidden(&self, old: store::Segment, made: &store::SegmentCopy) -> io::Result<store::Segment> {
        let old_vchannels = self.definition.collection.iter().flat_map(|collection| &collection.vchannels);
        let pair = old_vchannels.zip(&self.collection.vchannels).find(|(vchannel, _)| **vchannel == old.vchannel);
        let unplaced = || DEFINITIONS.corrupt(&DEFINITIONS.key(&self.job.snapshot_id), "a segment has no shard");
        let (_, vchannel) = pair.ok_or_else(unplaced)?;
        // The times decide which deletes concern the segment. The ids are those of another log.
        let moved = |position: MsgPosition| MsgPosition {
            channel_name: vchannel.clone(),
            timestamp: position.timestamp,
            ..MsgPosition::default()
        };
        Ok(store::Segment {
            id: made.target,
            collection_id: self.job.id,
            partition_id: made.partition_id,
            vchannel: vchannel.clone(),
            state: SegmentState::Importing.into(),
            importing: true,
            awaits_commit: false,
            start_position: old.start_position.map(moved),
            dml_position: old.dml_position.map(moved),
            // Query nodes would look for the rows of an unsorted segment in the log.
            invisible: false,
            created_by_streaming: false,
            created_by_compaction: false,
            compaction_from: Vec::new(),
            ..old
        })
    }
}

/// Returns the new id of a build. The statistics of several fields share one.
fn new_build(ctx: &mut CommandContext<'_, '_>, made: &mut store::SegmentCopy, old: i64) -> Result<i64, Refusal> {
    if let Some(new) = made.builds.get(&old) {
        return Ok(*new);
    }
    let new = id::take(ctx, 1)?;
    made.builds.insert(old, new);
    Ok(new)
}

pub(super) fn finish(ctx: &mut CommandContext<'_, '_>, job: i64, number: u64, attempt: i64) -> Answer {
    let found = open_task(ctx.txn, job, number)?.filter(|(_, task)| task.node != 0 && task.attempt == attempt);
    let Some((mut job, task)) = found else { return Ok(SnapshotReply::Gone) };
    job.copied_segments = job.copied_segments.saturating_add(task.sources.len() as u64);
    TASKS.put(ctx.txn, &(job.id, number), &store::RestoreTask { done: true, ..task });
    match job.copied_segments < job.segments {
        true => save_job(ctx, &job)?,
        false => restore::enter(ctx, job, RestoreStage::Revealing)?,
    }
    Ok(SnapshotReply::Done)
}

/// Gives the segments of a task's last attempt to garbage collection.
pub(super) fn discard(ctx: &mut CommandContext<'_, '_>, task: &store::RestoreTask) -> io::Result<()> {
    for made in &task.copies {
        let row = released(ctx.txn, made.target)?;
        match row.state() {
            SegmentState::Dropped => segment::write(ctx.txn, &row)?,
            _ => segment::drop_one(ctx, row)?,
        }
    }
    Ok(())
}

/// Makes a hidden segment flushed, and queues what it lacks. One that a client has dropped stays dropped.
pub(super) fn reveal(ctx: &mut CommandContext<'_, '_>, id: i64) -> Result<(), Refusal> {
    let mut row = released(ctx.txn, id)?;
    if row.state() == SegmentState::Dropped {
        return Ok(segment::write(ctx.txn, &row)?);
    }
    row.set_state(SegmentState::Flushed);
    segment::write(ctx.txn, &row)?;
    for built in TaskView::new(ctx.txn).indexes(id)? {
        if task::counts_for_indexes(&row) && INDEXES.get(ctx.txn, &(built.collection_id, built.index_id))?.is_some() {
            // Otherwise `put_index` would subtract the row first.
            SEGMENT_INDEXES.delete(ctx.txn, &(id, built.index_id));
            task::put_index(ctx.txn, &built)?;
        }
    }
    segment::changed(ctx, &row);
    task::follow(ctx, &row)
}

/// Returns a segment as it is without its job. Until then, garbage collection keeps its record.
fn released(read: &dyn Read, id: i64) -> io::Result<store::Segment> {
    let row = SEGMENTS.get(read, &id)?.ok_or_else(|| SEGMENTS.missing(&id))?;
    Ok(store::Segment { importing: false, ..row })
}
