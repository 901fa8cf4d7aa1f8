//! Starts an attempt of a copy task: writes the records of its new segments, which stay hidden until the job ends.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::copy::{LEADER_NODE, active_task};
use super::{DEFINITIONS, SnapshotOutcome, SnapshotView, TASKS, copy, restore_job};
use crate::error::Rejection;
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::catalog::partition;
use crate::state::cluster::id;
use crate::state::data::segment;
use crate::state::data::segment::ManifestPath;
use crate::state::engine::tables::{COLLECTIONS, SEGMENT_INDEXES};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Starts a new attempt of a copy task on a data node, and drops the segments of the previous attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignCopy {
    pub job: i64,
    pub task: u64,
    pub node: i64,
    /// The etcd revision at which the node registered.
    pub node_revision: i64,
}

impl Apply for AssignCopy {
    const NAME: &'static str = "assign_restore_task";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        if self.node <= 0 {
            return Err(Rejection::invalid(format!("a task of restore {} for node {}", self.job, self.node)).into());
        }
        self.begin_attempt(ctx)
    }
}

impl fmt::Display for AssignCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "assign restore job={} task={} node={}", self.job, self.task, self.node)
    }
}

impl AssignCopy {
    pub(super) fn begin_attempt(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        let Some((job, mut task)) = active_task(ctx.txn, self.job, self.task)? else {
            return Ok(SnapshotOutcome::Gone);
        };
        let collection = COLLECTIONS.require(ctx.txn, &job.id)?;
        let view = SnapshotView::new(ctx.txn);
        let sources = task.sources.iter().map(|id| view.source(&job, &task, *id)).collect::<io::Result<Vec<_>>>()?;
        let is_from_bundle = view.get(job.snapshot_id)?.is_some_and(|snapshot| snapshot.bundle.is_some());
        // A node copies only the listed binlogs, so a copied manifest would still point to the source's files.
        let can_copy = |old: &store::Segment| old.manifest_path.is_empty() || (self.node == LEADER_NODE && old.is_v3());
        if let Some(old) = sources.iter().flat_map(|source| &source.segment).find(|old| !can_copy(old)) {
            restore_job::fail(ctx, job, &format!("Roost cannot copy the segment {}, which has a manifest", old.id))?;
            return Ok(SnapshotOutcome::Gone);
        }
        copy::discard(ctx, &task)?;
        let definition = DEFINITIONS.require(ctx.txn, &job.snapshot_id)?;
        let destination = Destination { job: &job, collection, definition, is_from_bundle };
        let mut copies = Vec::with_capacity(task.sources.len());
        for source in sources {
            copies.extend(destination.write_hidden_segment(ctx, source)?);
        }
        task.copies = copies;
        task.attempt = task.attempt.saturating_add(1);
        task.attempt_id = id::alloc(ctx, 1)?;
        task.node = self.node;
        task.node_revision = self.node_revision;
        TASKS.put(ctx.txn, &(self.job, self.task), &task);
        Ok(SnapshotOutcome::Done)
    }
}

/// Maps the segments of a snapshot to the partitions and shards of the new collection.
struct Destination<'a> {
    job: &'a store::RestoreJob,
    collection: store::Collection,
    definition: store::SnapshotDefinition,
    is_from_bundle: bool,
}

