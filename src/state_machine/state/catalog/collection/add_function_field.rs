//! Adds a function to an existing collection, together with its output field and that field's index.
//! The existing rows get their outputs by a `backfill`.

use std::fmt;
use std::num::NonZeroI64;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::edit::{self, EditTarget};
use super::functions;
use super::new_field::{FieldLimits, check_added_field, check_unique_name};
use crate::error::Rejection;
use crate::pb::schema::FieldSchema;
use crate::state::catalog::index::CreateIndex;
use crate::state::catalog::param_key::BACKFILLING_FIELDS;
use crate::state::catalog::{name, property};
use crate::state::cluster::worker::{self, Feature};
use crate::state::data::history;
use crate::state::engine::reply::CollectionAltered;
use crate::state::engine::tables::COLLECTIONS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Not idempotent, as in Milvus: an existing name is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddFunctionField {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    /// The version of the schema against which the proposer validated the function's input.
    pub schema_version: i32,
    /// An encoded `FieldSchema` and an encoded `FunctionSchema`. Apply assigns their ids.
    pub field: Vec<u8>,
    pub function: Vec<u8>,
    /// Also has the collection's id and the timestamp of the change. Apply sets the field's id.
    pub index: CreateIndex,
    pub limits: FieldLimits,
}

impl Apply for AddFunctionField {
    const NAME: &'static str = "add_function_field";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        let CreateIndex { collection_id, ts, .. } = self.index;
        let expected_id = NonZeroI64::new(collection_id);
        let target = EditTarget { database: &self.database, collection: &self.collection, expected_id, ts };
        let field = FieldSchema::decode(self.field.as_slice())
            .map_err(|error| Rejection::invalid(format!("failed to unmarshal field schema: {error}")))?;
        let function = functions::decode_function(&self.function)?;
        worker::use_feature(ctx, Feature::AddFunction)?;
        let mut row = edit::find_target(ctx, &target)?;
        if row.schema_version != self.schema_version {
            return Err(Rejection::Unavailable { detail: "the schema has changed during the call".to_owned() }.into());
        }
        // Also without segments, because streaming nodes may start one until they have the new schema.
        if ctx.rules.hides_outputs_during_backfill() {
            let names: Vec<&str> = row.backfilling_names().into_iter().chain([field.name.as_str()]).collect();
            let set = vec![(BACKFILLING_FIELDS.to_owned(), names.join(","))];
            row.properties = property::apply_changes(&row.properties, &set, &[], ctx.rules)?;
            history::on_collection_changing(ctx, &row)?;
            COLLECTIONS.put(ctx.txn, &row.id, &row);
        }
        let mut index = self.index.clone();
        let reply = edit::update_with_ids(ctx, &target, |schema, ids| {
            // Unlike other added fields, an output is never null.
            check_added_field(schema, &FieldSchema { nullable: true, ..field.clone() }, &self.limits)?;
            check_unique_name(schema, &field.name)?;
            index.field_id = ids.alloc()?;
            schema.fields.push(FieldSchema { field_id: index.field_id, is_function_output: false, ..field });
            functions::add(schema, function)
        })?;
        index.apply(ctx)?;
        Ok(reply)
    }
}

impl fmt::Display for AddFunctionField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let name = name::escape(&self.collection);
        write!(f, "add function field to collection {}.{name}", name::escape(database))
    }
}
