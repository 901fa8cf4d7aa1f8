//! Makes the records of segments. Their files and indexes have keys of their own, in other folders but in the same
//! order, so one pass over each folder finds them.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use roost_core::error::Rejection;
use roost_core::objects::files::{recorded, without_paths};
use roost_core::pb::common::{IndexState, SegmentLevel, SegmentState};
use roost_core::pb::data::{FieldBinlog, SegmentInfo};
use roost_core::pb::migration::data_record::Kind;
use roost_core::pb::migration::{Segment, Segments};
use roost_core::pb::{index, store};
use roost_core::state::migration::MAX_BATCH_BYTES;
use roost_core::state::segment::from_info;

use super::import::add;
use super::ledger::{Ledger, OVERCOUNTED};
use super::lineage::Lineage;
use super::repairs::{Repairs, rows_in};
use super::{DROPPED_SEGMENTS, SEGMENT_INDEXES, SEGMENTS, path};
use crate::catalogue::Catalogue;
use crate::keys::Entry;
use crate::{Meta, Records, Report, Result};

/// Segments share a record up to this size, so that the state reads their collection only once.
const RECORD_BYTES: usize = 128 << 10;
/// Maximum size of one segment. The rest of a batch is for the messages around it.
const MAX_SEGMENT_BYTES: usize = MAX_BATCH_BYTES - 1024;
/// The only format of JSON statistics that query nodes of Milvus 2.6.20 read.
const JSON_FORMAT: i64 = 3;
/// How much larger Milvus takes an index to be in memory than on disk, if its record does not tell.
const INDEX_GROWTH: u64 = 2;

pub(super) fn import(
    meta: &Meta<'_>,
    catalogue: &Catalogue,
    lineage: &Lineage,
    records: &mut dyn Records,
    report: &mut Report,
) -> Result<()> {
    let mut reader = Reader::new(meta, catalogue, lineage)?;
    let mut record = Segments::default();
    let mut record_bytes = 0;
    for entry in meta.scan(path::SEGMENTS) {
        let Some(segment) = reader.segment(&entry?, report)? else { continue };
        let Some(store::Segment { id, collection_id, .. }) = segment.row else { continue };
        let bytes = segment.encoded_len();
        if bytes > MAX_SEGMENT_BYTES {
            report.refusals.add(format!("The segment {id} has too many files: start Milvus, and compact it."));
            continue;
        }
        if collection_id != record.collection_id || record_bytes + bytes > RECORD_BYTES {
            send(std::mem::replace(&mut record, Segments { collection_id, segments: Vec::new() }), records)?;
            record_bytes = 0;
        }
        record.segments.push(segment);
        record_bytes += bytes;
    }
    send(record, records)?;
    reader.end(report)
}

fn send(record: Segments, records: &mut dyn Records) -> Result<()> {
    if record.segments.is_empty() { Ok(()) } else { add(records, Kind::Segments(record)) }
}

/// Goes through a folder whose keys are `<collection>/<partition>/<segment>/<part>`.
struct Parts<'a> {
    next: Option<Entry>,
    rest: Box<dyn Iterator<Item = Result<Entry>> + 'a>,
}

impl<'a> Parts<'a> {
    fn new(meta: &Meta<'a>, folder: &str) -> Result<Self> {
        let mut rest = Box::new(meta.scan(folder));
        Ok(Parts { next: rest.next().transpose()?, rest })
    }

    /// Returns the next key if no segment has it. Its place precedes this one; `None` follows all places.
    fn next_orphan(&mut self, place: Option<&str>, report: &mut Report) -> Result<Option<Entry>> {
        let orphan = self.next.take_if(|entry| place.is_none_or(|place| place_of(entry) < place));
        if orphan.is_some() {
            self.next = self.rest.next().transpose()?;
            leave_orphan(report);
        }
        Ok(orphan)
    }

    /// Returns the keys below a segment's place, which must follow the place of the last call.
    fn of(&mut self, place: &str, report: &mut Report) -> Result<Vec<Entry>> {
        let mut found = Vec::new();
        while let Some(entry) = self.next.take_if(|entry| place_of(entry) <= place) {
            self.next = self.rest.next().transpose()?;
            if place_of(&entry) == place {
                found.push(entry);
            } else {
                leave_orphan(report);
            }
        }
        Ok(found)
    }

    /// Reads a list of files. Older versions of Milvus kept it in the segment's own value, which then counts.
    fn fill(&mut self, list: &mut Vec<FieldBinlog>, place: &str, report: &mut Report) -> Result<()> {
        let found = self.of(place, report)?;
        if list.is_empty() {
            *list = found.iter().map(Entry::decode).collect::<Result<_>>()?;
        } else {
            found.iter().for_each(|_| report.leave("lists of files that their segment's own list overrides"));
        }
        Ok(())
    }

    fn end(self, report: &mut Report) -> Result<()> {
        self.next.map(Ok).into_iter().chain(self.rest).try_for_each(|entry| entry.map(|_| leave_orphan(report)))
    }
}

