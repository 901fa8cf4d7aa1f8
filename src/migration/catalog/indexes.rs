//! Converts a collection's index definitions into import records. Segment indexes are imported with their segments.

use std::collections::BTreeMap;

use roost_state_machine::pb::index::FieldIndex;
use roost_state_machine::pb::migration::catalogue_record::Kind;
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::store;
use roost_state_machine::state::engine::limits::MAX_INDEXES;

use super::{Importer, path};
use crate::Result;

impl Importer<'_> {
    pub(super) fn import_indexes(
        &mut self,
        collection: &str,
        collection_id: i64,
        schema: &CollectionSchema,
    ) -> Result<BTreeMap<i64, store::Index>> {
        let mut rows = BTreeMap::new();
        for entry in self.meta.scan(&path::children(path::INDEXES, collection_id)) {
            let entry = entry?;
            let FieldIndex { index_info, deleted, create_time } = entry.decode()?;
            let info = index_info.unwrap_or_default();
            if entry.ids::<1>()? != [info.index_id] {
                return Err(entry.damaged("the id in its value differs"));
            }
            if deleted {
                self.report.skip("dropped indexes");
                continue;
            }
            let label = format!("index {} of {collection}", info.index_name);
            if !has_field(schema, info.field_id) {
                self.refuse(&label, &format!("there is no field {}: drop the index in Milvus", info.field_id));
            }
            let row = store::Index {
                id: info.index_id,
                collection_id,
                field_id: info.field_id,
                name: info.index_name,
                type_params: self.sort_pairs(&label, info.type_params),
                index_params: self.sort_pairs(&label, info.index_params),
                user_params: self.sort_pairs(&label, info.user_index_params),
                is_auto: info.is_auto_index,
                created_ts: create_time,
                updated_ts: create_time,
                succession: None,
            };
            self.add(&label, Kind::Index(row.clone()))?;
            self.report.count("indexes");
            rows.insert(row.id, row);
        }
        if rows.len() > MAX_INDEXES {
            self.refuse(collection, &format!("it has {} indexes: drop all but {MAX_INDEXES} in Milvus", rows.len()));
        }
        Ok(rows)
    }
}

fn has_field(schema: &CollectionSchema, id: i64) -> bool {
    let subfields = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    schema.fields.iter().chain(subfields).any(|field| field.field_id == id)
}
