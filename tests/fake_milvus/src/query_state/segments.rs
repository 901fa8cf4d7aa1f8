//! Sealed segments in a query node's memory, read from the object store.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use roost_state_machine::pb::data::FieldBinlog;
use roost_state_machine::pb::query::{LoadScope, LoadSegmentsRequest, SegmentLoadInfo, SegmentVersionInfo};
use roost_state_machine::pb::schema::CollectionSchema;

use super::indexes::{SegmentIndexes, find_conflict};
use super::{MilvusError, code, memory};
use crate::engine;
use crate::node::Node;
use crate::store::{Row, SimStore, primary_field_id, with_commit_ts};
use crate::v3::{BLOOM_FILTER, JSON_STATS, TEXT_INDEX, V3Segment};

/// The sealed segments that one node has loaded.
#[derive(Default)]
pub struct SealedSegments {
    by_id: Mutex<BTreeMap<i64, LoadedSegment>>,
    ending_load: Mutex<()>,
}

struct LoadedSegment {
    info: SegmentLoadInfo,
    version: i64,
    memory_bytes: u64,
    rows: RowSet,
    indexes: SegmentIndexes,
    lob_names: Vec<String>,
}

impl SealedSegments {
    pub fn contains(&self, segment_id: i64) -> bool {
        self.by_id.lock().contains_key(&segment_id)
    }

    /// Loads a segment, or adds indexes or statistics to a loaded one. A partial load of a missing segment is ignored.
    pub fn load(&self, node: &Node, request: &LoadSegmentsRequest, info: &SegmentLoadInfo) -> Result<(), MilvusError> {
        let store = &node.world.store;
        let is_v3 = node.is_v3();
        if is_v3 && request.load_scope() == LoadScope::Index {
            return Err(MilvusError(code::INTERNAL, "load scope 2 is no longer supported".to_owned()));
        }
        let schema = request.schema.as_ref().ok_or_else(|| MilvusError(code::INTERNAL, "no schema".to_owned()))?;
        for index in info.index_infos.iter().filter(|index| !index.index_file_paths.is_empty()) {
            let vector_version = index.current_index_version;
            let scalar_version = index.current_scalar_index_version;
            let error = engine::IndexSpec { params: &index.index_params, vector_version, scalar_version }
                .unsupported_reason(is_v3);
            error.map_or(Ok(()), |error| Err(MilvusError(code::SEGCORE, error)))?;
        }
        if let Some(conflict) = find_conflict(request, info) {
            node.record_violation(conflict);
        }
        // Loads end one at a time, or two could take the same room.
        let _ending = self.ending_load.lock();
        let memory_bytes = memory::resident_bytes(node, request, info);
        // Asked before the lock is taken, which the sum of all segments needs too.
        let has_room = memory::check(node, memory_bytes);
        let mut by_id = self.by_id.lock();
        if let Some(loaded) = by_id.get_mut(&info.segment_id) {
            match request.load_scope() {
                LoadScope::Reopen | LoadScope::Stats if is_v3 => {
                    // A reopen reserves the memory of the whole segment once more.
                    has_room?;
                    check_manifest(store, schema, info)?;
                    loaded.indexes.reopen(store, schema, info)?;
                    loaded.info.manifest_path.clone_from(&info.manifest_path);
                }
                // Milvus 2.6 does not report what a reopen has loaded.
                LoadScope::Reopen => loaded.indexes.check_same_vector_indexes(info)?,
                LoadScope::Index => loaded.indexes.load(store, schema, info)?,
                LoadScope::Stats => loaded.indexes.load_statistics(info),
                _ => loaded.version = loaded.version.max(request.version),
            }
            return Ok(());
        }
        if request.load_scope() != LoadScope::Full {
            return Ok(());
        }
        has_room?;
        if !is_v3 && (!info.manifest_path.is_empty() || !info.child_manifest_paths.is_empty()) {
            return Err(MilvusError(code::SEGCORE, "Milvus 2.6 has no Storage V3".to_owned()));
        }
        let lob_names = check_manifest(store, schema, info)?;
        let rows = read_rows(store, &info.manifest_path, &info.binlog_paths)?;
        if i64::try_from(rows.len()) != Ok(info.num_of_rows) {
            let reason = format!("segment {} has {} rows and not {}", info.segment_id, rows.len(), info.num_of_rows);
            return Err(MilvusError(code::INTERNAL, reason));
        }
        read_binlogs(store, &info.statslogs)?;
        let indexes = SegmentIndexes::new(store, schema, info)?;
        let mut rows = RowSet::new(with_commit_ts(rows, info.commit_timestamp));
        rows.delete(&read_deletes(store, &info.manifest_path, &info.deltalogs, &info.child_manifest_paths)?);
        let loaded =
            LoadedSegment { info: info.clone(), version: request.version, memory_bytes, rows, indexes, lob_names };
        by_id.insert(info.segment_id, loaded);
        Ok(())
    }

    /// Applies a loaded segment's deltalogs, because it misses deletes while no delegator routes to it.
    pub fn load_deletes(&self, store: &SimStore, info: &SegmentLoadInfo, version: i64) -> Result<(), MilvusError> {
        if let Some(loaded) = self.by_id.lock().get_mut(&info.segment_id) {
            loaded.rows.delete(&read_deletes(store, &info.manifest_path, &info.deltalogs, &info.child_manifest_paths)?);
            loaded.version = loaded.version.max(version);
        }
        Ok(())
    }

    pub fn drop_indexes(&self, segment_id: i64, ids: &[i64]) {
        if let Some(loaded) = self.by_id.lock().get_mut(&segment_id) {
            loaded.indexes.remove(ids);
        }
    }