fn place_of(entry: &Entry) -> &str {
    entry.rest().rsplit_once('/').map_or("", |(place, _)| place)
}

fn leave_orphan(report: &mut Report) {
    report.leave("records of files without a segment, whose files garbage collection finds");
}

struct Reader<'a> {
    catalogue: &'a Catalogue,
    lineage: &'a Lineage,
    binlogs: Parts<'a>,
    statslogs: Parts<'a>,
    deltalogs: Parts<'a>,
    bm25_logs: Parts<'a>,
    indexes: Parts<'a>,
    /// The collections that were refused for their storage format.
    refused: BTreeSet<i64>,
    unfinished_builds: u64,
    repairs: Repairs,
    ledger: Ledger,
}

impl<'a> Reader<'a> {
    fn new(meta: &Meta<'a>, catalogue: &'a Catalogue, lineage: &'a Lineage) -> Result<Self> {
        Ok(Reader {
            catalogue,
            lineage,
            binlogs: Parts::new(meta, path::BINLOGS)?,
            statslogs: Parts::new(meta, path::STATSLOGS)?,
            deltalogs: Parts::new(meta, path::DELTALOGS)?,
            bm25_logs: Parts::new(meta, path::BM25_LOGS)?,
            indexes: Parts::new(meta, path::SEGMENT_INDEXES)?,
            refused: BTreeSet::new(),
            unfinished_builds: 0,
            repairs: Repairs::default(),
            ledger: Ledger::default(),
        })
    }

    fn segment(&mut self, entry: &Entry, report: &mut Report) -> Result<Option<Segment>> {
        let info: SegmentInfo = entry.decode()?;
        if info.is_fake {
            report.leave("placeholders for segments, from Milvus 2.2");
            return Ok(None);
        }
        if has_hints(&info) {
            report.leave("hints on segments that Milvus 2.6 does not act on, such as their level before a clustering");
        }
        let (mut row, mut files) = from_info(info);
        let was_live = row.state() != SegmentState::Dropped;
        self.enter_orphans(Some(entry.rest()), report)?;
        self.binlogs.fill(&mut files.binlogs, entry.rest(), report)?;
        self.statslogs.fill(&mut files.statslogs, entry.rest(), report)?;
        self.deltalogs.fill(&mut files.deltalogs, entry.rest(), report)?;
        self.bm25_logs.fill(&mut files.bm25_logs, entry.rest(), report)?;
        modernize_files(&mut files, report).map_err(|problem| entry.damaged(problem.reason()))?;
        self.settle(&mut row);
        modernize(&mut row, &files);
        let stored_rows = row.rows;
        self.repairs.make(&mut row, &mut files);
        self.ledger.count(OVERCOUNTED, stored_rows.saturating_sub(row.rows));
        self.ledger.segment(&row, &files, was_live, self.catalogue);
        self.check(&row, report);
        if row.state() != SegmentState::Dropped && has_uneven_columns(&files) {
            let line = format!("The columns of segment {} have different numbers of rows.", row.id);
            report.unfinished.add(line + " Milvus was stopped while it saved them. It moves as it is.");
        }
        let indexes = self.indexes_of(&row, entry.rest(), report)?;
        self.sample(&row, &files, &indexes, report);
        report.count(if row.state() == SegmentState::Dropped { DROPPED_SEGMENTS } else { SEGMENTS });
        let segment = Segment { row: Some(row), files: Some(files), indexes };
        segment.check().map_err(|problem| entry.damaged(problem.reason()))?;
        Ok(Some(segment))
    }

    fn enter_orphans(&mut self, before: Option<&str>, report: &mut Report) -> Result<()> {
        while let Some(entry) = self.binlogs.next_orphan(before, report)? {
            self.ledger.orphan(&entry);
        }
        Ok(())
    }

    /// Leaves out dropped segments and indexes, whose files Milvus may delete at any moment.
    fn sample(
        &self,
        row: &store::Segment,
        files: &store::SegmentFiles,
        indexes: &[store::SegmentIndex],
        report: &mut Report,
    ) {
        let Some(known) = self.catalogue.collections.get(&row.collection_id) else { return };
        if row.state() != SegmentState::Dropped && report.needs.files.wants(row.id) {
            let live = indexes.iter().filter(|built| known.indexes.contains_key(&built.index_id));
            report.needs.files.add(row.id, recorded(row, files, live));
        }
    }

    /// Follows the decisions of the lineage.
    fn settle(&self, row: &mut store::Segment) {
        let outline = self.lineage.get(row.id).unwrap_or_default();
        row.importing = false;
        row.compacted = outline.is_compacted;
        if outline.is_undone {
            row.compaction_from.clear();
        }
        if !outline.is_live {
            row.set_state(SegmentState::Dropped);
            row.compacted_to = self.lineage.results(row.id).collect();
        } else if row.state() == SegmentState::Dropped {
            row.set_state(SegmentState::Flushed);
            row.dropped_at_ms = 0;
        }
    }

