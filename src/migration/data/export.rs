//! Writes DataCoord's keys. Roost's tasks are left behind, because Milvus plans its own from the segments.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use prost::Message;
use roost_core::objects::files::{Place, without_paths};
use roost_core::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_core::pb::data::PartitionStatsInfo;
use roost_core::pb::messages::MessageType;
use roost_core::pb::{index, store};
use roost_core::state::{View, backup, physical_ms, segment};

use super::export_snapshots::name_snapshots;
use super::{CHECKPOINTS, DROPPED_SEGMENTS, PARTITION_STATS, SEGMENT_INDEXES, SEGMENTS, export_jobs, path};
use crate::catalogue::export_dropped;
use crate::{Error, Report, Result, Target};

/// Rows that are read at once.
const PAGE: usize = 256;
/// Without this mark, Milvus deletes dropped segments that a streaming node may still read from its log.
const NOT_REMOVED: &[u8] = b"non-removed";

pub(crate) fn export(view: &View<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    let mut writer = Writer {
        view,
        vchannels: vchannels(view, target, report)?,
        revealed: export_jobs::export(view, target, report)?,
        clustered: BTreeMap::new(),
        forgotten: BTreeSet::new(),
    };
    each_segment(view, &mut |row| {
        let files = view.segments().files(row.id)?;
        let indexes = view.tasks().indexes(row.id)?;
        writer.segment(row, files, indexes, target, report)
    })?;
    writer.discarded(target, report)?;
    writer.partition_stats(target, report)?;
    // Milvus collects only the segments of collections that it lists.
    writer.forgotten.iter().try_for_each(|id| export_dropped(target, *id))?;
    name_tasks(view, report)?;
    name_snapshots(view, report)?;
    let backups = backup::kept(view.as_ref())?.len();
    if backups > 0 {
        report.changed.add(format!("Milvus deletes files even if Roost's backups ({backups}) need them."));
    }
    Ok(())
}

fn each_segment(view: &View<'_>, visit: &mut dyn FnMut(store::Segment) -> Result<()>) -> Result<()> {
    let mut after = None;
    loop {
        let page = view.segments().page(after, PAGE)?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.id);
        page.into_iter().try_for_each(&mut *visit)?;
    }
}

/// A vchannel of a collection that exists.
struct Vchannel {
    collection_id: i64,
    /// A streaming node has dropped it.
    is_dropped: bool,
    /// The segments up to this time are still to be dropped.
    truncated_ts: Option<u64>,
}

/// Writes the keys of all vchannels, and returns these by name.
fn vchannels(view: &View<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<BTreeMap<String, Vchannel>> {
    let mut found = BTreeMap::new();
    for database in view.databases(None, usize::MAX)? {
        for id in view.collection_ids(database.id, None, usize::MAX)? {
            let Some(collection) = view.collection_by_id(id)? else { continue };
            for name in &collection.vchannels {
                found.insert(name.clone(), vchannel(view, &collection, name, target, report)?);
            }
        }
    }
    Ok(found)
}

fn vchannel(
    view: &View<'_>,
    collection: &store::Collection,
    name: &str,
    target: &mut Target<'_>,
    report: &mut Report,
) -> Result<Vchannel> {
    let checkpoint = view.segments().checkpoint(name)?;
    target.put(&format!("{}{name}", path::REMOVAL_MARKS), NOT_REMOVED.to_vec())?;
    if let Some(position) = &checkpoint {
        target.put(&format!("{}{name}", path::CHECKPOINTS), position.encode_to_vec())?;
        report.count(CHECKPOINTS);
    }
    let checkpoint = checkpoint.unwrap_or_default();
    let truncated_ts = view.segments().truncation(name)?;
    // Streaming nodes will still save rows from before the truncation, and Milvus would keep them.
    if truncated_ts.is_some_and(|ts| checkpoint.timestamp < ts) && !is_truncation_handed_over(view, collection.id)? {
        report.refusals.add(format!(
            "The truncation of {} has not ended on {name}: let Milvus' streaming nodes run until it has.",
            collection.name
        ));
    }
    Ok(Vchannel { collection_id: collection.id, is_dropped: segment::is_dropped(&checkpoint), truncated_ts })
}

/// Whether a truncation's broadcast is pending, so that Milvus gets it and finishes it.
fn is_truncation_handed_over(view: &View<'_>, collection_id: i64) -> Result<bool> {
    for id in view.broadcasts().about(collection_id, usize::MAX)? {
        let kind = view.broadcasts().task(id)?.map(|task| task.message_type);
        if kind == Some(MessageType::TruncateCollection.into()) {
            return Ok(true);
        }
    }
    Ok(false)
}

struct Writer<'a> {
    view: &'a View<'a>,
    vchannels: BTreeMap<String, Vchannel>,
    /// The segments of bulk imports that the export completes.
    revealed: BTreeSet<i64>,
    /// The live segments of level 2, by vchannel and partition.
    clustered: BTreeMap<(String, i64), Vec<i64>>,
    /// The collections of which only segments are left.
    forgotten: BTreeSet<i64>,
}

