//! Decides whether a file is an orphan, i.e. no metadata record needs it. Files with unexpected names are kept.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use roost_platform::objects::files::INDEX_PREFIX;
use roost_raft::kv::Read;
use roost_state_machine::pb::common::{IndexState, SegmentState};
use roost_state_machine::pb::data::FieldBinlog;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::data::collection_snapshot::SnapshotView;
use roost_state_machine::state::data::garbage::GarbageView;
use roost_state_machine::state::data::import::ImportView;
use roost_state_machine::state::data::task::RANK_ASSIGNED;

use super::paths::{JSON_STATS, LEGACY_JSON, TEXT_LOG, strip_cluster_id};
use crate::compaction::clustering::PARTITION_STATS_PREFIX;

/// The prefixes that are scanned for orphans.
pub(crate) const SCAN_PREFIXES: [&str; 10] = [
    "insert_log",
    "stats_log",
    "delta_log",
    "bm25_stats",
    TEXT_LOG,
    JSON_STATS,
    LEGACY_JSON,
    INDEX_PREFIX,
    PARTITION_STATS_PREFIX,
    "analyze_stats",
];
const PAGE_SIZE: usize = 1024;

/// Ids whose files may be needed although no record references them: either nodes use them for the output of unfinished
/// tasks and imports, or this cluster has not allocated them.
#[derive(Debug, Default)]
struct ReservedIds {
    /// Ids from here on belong to another cluster or coordinator that uses the same prefixes.
    next_id: i64,
    ranges: Vec<Range<i64>>,
    /// The oldest unfinished task on each segment. It may add files with later ids.
    oldest_tasks: BTreeMap<i64, i64>,
}

impl ReservedIds {
    fn read(read: &dyn Read) -> io::Result<Self> {
        let view = View::new(read);
        let imports = ImportView::new(read);
        let mut reserved = Self { next_id: view.next_id()?, ..Self::default() };
        let mut after = None;
        for job in imports.open_job_ids()? {
            // A write task reserves `ids` row and log ids, and one segment id per entry of `places`.
            for task in imports.tasks(job)?.into_iter().filter(|task| task.writes) {
                let segments = i64::try_from(task.places.len()).unwrap_or(i64::MAX);
                reserved.ranges.push(task.first_id..task.first_id.saturating_add(task.ids));
                reserved.ranges.push(task.first_segment..task.first_segment.saturating_add(segments));
            }
        }
        loop {
            let page = view.tasks().queue(after, PAGE_SIZE)?;
            for (_, id) in page.iter().filter(|(priority, _)| *priority == RANK_ASSIGNED) {
                if let Some(task) = view.tasks().task(*id)? {
                    reserved.add(&task);
                }
            }
            // The queue lists assigned tasks first, so stop at the first unassigned one.
            after = page.last().copied();
            if after.is_none_or(|(priority, _)| priority != RANK_ASSIGNED) {
                return Ok(reserved);
            }
        }
    }

    fn add(&mut self, task: &store::Task) {
        // A sort task's output segment has the id `task.id + 1`.
        self.ranges.push(task.id..task.id.saturating_add(2));
        self.ranges.push(task.plan_id..task.plan_id.saturating_add(1));
        self.ranges.push(task.first_log..task.first_log.saturating_add(task.logs));
        self.ranges.push(task.first_segment..task.first_segment.saturating_add(task.segments));
        for segment in task.inputs.iter().chain(&task.targets).chain([&task.segment_id]) {
            let oldest = self.oldest_tasks.entry(*segment).or_insert(task.id);
            *oldest = task.id.min(*oldest);
        }
    }

    fn contains(&self, id: i64) -> bool {
        // A task's unset id fields are 0, so 0 is never reserved.
        id != 0 && (id >= self.next_id || self.ranges.iter().any(|range| range.contains(&id)))
    }

    /// Whether an unfinished task may have written this file of a segment.
    fn is_in_flight(&self, segment: i64, log_id: i64) -> bool {
        self.contains(segment)
            || self.contains(log_id)
            || self.oldest_tasks.get(&segment).is_some_and(|task| log_id >= *task)
    }
}

/// Matches file names against the metadata of one view.
pub(super) struct FileMatcher<'v> {
    view: View<'v>,
    garbage: GarbageView<'v>,
    reserved: ReservedIds,
    /// The previous file's segment. Listings are sorted, so consecutive files usually share it.
    cached: Option<(i64, SegmentRefs)>,
}

