//! Sealed segments in a query node's memory, read from the object store.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use super::indexes::Indexes;
use super::{Refusal, code};
use crate::engine;
use crate::node::Node;
use crate::store::{Row, Store, committed};
use roost_core::pb::data::FieldBinlog;
use roost_core::pb::query::{LoadScope, LoadSegmentsRequest, SegmentLoadInfo, SegmentVersionInfo};

/// The sealed segments that one node has loaded.
#[derive(Default)]
pub struct Segments {
    by_id: Mutex<BTreeMap<i64, Loaded>>,
}

struct Loaded {
    info: SegmentLoadInfo,
    version: i64,
    rows: Rows,
    indexes: Indexes,
}

impl Segments {
    /// Loads one segment, or a further part of one that is here. A part of a missing segment is ignored.
    pub fn load(&self, node: &Node, request: &LoadSegmentsRequest, info: &SegmentLoadInfo) -> Result<(), Refusal> {
        let (store, is_3) = (&node.world.store, node.is_3());
        let is_full = node.metrics().memory_percent >= 100;
        if is_3 && request.load_scope() == LoadScope::Index {
            return Err(Refusal(code::OTHER, "load scope 2 is no longer supported".to_owned()));
        }
        let schema = request.schema.as_ref().ok_or_else(|| Refusal(code::OTHER, "no schema".to_owned()))?;
        for index in info.index_infos.iter().filter(|index| !index.index_file_paths.is_empty()) {
            let (vector_version, scalar_version) = (index.current_index_version, index.current_scalar_index_version);
            let fault = engine::Index { params: &index.index_params, vector_version, scalar_version }.fault(is_3);
            fault.map_or(Ok(()), |fault| Err(Refusal(code::ENGINE, fault)))?;
        }
        let mut by_id = self.by_id.lock();
        if let Some(loaded) = by_id.get_mut(&info.segment_id) {
            match request.load_scope() {
                LoadScope::Reopen | LoadScope::Stats if is_3 => loaded.indexes = Indexes::first(store, schema, info)?,
                // 2.6 does not report what it has loaded in this way.
                LoadScope::Reopen => {}
                LoadScope::Index => loaded.indexes.load(store, schema, info)?,
                LoadScope::Stats => loaded.indexes.load_statistics(info),
                _ => loaded.version = loaded.version.max(request.version),
            }
            return Ok(());
        }
        if request.load_scope() != LoadScope::Full {
            return Ok(());
        }
        if is_full {
            let reason = "segment request resource failed[resourceType=Memory]";
            return Err(Refusal(code::SEGMENT_REQUEST_RESOURCE_FAILED, reason.to_owned()));
        }
        let rows = rows(store, info)?;
        if i64::try_from(rows.len()) != Ok(info.num_of_rows) {
            let said = format!("segment {} has {} rows and not {}", info.segment_id, rows.len(), info.num_of_rows);
            return Err(Refusal(code::OTHER, said));
        }
        read(store, &info.statslogs)?;
        let indexes = Indexes::first(store, schema, info)?;
        let mut rows = Rows::of(committed(rows, info.commit_timestamp));
        rows.delete(&read(store, &info.deltalogs)?);
        by_id.insert(info.segment_id, Loaded { info: info.clone(), version: request.version, rows, indexes });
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

    pub fn drop_indexes(&self, segment_id: i64, ids: &[i64]) {
        if let Some(loaded) = self.by_id.lock().get_mut(&segment_id) {
            loaded.indexes.remove(ids);
        }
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
            index_info: loaded.indexes.shown(),
            json_stats_info: loaded.indexes.statistics.clone(),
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