impl Writer<'_> {
    fn segment(
        &mut self,
        mut row: store::Segment,
        mut files: store::SegmentFiles,
        indexes: Vec<store::SegmentIndex>,
        target: &mut Target<'_>,
        report: &mut Report,
    ) -> Result<()> {
        if !self.vchannels.contains_key(&row.vchannel) && !self.view.has_collection(row.collection_id)? {
            self.forgotten.insert(row.collection_id);
        }
        self.settle(&mut row)?;
        if row.state() != SegmentState::Dropped && row.level() == SegmentLevel::L2 {
            self.clustered.entry((row.vchannel.clone(), row.partition_id)).or_default().push(row.id);
        }
        let place = Place { collection_id: row.collection_id, partition_id: row.partition_id, segment_id: row.id };
        put_logs(place, &mut files, target)?;
        for built in indexes {
            put_index(place, built, target, report)?;
        }
        report.count(if row.state() == SegmentState::Dropped { DROPPED_SEGMENTS } else { SEGMENTS });
        target.put(&format!("{}{place}", path::SEGMENTS), segment::info(row, files).encode_to_vec())
    }

    /// Does to a segment what Roost's leader was about to do.
    fn settle(&self, row: &mut store::Segment) -> Result<()> {
        if self.revealed.contains(&row.id) {
            row.importing = false;
            // Queries would look for its rows in the log.
            row.invisible &= row.state() == SegmentState::Dropped;
        }
        if row.state() != SegmentState::Dropped && (row.importing || self.is_swept(row)?) {
            row.set_state(SegmentState::Dropped);
        }
        row.importing = false;
        // While a result has no index, Milvus would return to its visible inputs. It deletes them in another order
        // than Roost, so it could then show rows twice.
        row.invisible |= row.state() == SegmentState::Dropped && !row.compacted_to.is_empty();
        Ok(())
    }

    /// Whether the segment's vchannel or partition is dropped, or a truncation covers it.
    fn is_swept(&self, row: &store::Segment) -> Result<bool> {
        let Some(vchannel) = self.vchannels.get(&row.vchannel) else { return Ok(true) };
        let end_ts = row.end_ts();
        let is_truncated = end_ts.zip(vchannel.truncated_ts).is_some_and(|(end_ts, until_ts)| end_ts <= until_ts);
        let has_partition = row.partition_id < 0 || self.view.has_partition(row.collection_id, row.partition_id)?;
        Ok(vchannel.is_dropped || is_truncated || !has_partition)
    }

    /// Hands over the segments whose files are being deleted. Some may be gone, so no query must return to them.
    fn discarded(&mut self, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
        let mut after = None;
        loop {
            let page = self.view.garbage().discarded_segments(after, PAGE)?;
            let Some(last) = page.last().and_then(|last| last.segment.as_ref()) else { return Ok(()) };
            after = Some(last.id);
            for store::DiscardedSegment { segment, files, indexes, .. } in page {
                let row = store::Segment { invisible: true, ..segment.unwrap_or_default() };
                self.segment(row, files.unwrap_or_default(), indexes, target, report)?;
            }
        }
    }

    fn partition_stats(&mut self, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
        for (name, Vchannel { collection_id, .. }) in &self.vchannels {
            for (partition_id, stats) in self.view.tasks().partition_stats(name)? {
                let place = format!("{collection_id}/{partition_id}/{name}");
                // Milvus compares their size with that of the others, to decide on the next clustering.
                let mut segments = self.clustered.remove(&(name.clone(), partition_id)).unwrap_or_default();
                for version in [stats.version, stats.previous].into_iter().filter(|version| *version != 0) {
                    let info = PartitionStatsInfo {
                        collection_id: *collection_id,
                        partition_id,
                        v_channel: name.clone(),
                        version,
                        segment_i_ds: take(&mut segments),
                        // Ids begin at the time, so the clustering was not earlier.
                        commit_time: (physical_ms(version.cast_unsigned()) / 1000).cast_signed(),
                        ..PartitionStatsInfo::default()
                    };
                    target.put(&format!("{}{place}/{version}", path::PARTITION_STATS), info.encode_to_vec())?;
                }
                target.put(&format!("{}{place}", path::CURRENT_STATS), stats.version.to_string().into_bytes())?;
                report.count(PARTITION_STATS);
            }
        }
        Ok(())
    }
}

/// Moves the lists of logs into keys of their own.
fn put_logs(place: Place, files: &mut store::SegmentFiles, target: &mut Target<'_>) -> Result<()> {
    let lists = [
        (path::BINLOGS, take(&mut files.binlogs)),
        (path::STATSLOGS, take(&mut files.statslogs)),
        (path::DELTALOGS, take(&mut files.deltalogs)),
        (path::BM25_LOGS, take(&mut files.bm25_logs)),
    ];
    for (folder, list) in lists {
        let groups = without_paths(&list).map_err(|why| Error::damaged(&format!("{folder}{place}"), why.reason()))?;
        for group in groups {
            target.put(&format!("{folder}{place}/{}", group.field_id), group.encode_to_vec())?;
        }
    }
    Ok(())
}

fn put_index(place: Place, built: store::SegmentIndex, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    if !matches!(built.state(), IndexState::Finished | IndexState::Failed) {
        report.leave("unfinished builds of indexes, which Milvus begins anew");
        return Ok(());
    }
    let build = index::SegmentIndex {
        collection_id: place.collection_id,
        partition_id: place.partition_id,
        segment_id: place.segment_id,
        num_rows: built.rows,
        index_id: built.index_id,
        build_id: built.build_id,
        index_version: built.version,
        state: built.state,
        fail_reason: built.fail_reason,
        index_file_keys: built.files,
        serialize_size: built.disk_bytes,
        current_index_version: built.engine_version,
        mem_size: built.memory_bytes,
        current_scalar_index_version: built.scalar_engine_version,
        index_type: built.index_type,
        ..index::SegmentIndex::default()
    };
    report.count(SEGMENT_INDEXES);
    target.put(&format!("{}{place}/{}", path::SEGMENT_INDEXES, build.build_id), build.encode_to_vec())
}

fn name_tasks(view: &View<'_>, report: &mut Report) -> Result<()> {
    let mut tasks = 0;
    let mut page = view.tasks().queue(None, PAGE)?;
    while let Some(last) = page.last().copied() {
        tasks += page.len();
        page = view.tasks().queue(Some(last), PAGE)?;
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
