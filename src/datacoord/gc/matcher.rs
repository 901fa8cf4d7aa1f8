//! Decides whether a file has a record. Files with unexpected names are never deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use roost_core::objects::files::INDEX_FOLDER as INDEXES;
use roost_core::pb::common::{IndexState, SegmentState};
use roost_core::pb::data::FieldBinlog;
use roost_core::pb::store;
use roost_core::state::View;
use roost_core::state::collection_snapshot::SnapshotView;
use roost_core::state::garbage::GarbageView;
use roost_core::state::import::ImportView;
use roost_core::state::task::ASSIGNED;
use roost_raft::kv::Read;

use super::names::{JSON, OLD_JSON, TEXTS, id_of_log};
use crate::compaction::clustering::FOLDER as PARTITION_STATS;

/// The folders whose files are checked.
pub(crate) const FOLDERS: [&str; 10] = [
    "insert_log",
    "stats_log",
    "delta_log",
    "bm25_stats",
    TEXTS,
    JSON,
    OLD_JSON,
    INDEXES,
    PARTITION_STATS,
    "analyze_stats",
];
/// Tasks that are read at once.
const PAGE: usize = 1024;

/// Ids whose files may be needed although no record names them: nodes use them for the results of unfinished tasks and
/// imports, or this cluster has not assigned them.
#[derive(Debug, Default)]
struct Reserved {
    /// Ids from here on belong to another cluster or coordinator that uses the same folders.
    next_id: i64,
    ids: Vec<Range<i64>>,
    /// The oldest unfinished task on each segment. It may add files with later ids.
    tasks: BTreeMap<i64, i64>,
}

impl Reserved {
    fn read(read: &dyn Read) -> io::Result<Self> {
        let (view, imports) = (View::new(read), ImportView::new(read));
        let (mut found, mut after) = (Self { next_id: view.next_id()?, ..Self::default() }, None);
        for job in imports.open()? {
            for task in imports.tasks(job)?.into_iter().filter(|task| task.writes) {
                let segments = i64::try_from(task.places.len()).unwrap_or(i64::MAX);
                found.ids.push(task.first_id..task.first_id.saturating_add(task.ids));
                found.ids.push(task.first_segment..task.first_segment.saturating_add(segments));
            }
        }
        loop {
            let page = view.tasks().queue(after, PAGE)?;
            for (_, id) in page.iter().filter(|(place, _)| *place == ASSIGNED) {
                if let Some(task) = view.tasks().task(*id)? {
                    found.add(&task);
                }
            }
            // Tasks that no node has follow after those that nodes have.
            after = page.last().copied();
            if after.is_none_or(|(place, _)| place != ASSIGNED) {
                return Ok(found);
            }
        }
    }

    fn add(&mut self, task: &store::Task) {
        // The sorted segment has the id after the task's.
        self.ids.push(task.id..task.id.saturating_add(2));
        self.ids.push(task.plan_id..task.plan_id.saturating_add(1));
        self.ids.push(task.first_log..task.first_log.saturating_add(task.logs));
        self.ids.push(task.first_segment..task.first_segment.saturating_add(task.segments));
        for segment in task.inputs.iter().chain(&task.targets).chain([&task.segment_id]) {
            let oldest = self.tasks.entry(*segment).or_insert(task.id);
            *oldest = task.id.min(*oldest);
        }
    }

    fn has(&self, id: i64) -> bool {
        // 0 means that a task reserves nothing.
        id != 0 && (id >= self.next_id || self.ids.iter().any(|range| range.contains(&id)))
    }

    /// Whether an unfinished task may have written this file of a segment.
    fn is_written(&self, segment: i64, log: i64) -> bool {
        self.has(segment) || self.has(log) || self.tasks.get(&segment).is_some_and(|task| log >= *task)
    }
}

/// The records of one view, compared with names of files.
pub(super) struct FileMatcher<'v> {
    view: View<'v>,
    garbage: GarbageView<'v>,
    reserved: Reserved,
    /// The segment of the last file, because a listing is ordered.
    last: Option<(i64, Record)>,
}