impl Destination<'_> {
    /// Writes the metadata of a segment's copy. Returns `None` if a client has dropped the target partition.
    fn write_hidden_segment(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        source: store::SnapshotSegment,
    ) -> Result<Option<store::SegmentCopy>, ApplyError> {
        let old = source.segment.unwrap_or_default();
        let mut files = source.files.unwrap_or_default();
        let Some(partition_id) = self.map_partition(ctx.txn, old.partition_id)? else { return Ok(None) };
        let mut copy =
            store::SegmentCopy { source: old.id, target: id::alloc(ctx, 1)?, partition_id, builds: BTreeMap::new() };
        let text_ids = files.text_stats.values_mut().map(|text| &mut text.build_id);
        for build_id in text_ids.chain(files.json_stats.values_mut().map(|json| &mut json.build_id)) {
            *build_id = map_build_id(ctx, &mut copy, *build_id)?;
        }
        let mut new = self.build_hidden_segment(old, &copy)?;
        if new.has_manifest() {
            move_manifest(&mut new, &mut files, copy.source);
        } else if self.is_from_bundle {
            renumber_logs(ctx, &mut files)?;
        }
        segment::save_files(ctx, new, &files)?;
        for index in source.indexes {
            let Some(index_id) = self.job.indexes.get(&index.index_id).copied() else { continue };
            let build_id = map_build_id(ctx, &mut copy, index.build_id)?;
            let segment_id = copy.target;
            let collection_id = self.job.id;
            // Bypass `put_index`: a hidden segment does not count toward the index's build progress yet.
            let new = store::SegmentIndex { segment_id, index_id, collection_id, partition_id, build_id, ..index };
            SEGMENT_INDEXES.put(ctx.txn, &(segment_id, index_id), &new);
        }
        Ok(Some(copy))
    }

    fn map_partition(&self, read: &dyn Read, old_id: i64) -> io::Result<Option<i64>> {
        // An L0 segment that applies to all partitions has no partition to map.
        let Some(old) = self.definition.partitions.iter().find(|old| old.id == old_id) else { return Ok(Some(old_id)) };
        Ok(partition::lookup(read, self.job.id, &old.name)?.map(|new| new.id))
    }

    /// The copy keeps the shard index of its source, because proxies hash primary keys to shard indexes.
    fn build_hidden_segment(&self, old: store::Segment, copy: &store::SegmentCopy) -> io::Result<store::Segment> {
        let old_vchannels = self.definition.collection.iter().flat_map(|collection| &collection.vchannels);
        let pair = old_vchannels.zip(&self.collection.vchannels).find(|(vchannel, _)| **vchannel == old.vchannel);
        let no_shard = || DEFINITIONS.corrupt(&DEFINITIONS.key(&self.job.snapshot_id), "a segment has no shard");
        let (_, vchannel) = pair.ok_or_else(no_shard)?;
        // Keep the timestamps, which decide which deletes apply. The message ids belong to the source's WAL.
        let map_position = |position: MsgPosition| MsgPosition {
            channel_name: vchannel.clone(),
            timestamp: position.timestamp,
            ..MsgPosition::default()
        };
        Ok(store::Segment {
            id: copy.target,
            collection_id: self.job.id,
            partition_id: copy.partition_id,
            vchannel: vchannel.clone(),
            state: SegmentState::Importing.into(),
            importing: true,
            awaits_commit: false,
            start_position: old.start_position.map(map_position),
            dml_position: old.dml_position.map(map_position),
            // If an unsorted segment stayed invisible, query nodes would look for its rows in the WAL.
            invisible: false,
            created_by_streaming: false,
            created_by_compaction: false,
            compaction_from: Vec::new(),
            ..old
        })
    }
}

/// Points the copy of a V3 segment to its own directory. Paths inside a manifest are relative, and stay valid.
fn move_manifest(new: &mut store::Segment, files: &mut store::SegmentFiles, old_id: i64) {
    // The leader fails the task if a pointer is damaged.
    let Some(old) = ManifestPath::parse(&new.manifest_path) else { return };
    let insert_log = old.base_path.rsplitn(4, '/').last().unwrap_or_default();
    let base_path = format!("{insert_log}/{}/{}/{}", new.collection_id, new.partition_id, new.id);
    let texts = files.text_stats.values_mut().flat_map(|text| &mut text.files);
    for name in texts.chain(files.json_stats.values_mut().flat_map(|json| &mut json.files)) {
        if let Some((_, relative)) = name.split_once(&format!("/{old_id}/_stats/")) {
            *name = format!("{base_path}/_stats/{relative}");
        }
    }
    new.manifest_path = ManifestPath { base_path, ..old }.to_json();
}

/// Replaces another cluster's log ids, in their order. Garbage collection takes a file for an orphan if this cluster
/// has not allocated its id.
fn renumber_logs(ctx: &mut CommandContext<'_, '_>, files: &mut store::SegmentFiles) -> Result<(), ApplyError> {
    // Nodes recognise the merged statistics of a segment by this name.
    const MERGED_STATS: i64 = 1;
    let lists = [&mut files.binlogs, &mut files.statslogs, &mut files.deltalogs, &mut files.bm25_logs];
    let logs = lists.into_iter().flatten().flat_map(|group| &mut group.binlogs);
    let ids: Vec<&mut i64> = logs.map(|log| &mut log.log_id).filter(|id| **id != MERGED_STATS).collect();
    let old: BTreeSet<i64> = ids.iter().map(|id| **id).collect();
    let first = id::alloc(ctx, u32::try_from(old.len()).unwrap_or(u32::MAX))?;
    let new: BTreeMap<i64, i64> = old.into_iter().zip(first..).collect();
    for id in ids {
        *id = new.get(id).copied().unwrap_or(first);
    }
    Ok(())
}

/// Returns the new id for a build, allocating it on first use. The stats of several fields may share a build.
fn map_build_id(ctx: &mut CommandContext<'_, '_>, copy: &mut store::SegmentCopy, old: i64) -> Result<i64, ApplyError> {
    if let Some(new) = copy.builds.get(&old) {
        return Ok(*new);
    }
    let new = id::alloc(ctx, 1)?;
    copy.builds.insert(old, new);
    Ok(new)
}
