//! Adds a field that a client has declared to an existing collection, and turns the dynamic field on or off.

use std::fmt;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::dialect;
use super::edit::{self, Target};
use super::field_ids::FieldIds;
use crate::error::Rejection;
use crate::pb::schema::value_field::Data;
use crate::pb::schema::{CollectionSchema, DataType, FieldSchema, ValueField};
use crate::state::context::{CommandContext, Outcome};
use crate::state::name;
use crate::state::system_field::{DYNAMIC_FIELD, FIRST_USER_ID, SYSTEM_NAMES};
use crate::state::vector::is_vector_field;
use crate::state::worker::{self, Feature};

/// Maximum numbers of fields in a schema, as configured on the proposing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldLimits {
    pub max_fields: u64,
    pub max_vector_fields: u64,
}

impl From<&crate::limits::Limits> for FieldLimits {
    fn from(configured: &crate::limits::Limits) -> Self {
        FieldLimits { max_fields: configured.max_fields as u64, max_vector_fields: configured.max_vector_fields as u64 }
    }
}

/// Not idempotent, as in Milvus: an existing field name is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddField {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    /// The collection against which the field was validated.
    pub judged_id: i64,
    /// An encoded `FieldSchema`. Apply assigns its id.
    pub field: Vec<u8>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
    pub limits: FieldLimits,
}

/// Adds or drops the dynamic field. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnableDynamicField {
    pub database: String,
    pub collection: String,
    /// Only Milvus 3.0 can drop it.
    pub enable: bool,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

impl AddField {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let target =
            Target { database: &self.database, collection: &self.collection, judged_id: self.judged_id, ts: self.ts };
        let field = FieldSchema::decode(self.field.as_slice())
            .map_err(|error| Rejection::invalid(format!("failed to unmarshal field schema: {error}")))?;
        edit::with_ids(ctx, &target, |schema, ids| {
            check_added_field(schema, &field, &self.limits)?;
            check_free_name(schema, &field.name)?;
            push(schema, field, ids)?;
            Ok(true)
        })
    }
}

impl EnableDynamicField {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let (database, collection, ts) = (&self.database, &self.collection, self.ts);
        let target = Target { database, collection, judged_id: 0, ts };
        let may_drop = !self.enable && ctx.apply_version >= dialect::SINCE && dialect::has_met_3(ctx.txn)?;
        if may_drop && edit::judged(ctx, &target)?.decoded_schema()?.enable_dynamic_field {
            worker::begin_use(ctx, Feature::DropField)?;
        }
        edit::with_ids(ctx, &target, |schema, ids| {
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
            push(schema, field, ids)?;
            Ok(true)
        })
    }
}

/// Checks whether the field fits into the schema, in the order and with the texts of Milvus' proxy.
pub fn check_added_field(
    schema: &CollectionSchema,
    field: &FieldSchema,
    limits: &FieldLimits,
) -> Result<(), Rejection> {
    let name = &field.name;
    let members = || schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    if declared_count(schema) as u64 >= limits.max_fields {
        let most = limits.max_fields;
        return Err(Rejection::invalid(format!("The number of fields has reached the maximum value {most}")));
    }
    let data_type = DataType::try_from(field.data_type).unwrap_or_default();
    if data_type == DataType::None {
        return Err(Rejection::ParameterUnexpected {
            expected: "valid field".to_owned(),
            actual: format!("field data type: {} is not supported", type_name(field.data_type)),
            detail: String::new(),
        });
    }
    if is_vector_field(field) {
        let most = limits.max_vector_fields;
        let vectors = schema.fields.iter().chain(members()).filter(|field| is_vector_field(field)).count();
        if vectors as u64 >= most {
            let detail = format!("maximum vector field's number should be limited to {most}");
            return Err(Rejection::invalid(detail));
        }
    }
    if field.is_dynamic || SYSTEM_NAMES.contains(&name.as_str()) {
        return Err(Rejection::invalid(format!("not support to add system field, field name = {name}")));
    }
    if field.is_primary_key {
        return Err(Rejection::invalid(format!("not support to add pk field, field name = {name}")));
    }
    if !field.nullable {
        return Err(Rejection::invalid(format!("added field must be nullable, please check it, field name = {name}")));
    }
    let sparse = data_type == DataType::SparseFloatVector;
    if is_vector_field(field) && !sparse && field.type_params.is_empty() {
        return Err(Rejection::invalid(format!("vector field must have dimension specified, field name = {name}")));
    }
    check_roles(schema, field, data_type)
}

/// Returns the number of fields that clients see. A struct field counts as one, plus one for each member.
pub fn declared_count(schema: &CollectionSchema) -> usize {
    let declared = schema.fields.iter().filter(|field| field.field_id >= FIRST_USER_ID && !field.is_dynamic);
    declared.count() + schema.struct_array_fields.iter().map(|parent| parent.fields.len() + 1).sum::<usize>()
}

/// Checks that no other field has this name.
pub fn check_free_name(schema: &CollectionSchema, name: &str) -> Result<(), Rejection> {
    let members = schema.struct_array_fields.iter().flat_map(|parent| &parent.fields);
    let structs = schema.struct_array_fields.iter().map(|parent| &parent.name);
    match schema.fields.iter().chain(members).map(|field| &field.name).chain(structs).any(|taken| taken == name) {
        true => Err(Rejection::invalid(format!("duplicate field name: {name}"))),
        false => Ok(()),
    }
}

/// Checks the special roles of an added field.
fn check_roles(schema: &CollectionSchema, field: &FieldSchema, data_type: DataType) -> Result<(), Rejection> {
    use DataType::{Double, Float, Int8, Int16, Int32, Int64, VarChar};
    let name = &field.name;
    if field.auto_id {
        let detail = format!("only primary field can speficy AutoID with true, field name = {name}");
        return Err(Rejection::invalid(detail));
    }
    if field.is_partition_key {
        return Err(Rejection::invalid(format!("not support to add partition key field, field name  = {name}")));
    }
    if field.is_clustering_key {
        if !matches!(data_type, Int8 | Int16 | Int32 | Int64 | Float | Double | VarChar) {
            let what = type_name(field.data_type);
            let detail = format!("clustering key field {name} has unsupported data type {what}");
            return Err(Rejection::invalid(detail));
        }
        if schema.fields.iter().any(|field| field.is_clustering_key) {
            let detail = format!("already has another clutering key field, field name: {name}");
            return Err(Rejection::invalid(detail));
        }
    }
    Ok(())
}

/// Returns the name of a type as Milvus prints it. An unknown type is printed as a number.
fn type_name(data_type: i32) -> String {
    DataType::try_from(data_type).map_or_else(|_| data_type.to_string(), |known| known.as_str_name().to_owned())
}

/// Appends the field with the next id.
fn push(schema: &mut CollectionSchema, field: FieldSchema, ids: &mut FieldIds) -> Result<(), Rejection> {
    schema.fields.push(FieldSchema { field_id: ids.take()?, is_function_output: false, ..field });
    Ok(())
}

impl fmt::Display for AddField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (database, name) = (name::database_or_default(&self.database), self.collection.escape_debug());
        write!(f, "add field to collection {}.{name}", database.escape_debug())
    }
}

impl fmt::Display for EnableDynamicField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (database, name) = (name::database_or_default(&self.database), self.collection.escape_debug());
        write!(f, "alter collection {}.{name} dynamic_field={}", database.escape_debug(), self.enable)
    }
}