/// Whether a scan of this state takes the file for garbage. For the fuzzer, which needs no store.
pub fn is_orphan(read: &dyn Read, name: &str) -> io::Result<bool> {
    Ok(FileMatcher::new(read)?.orphan(name)?.is_some())
}

/// Whether the folders of a file have numbers where Milvus' nodes write them, in their spelling.
fn is_expected(parts: &[&str]) -> bool {
    let numbers = match parts.first().copied().unwrap_or_default() {
        PARTITION_STATS => 2,
        INDEXES => 4,
        TEXTS | OLD_JSON => 5,
        JSON => 6,
        _ => 3,
    };
    let is_number = |part: &&str| part.parse::<i64>().is_ok_and(|number| number.to_string() == *part);
    parts.len() > numbers + 1 && parts.iter().skip(1).take(numbers).all(is_number)
}

/// The record of a segment.
#[derive(Clone)]
enum Record {
    /// There is none.
    Missing,
    /// Every file may be needed: nodes still write the segment, a snapshot holds it, or the record itself is being
    /// deleted with its files.
    Open,
    Closed(Arc<Named>),
}

/// Numbers in the names of a segment's files.
#[derive(Default)]
struct Named {
    stats: BTreeSet<i64>,
    deltas: BTreeSet<i64>,
    /// The tasks that built indexes of texts and statistics of JSON fields.
    texts: BTreeSet<i64>,
    json: BTreeSet<i64>,
}

impl From<store::SegmentFiles> for Named {
    fn from(files: store::SegmentFiles) -> Self {
        let logs =
            |groups: &[FieldBinlog]| groups.iter().flat_map(|group| &group.binlogs).map(|log| log.log_id).collect();
        Named {
            stats: logs(&files.statslogs),
            deltas: logs(&files.deltalogs),
            texts: files.text_stats.values().map(|text| text.build_id).collect(),
            json: files.json_stats.values().map(|json| json.build_id).collect(),
        }
    }
}

impl<'v> FileMatcher<'v> {
    pub(super) fn new(read: &'v dyn Read) -> io::Result<Self> {
        let (view, garbage, reserved) = (View::new(read), GarbageView::new(read), Reserved::read(read)?);
        Ok(FileMatcher { view, garbage, reserved, last: None })
    }

    /// Returns the collection of a file that no record needs, or 0 if the name does not tell it. Returns `None` if the
    /// file must be kept.
    pub(super) fn orphan(&mut self, name: &str) -> io::Result<Option<i64>> {
        let parts: Vec<&str> = name.split('/').collect();
        let number = |place: usize| parts.get(place).and_then(|part| part.parse::<i64>().ok());
        let Some(folder) = parts.first().copied().filter(|_| is_expected(&parts)) else { return Ok(None) };
        // The position of the collection's id, if a segment's id follows two positions later.
        let place = match folder {
            "insert_log" | "stats_log" | "delta_log" | "bm25_stats" => 1,
            TEXTS | OLD_JSON => 3,
            JSON => 4,
            INDEXES => return self.orphan_of_index(number(1), number(2), number(4)),
            PARTITION_STATS => return self.orphan_of_partition(&parts),
            "analyze_stats" => return self.orphan_of_collection(number(3)),
            _ => return Ok(None),
        };
        let (Some(collection), Some(segment)) = (number(place), number(place + 2)) else { return Ok(None) };
        // Files of a segment are logs with a number, or belong to the task that made them.
        let made_by = if place == 1 { parts.last().and_then(|part| part.parse().ok()) } else { number(place - 2) };
        if self.reserved.is_written(segment, made_by.map_or(0, id_of_log)) {
            return Ok(None);
        }
        let is_needed = match self.record(segment)? {
            Record::Missing => false,
            Record::Open => true,
            Record::Closed(files) => match (folder, made_by) {
                ("stats_log", Some(log)) => files.stats.contains(&log),
                ("delta_log", Some(log)) => files.deltas.contains(&log),
                // A new field makes a task build them all again, and query nodes may still read the earlier ones.
                (TEXTS, Some(build)) => files.texts.last().is_some_and(|last| build <= *last),
                (JSON | OLD_JSON, Some(build)) => files.json.last().is_some_and(|last| build <= *last),
                // A manifest may name more files of the segment than its record.
                _ => true,
            },
        };
        Ok((!is_needed).then_some(collection))
    }

