//! The indexes and JSON statistics of a loaded segment, by the rules of Milvus' engine.

use std::collections::BTreeMap;

use roost_state_machine::pb::query::{FieldIndexInfo, JsonStatsInfo, LoadSegmentsRequest, SegmentLoadInfo};
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};

use super::{MilvusError, code};
use crate::columns::parameter;
use crate::store::SimStore;

/// Nodes ignore JSON statistics of any other format.
const JSON_FORMAT: i64 = 3;

#[derive(Default)]
pub struct SegmentIndexes {
    /// Keyed by the id that DropIndex must name: the index id, or the field id for a primary key index loaded later.
    loaded: BTreeMap<i64, LoadedIndex>,
    pub statistics: BTreeMap<i64, JsonStatsInfo>,
}

struct LoadedIndex {
    info: FieldIndexInfo,
    is_vector: bool,
}

impl SegmentIndexes {
    /// Loads all indexes of a segment, on its first load or when Milvus 3.0 reopens it. An index may have no files.
    pub fn new(store: &SimStore, schema: &CollectionSchema, info: &SegmentLoadInfo) -> Result<Self, MilvusError> {
        let mut indexes = SegmentIndexes::default();
        for index in &info.index_infos {
            indexes.add(store, field(schema, index.field_id)?, index)?;
        }
        indexes.load_statistics(info);
        Ok(indexes)
    }

    /// Swaps the indexes as a reopen on Milvus 3.0 does. It can replace a vector index, but not with one without files.
    pub fn reopen(
        &mut self,
        store: &SimStore,
        schema: &CollectionSchema,
        info: &SegmentLoadInfo,
    ) -> Result<(), MilvusError> {
        let new = SegmentIndexes::new(store, schema, info)?;
        let is_lost = |id: &i64| field(schema, *id).is_ok() && !new.built_vector_fields().any(|kept| kept == *id);
        if self.built_vector_fields().any(|id| is_lost(&id)) {
            return Err(MilvusError(code::SEGCORE, "vector field cannot drop index".to_owned()));
        }
        *self = new;
        Ok(())
    }

    /// Fails as a reopen on Milvus 2.6 does if a vector field would get a second index.
    pub fn check_same_vector_indexes(&self, info: &SegmentLoadInfo) -> Result<(), MilvusError> {
        let is_new =
            |index: &&FieldIndexInfo| !index.index_file_paths.is_empty() && !self.loaded.contains_key(&index.index_id);
        match info
            .index_infos
            .iter()
            .filter(is_new)
            .find(|index| self.built_vector_fields().any(|id| id == index.field_id))
        {
            Some(index) => {
                Err(MilvusError(code::SEGCORE, format!("vector index has been exist at {}", index.field_id)))
            }
            None => Ok(()),
        }
    }

    fn built_vector_fields(&self) -> impl Iterator<Item = i64> {
        let built = self.loaded.values().filter(|loaded| loaded.is_vector && !loaded.info.index_file_paths.is_empty());
        built.map(|loaded| loaded.info.field_id)
    }

    /// Loads the indexes that are not loaded yet, and keeps those that `info` no longer lists.
    pub fn load(
        &mut self,
        store: &SimStore,
        schema: &CollectionSchema,
        info: &SegmentLoadInfo,
    ) -> Result<(), MilvusError> {
        for index in &info.index_infos {
            if index.index_file_paths.is_empty() {
                return Err(MilvusError(code::INDEX_NOT_FOUND, "index file list empty".to_owned()));
            }
            let field = field(schema, index.field_id)?;
            if self.loaded.contains_key(&index.index_id) {
                continue;
            }
            if field.is_primary_key && info.is_sorted {
                // A sorted segment needs no primary key index. The node only records it, under the field id.
                self.loaded.insert(field.field_id, LoadedIndex { info: index.clone(), is_vector: false });
            } else {
                self.add(store, field, index)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, store: &SimStore, field: &FieldSchema, index: &FieldIndexInfo) -> Result<(), MilvusError> {
        if let Some(missing) = index.index_file_paths.iter().find(|path| store.open(path).is_none()) {
            return Err(MilvusError(code::INTERNAL, format!("there is no index file {missing}")));
        }
        let conflicts =
            |loaded: &LoadedIndex| loaded.info.field_id == field.field_id && !loaded.info.index_file_paths.is_empty();
        if field.data_type() != DataType::Json && self.loaded.values().any(conflicts) {
            return Err(MilvusError(code::SEGCORE, format!("index has been exist at {}", field.field_id)));
        }
        let is_vector = field.data_type().as_str_name().contains("Vector");
        self.loaded.insert(index.index_id, LoadedIndex { info: index.clone(), is_vector });
        Ok(())
    }

    pub fn load_statistics(&mut self, info: &SegmentLoadInfo) {
        for stats in info.json_key_stats_logs.values().filter(|stats| stats.json_key_stats_data_format == JSON_FORMAT) {
            self.statistics.entry(stats.field_id).or_insert(JsonStatsInfo {
                field_id: stats.field_id,
                data_format_version: JSON_FORMAT,
                build_id: stats.build_id,
                version_id: stats.version,
                ..JsonStatsInfo::default()
            });
        }
    }

    /// The engine cannot drop a vector index, and the node silently keeps it.
    pub fn remove(&mut self, ids: &[i64]) {
        self.loaded.retain(|id, loaded| loaded.is_vector || !ids.contains(id));
    }

    pub fn to_proto(&self) -> BTreeMap<i64, FieldIndexInfo> {
        self.loaded.values().map(|loaded| (loaded.info.index_id, loaded.info.clone())).collect()
    }
}

/// Returns what a real node would accept in this request, and then search wrongly or not at all. It keeps only the
/// first definition of a field, and searches each segment with the metric of that definition.
pub fn find_conflict(request: &LoadSegmentsRequest, info: &SegmentLoadInfo) -> Option<String> {
    request.index_info_list.iter().find_map(|definition| {
        let metric = parameter(&definition.index_params, "metric_type")?;
        let id = definition.field_id;
        if request.index_info_list.iter().filter(|other| other.field_id == id).count() > 1 {
            return Some(format!("a load defines two indexes of the vector field {id}"));
        }
        let mut loaded = info.index_infos.iter().filter(|index| index.field_id == id);
        let differs = loaded.any(|index| parameter(&index.index_params, "metric_type") != Some(metric));
        differs.then(|| format!("segment {} has another metric than field {id}", info.segment_id))
    })
}

fn field(schema: &CollectionSchema, id: i64) -> Result<&FieldSchema, MilvusError> {
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let found = schema.fields.iter().chain(members).find(|field| field.field_id == id);
    found.ok_or_else(|| MilvusError(code::INTERNAL, format!("the schema has no field {id}")))
}
