//! Applies a filter to the rows of a collection. A name that the schema lacks is a key of the dynamic field.

use roost_state_machine::pb::common::Status;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema};
use serde_json::{Number, Value};

use super::collection::unsupported;
use super::filter::{FieldPath, Filter, ValueCheck};
use super::keys::stored_key;
use super::output::missing_field;
use super::search::invalid;
use crate::fields::FieldStore;
use crate::store::Row;

/// A filter that has been type-checked against a schema.
pub struct Predicate<'a> {
    schema: &'a CollectionSchema,
    filter: Filter,
}

impl<'a> Predicate<'a> {
    pub fn new(schema: &'a CollectionSchema, mut filter: Filter) -> Result<Self, Status> {
        for (path, check) in filter.tests_mut() {
            let field = resolve(schema, path)?;
            let data_type = operand_type(field, path, check)?;
            for constant in check.constants_mut() {
                cast(constant, data_type, field)?;
            }
        }
        Ok(Predicate { schema, filter })
    }

    pub fn is_empty(&self) -> bool {
        self.filter.is_empty()
    }

    /// Returns the stored keys of the rows that pass, if the filter lists them.
    pub fn keys(&self, primary: &FieldSchema) -> Option<Vec<i64>> {
        self.filter.keys(&primary.name)?.into_iter().map(stored_key).collect()
    }

    pub fn matches(&self, fields: &FieldStore, row: &Row) -> Result<bool, Status> {
        let read = |name: &str| {
            let value = self.schema.fields.iter().find(|field| field.name == name).and_then(|field| {
                if field.is_primary_key && field.data_type() == DataType::Int64 {
                    Some(row.key.into())
                } else {
                    Some(fields.find(row.id)?.value(field))
                }
            });
            value.ok_or_else(|| missing_field(name, row))
        };
        Ok(self.filter.evaluate(&read)? == Some(true))
    }
}

/// Returns the field that a path reads. An unknown name is rewritten as a key of the dynamic field.
fn resolve<'s>(schema: &'s CollectionSchema, path: &mut FieldPath) -> Result<&'s FieldSchema, Status> {
    if let Some(field) = schema.fields.iter().find(|field| field.name == path.field) {
        return Ok(field);
    }
    let dynamic = schema.fields.iter().find(|field| field.is_dynamic);
    let dynamic = dynamic.ok_or_else(|| invalid(format!("field {} not exist", path.field)))?;
    path.steps.insert(0, std::mem::replace(&mut path.field, dynamic.name.clone()));
    Ok(dynamic)
}

/// Returns the type that the constants of a test must have. Fails if the field does not support the test.
fn operand_type(field: &FieldSchema, path: &FieldPath, check: &ValueCheck) -> Result<DataType, Status> {
    use DataType::{Array, Bool, Double, Float, Int8, Int16, Int32, Int64, Json, VarChar};
    let name = &field.name;
    let value_type = match (field.data_type(), path.steps.as_slice()) {
        (Json, _) => Json,
        (Array, [index]) if index.parse::<usize>().is_ok() => field.element_type(),
        (field_type @ (Array | Bool | Int8 | Int16 | Int32 | Int64 | Float | Double | VarChar), []) => field_type,
        (other, []) => return Err(unsupported(&format!("filters by {name}, a field of type {other:?}"))),
        (other, _) => return Err(invalid(format!("field {name} of type {other:?} has no such key or index"))),
    };
    let is_contains = matches!(check, ValueCheck::ContainsAll(_) | ValueCheck::ContainsAny(_));
    match value_type {
        Array | Json if path.is_length => Ok(Int64),
        Json => Ok(Json),
        Array if is_contains => Ok(field.element_type()),
        _ if is_contains || path.is_length => Err(invalid(format!("field {name} is neither an array nor JSON"))),
        _ if value_type != VarChar && matches!(check, ValueCheck::Like(_)) => {
            Err(invalid(format!("like operation on non-string or no-json field {name} is unsupported")))
        }
        _ => Ok(value_type),
    }
}

/// Casts a constant to a field's type. As in Milvus, an integer can become a float, but not the other way round.
fn cast(constant: &mut Value, data_type: DataType, field: &FieldSchema) -> Result<(), Status> {
    let is_compatible = match data_type {
        DataType::Json => true,
        DataType::Bool => constant.is_boolean(),
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => constant.is_i64(),
        DataType::Float | DataType::Double => constant.is_number(),
        DataType::VarChar => constant.is_string(),
        _ => false,
    };
    if !is_compatible {
        return Err(invalid(format!("field {} is compared with a constant of another type", field.name)));
    }
    // Otherwise a stored 1.2 would be greater than the constant 1.2.
    let single = constant.as_f64().filter(|_| data_type == DataType::Float).map(|double| double as f32);
    if let Some(rounded) = single.and_then(|single| Number::from_f64(single.into())) {
        *constant = rounded.into();
    }
    Ok(())
}