    fn record(&mut self, id: i64) -> io::Result<Record> {
        if let Some((last, record)) = &self.last
            && *last == id
        {
            return Ok(record.clone());
        }
        let record = match self.view.segments().get(id)? {
            // A snapshot may name logs that the segment has replaced since.
            Some(_) if SnapshotView::new(self.view.as_ref()).holds(id)? => Record::Open,
            Some(row) => match row.state() {
                SegmentState::Flushed | SegmentState::Dropped if !row.importing => {
                    Record::Closed(Arc::new(Named::from(self.view.segments().files(id)?)))
                }
                _ => Record::Open,
            },
            None if self.garbage.discarded_segment(id)?.is_some() => Record::Open,
            None => Record::Missing,
        };
        self.last = Some((id, record.clone()));
        Ok(record)
    }

    /// Files of an index are needed if its record names their attempt, or does not name any yet.
    fn orphan_of_index(
        &self,
        build: Option<i64>,
        version: Option<i64>,
        segment: Option<i64>,
    ) -> io::Result<Option<i64>> {
        let (Some(build), Some(version), Some(segment)) = (build, version, segment) else { return Ok(None) };
        if self.reserved.has(build) || self.view.tasks().task(build)?.is_some() {
            return Ok(None);
        }
        if let Some(row) = self.view.tasks().indexes(segment)?.into_iter().find(|row| row.build_id == build) {
            let is_old = row.state() == IndexState::Finished && row.version != version;
            return Ok(is_old.then_some(row.collection_id));
        }
        let being_deleted = self.garbage.discarded_segment(segment)?.is_some()
            || !self.garbage.discarded_indexes_of(segment)?.is_empty();
        Ok((!being_deleted).then_some(0))
    }

    /// Statistics of a partition are needed from their clustering until two later ones have ended, as in Milvus.
    fn orphan_of_partition(&self, parts: &[&str]) -> io::Result<Option<i64>> {
        let [_, collection, partition, vchannel, version] = parts else { return Ok(None) };
        let numbers = [collection, partition, version].map(|part| part.parse::<i64>().ok());
        let [Some(collection), Some(partition), Some(version)] = numbers else { return Ok(None) };
        let Some(row) = self.view.collection_by_id(collection)? else {
            return self.orphan_of_collection(Some(collection));
        };
        if row.has_retired(vchannel) {
            return Ok(Some(collection));
        }
        if self.reserved.has(version) || !row.vchannels.iter().any(|own| own == vchannel) {
            return Ok(None);
        }
        let tasks = self.view.tasks();
        let is_new = tasks.clusterings(Some(vchannel))?.iter().any(|clustering| clustering.version == version);
        let stats = tasks.partition_stats(vchannel)?.into_iter().find(|(id, _)| *id == partition);
        let is_read = stats.is_some_and(|(_, stats)| [stats.version, stats.previous].contains(&version));
        Ok((!is_new && !is_read).then_some(collection))
    }

    /// These files describe several segments, so they stay as long as their collection.
    fn orphan_of_collection(&self, collection: Option<i64>) -> io::Result<Option<i64>> {
        let Some(collection) = collection.filter(|id| !self.reserved.has(*id)) else { return Ok(None) };
        let is_gone =
            self.view.collection_in_any_state(collection)?.is_none() && self.garbage.is_clean(collection, None)?;
        Ok(is_gone.then_some(collection))
    }
}
