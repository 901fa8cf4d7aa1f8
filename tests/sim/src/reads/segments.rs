//! Sealed segments in a query node's memory, read from the object store.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use super::{Refusal, code};
use crate::store::{Row, Store};
use roost::pb::data::FieldBinlog;
use roost::pb::query::{LoadScope, LoadSegmentsRequest, SegmentLoadInfo, SegmentVersionInfo};

/// The sealed segments that one node has loaded.
#[derive(Default)]
pub struct Segments {
    by_id: Mutex<BTreeMap<i64, Loaded>>,
}

struct Loaded {
    info: SegmentLoadInfo,
    version: i64,
    rows: Rows,
}

impl Segments {
    /// Loads one segment, or takes over a version and what is new of one that is here.
    pub fn load(&self, store: &Store, request: &LoadSegmentsRequest, info: &SegmentLoadInfo) -> Result<(), Refusal> {
        let mut by_id = self.by_id.lock();
        if let Some(loaded) = by_id.get_mut(&info.segment_id) {
            loaded.version = loaded.version.max(request.version);
            if request.load_scope() != LoadScope::Delta {
                loaded.info.index_infos.clone_from(&info.index_infos);
            }
            return Ok(());
        }
        if request.load_scope() != LoadScope::Full {
            return Err(Refusal(code::SEGMENT_NOT_FOUND, format!("segment {} is not here", info.segment_id)));
        }
        let rows = rows(store, info)?;
        if i64::try_from(rows.len()) != Ok(info.num_of_rows) {
            let said = format!("segment {} has {} rows and not {}", info.segment_id, rows.len(), info.num_of_rows);
            return Err(Refusal(code::OTHER, said));
        }
        read(store, &info.statslogs)?;
        for index in info.index_infos.iter().flat_map(|index| &index.index_file_paths) {
            if store.open(index).is_none() {
                return Err(Refusal(code::OTHER, format!("there is no index file {index}")));
            }
        }
        let mut rows = Rows::of(rows);
        rows.delete(&read(store, &info.deltalogs)?);
        by_id.insert(info.segment_id, Loaded { info: info.clone(), version: request.version, rows });
        Ok(())
    }

    /// Applies the deletes in a loaded segment's files. It has missed some while no delegator had a route to it.
    pub fn load_deletes(&self, store: &Store, info: &SegmentLoadInfo, version: i64) -> Result<(), Refusal> {
        if let Some(loaded) = self.by_id.lock().get_mut(&info.segment_id) {
            loaded.rows.delete(&read(store, &info.deltalogs)?);
            loaded.version = loaded.version.max(version);
        }
        Ok(())
    }

    /// Whether it was here.
    pub fn release(&self, segment_id: i64) -> bool {
        self.by_id.lock().remove(&segment_id).is_some()
    }

    pub fn delete(&self, segment_id: i64, deletes: &[Row]) {
        if let Some(loaded) = self.by_id.lock().get_mut(&segment_id) {
            loaded.rows.delete(deletes);
        }
    }

    pub fn rows(&self, segment_id: i64) -> Option<Vec<Row>> {
        self.by_id.lock().get(&segment_id).map(|loaded| loaded.rows.iter().collect())
    }

    pub fn clear(&self) {
        self.by_id.lock().clear();
    }

    /// As GetDataDistribution shows them.
    pub fn shown(&self) -> Vec<SegmentVersionInfo> {
        let shown = |(id, loaded): (&i64, &Loaded)| SegmentVersionInfo {
            id: *id,
            collection: loaded.info.collection_id,
            partition: loaded.info.partition_id,
            channel: loaded.info.insert_channel.clone(),
            version: loaded.version,
            index_info: loaded.info.index_infos.iter().map(|index| (index.index_id, index.clone())).collect(),
            level: loaded.info.level,
            is_sorted: loaded.info.is_sorted,
            manifest_path: loaded.info.manifest_path.clone(),
            ..SegmentVersionInfo::default()
        };
        self.by_id.lock().iter().map(shown).collect()
    }
}

/// The rows of a segment by key, so that a delete does not pass over all of them.
#[derive(Default)]
pub struct Rows(BTreeMap<i64, BTreeSet<Row>>);

impl Rows {
    pub fn of(rows: Vec<Row>) -> Self {
        let mut all = Rows::default();
        all.insert(rows);
        all
    }

    pub fn insert(&mut self, rows: Vec<Row>) {
        rows.into_iter().for_each(|row| _ = self.0.entry(row.key).or_default().insert(row));
    }

    /// Removes the rows that were written before their key was deleted.
    pub fn delete(&mut self, deletes: &[Row]) {
        for deleted in deletes {
            self.0.entry(deleted.key).and_modify(|rows| rows.retain(|row| row.time_tick >= deleted.time_tick));
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Row> {
        self.0.values().flatten().copied()
    }
}

fn rows(store: &Store, info: &SegmentLoadInfo) -> Result<Vec<Row>, Refusal> {
    // Every group of columns has all rows.
    let first = info.binlog_paths.first().map_or(&[][..], std::slice::from_ref);
    let rows = read(store, first)?;
    for group in info.binlog_paths.get(1..).unwrap_or_default() {
        if read(store, std::slice::from_ref(group))?.len() != rows.len() {
            let said = format!("segment {}: the groups of columns differ in length", info.segment_id);
            return Err(Refusal(code::OTHER, said));
        }
    }
    Ok(rows)
}

/// All rows of some logs, found by their paths.
pub fn read(store: &Store, logs: &[FieldBinlog]) -> Result<Vec<Row>, Refusal> {
    let mut rows = Vec::new();
    for log in logs.iter().flat_map(|log| &log.binlogs) {
        let found = store.open(&log.log_path);
        let found = found.ok_or_else(|| Refusal(code::SEGMENT_NOT_FOUND, format!("no file `{}`", log.log_path)))?;
        rows.extend(found);
    }
    Ok(rows)
}
