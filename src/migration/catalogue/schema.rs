//! Puts a collection's schema together from the keys of its fields and functions.

use std::collections::BTreeSet;

use prost::Message;
use roost_core::pb::schema::{CollectionSchema, FunctionSchema, FunctionType};
use roost_core::state::system_field::{FIRST_USER_ID, NAMESPACE_FIELD};

use super::{Importer, path, properties};
use crate::Result;

impl Importer<'_> {
    /// Completes the schema in the collection's own key, in the form in which Roost stores a new one.
    pub(super) fn schema(
        &mut self,
        title: &str,
        collection_id: i64,
        mut schema: CollectionSchema,
        is_inline: bool,
    ) -> Result<CollectionSchema> {
        if !is_inline {
            schema.fields = self.parts(path::FIELDS, collection_id)?;
            schema.struct_array_fields = self.parts(path::STRUCT_FIELDS, collection_id)?;
            schema.functions = self.parts(path::FUNCTIONS, collection_id)?;
        }
        // A repeated CreateCollection is compared in this order.
        schema.fields.sort_by_key(|field| (field.field_id < FIRST_USER_ID, field.field_id));
        schema.struct_array_fields.sort_by_key(|field| field.field_id);
        schema.functions.sort_by_key(|function| function.id);
        self.remove_dropped_functions(title, collection_id, &mut schema);
        // Both are stored beside the schema.
        schema.db_name.clear();
        schema.properties.clear();
        if schema.enable_namespace || schema.fields.iter().any(|field| field.name == NAMESPACE_FIELD) {
            self.refuse(title, properties::NAMESPACES);
        }
        Ok(schema)
    }

    fn parts<M: Message + Default>(&self, prefix: &str, collection_id: i64) -> Result<Vec<M>> {
        self.meta.scan(&path::parts(prefix, collection_id)).map(|entry| entry?.decode()).collect()
    }

    /// Milvus keeps the key of a dropped function, and only removes the mark from its output fields. A later function
    /// may have taken them, or its name. It may have a lower id, so nothing tells which of the two is dropped.
    fn remove_dropped_functions(&mut self, title: &str, collection_id: i64, schema: &mut CollectionSchema) {
        let outputs = schema.fields.iter().filter(|field| field.is_function_output);
        let outputs: BTreeSet<i64> = outputs.map(|field| field.field_id).collect();
        for function in std::mem::take(&mut schema.functions) {
            let has_outputs = function.output_field_ids.iter().all(|id| outputs.contains(id));
            // BM25 functions cannot be dropped.
            if function.r#type() != FunctionType::Bm25 && !has_outputs {
                let FunctionSchema { name, id, .. } = function;
                let fate = "counts as dropped, because its output field is no longer marked";
                self.report.changed.add(format!("function {name} (id {id}) of {title} {fate}"));
                continue;
            }
            if let Some(rival) = schema.functions.iter().find(|other| are_rivals(other, &function)) {
                let [one, other] = [rival, &function].map(|function| {
                    format!("{} ({})", function.name, self.meta.key(&path::function(collection_id, function.id)))
                });
                let problem = format!("the functions {one} and {other} have the same name or output field");
                self.refuse(title, &format!("{problem}: delete the key of the one that was dropped"));
            } else {
                schema.functions.push(function);
            }
        }
    }
}

fn are_rivals(one: &FunctionSchema, other: &FunctionSchema) -> bool {
    one.name == other.name || one.output_field_ids.iter().any(|id| other.output_field_ids.contains(id))
}
