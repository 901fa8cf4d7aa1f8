//! Adds a field to an existing collection.

use std::fmt;
use std::num::NonZeroI64;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::edit::{self, EditTarget};
use super::new_field::{FieldLimits, append_field, check_added_field, check_unique_name};
use crate::error::Rejection;
use crate::pb::schema::FieldSchema;
use crate::state::catalog::name;
use crate::state::engine::reply::CollectionAltered;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Not idempotent, as in Milvus: an existing field name is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddField {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    /// The id of the collection against which the proposer validated the field.
    pub expected_id: i64,
    /// An encoded `FieldSchema`. Apply assigns its id.
    pub field: Vec<u8>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
    pub limits: FieldLimits,
}

impl Apply for AddField {
    const NAME: &'static str = "add_collection_field";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        let target = EditTarget {
            database: &self.database,
            collection: &self.collection,
            expected_id: NonZeroI64::new(self.expected_id),
            ts: self.ts,
        };
        let field = FieldSchema::decode(self.field.as_slice())
            .map_err(|error| Rejection::invalid(format!("failed to unmarshal field schema: {error}")))?;
        edit::update_with_ids(ctx, &target, |schema, ids| {
            check_added_field(schema, &field, &self.limits)?;
            check_unique_name(schema, &field.name)?;
            append_field(schema, field, ids)?;
            Ok(true)
        })
    }
}

impl fmt::Display for AddField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let name = name::escape(&self.collection);
        write!(f, "add field to collection {}.{name}", name::escape(database))
    }
}