/// Whether a scan would treat the file as garbage. Used by the fuzzer, which has no object store.
pub fn is_orphan(read: &dyn Read, name: &str) -> io::Result<bool> {
    Ok(FileMatcher::new(read)?.collection_if_orphan(name)?.is_some())
}

/// Whether the path has canonical decimal ids in all the positions where Milvus' nodes write them.
fn has_expected_layout(parts: &[&str]) -> bool {
    let id_count = match parts.first().copied().unwrap_or_default() {
        PARTITION_STATS_PREFIX => 2,
        INDEX_PREFIX => 4,
        TEXT_LOG | LEGACY_JSON => 5,
        JSON_STATS => 6,
        _ => 3,
    };
    let is_number = |part: &&str| part.parse::<i64>().is_ok_and(|number| number.to_string() == *part);
    parts.len() > id_count + 1 && parts.iter().skip(1).take(id_count).all(is_number)
}

/// Which files of a segment the metadata still references.
#[derive(Clone)]
enum SegmentRefs {
    NoRecord,
    /// Any file may be needed: the segment is still being written, a collection snapshot references it, or its record
    /// is being deleted together with its files.
    All,
    Listed(Arc<FileIds>),
}

/// The log ids and build ids of a segment's files.
#[derive(Default)]
struct FileIds {
    stats: BTreeSet<i64>,
    deltas: BTreeSet<i64>,
    text_builds: BTreeSet<i64>,
    json_builds: BTreeSet<i64>,
}

impl From<store::SegmentFiles> for FileIds {
    fn from(files: store::SegmentFiles) -> Self {
        let log_ids = |groups: &[FieldBinlog]| {
            groups.iter().flat_map(|group| &group.binlogs).map(|binlog| binlog.log_id).collect()
        };
        FileIds {
            stats: log_ids(&files.statslogs),
            deltas: log_ids(&files.deltalogs),
            text_builds: files.text_stats.values().map(|text| text.build_id).collect(),
            json_builds: files.json_stats.values().map(|json| json.build_id).collect(),
        }
    }
}

impl<'v> FileMatcher<'v> {
    pub(super) fn new(read: &'v dyn Read) -> io::Result<Self> {
        let view = View::new(read);
        let garbage = GarbageView::new(read);
        let reserved = ReservedIds::read(read)?;
        Ok(FileMatcher { view, garbage, reserved, cached: None })
    }

    /// Returns the collection id of an orphan file (0 if its name does not contain one), or `None` if the file must be
    /// kept.
    pub(super) fn collection_if_orphan(&mut self, name: &str) -> io::Result<Option<i64>> {
        let parts: Vec<&str> = name.split('/').collect();
        let id_at = |position: usize| parts.get(position).and_then(|part| part.parse::<i64>().ok());
        let Some(prefix) = parts.first().copied().filter(|_| has_expected_layout(&parts)) else { return Ok(None) };
        // The position of the collection id in the path. The segment id comes two components later.
        let position = match prefix {
            "insert_log" | "stats_log" | "delta_log" | "bm25_stats" => 1,
            TEXT_LOG | LEGACY_JSON => 3,
            JSON_STATS => 4,
            INDEX_PREFIX => return self.collection_if_orphan_index(id_at(1), id_at(2), id_at(4)),
            PARTITION_STATS_PREFIX => return self.collection_if_orphan_stats(&parts),
            "analyze_stats" => return self.collection_if_gone(id_at(3)),
            _ => return Ok(None),
        };
        let (Some(collection), Some(segment)) = (id_at(position), id_at(position + 2)) else { return Ok(None) };
        // A binlog is identified by its log id, any other file by the id of the build that wrote it.
        let file_id = match position {
            // The files of a V3 segment live as long as its record.
            1 if parts.get(4).is_some_and(|dir| dir.starts_with('_')) => None,
            1 => parts.last().and_then(|part| part.parse().ok()),
            _ => id_at(position - 2),
        };
        if self.reserved.is_in_flight(segment, file_id.map_or(0, strip_cluster_id)) {
            return Ok(None);
        }
        let is_needed = match self.segment_refs(segment)? {
            SegmentRefs::NoRecord => false,
            SegmentRefs::All => true,
            SegmentRefs::Listed(files) => match (prefix, file_id) {
                ("stats_log", Some(log_id)) => files.stats.contains(&log_id),
                ("delta_log", Some(log_id)) => files.deltas.contains(&log_id),
                // Adding a field rebuilds text indexes and JSON stats, and query nodes may still read earlier builds.
                (TEXT_LOG, Some(build)) => files.text_builds.last().is_some_and(|last| build <= *last),
                (JSON_STATS | LEGACY_JSON, Some(build)) => files.json_builds.last().is_some_and(|last| build <= *last),
                // A manifest may list more files than the segment's record does.
                _ => true,
            },
        };
        Ok((!is_needed).then_some(collection))
    }

