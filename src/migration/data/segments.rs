//! Converts segments into import records. Their binlogs and indexes are stored under separate prefixes but in the same
//! key order, so they are merge-joined in one pass over each prefix.

use std::collections::BTreeMap;

use prost::Message;
use roost_platform::objects::files::{segment_file_paths, without_paths};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_state_machine::pb::data::{FieldBinlog, SegmentInfo};
use roost_state_machine::pb::migration::data_record::Kind;
use roost_state_machine::pb::migration::{Segment, Segments};
use roost_state_machine::pb::{index, store};
use roost_state_machine::state::cluster::migration::MAX_BATCH_BYTES;
use roost_state_machine::state::data::segment::{from_info, summarize_v3};

use super::import::add;
use super::lineage::Lineage;
use super::repairs::{Repairs, row_count};
use super::tally::{OVERCOUNTED, RowTally};
use super::{DROPPED_SEGMENTS, SEGMENT_INDEXES, SEGMENTS, path};
use crate::catalog::Catalog;
use crate::keys::KvEntry;
use crate::{MetaKv, MigrationReport, RecordSink, Result};

/// Segments are batched into records of up to this size, so that the state machine reads their collection only once.
const RECORD_BYTES: usize = 128 << 10;
/// The maximum encoded size of one segment: it must fit into one batch of import records, along with the envelope.
const MAX_SEGMENT_BYTES: usize = MAX_BATCH_BYTES - 1024;
/// The only format of JSON statistics that query nodes of Milvus 2.6.20 read.
const JSON_FORMAT: i64 = 3;
/// Milvus' estimate of the ratio of an index's memory size to its disk size, used if no memory size is stored.
const INDEX_MEMORY_FACTOR: u64 = 2;

pub(super) fn import(
    meta: &MetaKv<'_>,
    catalog: &Catalog,
    lineage: &Lineage,
    records: &mut dyn RecordSink,
    report: &mut MigrationReport,
) -> Result<()> {
    let mut reader = SegmentReader::new(meta, catalog, lineage)?;
    let mut record = Segments::default();
    let mut record_bytes = 0;
    for entry in meta.scan(path::SEGMENTS) {
        let Some(segment) = reader.read_segment(&entry?, report)? else { continue };
        let Some(store::Segment { id, collection_id, .. }) = segment.row else { continue };
        let bytes = segment.encoded_len();
        if bytes > MAX_SEGMENT_BYTES {
            report.refusals.add(format!("The segment {id} has too many files: start Milvus, and compact it."));
            continue;
        }
        if collection_id != record.collection_id || record_bytes + bytes > RECORD_BYTES {
            flush(std::mem::replace(&mut record, Segments { collection_id, segments: Vec::new() }), records)?;
            record_bytes = 0;
        }
        record.segments.push(segment);
        record_bytes += bytes;
    }
    flush(record, records)?;
    reader.finish(report)
}

fn flush(record: Segments, records: &mut dyn RecordSink) -> Result<()> {
    if record.segments.is_empty() { Ok(()) } else { add(records, Kind::Segments(record)) }
}

/// A cursor over a prefix whose keys are `<collection>/<partition>/<segment>/<child>`.
struct ChildCursor<'a> {
    next: Option<KvEntry>,
    rest: Box<dyn Iterator<Item = Result<KvEntry>> + 'a>,
}

impl<'a> ChildCursor<'a> {
    fn new(meta: &MetaKv<'a>, prefix: &str) -> Result<Self> {
        let mut rest = Box::new(meta.scan(prefix));
        Ok(ChildCursor { next: rest.next().transpose()?, rest })
    }

    /// Returns the next key if it sorts before the segment path `parent` and thus has no segment. `None` sorts last.
    fn next_orphan(&mut self, parent: Option<&str>, report: &mut MigrationReport) -> Result<Option<KvEntry>> {
        let orphan = self.next.take_if(|entry| parent.is_none_or(|parent| parent_of(entry) < parent));
        if orphan.is_some() {
            self.next = self.rest.next().transpose()?;
            skip_orphan(report);
        }
        Ok(orphan)
    }

