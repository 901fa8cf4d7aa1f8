//! The indexes and JSON statistics of a loaded segment, by the rules of Milvus' engine.

use std::collections::BTreeMap;

use super::{Refusal, code};
use crate::store::Store;
use roost_core::pb::query::{FieldIndexInfo, JsonStatsInfo, SegmentLoadInfo};
use roost_core::pb::schema::{CollectionSchema, DataType, FieldSchema};

/// Nodes ignore JSON statistics of any other format.
const JSON_FORMAT: i64 = 3;

/// What a node has loaded beside the rows of a segment.
#[derive(Default)]
pub struct Indexes {
    /// By the id that drops each. That is its index, except for a late index of the primary key.
    held: BTreeMap<i64, Held>,
    pub statistics: BTreeMap<i64, JsonStatsInfo>,
}

struct Held {
    info: FieldIndexInfo,
    is_of_vectors: bool,
}

impl Indexes {
    /// Loads what comes with a segment, or replaces all when 3.0 reopens it. Here an index may lack files.
    pub fn first(store: &Store, schema: &CollectionSchema, info: &SegmentLoadInfo) -> Result<Self, Refusal> {
        let mut all = Indexes::default();
        for index in &info.index_infos {
            all.add(store, field(schema, index.field_id)?, index)?;
        }
        all.load_statistics(info);
        Ok(all)
    }

    /// Loads the indexes that are not here yet. Those that are no longer named stay.
    pub fn load(&mut self, store: &Store, schema: &CollectionSchema, info: &SegmentLoadInfo) -> Result<(), Refusal> {
        for index in &info.index_infos {
            if index.index_file_paths.is_empty() {
                return Err(Refusal(code::INDEX_NOT_FOUND, "index file list empty".to_owned()));
            }
            let field = field(schema, index.field_id)?;
            if self.held.contains_key(&index.index_id) {
                continue;
            }
            if field.is_primary_key && info.is_sorted {
                // The node needs no such index. It only notes it, under the id of the field.
                self.held.insert(field.field_id, Held { info: index.clone(), is_of_vectors: false });
            } else {
                self.add(store, field, index)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, store: &Store, field: &FieldSchema, index: &FieldIndexInfo) -> Result<(), Refusal> {
        if let Some(missing) = index.index_file_paths.iter().find(|path| store.open(path).is_none()) {
            return Err(Refusal(code::OTHER, format!("there is no index file {missing}")));
        }
        let is_rival = |held: &Held| held.info.field_id == field.field_id && !held.info.index_file_paths.is_empty();
        if field.data_type() != DataType::Json && self.held.values().any(is_rival) {
            return Err(Refusal(code::ENGINE, format!("index has been exist at {}", field.field_id)));
        }
        let is_of_vectors = field.data_type().as_str_name().contains("Vector");
        self.held.insert(index.index_id, Held { info: index.clone(), is_of_vectors });
        Ok(())
    }

    pub fn load_statistics(&mut self, info: &SegmentLoadInfo) {
        for made in info.json_key_stats_logs.values().filter(|made| made.json_key_stats_data_format == JSON_FORMAT) {
            self.statistics.entry(made.field_id).or_insert(JsonStatsInfo {
                field_id: made.field_id,
                data_format_version: JSON_FORMAT,
                build_id: made.build_id,
                version_id: made.version,
                ..JsonStatsInfo::default()
            });
        }
    }

    /// The engine cannot drop an index of vectors, and the node does not say so.
    pub fn remove(&mut self, ids: &[i64]) {
        self.held.retain(|id, held| held.is_of_vectors || !ids.contains(id));
    }

    pub fn shown(&self) -> BTreeMap<i64, FieldIndexInfo> {
        self.held.values().map(|held| (held.info.index_id, held.info.clone())).collect()
    }
}

fn field(schema: &CollectionSchema, id: i64) -> Result<&FieldSchema, Refusal> {
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let found = schema.fields.iter().chain(members).find(|field| field.field_id == id);
    found.ok_or_else(|| Refusal(code::OTHER, format!("the schema has no field {id}")))
}
