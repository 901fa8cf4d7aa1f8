//! Exports DataCoord's keys. Roost's tasks are not exported, because Milvus plans its own from the segments.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use prost::Message;
use roost_platform::objects::files::{SegmentPath, without_paths};
use roost_state_machine::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_state_machine::pb::data::PartitionStatsInfo;
use roost_state_machine::pb::messages::MessageType;
use roost_state_machine::pb::{index, store};
use roost_state_machine::state::cluster::backup;
use roost_state_machine::state::data::segment;
use roost_state_machine::state::{View, physical_ms};

use super::export_snapshots::report_snapshots;
use super::{CHECKPOINTS, DROPPED_SEGMENTS, PARTITION_STATS, SEGMENT_INDEXES, SEGMENTS, export_jobs, path};
use crate::catalog::export_dropped;
use crate::{KvSink, MigrationError, MigrationReport, Result};

const PAGE_SIZE: usize = 256;
/// Without this marker, Milvus deletes dropped segments that a streaming node may still replay from its WAL.
const NOT_REMOVED: &[u8] = b"non-removed";

pub(crate) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    let mut writer = SegmentWriter {
        view,
        vchannels: put_vchannels(view, sink, report)?,
        committed: export_jobs::export(view, sink, report)?,
        clustered: BTreeMap::new(),
        dropped_collections: BTreeSet::new(),
    };
    for_each_segment(view, &mut |row| {
        let files = view.segments().files(row.id)?;
        let indexes = view.tasks().indexes(row.id)?;
        writer.put_segment(row, files, indexes, sink, report)
    })?;
    writer.put_discarded(sink, report)?;
    writer.put_partition_stats(sink, report)?;
    // Milvus garbage-collects only the segments of collections that are in its catalog.
    writer.dropped_collections.iter().try_for_each(|id| export_dropped(sink, *id))?;
    report_tasks(view, report)?;
    report_snapshots(view, report)?;
    let backups = backup::list_retained(view.as_ref())?.len();
    if backups > 0 {
        report.changed.add(format!("Milvus deletes files even if Roost's backups ({backups}) need them."));
    }
    Ok(())
}

fn for_each_segment(view: &View<'_>, visit: &mut dyn FnMut(store::Segment) -> Result<()>) -> Result<()> {
    let mut after = None;
    loop {
        let page = view.segments().page(after, PAGE_SIZE)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.id);
        page.into_iter().try_for_each(&mut *visit)?;
    }
}

/// A vchannel of a live collection.
struct Vchannel {
    collection_id: i64,
    /// Whether a streaming node has dropped the vchannel.
    is_dropped: bool,
    /// The timestamp of an unfinished truncation. Segments up to this time have yet to be dropped.
    truncated_ts: Option<u64>,
}

fn put_vchannels(
    view: &View<'_>,
    sink: &mut KvSink<'_>,
    report: &mut MigrationReport,
) -> Result<BTreeMap<String, Vchannel>> {
    let mut vchannels = BTreeMap::new();
    for database in view.databases(None, usize::MAX)? {
        for id in view.collection_ids(database.id, None, usize::MAX)? {
            let Some(collection) = view.collection_by_id(id)? else { continue };
            refuse_backfill(view, &database.name, &collection, report)?;
            for name in &collection.vchannels {
                vchannels.insert(name.clone(), put_vchannel(view, &collection, name, sink, report)?);
            }
        }
    }
    Ok(vchannels)
}

/// Milvus backfills only segments of Storage V3, and none whose schema version is current.
fn refuse_backfill(
    view: &View<'_>,
    database: &str,
    collection: &store::Collection,
    report: &mut MigrationReport,
) -> Result<()> {
    let outputs = view.tasks().function_outputs(collection)?;
    let segments = if outputs.is_empty() { Vec::new() } else { view.segments().by_collection(collection.id, None)? };
    for row in segments.iter().filter(|row| row.state() != SegmentState::Dropped) {
        if !outputs.missing(row)?.is_empty() {
            report.refusals.add(format!(
                "The backfill of a function of {database}.{} has not ended, and Milvus would not continue it: let \
                 Milvus' nodes run until the function's index has no pending rows.",
                collection.name
            ));
            break;
        }
    }
    Ok(())
}