    /// Returns the keys under the segment path `parent`. Must be called in ascending order of paths.
    fn take_children(&mut self, parent: &str, report: &mut MigrationReport) -> Result<Vec<KvEntry>> {
        let mut entries = Vec::new();
        while let Some(entry) = self.next.take_if(|entry| parent_of(entry) <= parent) {
            self.next = self.rest.next().transpose()?;
            if parent_of(&entry) == parent {
                entries.push(entry);
            } else {
                skip_orphan(report);
            }
        }
        Ok(entries)
    }

    /// Reads a binlog list. Older Milvus versions stored it inline in the segment's value, which takes precedence.
    fn fill(&mut self, list: &mut Vec<FieldBinlog>, parent: &str, report: &mut MigrationReport) -> Result<()> {
        let entries = self.take_children(parent, report)?;
        if list.is_empty() {
            *list = entries.iter().map(KvEntry::decode).collect::<Result<_>>()?;
        } else {
            for _ in &entries {
                report.skip("lists of files that their segment's own list overrides");
            }
        }
        Ok(())
    }

    fn finish(self, report: &mut MigrationReport) -> Result<()> {
        self.next.map(Ok).into_iter().chain(self.rest).try_for_each(|entry| entry.map(|_| skip_orphan(report)))
    }
}

fn parent_of(entry: &KvEntry) -> &str {
    entry.suffix().rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn skip_orphan(report: &mut MigrationReport) {
    report.skip("records of files without a segment, whose files garbage collection finds");
}

struct SegmentReader<'a> {
    catalog: &'a Catalog,
    lineage: &'a Lineage,
    binlogs: ChildCursor<'a>,
    statslogs: ChildCursor<'a>,
    deltalogs: ChildCursor<'a>,
    bm25_logs: ChildCursor<'a>,
    indexes: ChildCursor<'a>,
    unfinished_builds: u64,
    repairs: Repairs,
    tally: RowTally,
}

impl<'a> SegmentReader<'a> {
    fn new(meta: &MetaKv<'a>, catalog: &'a Catalog, lineage: &'a Lineage) -> Result<Self> {
        Ok(SegmentReader {
            catalog,
            lineage,
            binlogs: ChildCursor::new(meta, path::BINLOGS)?,
            statslogs: ChildCursor::new(meta, path::STATSLOGS)?,
            deltalogs: ChildCursor::new(meta, path::DELTALOGS)?,
            bm25_logs: ChildCursor::new(meta, path::BM25_LOGS)?,
            indexes: ChildCursor::new(meta, path::SEGMENT_INDEXES)?,
            unfinished_builds: 0,
            repairs: Repairs::default(),
            tally: RowTally::default(),
        })
    }

    fn read_segment(&mut self, entry: &KvEntry, report: &mut MigrationReport) -> Result<Option<Segment>> {
        let mut info: SegmentInfo = entry.decode()?;
        if info.is_fake {
            report.skip("placeholders for segments, from Milvus 2.2");
            return Ok(None);
        }
        if has_unused_fields(&info) {
            report.skip("hints on segments that Milvus 2.6 does not act on, such as their level before a clustering");
        }
        let totals = info.stats.take();
        let (mut row, mut files) = from_info(info);
        let was_live = row.state() != SegmentState::Dropped;
        self.count_orphans(Some(entry.suffix()), report)?;
        self.binlogs.fill(&mut files.binlogs, entry.suffix(), report)?;
        self.statslogs.fill(&mut files.statslogs, entry.suffix(), report)?;
        self.deltalogs.fill(&mut files.deltalogs, entry.suffix(), report)?;
        self.bm25_logs.fill(&mut files.bm25_logs, entry.suffix(), report)?;
        if row.has_manifest() && (totals.is_some() || files.binlogs.is_empty()) {
            let totals = totals.unwrap_or_default();
            // A streaming node continues a segment with the column groups that it is told, and exits at wrong ones.
            let is_open = matches!(row.state(), SegmentState::Growing | SegmentState::Sealed);
            if is_open && row.rows > 0 && files.binlogs.is_empty() && totals.load_resource.is_none() {
                report.refusals.add(format!("Milvus has stored no columns of the segment {}: flush it first.", row.id));
            }
            summarize_v3(&mut files, row.rows, &totals);
        }
        upgrade_files(&mut files, report).map_err(|err| entry.damaged(err.reason()))?;
        self.apply_lineage(&mut row);
        upgrade_row(&mut row, &files);
        let stored_rows = row.rows;
        self.repairs.apply(&mut row, &mut files);
        self.tally.count(OVERCOUNTED, stored_rows.saturating_sub(row.rows));
        self.tally.add_segment(&row, &files, was_live, self.catalog);
        self.check_servable(&row, report);
        if row.state() != SegmentState::Dropped && has_uneven_columns(&files) {
            let line = format!("The columns of segment {} have different numbers of rows.", row.id);
            report.unfinished.add(line + " Milvus was stopped while it saved them. It moves as it is.");
        }
        let indexes = self.read_indexes(&row, entry.suffix(), report)?;
        self.sample_files(&row, &files, &indexes, report);
        report.count(if row.state() == SegmentState::Dropped { DROPPED_SEGMENTS } else { SEGMENTS });
        let segment = Segment { row: Some(row), files: Some(files), indexes };
        segment.validate().map_err(|err| entry.damaged(err.reason()))?;
        Ok(Some(segment))
    }