    /// Returns whether the segment was loaded.
    pub fn release(&self, segment_id: i64) -> bool {
        self.by_id.lock().remove(&segment_id).is_some()
    }

    pub fn delete(&self, segment_id: i64, deletes: &[Row]) {
        if let Some(loaded) = self.by_id.lock().get_mut(&segment_id) {
            loaded.rows.delete(deletes);
        }
    }

    /// Long TEXT values stay in the object store, so each query needs their files.
    pub fn rows(&self, store: &SimStore, segment_id: i64) -> Option<Result<Vec<Row>, MilvusError>> {
        let by_id = self.by_id.lock();
        let loaded = by_id.get(&segment_id)?;
        Some(match loaded.lob_names.iter().find(|name| !store.exists(name)) {
            Some(name) => Err(unreadable(format!("there is no file {name}"))),
            None => Ok(loaded.rows.iter().collect()),
        })
    }

    pub fn memory_bytes(&self) -> u64 {
        self.by_id.lock().values().map(|loaded| loaded.memory_bytes).sum()
    }

    pub fn clear(&self) {
        self.by_id.lock().clear();
    }

    /// Describes the segments for GetDataDistribution.
    pub fn to_proto(&self) -> Vec<SegmentVersionInfo> {
        let to_proto = |(id, loaded): (&i64, &LoadedSegment)| SegmentVersionInfo {
            id: *id,
            collection: loaded.info.collection_id,
            partition: loaded.info.partition_id,
            channel: loaded.info.insert_channel.clone(),
            version: loaded.version,
            index_info: loaded.indexes.to_proto(),
            json_stats_info: loaded.indexes.statistics.clone(),
            level: loaded.info.level,
            is_sorted: loaded.info.is_sorted,
            manifest_path: loaded.info.manifest_path.clone(),
            ..SegmentVersionInfo::default()
        };
        self.by_id.lock().iter().map(to_proto).collect()
    }
}

/// The rows of a segment, indexed by key so that a delete needs no full scan.
#[derive(Default)]
pub struct RowSet(BTreeMap<i64, BTreeSet<Row>>);

impl RowSet {
    pub fn new(rows: Vec<Row>) -> Self {
        let mut set = RowSet::default();
        set.insert(rows);
        set
    }

    pub fn insert(&mut self, rows: Vec<Row>) {
        for row in rows {
            self.0.entry(row.key).or_default().insert(row);
        }
    }

    /// Removes the rows that were written before their key was deleted.
    pub fn delete(&mut self, deletes: &[Row]) {
        for delete in deletes {
            self.0.entry(delete.key).and_modify(|rows| rows.retain(|row| row.time_tick >= delete.time_tick));
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Row> {
        self.0.values().flatten().copied()
    }
}

fn unreadable(reason: String) -> MilvusError {
    tracing::warn!(reason, "a segment cannot be read");
    MilvusError(code::SEGCORE, reason)
}

/// Checks that the manifest, if any, has the statistics that the coordinator announces. Returns its LOB files.
fn check_manifest(
    store: &SimStore,
    schema: &CollectionSchema,
    info: &SegmentLoadInfo,
) -> Result<Vec<String>, MilvusError> {
    let Some(segment) = V3Segment::open(store, &info.manifest_path).map_err(unreadable)? else { return Ok(Vec::new()) };
    let texts = info.text_stats_logs.keys().map(|id| (TEXT_INDEX, *id));
    let json = info.json_key_stats_logs.keys().map(|id| (JSON_STATS, *id));
    for (kind, field_id) in texts.chain(json).chain([(BLOOM_FILTER, primary_field_id(schema))]) {
        segment.statistics(kind, field_id).map_err(unreadable)?;
    }
    Ok(segment.lob_names())
}

/// With a manifest, the binlogs are ignored.
pub fn read_rows(store: &SimStore, manifest_path: &str, binlogs: &[FieldBinlog]) -> Result<Vec<Row>, MilvusError> {
    if let Some(segment) = V3Segment::open(store, manifest_path).map_err(unreadable)? {
        return segment.rows().map_err(unreadable);
    }
    // Every column group has all rows.
    let rows = read_binlogs(store, binlogs.get(..1).unwrap_or_default())?;
    for group in binlogs.get(1..).unwrap_or_default() {
        if read_binlogs(store, std::slice::from_ref(group))?.len() != rows.len() {
            return Err(MilvusError(code::INTERNAL, "the groups of columns differ in length".to_owned()));
        }
    }
    Ok(rows)
}

/// With a manifest, the deltalogs are ignored. `children` are the manifest paths of the segment's successors.
pub fn read_deletes(
    store: &SimStore,
    manifest_path: &str,
    deltalogs: &[FieldBinlog],
    children: &[String],
) -> Result<Vec<Row>, MilvusError> {
    let mut deletes = if manifest_path.is_empty() { read_binlogs(store, deltalogs)? } else { Vec::new() };
    for path in children.iter().map(String::as_str).chain([manifest_path]) {
        if let Some(segment) = V3Segment::open(store, path).map_err(unreadable)? {
            deletes.extend(segment.deletes().map_err(unreadable)?);
        }
    }
    Ok(deletes)
}

/// Reads all rows of the binlogs, by path.
fn read_binlogs(store: &SimStore, groups: &[FieldBinlog]) -> Result<Vec<Row>, MilvusError> {
    let mut rows = Vec::new();
    for binlog in groups.iter().flat_map(|binlog| &binlog.binlogs) {
        let file_rows = store.open(&binlog.log_path);
        let file_rows =
            file_rows.ok_or_else(|| MilvusError(code::SEGMENT_NOT_FOUND, format!("no file `{}`", binlog.log_path)))?;
        rows.extend(file_rows);
    }
    Ok(rows)
}