fn put_vchannel(
    view: &View<'_>,
    collection: &store::Collection,
    name: &str,
    sink: &mut KvSink<'_>,
    report: &mut MigrationReport,
) -> Result<Vchannel> {
    let checkpoint = view.segments().checkpoint(name)?;
    sink.put(&format!("{}{name}", path::REMOVAL_MARKS), NOT_REMOVED.to_vec())?;
    if let Some(position) = &checkpoint {
        sink.put(&format!("{}{name}", path::CHECKPOINTS), position.encode_to_vec())?;
        report.count(CHECKPOINTS);
    }
    let checkpoint = checkpoint.unwrap_or_default();
    let truncated_ts = view.segments().truncation_ts(name)?;
    // Streaming nodes will still save rows from before the truncation, and Milvus would keep them.
    if truncated_ts.is_some_and(|ts| checkpoint.timestamp < ts) && !has_pending_truncation(view, collection.id)? {
        report.refusals.add(format!(
            "The truncation of {} has not ended on {name}: let Milvus' streaming nodes run until it has.",
            collection.name
        ));
    }
    Ok(Vchannel { collection_id: collection.id, is_dropped: segment::is_dropped(&checkpoint), truncated_ts })
}

/// Whether a truncation broadcast is pending. The export includes such a broadcast, so Milvus finishes the truncation.
fn has_pending_truncation(view: &View<'_>, collection_id: i64) -> Result<bool> {
    for id in view.broadcasts().pending_ids_for(collection_id, usize::MAX)? {
        let kind = view.broadcasts().task(id)?.map(|task| task.message_type);
        if kind == Some(MessageType::TruncateCollection.into()) {
            return Ok(true);
        }
    }
    Ok(false)
}

struct SegmentWriter<'a> {
    view: &'a View<'a>,
    vchannels: BTreeMap<String, Vchannel>,
    /// The segments of bulk imports that the export completes.
    committed: BTreeSet<i64>,
    /// The live L2 segments, by vchannel and partition.
    clustered: BTreeMap<(String, i64), Vec<i64>>,
    /// Collections that are gone from the catalog but still have segments.
    dropped_collections: BTreeSet<i64>,
}

impl SegmentWriter<'_> {
    fn put_segment(
        &mut self,
        mut row: store::Segment,
        mut files: store::SegmentFiles,
        indexes: Vec<store::SegmentIndex>,
        sink: &mut KvSink<'_>,
        report: &mut MigrationReport,
    ) -> Result<()> {
        if !self.vchannels.contains_key(&row.vchannel) && !self.view.has_collection(row.collection_id)? {
            self.dropped_collections.insert(row.collection_id);
        }
        self.apply_pending_changes(&mut row)?;
        if row.state() != SegmentState::Dropped && row.level() == SegmentLevel::L2 {
            self.clustered.entry((row.vchannel.clone(), row.partition_id)).or_default().push(row.id);
        }
        let ids = SegmentPath { collection_id: row.collection_id, partition_id: row.partition_id, segment_id: row.id };
        put_binlogs(ids, &mut files, sink)?;
        for index in indexes {
            put_index(ids, index, sink, report)?;
        }
        report.count(if row.state() == SegmentState::Dropped { DROPPED_SEGMENTS } else { SEGMENTS });
        sink.put(&format!("{}{ids}", path::SEGMENTS), segment::to_info(row, files).encode_to_vec())
    }

    /// Applies the state changes that Roost's leader was about to make to the segment.
    fn apply_pending_changes(&self, row: &mut store::Segment) -> Result<()> {
        if self.committed.contains(&row.id) {
            row.importing = false;
            // If a live segment stayed invisible, queries would look for its rows in the WAL.
            row.invisible &= row.state() == SegmentState::Dropped;
        }
        if row.state() != SegmentState::Dropped && (row.importing || self.should_drop(row)?) {
            row.set_state(SegmentState::Dropped);
        }
        row.importing = false;
        // While a compaction result has no index, Milvus falls back to its visible inputs. Milvus deletes inputs in a
        // different order than Roost, so the fallback could return duplicate rows.
        row.invisible |= row.state() == SegmentState::Dropped && !row.compacted_to.is_empty();
        Ok(())
    }

    /// Whether the segment's vchannel or partition is dropped, or a truncation covers it.
    fn should_drop(&self, row: &store::Segment) -> Result<bool> {
        let Some(vchannel) = self.vchannels.get(&row.vchannel) else { return Ok(true) };
        let end_ts = row.end_ts();
        let is_truncated = end_ts.zip(vchannel.truncated_ts).is_some_and(|(end_ts, until_ts)| end_ts <= until_ts);
        let has_partition = row.partition_id < 0 || self.view.has_partition(row.collection_id, row.partition_id)?;
        Ok(vchannel.is_dropped || is_truncated || !has_partition)
    }

    /// Exports the segments whose files GC is deleting. They are made invisible, so that no query falls back to them.
    fn put_discarded(&mut self, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
        let mut after = None;
        loop {
            let page = self.view.garbage().discarded_segments(after, PAGE_SIZE)?;
            let Some(last) = page.last().and_then(|last| last.segment.as_ref()) else { return Ok(()) };
            after = Some(last.id);
            for store::DiscardedSegment { segment, files, indexes, .. } in page {
                let row = store::Segment { invisible: true, ..segment.unwrap_or_default() };
                self.put_segment(row, files.unwrap_or_default(), indexes, sink, report)?;
            }
        }
    }

    fn put_partition_stats(&mut self, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
        for (name, Vchannel { collection_id, .. }) in &self.vchannels {
            for (partition_id, stats) in self.view.tasks().partition_stats(name)? {
                let suffix = format!("{collection_id}/{partition_id}/{name}");
                // Milvus compares the sizes of clustered and other segments to trigger the next clustering.
                let mut segments = self.clustered.remove(&(name.clone(), partition_id)).unwrap_or_default();
                for version in [stats.version, stats.previous].into_iter().filter(|version| *version != 0) {
                    let info = PartitionStatsInfo {
                        collection_id: *collection_id,
                        partition_id,
                        v_channel: name.clone(),
                        version,
                        segment_i_ds: take(&mut segments),
                        // Ids are seeded from the clock, so the version gives a lower bound for the commit time.
                        commit_time: (physical_ms(version.cast_unsigned()) / 1000).cast_signed(),
                        ..PartitionStatsInfo::default()
                    };
                    sink.put(&format!("{}{suffix}/{version}", path::PARTITION_STATS), info.encode_to_vec())?;
                }
                sink.put(&format!("{}{suffix}", path::CURRENT_STATS), stats.version.to_string().into_bytes())?;
                report.count(PARTITION_STATS);
            }
        }
        Ok(())
    }
}

