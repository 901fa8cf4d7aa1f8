//! Adds a struct field to an existing collection. The services have validated its members. Apply rechecks only what may
//! have changed since: that the name is unused, and that the field limits are not exceeded.

use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::edit::{self, EditTarget};
use super::new_field::{FieldLimits, user_field_count};
use crate::error::Rejection;
use crate::pb::schema::{CollectionSchema, StructArrayFieldSchema};
use crate::state::catalog::name;
use crate::state::catalog::vector::{is_vector_field, vector_fields};
use crate::state::cluster::worker::{self, Feature};
use crate::state::engine::reply::CollectionAltered;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Not idempotent, as in Milvus: an existing name is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddStructField {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    /// An encoded `StructArrayFieldSchema` whose members are named `struct[member]`. Apply assigns the ids.
    pub field: Vec<u8>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
    pub limits: FieldLimits,
}

impl Apply for AddStructField {
    const NAME: &'static str = "add_collection_struct_field";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        let target =
            EditTarget { database: &self.database, collection: &self.collection, expected_id: None, ts: self.ts };
        let mut added = StructArrayFieldSchema::decode(self.field.as_slice())
            .map_err(|error| Rejection::invalid(format!("failed to unmarshal struct field schema: {error}")))?;
        worker::use_feature(ctx, Feature::AddStructField)?;
        edit::update_with_ids(ctx, &target, |schema, ids| {
            check_can_add(schema, &added, &self.limits)?;
            added.field_id = ids.alloc()?;
            for member in &mut added.fields {
                member.field_id = ids.alloc()?;
            }
            schema.struct_array_fields.push(added);
            Ok(true)
        })
    }
}

/// Checks the name and the field limits. The order of checks and the error messages match Milvus' proxy.
fn check_can_add(
    schema: &CollectionSchema,
    added: &StructArrayFieldSchema,
    limits: &FieldLimits,
) -> Result<(), Rejection> {
    let parents = schema.struct_array_fields.iter().map(|parent| &parent.name);
    if schema.fields.iter().map(|field| &field.name).chain(parents).any(|name| *name == added.name) {
        return Err(Rejection::invalid(format!("duplicated field name {}", added.name)));
    }
    if (user_field_count(schema) + added.fields.len()) as u64 >= limits.max_fields {
        return Err(Rejection::invalid(format!("maximum field's number should be limited to {}", limits.max_fields)));
    }
    let max = limits.max_vector_fields;
    let vectors = vector_fields(schema).chain(added.fields.iter().filter(|member| is_vector_field(member)));
    if vectors.count() as u64 > max {
        return Err(Rejection::invalid(format!("maximum vector field's number should be limited to {max}")));
    }
    Ok(())
}

impl fmt::Display for AddStructField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let name = name::escape(&self.collection);
        write!(f, "add struct field to collection {}.{name}", name::escape(database))
    }
}
