//! Applies a filter to the rows of a collection. A name that the schema lacks is a key of the dynamic field.

use serde_json::Value;

use super::collection::{Collection, unserved};
use super::filter::{Filter, Test};
use super::output::lost;
use super::search::invalid;
use crate::columns::Scalar;
use crate::fields::Fields;
use crate::store::Row;
use roost_core::pb::common::Status;
use roost_core::pb::schema::{DataType, FieldSchema};

/// The tests of a filter, each with the field that it reads.
pub struct Predicate<'a> {
    tests: Vec<(&'a Test, &'a FieldSchema)>,
}

impl<'a> Predicate<'a> {
    pub fn of(collection: &'a Collection, filter: &'a Filter) -> Result<Self, Status> {
        let mut tests = Vec::new();
        for test in &filter.tests {
            tests.push((test, tested(collection, test)?));
        }
        Ok(Predicate { tests })
    }

    pub fn passes(&self, fields: &Fields, row: &Row) -> Result<bool, Status> {
        for (test, field) in &self.tests {
            if !test.passes(value(fields, row, field, &test.field)?.as_ref()) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the field that a test reads. A declared field must have the type of the test's constants.
fn tested<'c>(collection: &'c Collection, test: &Test) -> Result<&'c FieldSchema, Status> {
    let name = &test.field;
    let Some(field) = collection.field(name) else {
        let dynamic = collection.schema.fields.iter().find(|field| field.is_dynamic);
        return dynamic.ok_or_else(|| invalid(format!("field {name} not exist")));
    };
    let has_texts = match field.data_type() {
        DataType::VarChar => true,
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => false,
        other => return Err(unserved(&format!("filters by {name}, a field of type {other:?}"))),
    };
    if test.constants().iter().any(|constant| constant.is_text() != has_texts) {
        return Err(invalid(format!("field {name} is compared with a constant of another type")));
    }
    Ok(field)
}

/// Returns a row's value. As in Milvus, a dynamic key that is missing or cannot be compared counts as null.
fn value(fields: &Fields, row: &Row, field: &FieldSchema, name: &str) -> Result<Option<Scalar>, Status> {
    if field.is_primary_key {
        return Ok(Some(Scalar::Integer(row.key)));
    }
    let place = fields.find(row.id).ok_or_else(|| lost(&field.name, row))?;
    if !field.is_dynamic {
        return Ok(place.scalar(field));
    }
    match place.member(field, name) {
        Some(Value::String(text)) => Ok(Some(Scalar::Text(text))),
        Some(Value::Number(number)) => match number.as_i64() {
            Some(integer) => Ok(Some(Scalar::Integer(integer))),
            None => Err(unserved(&format!("filters by {name}, which is {number} in row {}", row.key))),
        },
        _ => Ok(None),
    }
}
