//! Text indexes and statistics of JSON fields: one empty file for each field, under Milvus' names.

use std::collections::BTreeMap;

use crate::store::Store;
use roost_core::objects::files::{Place, below};
use roost_core::pb::data::{JsonKeyStats, TextIndexStats};
use roost_core::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_core::state::switch;

/// The only format of JSON statistics that a node builds.
pub const JSON_FORMAT: i64 = 3;
const FILE_BYTES: i64 = 512;

/// The statistics of one segment, as one task builds them.
pub struct Build<'a> {
    pub store: &'a Store,
    pub root: &'a str,
    pub schema: &'a CollectionSchema,
    pub place: Place,
    pub id: i64,
    pub version: i64,
}

impl Build<'_> {
    /// A node tells the files of a text index by their full names.
    pub fn texts(&self, scalar_version: i32) -> BTreeMap<i64, TextIndexStats> {
        let build = |field_id| TextIndexStats {
            field_id,
            version: self.version,
            build_id: self.id,
            files: vec![self.write("text_log", field_id, "index_0")],
            log_size: FILE_BYTES,
            memory_size: FILE_BYTES,
            current_scalar_index_version: scalar_version,
        };
        self.schema
            .fields
            .iter()
            .filter(|field| finds_words(field))
            .map(|field| (field.field_id, build(field.field_id)))
            .collect()
    }

    /// A node tells the files of JSON statistics by their names in the field's folder.
    pub fn json(&self) -> BTreeMap<i64, JsonKeyStats> {
        const FILE: &str = "meta.json";
        let mut all = BTreeMap::new();
        for field in self.schema.fields.iter().filter(|field| field.data_type() == DataType::Json) {
            self.write(&format!("json_stats/{JSON_FORMAT}"), field.field_id, FILE);
            let stats = JsonKeyStats {
                field_id: field.field_id,
                version: self.version,
                build_id: self.id,
                files: vec![FILE.to_owned()],
                log_size: FILE_BYTES,
                memory_size: FILE_BYTES,
                json_key_stats_data_format: JSON_FORMAT,
            };
            all.insert(field.field_id, stats);
        }
        all
    }

    fn write(&self, folder: &str, field_id: i64, file: &str) -> String {
        let path = below(self.root, &format!("{folder}/{}/{}/{}/{field_id}/{file}", self.id, self.version, self.place));
        self.store.put(&path, &[]);
        path
    }
}

fn finds_words(field: &FieldSchema) -> bool {
    let is_on = field.type_params.iter().any(|param| param.key == "enable_match" && switch(&param.value) == Some(true));
    is_on && field.data_type() == DataType::VarChar
}
