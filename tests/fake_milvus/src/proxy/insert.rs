//! Checks new rows against the schema, and fills in missing values.

use std::ops::Range;

use super::collection::{Collection, unserved};
use super::keys::stored;
use super::rows::WriteRequest;
use super::search::invalid;
use crate::columns::{add, copy, empty, fill, parameter, value};
use roost_core::pb::common::Status;
use roost_core::pb::schema::field_data::Field;
use roost_core::pb::schema::scalar_field::Data;
use roost_core::pb::schema::{FieldData, FieldSchema, ScalarField};

/// Checked rows.
pub struct Complete {
    /// The keys in the form that the nodes store.
    pub keys: Vec<i64>,
    /// One column for each field of the schema, with one value for each row.
    pub columns: Vec<FieldData>,
}

/// Checks and completes rows. `ids` are their row ids, which are also the keys if the collection generates keys.
pub fn complete(collection: &Collection, request: &WriteRequest, ids: &Range<i64>) -> Result<Complete, Status> {
    let rows = usize::try_from(request.num_rows).unwrap_or_default();
    let known = |column: &FieldData| column.is_dynamic || collection.field(&column.field_name).is_some();
    if let Some(stray) = request.fields_data.iter().find(|column| !known(column)) {
        return Err(invalid(format!("field {} is not in the schema of {}", stray.field_name, collection.name)));
    }
    let mut columns = Vec::new();
    for field in &collection.schema.fields {
        let fits = |column: &&FieldData| match field.is_dynamic {
            true => column.is_dynamic,
            false => column.field_name == field.name,
        };
        let column = match request.fields_data.iter().find(fits) {
            Some(sent) => taken(field, sent, rows)?,
            None if field.is_primary_key && field.auto_id => generated(field, ids)?,
            None => absent(field, rows)?,
        };
        columns.push(column);
    }
    let primary = columns.iter().find(|column| column.field_id == collection.primary.field_id);
    let key = |row| primary.and_then(|column| stored(&value(column, row)));
    let keys = (0..rows).filter_map(key).collect();
    Ok(Complete { keys, columns })
}

fn new_column(field: &FieldSchema) -> Result<FieldData, Status> {
    empty(field).ok_or_else(|| unserved(&format!("fields of type {:?}", field.data_type())))
}

fn generated(field: &FieldSchema, ids: &Range<i64>) -> Result<FieldData, Status> {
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
fn taken(field: &FieldSchema, sent: &FieldData, rows: usize) -> Result<FieldData, Status> {
    let mut column = new_column(field)?;
    if !sent.valid_data.is_empty() && sent.valid_data.len() != rows {
        let said = sent.valid_data.len();
        return Err(invalid(format!("the length of valid_data of field({}) is {said} and not {rows}", field.name)));
    }
    let mut next = 0;
    for row in 0..rows {
        if sent.valid_data.get(row) == Some(&false) {
            gap(field, &mut column)?;
            continue;
        }
        if !copy(&mut column, sent, next) {
            return Err(invalid(match (dim(&column), dim(sent)) {
                (Some(due), Some(dim)) if due != dim => {
                    format!("the dim ({dim}) of field data({}) is not equal to schema dim ({due})", field.name)
                }
                _ => format!("field {} has no value of its type for row {row} of {rows}", field.name),
            }));
        }
        next += 1;
        if field.nullable {
            column.valid_data.push(true);
        }
    }
    if copy(&mut new_column(field)?, sent, next) {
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

fn absent(field: &FieldSchema, rows: usize) -> Result<FieldData, Status> {
    let mut column = new_column(field)?;
    for _ in 0..rows {
        match field.is_dynamic {
            true => nothing_dynamic(&mut column),
            false => gap(field, &mut column)?,
        }
    }
    Ok(column)
}

fn nothing_dynamic(column: &mut FieldData) {
    if let Some(Field::Scalars(ScalarField { data: Some(Data::JsonData(json)) })) = &mut column.field {
        json.data.push(b"{}".to_vec());
    }
}

/// Adds the default value, or null.
fn gap(field: &FieldSchema, column: &mut FieldData) -> Result<(), Status> {
    let filled = match &field.default_value {
        Some(value) => add(column, value),
        None => field.nullable && fill(column),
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
    let most = parameter(&field.type_params, "max_length").and_then(|most| most.parse::<usize>().ok());
    let (Some(most), Some(Field::Scalars(ScalarField { data: Some(Data::StringData(texts)) }))) = (most, &column.field)
    else {
        return Ok(());
    };
    match texts.data.iter().position(|text| text.len() > most) {
        None => Ok(()),
        Some(row) => Err(invalid(format!(
            "length of varchar field {} exceeds max length, row number: {row}, length: {}, max length: {most}",
            field.name,
            texts.data.get(row).map_or(0, String::len)
        ))),
    }
}
