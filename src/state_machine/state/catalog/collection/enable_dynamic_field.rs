//! Enables or disables the dynamic field of an existing collection.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::dialect;
use super::edit::{self, EditTarget};
use super::new_field::append_field;
use crate::error::Rejection;
use crate::pb::schema::value_field::Data;
use crate::pb::schema::{DataType, FieldSchema, ValueField};
use crate::state::catalog::name;
use crate::state::catalog::system_field::DYNAMIC_FIELD;
use crate::state::cluster::worker::{self, Feature};
use crate::state::engine::reply::CollectionAltered;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Adds or drops the dynamic field. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnableDynamicField {
    pub database: String,
    pub collection: String,
    /// Disabling the dynamic field requires Milvus 3.0.
    pub enable: bool,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

impl Apply for EnableDynamicField {
    const NAME: &'static str = "alter_dynamic_field";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        let target =
            EditTarget { database: &self.database, collection: &self.collection, expected_id: None, ts: self.ts };
        let may_drop = !self.enable && ctx.rules.has_milvus3_dialect() && dialect::has_seen_milvus3(ctx.txn)?;
        if may_drop && edit::find_target(ctx, &target)?.decoded_schema()?.enable_dynamic_field {
            worker::use_feature(ctx, Feature::DropField)?;
        }
        edit::update_with_ids(ctx, &target, |schema, ids| {
            if schema.enable_dynamic_field == self.enable {
                return Ok(false);
            }
            schema.enable_dynamic_field = self.enable;
            if may_drop {
                schema.fields.retain(|field| !field.is_dynamic);
                return Ok(true);
            }
            if !self.enable {
                return Err(Rejection::invalid("dynamic schema cannot supported to be disabled"));
            }
            // Existing rows have no value for this field.
            let field = FieldSchema {
                name: DYNAMIC_FIELD.to_owned(),
                data_type: DataType::Json.into(),
                is_dynamic: true,
                nullable: true,
                default_value: Some(ValueField { data: Some(Data::BytesData(b"{}".to_vec())) }),
                ..FieldSchema::default()
            };
            append_field(schema, field, ids)?;
            Ok(true)
        })
    }
}

impl fmt::Display for EnableDynamicField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let name = name::escape(&self.collection);
        write!(f, "alter collection {}.{name} dynamic_field={}", name::escape(database), self.enable)
    }
}
