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
    rows: BTreeSet<Row>,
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
        let mut rows: BTreeSet<Row> = rows.into_iter().collect();
        for deleted in read(store, &info.deltalogs)? {
            delete(&mut rows, deleted);
        }
        by_id.insert(info.segment_id, Loaded { info: info.clone(), version: request.version, rows });
        Ok(())
    }

    /// Applies the deletes in a loaded segment's files. It has missed some while no delegator had a route to it.
    pub fn load_deletes(&self, store: &Store, info: &SegmentLoadInfo, version: i64) -> Result<(), Refusal> {
        if let Some(loaded) = self.by_id.lock().get_mut(&info.segment_id) {
            read(store, &info.deltalogs)?.into_iter().for_each(|deleted| delete(&mut loaded.rows, deleted));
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
            deletes.iter().for_each(|deleted| super::segments::delete(&mut loaded.rows, *deleted));
        }
    }

    pub fn rows(&self, segment_id: i64) -> Option<Vec<Row>> {
        self.by_id.lock().get(&segment_id).map(|loaded| loaded.rows.iter().copied().collect())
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

/// Takes out a key that was written before it was deleted.
pub fn delete(rows: &mut BTreeSet<Row>, deleted: Row) {
    rows.retain(|row| row.key != deleted.key || row.time_tick >= deleted.time_tick);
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