    /// Refuses a live segment that Roost cannot serve.
    fn check(&mut self, row: &store::Segment, report: &mut Report) {
        let known = self.catalogue.collections.get(&row.collection_id);
        let Some(known) = known.filter(|_| row.state() != SegmentState::Dropped) else { return };
        let name = &known.row.name;
        if !known.row.vchannels.contains(&row.vchannel) {
            let store::Segment { id, vchannel, .. } = row;
            report.refusals.add(format!("The segment {id} is on {vchannel:?}, which is no vchannel of {name}."));
        }
        if row.is_v3() && self.refused.insert(row.collection_id) {
            report.refusals.add(format!(
                "The collection {name} has segments in the storage format V3, into which Roost cannot write deletes: \
                 copy its rows into a new collection while common.storage.useLoonFFI is false, and drop it."
            ));
        }
    }

    /// Returns the builds that have ended. The state queues the others anew, and a scan finds their files.
    fn indexes_of(
        &mut self,
        row: &store::Segment,
        place: &str,
        report: &mut Report,
    ) -> Result<Vec<store::SegmentIndex>> {
        const UNUSED: &str = "builds of indexes that nothing needs, whose files garbage collection finds";
        let is_flushed = row.state() == SegmentState::Flushed;
        let mut ended = BTreeMap::<i64, store::SegmentIndex>::new();
        for entry in self.indexes.of(place, report)? {
            let build: index::SegmentIndex = entry.decode()?;
            let has_ended = matches!(build.state(), IndexState::Finished | IndexState::Failed);
            let is_built = ended.get(&build.index_id).is_some_and(|other| other.state() == IndexState::Finished);
            let is_wanted = !build.deleted && !is_built;
            if is_wanted && !has_ended && is_flushed {
                self.unfinished_builds += 1;
            } else if is_wanted && has_ended && (is_flushed || row.state() == SegmentState::Dropped) {
                if ended.insert(build.index_id, segment_index(row, build)).is_some() {
                    report.leave(UNUSED);
                }
            } else {
                report.leave(UNUSED);
            }
        }
        for _ in ended.keys() {
            report.count(SEGMENT_INDEXES);
            report.leave("times and nodes of index builds, which only Milvus' web pages show");
        }
        Ok(ended.into_values().collect())
    }

    fn end(mut self, report: &mut Report) -> Result<()> {
        self.enter_orphans(None, report)?;
        self.repairs.report(report);
        self.ledger.report(self.catalogue, report);
        if self.unfinished_builds > 0 {
            let count = self.unfinished_builds;
            report.unfinished.add(format!("Builds of indexes are unfinished: {count}. Roost begins them anew."));
        }
        let folders = [self.statslogs, self.deltalogs, self.bm25_logs, self.indexes];
        folders.into_iter().try_for_each(|parts| parts.end(report))
    }
}

/// Whether a save was interrupted. Milvus needs several transactions for that of a segment with very many columns.
fn has_uneven_columns(files: &store::SegmentFiles) -> bool {
    files.binlogs.iter().map(rows_in).min() != files.binlogs.iter().map(rows_in).max()
}

#[allow(deprecated, reason = "older versions of Milvus have stored the field")]
fn has_hints(info: &SegmentInfo) -> bool {
    let numbers = [info.max_row_num, info.partition_stats_version, info.last_partition_stats_version];
    numbers != [0; 3] || info.last_level != 0 || info.is_partition_key_sorted
}

/// Makes the changes that Milvus 2.6 makes when it reads the files of older versions.
fn modernize_files(files: &mut store::SegmentFiles, report: &mut Report) -> std::result::Result<(), Rejection> {
    for list in [&mut files.binlogs, &mut files.statslogs, &mut files.deltalogs, &mut files.bm25_logs] {
        *list = without_paths(list)?;
    }
    files.json_stats.retain(|_, stats| {
        let is_current = stats.json_key_stats_data_format >= JSON_FORMAT;
        if !is_current {
            report.leave("JSON statistics in an older format, which Roost builds again");
        }
        is_current
    });
    Ok(())
}

/// Replaces the values that only older versions of Milvus write.
fn modernize(row: &mut store::Segment, files: &store::SegmentFiles) {
    // Milvus stores -1 if a file does not tell its rows.
    row.rows = row.rows.max(0);
    if row.level() == SegmentLevel::Legacy {
        row.set_level(SegmentLevel::L1);
    }
    let has_only_deletes = row.level() == SegmentLevel::L0;
    if row.state() == SegmentState::Flushing {
        row.set_state(SegmentState::Flushed);
        row.invisible = !has_only_deletes && !row.sorted && !row.created_by_compaction;
    }
    // No task would ever take such a segment.
    let is_empty = row.rows == 0 && files.binlogs.is_empty() && row.manifest_path.is_empty();
    if row.state() == SegmentState::Flushed && is_empty && !has_only_deletes {
        row.set_state(SegmentState::Dropped);
    }
}

fn segment_index(row: &store::Segment, build: index::SegmentIndex) -> store::SegmentIndex {
    let estimate = build.serialize_size.saturating_mul(INDEX_GROWTH);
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