    fn count_orphans(&mut self, before: Option<&str>, report: &mut MigrationReport) -> Result<()> {
        while let Some(entry) = self.binlogs.next_orphan(before, report)? {
            self.tally.add_orphan(&entry);
        }
        Ok(())
    }

    /// Samples files for the pre-import storage check. Skips dropped segments and indexes, whose files GC may delete.
    fn sample_files(
        &self,
        row: &store::Segment,
        files: &store::SegmentFiles,
        indexes: &[store::SegmentIndex],
        report: &mut MigrationReport,
    ) {
        let Some(collection) = self.catalog.collections.get(&row.collection_id) else { return };
        if row.state() != SegmentState::Dropped && report.needs.files.would_include(row.id) {
            let live = indexes.iter().filter(|index| collection.indexes.contains_key(&index.index_id));
            report.needs.files.add(row.id, segment_file_paths(row, files, live));
        }
    }

    fn apply_lineage(&self, row: &mut store::Segment) {
        let flags = self.lineage.get(row.id).unwrap_or_default();
        row.importing = false;
        row.compacted = flags.is_compacted;
        if flags.is_undone {
            row.compaction_from.clear();
        }
        if !flags.is_live {
            row.set_state(SegmentState::Dropped);
            row.compacted_to = self.lineage.results(row.id).collect();
        } else if row.state() == SegmentState::Dropped {
            row.set_state(SegmentState::Flushed);
            row.dropped_at_ms = 0;
        }
    }

    /// Refuses a live segment that Roost cannot serve.
    fn check_servable(&self, row: &store::Segment, report: &mut MigrationReport) {
        let collection = self.catalog.collections.get(&row.collection_id);
        let Some(collection) = collection.filter(|_| row.state() != SegmentState::Dropped) else { return };
        let name = &collection.row.name;
        if !collection.row.vchannels.contains(&row.vchannel) {
            let store::Segment { id, vchannel, .. } = row;
            report.refusals.add(format!("The segment {id} is on {vchannel:?}, which is not a vchannel of {name}."));
        }
    }

    /// Returns the finished and failed index builds. Roost requeues the others, and the GC scan finds their files.
    fn read_indexes(
        &mut self,
        row: &store::Segment,
        parent: &str,
        report: &mut MigrationReport,
    ) -> Result<Vec<store::SegmentIndex>> {
        const UNUSED: &str = "builds of indexes that nothing needs, whose files garbage collection finds";
        let is_flushed = row.state() == SegmentState::Flushed;
        let mut builds = BTreeMap::<i64, store::SegmentIndex>::new();
        for entry in self.indexes.take_children(parent, report)? {
            let build: index::SegmentIndex = entry.decode()?;
            let has_ended = matches!(build.state(), IndexState::Finished | IndexState::Failed);
            let is_built = builds.get(&build.index_id).is_some_and(|other| other.state() == IndexState::Finished);
            let is_wanted = !build.deleted && !is_built;
            if is_wanted && !has_ended && is_flushed {
                self.unfinished_builds += 1;
            } else if is_wanted && has_ended && (is_flushed || row.state() == SegmentState::Dropped) {
                if builds.insert(build.index_id, to_segment_index(row, build)).is_some() {
                    report.skip(UNUSED);
                }
            } else {
                report.skip(UNUSED);
            }
        }
        for _ in builds.keys() {
            report.count(SEGMENT_INDEXES);
            report.skip("times and nodes of index builds, which only Milvus' web pages show");
        }
        Ok(builds.into_values().collect())
    }