    fn segment_refs(&mut self, id: i64) -> io::Result<SegmentRefs> {
        if let Some((last, refs)) = &self.cached
            && *last == id
        {
            return Ok(refs.clone());
        }
        let refs = match self.view.segments().get(id)? {
            // A snapshot may reference binlogs that the segment has since replaced.
            Some(_) if SnapshotView::new(self.view.as_ref()).is_referenced(id)? => SegmentRefs::All,
            Some(row) => match row.state() {
                SegmentState::Flushed | SegmentState::Dropped if !row.importing => {
                    SegmentRefs::Listed(Arc::new(FileIds::from(self.view.segments().files(id)?)))
                }
                _ => SegmentRefs::All,
            },
            None if self.garbage.discarded_segment(id)?.is_some() => SegmentRefs::All,
            None => SegmentRefs::NoRecord,
        };
        self.cached = Some((id, refs.clone()));
        Ok(refs)
    }

    /// Index files are needed if they belong to the recorded version of the build, or the build has not finished.
    fn collection_if_orphan_index(
        &self,
        build: Option<i64>,
        version: Option<i64>,
        segment: Option<i64>,
    ) -> io::Result<Option<i64>> {
        let (Some(build), Some(version), Some(segment)) = (build, version, segment) else { return Ok(None) };
        if self.reserved.contains(build) || self.view.tasks().task(build)?.is_some() {
            return Ok(None);
        }
        if let Some(row) = self.view.tasks().indexes(segment)?.into_iter().find(|row| row.build_id == build) {
            let is_superseded = row.state() == IndexState::Finished && row.version != version;
            return Ok(is_superseded.then_some(row.collection_id));
        }
        let being_deleted = self.garbage.discarded_segment(segment)?.is_some()
            || !self.garbage.discarded_indexes_of(segment)?.is_empty();
        Ok((!being_deleted).then_some(0))
    }

    /// As in Milvus, partition stats are kept until two later clusterings have finished.
    fn collection_if_orphan_stats(&self, parts: &[&str]) -> io::Result<Option<i64>> {
        let [_, collection, partition, vchannel, version] = parts else { return Ok(None) };
        let ids = [collection, partition, version].map(|part| part.parse::<i64>().ok());
        let [Some(collection), Some(partition), Some(version)] = ids else { return Ok(None) };
        let Some(row) = self.view.collection_by_id(collection)? else {
            return self.collection_if_gone(Some(collection));
        };
        // A vchannel is retired if the collection was dropped and then undropped.
        if row.has_retired(vchannel) {
            return Ok(Some(collection));
        }
        if self.reserved.contains(version) || !row.vchannels.iter().any(|name| name == vchannel) {
            return Ok(None);
        }
        let tasks = self.view.tasks();
        let is_pending = tasks.clusterings(Some(vchannel))?.iter().any(|clustering| clustering.version == version);
        let stats = tasks.partition_stats(vchannel)?.into_iter().find(|(id, _)| *id == partition);
        let is_in_use = stats.is_some_and(|(_, stats)| [stats.version, stats.previous].contains(&version));
        Ok((!is_pending && !is_in_use).then_some(collection))
    }

    /// Analyze and partition stats cover several segments, so they become orphans once their collection is purged.
    fn collection_if_gone(&self, collection: Option<i64>) -> io::Result<Option<i64>> {
        let Some(collection) = collection.filter(|id| !self.reserved.contains(*id)) else { return Ok(None) };
        let is_gone =
            self.view.collection_in_any_state(collection)?.is_none() && self.garbage.is_purged(collection, None)?;
        Ok(is_gone.then_some(collection))
    }
}
