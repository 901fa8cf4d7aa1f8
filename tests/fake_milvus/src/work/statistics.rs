//! Builds text indexes and JSON key statistics: one empty file per field, at Milvus' paths.

use std::collections::BTreeMap;

use roost_platform::objects::files::{SegmentPath, join_root};
use roost_state_machine::pb::data::{JsonKeyStats, TextIndexStats};
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use roost_state_machine::state::parse_bool;

use crate::store::SimStore;
use crate::v3::{JSON_STATS, TEXT_INDEX, V3Segment};

/// The only format of JSON statistics that a node builds.
pub const JSON_FORMAT: i64 = 3;
const FILE_BYTES: i64 = 512;

/// One stats task on one segment.
pub struct StatsBuilder<'a> {
    pub store: &'a SimStore,
    /// `None` for a segment without a manifest.
    pub segment: Option<V3Segment<'a>>,
    pub root: &'a str,
    pub schema: &'a CollectionSchema,
    pub location: SegmentPath,
    pub id: i64,
    pub version: i64,
}

impl StatsBuilder<'_> {
    /// Nodes report the files of a text index by their full paths.
    pub fn text_indexes(&mut self, scalar_version: i32) -> BTreeMap<i64, TextIndexStats> {
        let fields = self.schema.fields.iter().filter(|field| has_text_match(field));
        let mut build = |field_id| TextIndexStats {
            field_id,
            version: self.version,
            build_id: self.id,
            files: vec![self.write(TEXT_INDEX, "text_log", field_id, "index_0")],
            log_size: FILE_BYTES,
            memory_size: FILE_BYTES,
            current_scalar_index_version: scalar_version,
        };
        fields.map(|field| (field.field_id, build(field.field_id))).collect()
    }

    /// Nodes report the files of JSON key statistics relative to the field's prefix.
    pub fn json_key_stats(&mut self) -> BTreeMap<i64, JsonKeyStats> {
        const FILE: &str = "meta.json";
        let mut by_field = BTreeMap::new();
        for field in self.schema.fields.iter().filter(|field| field.data_type() == DataType::Json) {
            self.write(JSON_STATS, &format!("json_stats/{JSON_FORMAT}"), field.field_id, FILE);
            let stats = JsonKeyStats {
                field_id: field.field_id,
                version: self.version,
                build_id: self.id,
                files: vec![FILE.to_owned()],
                log_size: FILE_BYTES,
                memory_size: FILE_BYTES,
                json_key_stats_data_format: JSON_FORMAT,
            };
            by_field.insert(field.field_id, stats);
        }
        by_field
    }

    /// Returns the new manifest path, which is empty for a segment without a manifest.
    pub fn commit(self) -> Result<String, String> {
        self.segment.map_or(Ok(String::new()), V3Segment::commit)
    }

    fn write(&mut self, kind: &str, prefix: &str, field_id: i64, file: &str) -> String {
        if let Some(segment) = &mut self.segment {
            return segment.add_statistics(kind, field_id, file, &[]);
        }
        let path =
            join_root(self.root, &format!("{prefix}/{}/{}/{}/{field_id}/{file}", self.id, self.version, self.location));
        self.store.put(&path, &[]);
        path
    }
}

fn has_text_match(field: &FieldSchema) -> bool {
    let is_on =
        field.type_params.iter().any(|param| param.key == "enable_match" && parse_bool(&param.value) == Some(true));
    is_on && matches!(field.data_type(), DataType::VarChar | DataType::Text)
}