    fn finish(mut self, report: &mut MigrationReport) -> Result<()> {
        self.count_orphans(None, report)?;
        self.repairs.report(report);
        self.tally.report(self.catalog, report);
        if self.unfinished_builds > 0 {
            let count = self.unfinished_builds;
            report.unfinished.add(format!("Builds of indexes are unfinished: {count}. Roost begins them anew."));
        }
        let cursors = [self.statslogs, self.deltalogs, self.bm25_logs, self.indexes];
        cursors.into_iter().try_for_each(|cursor| cursor.finish(report))
    }
}

/// Detects an interrupted save. Milvus needs several transactions to save a segment with very many columns.
fn has_uneven_columns(files: &store::SegmentFiles) -> bool {
    files.binlogs.iter().map(row_count).min() != files.binlogs.iter().map(row_count).max()
}

#[allow(deprecated, reason = "older versions of Milvus have stored the field")]
fn has_unused_fields(info: &SegmentInfo) -> bool {
    let numbers = [info.max_row_num, info.partition_stats_version, info.last_partition_stats_version];
    numbers != [0; 3] || info.last_level != 0 || info.is_partition_key_sorted
}

/// Applies the conversions that Milvus 2.6 applies when it loads the file lists of older versions.
fn upgrade_files(files: &mut store::SegmentFiles, report: &mut MigrationReport) -> std::result::Result<(), Rejection> {
    for list in [&mut files.binlogs, &mut files.statslogs, &mut files.deltalogs, &mut files.bm25_logs] {
        *list = without_paths(list)?;
    }
    files.json_stats.retain(|_, stats| {
        let is_current = stats.json_key_stats_data_format >= JSON_FORMAT;
        if !is_current {
            report.skip("JSON statistics in an older format, which Roost builds again");
        }
        is_current
    });
    Ok(())
}

/// Replaces the values that only older versions of Milvus write.
fn upgrade_row(row: &mut store::Segment, files: &store::SegmentFiles) {
    // Milvus stores -1 if a binlog has no row count.
    row.rows = row.rows.max(0);
    if row.level() == SegmentLevel::Legacy {
        row.set_level(SegmentLevel::L1);
    }
    let is_l0 = row.level() == SegmentLevel::L0;
    if row.state() == SegmentState::Flushing {
        row.set_state(SegmentState::Flushed);
        row.invisible = !is_l0 && !row.sorted && !row.created_by_compaction;
    }
    // Drop an empty flushed segment, because no task would ever process it.
    let is_empty = row.rows == 0 && files.binlogs.is_empty() && row.manifest_path.is_empty();
    if row.state() == SegmentState::Flushed && is_empty && !is_l0 {
        row.set_state(SegmentState::Dropped);
    }
}

fn to_segment_index(row: &store::Segment, build: index::SegmentIndex) -> store::SegmentIndex {
    let estimate = build.serialize_size.saturating_mul(INDEX_MEMORY_FACTOR);
    store::SegmentIndex {
        segment_id: row.id,
        index_id: build.index_id,
        collection_id: row.collection_id,
        partition_id: row.partition_id,
        build_id: build.build_id,
        rows: build.num_rows,
        state: build.state,
        fail_reason: build.fail_reason,
        version: build.index_version,
        index_type: build.index_type,
        files: build.index_file_keys,
        disk_bytes: build.serialize_size,
        memory_bytes: if build.mem_size == 0 { estimate } else { build.mem_size },
        engine_version: build.current_index_version,
        scalar_engine_version: build.current_scalar_index_version,
    }
}
