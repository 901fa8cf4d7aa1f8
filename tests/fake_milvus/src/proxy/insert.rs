//! Checks new rows against the schema, and fills in missing values.

use std::ops::Range;

use roost_state_machine::pb::common::Status;
use roost_state_machine::pb::schema::field_data::Field;
use roost_state_machine::pb::schema::scalar_field::Data;
use roost_state_machine::pb::schema::{FieldData, FieldSchema, ScalarField};

use super::collection::{Collection, unsupported};
use super::keys::stored_key;
use super::rows::WriteRequest;
use super::search::invalid;
use crate::columns::{copy_value, empty_column, parameter, push_default, push_null, value_at};

pub struct ValidatedRows {
    /// The keys in the form that the nodes store.
    pub keys: Vec<i64>,
    /// One value for each row. Outputs of functions have no column, nor have nullable fields that the client left out.
    pub columns: Vec<FieldData>,
}

/// Validates rows and fills in missing values. `ids` are the row ids, which are also the keys with auto id.
pub fn validate_rows(
    collection: &Collection,
    request: &WriteRequest,
    ids: &Range<i64>,
) -> Result<ValidatedRows, Status> {
    let rows = usize::try_from(request.num_rows).unwrap_or_default();
    let in_schema = |column: &FieldData| column.is_dynamic || collection.field(&column.field_name).is_some();
    if let Some(unknown) = request.fields_data.iter().find(|column| !in_schema(column)) {
        return Err(invalid(format!("field {} is not in the schema of {}", unknown.field_name, collection.name)));
    }
    let mut columns = Vec::new();
    for field in &collection.schema.fields {
        let is_for_field =
            |column: &&FieldData| if field.is_dynamic { column.is_dynamic } else { column.field_name == field.name };
        let column = match request.fields_data.iter().find(is_for_field) {
            Some(_) if field.is_function_output => {
                return Err(invalid(format!("field {} is the output of a function", field.name)));
            }
            Some(input) => copy_column(field, input, rows)?,
            None if field.is_function_output => continue,
            None if field.nullable && field.default_value.is_none() && !field.is_dynamic => continue,
            None if field.is_primary_key && field.auto_id => auto_id_column(field, ids)?,
            None => default_column(field, rows)?,
        };
        columns.push(column);
    }
    let primary = columns.iter().find(|column| column.field_id == collection.primary.field_id);
    let key = |row| primary.and_then(|column| stored_key(&value_at(column, row)));
    let keys = (0..rows).filter_map(key).collect();
    Ok(ValidatedRows { keys, columns })
}

pub fn new_column(field: &FieldSchema) -> Result<FieldData, Status> {
    empty_column(field).ok_or_else(|| unsupported(&format!("fields of type {:?}", field.data_type())))
}

fn auto_id_column(field: &FieldSchema, ids: &Range<i64>) -> Result<FieldData, Status> {
    let mut column = new_column(field)?;
    if let Some(Field::Scalars(ScalarField { data: Some(data) })) = &mut column.field {
        match data {
            Data::LongData(keys) => keys.data.extend(ids.clone()),
            Data::StringData(keys) => keys.data.extend(ids.clone().map(|id| id.to_string())),
            _ => {}
        }
    }
    Ok(column)
}

/// Copies a column and fills its gaps. Clients send no value for a row whose `valid_data` is false.
fn copy_column(field: &FieldSchema, input: &FieldData, rows: usize) -> Result<FieldData, Status> {
    let mut column = new_column(field)?;
    if !input.valid_data.is_empty() && input.valid_data.len() != rows {
        let len = input.valid_data.len();
        return Err(invalid(format!("the length of valid_data of field({}) is {len} and not {rows}", field.name)));
    }
    let mut next = 0;
    for row in 0..rows {
        if input.valid_data.get(row) == Some(&false) {
            push_missing(field, &mut column)?;
            continue;
        }
        if !copy_value(&mut column, input, next) {
            return Err(invalid(match (dim(&column), dim(input)) {
                (Some(expected), Some(dim)) if expected != dim => {
                    format!("the dim ({dim}) of field data({}) is not equal to schema dim ({expected})", field.name)
                }
                _ => format!("field {} has no value of its type for row {row} of {rows}", field.name),
            }));
        }
        next += 1;
        if field.nullable {
            column.valid_data.push(true);
        }
    }
    if copy_value(&mut new_column(field)?, input, next) {
        return Err(invalid(format!("field {} has more cells than the {rows} rows", field.name)));
    }
    check_lengths(field, &column)?;
    Ok(column)
}

fn dim(column: &FieldData) -> Option<i64> {
    match &column.field {
        Some(Field::Vectors(vectors)) => Some(vectors.dim),
        _ => None,
    }
}

fn default_column(field: &FieldSchema, rows: usize) -> Result<FieldData, Status> {
    let mut column = new_column(field)?;
    for _ in 0..rows {
        if field.is_dynamic { push_empty_json(&mut column) } else { push_missing(field, &mut column)? }
    }
    Ok(column)
}

fn push_empty_json(column: &mut FieldData) {
    if let Some(Field::Scalars(ScalarField { data: Some(Data::JsonData(json)) })) = &mut column.field {
        json.data.push(b"{}".to_vec());
    }
}

/// Adds the default value, or null.
fn push_missing(field: &FieldSchema, column: &mut FieldData) -> Result<(), Status> {
    let filled = match &field.default_value {
        Some(value) => push_default(column, value),
        None => field.nullable && push_null(column),
    };
    if !filled {
        return Err(invalid(format!("fieldSchema({}) has no corresponding fieldData pass in", field.name)));
    }
    if field.nullable {
        column.valid_data.push(field.default_value.is_some());
    }
    Ok(())
}

fn check_lengths(field: &FieldSchema, column: &FieldData) -> Result<(), Status> {
    let max = parameter(&field.type_params, "max_length").and_then(|max| max.parse::<usize>().ok());
    let (Some(max), Some(Field::Scalars(ScalarField { data: Some(Data::StringData(texts)) }))) = (max, &column.field)
    else {
        return Ok(());
    };
    match texts.data.iter().position(|text| text.len() > max) {
        None => Ok(()),
        Some(row) => Err(invalid(format!(
            "length of varchar field {} exceeds max length, row number: {row}, length: {}, max length: {max}",
            field.name,
            texts.data.get(row).map_or(0, String::len)
        ))),
    }
}
