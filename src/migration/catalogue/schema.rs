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
        self.remove_dropped_functions(title, &mut schema);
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
    /// may have taken them, or its name.
    fn remove_dropped_functions(&mut self, title: &str, schema: &mut CollectionSchema) {
        let outputs = schema.fields.iter().filter(|field| field.is_function_output);
        let mut free: BTreeSet<i64> = outputs.map(|field| field.field_id).collect();
        let mut kept: Vec<FunctionSchema> = Vec::new();
        for function in std::mem::take(&mut schema.functions).into_iter().rev() {
            let has_outputs = function.output_field_ids.iter().all(|id| free.contains(id));
            let has_name = kept.iter().all(|later| later.name != function.name);
            // BM25 functions cannot be dropped.
            if function.r#type() == FunctionType::Bm25 || (has_outputs && has_name) {
                free.retain(|id| !function.output_field_ids.contains(id));
                kept.push(function);
            } else {
                let FunctionSchema { name, id, .. } = function;
                let fate = "counts as dropped, because its output field or its name is no longer its own";
                self.report.changed.add(format!("function {name} (id {id}) of {title} {fate}"));
            }
        }
        kept.reverse();
        schema.functions = kept;
    }
}