/// Moves the binlog lists out of `files` and writes them as separate keys.
fn put_binlogs(ids: SegmentPath, files: &mut store::SegmentFiles, sink: &mut KvSink<'_>) -> Result<()> {
    let lists = [
        (path::BINLOGS, take(&mut files.binlogs)),
        (path::STATSLOGS, take(&mut files.statslogs)),
        (path::DELTALOGS, take(&mut files.deltalogs)),
        (path::BM25_LOGS, take(&mut files.bm25_logs)),
    ];
    for (prefix, list) in lists {
        let groups =
            without_paths(&list).map_err(|err| MigrationError::damaged(&format!("{prefix}{ids}"), err.reason()))?;
        for group in groups {
            sink.put(&format!("{prefix}{ids}/{}", group.field_id), group.encode_to_vec())?;
        }
    }
    Ok(())
}

fn put_index(
    ids: SegmentPath,
    row: store::SegmentIndex,
    sink: &mut KvSink<'_>,
    report: &mut MigrationReport,
) -> Result<()> {
    if !matches!(row.state(), IndexState::Finished | IndexState::Failed) {
        report.skip("unfinished builds of indexes, which Milvus begins anew");
        return Ok(());
    }
    let build = index::SegmentIndex {
        collection_id: ids.collection_id,
        partition_id: ids.partition_id,
        segment_id: ids.segment_id,
        num_rows: row.rows,
        index_id: row.index_id,
        build_id: row.build_id,
        index_version: row.version,
        state: row.state,
        fail_reason: row.fail_reason,
        index_file_keys: row.files,
        serialize_size: row.disk_bytes,
        current_index_version: row.engine_version,
        mem_size: row.memory_bytes,
        current_scalar_index_version: row.scalar_engine_version,
        index_type: row.index_type,
        ..index::SegmentIndex::default()
    };
    report.count(SEGMENT_INDEXES);
    sink.put(&format!("{}{ids}/{}", path::SEGMENT_INDEXES, build.build_id), build.encode_to_vec())
}

fn report_tasks(view: &View<'_>, report: &mut MigrationReport) -> Result<()> {
    let mut tasks = 0;
    let mut page = view.tasks().queue(None, PAGE_SIZE)?;
    while let Some(last) = page.last().copied() {
        tasks += page.len();
        page = view.tasks().queue(Some(last), PAGE_SIZE)?;
    }
    if tasks > 0 {
        let line = format!("Sorts, compactions, indexes and statistics are unfinished: {tasks}.");
        report.unfinished.add(line + " Their segments stay, and Milvus plans anew.");
    }
    for store::Clustering { partition_id, vchannel, .. } in view.tasks().clusterings(None)? {
        report.unfinished.add(format!(
            "The clustering of partition {partition_id} on {vchannel} has no statistics yet: its segments stay, and \
             searches skip none of them until the next clustering."
        ));
    }
    Ok(())
}
