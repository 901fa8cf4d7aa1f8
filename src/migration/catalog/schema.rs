//! Assembles a collection's schema from the separate keys of its fields and functions.

use std::collections::BTreeSet;

use prost::Message;
use roost_state_machine::pb::schema::{CollectionSchema, FunctionSchema, FunctionType};
use roost_state_machine::state::catalog::system_field::{FIRST_USER_ID, NAMESPACE_FIELD};

use super::{Importer, path, properties};
use crate::Result;

impl Importer<'_> {
    /// Completes the partial schema from the collection's key, and normalizes it like that of a new Roost collection.
    pub(super) fn build_schema(
        &mut self,
        label: &str,
        collection_id: i64,
        mut schema: CollectionSchema,
        is_inline: bool,
    ) -> Result<CollectionSchema> {
        if !is_inline {
            schema.fields = self.read_children(path::FIELDS, collection_id)?;
            schema.struct_array_fields = self.read_children(path::STRUCT_FIELDS, collection_id)?;
            schema.functions = self.read_children(path::FUNCTIONS, collection_id)?;
        }
        // A retried CreateCollection is compared with the stored schema, so the order must match.
        schema.fields.sort_by_key(|field| (field.field_id < FIRST_USER_ID, field.field_id));
        schema.struct_array_fields.sort_by_key(|field| field.field_id);
        schema.functions.sort_by_key(|function| function.id);
        self.remove_dropped_functions(label, collection_id, &mut schema);
        // Roost stores the database and the properties outside the schema.
        schema.db_name.clear();
        schema.properties.clear();
        if schema.enable_namespace || schema.fields.iter().any(|field| field.name == NAMESPACE_FIELD) {
            self.refuse(label, properties::NO_NAMESPACES);
        }
        Ok(schema)
    }

    fn read_children<M: Message + Default>(&self, prefix: &str, collection_id: i64) -> Result<Vec<M>> {
        self.meta.scan(&path::children(prefix, collection_id)).map(|entry| entry?.decode()).collect()
    }

    /// Milvus keeps a dropped function's key and only clears `is_function_output` on its output fields. If another
    /// function reuses those fields or the name, the import is refused: even the ids do not show which was dropped.
    fn remove_dropped_functions(&mut self, label: &str, collection_id: i64, schema: &mut CollectionSchema) {
        let outputs = schema.fields.iter().filter(|field| field.is_function_output);
        let outputs: BTreeSet<i64> = outputs.map(|field| field.field_id).collect();
        for function in std::mem::take(&mut schema.functions) {
            let has_outputs = function.output_field_ids.iter().all(|id| outputs.contains(id));
            // BM25 functions cannot be dropped.
            if function.r#type() != FunctionType::Bm25 && !has_outputs {
                let FunctionSchema { name, id, .. } = function;
                let outcome = "counts as dropped, because its output field is no longer marked";
                self.report.changed.add(format!("function {name} (id {id}) of {label} {outcome}"));
                continue;
            }
            if let Some(existing) = schema.functions.iter().find(|other| conflicts(other, &function)) {
                let [first, other] = [existing, &function].map(|function| {
                    format!("{} ({})", function.name, self.meta.key(&path::function(collection_id, function.id)))
                });
                let problem = format!("the functions {first} and {other} have the same name or output field");
                self.refuse(label, &format!("{problem}: delete the key of the one that was dropped"));
            } else {
                schema.functions.push(function);
            }
        }
    }
}

fn conflicts(left: &FunctionSchema, right: &FunctionSchema) -> bool {
    left.name == right.name || left.output_field_ids.iter().any(|id| right.output_field_ids.contains(id))
}
