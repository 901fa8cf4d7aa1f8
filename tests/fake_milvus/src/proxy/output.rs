//! Returns the requested fields of rows, in columns.

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::Status;
use roost_state_machine::pb::schema::field_data::Field;
use roost_state_machine::pb::schema::scalar_field::Data;
use roost_state_machine::pb::schema::{DataType, FieldData, FieldSchema, LongArray, ScalarField};

use super::collection::Collection;
use super::insert::new_column;
use super::search::invalid;
use crate::columns::{copy_value, push_default, push_null};
use crate::fields::{FieldStore, RowRef};
use crate::store::Row;

/// The output field that counts rows.
pub const COUNT: &str = "count(*)";
/// The output field that stands for all fields.
const ALL: &str = "*";

/// The fields that a client requested.
pub struct OutputFields<'c> {
    fields: Vec<&'c FieldSchema>,
    /// The requested names, which tell the client which keys of the dynamic field to show.
    pub names: Vec<String>,
}

impl<'c> OutputFields<'c> {
    pub fn new(collection: &'c Collection, requested: &[String]) -> Result<Self, Status> {
        let schema = &collection.schema;
        let mut fields: Vec<&FieldSchema> = Vec::new();
        let mut names: Vec<String> = Vec::new();
        for name in requested.iter().map(|name| name.trim()) {
            if name != ALL && !name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '$')) {
                return Err(invalid(format!("parse output field name failed: {name}")));
            }
            let dynamic = || schema.fields.iter().find(|field| field.is_dynamic);
            let selected: Vec<&FieldSchema> = match collection.field(name).or_else(dynamic) {
                _ if name == ALL => schema.fields.iter().filter(|field| !field.is_function_output).collect(),
                Some(field) if field.is_function_output => {
                    return Err(invalid(format!("not allowed to retrieve raw data of field {name}")));
                }
                Some(field) => vec![field],
                None => return Err(invalid(format!("field {name} not exist"))),
            };
            if name == ALL {
                names.extend(selected.iter().map(|field| field.name.clone()))
            } else {
                names.push(name.to_owned())
            }
            fields.extend(selected);
        }
        fields.sort_by_key(|field| field.field_id);
        fields.dedup_by_key(|field| field.field_id);
        names.sort();
        names.dedup();
        Ok(OutputFields { fields, names })
    }

    /// Adds the primary key, if it was not requested.
    pub fn with_key(mut self, key: &'c FieldSchema) -> Self {
        if self.fields.iter().all(|field| field.field_id != key.field_id) {
            self.fields.insert(0, key);
            self.names.insert(0, key.name.clone());
        }
        self
    }

    /// Returns one column for each field, with one value for each row.
    pub fn columns(&self, fields: &FieldStore, rows: &[Row]) -> Result<Vec<FieldData>, Status> {
        let mut columns = self.fields.iter().map(|field| new_column(field)).collect::<Result<Vec<_>, _>>()?;
        for row in rows {
            let row_ref = fields.find(row.id);
            for (field, column) in self.fields.iter().zip(&mut columns) {
                if !push_cell(field, column, row, row_ref.as_ref()) {
                    return Err(missing_field(&field.name, row));
                }
            }
        }
        Ok(columns)
    }
}

/// The error for a row without this field. Rows that tests write through the control API have only keys.
pub fn missing_field(field: &str, row: &Row) -> Status {
    Rejection::Internal { detail: format!("row {} has no field {field}", row.key) }.to_status()
}

fn push_cell(field: &FieldSchema, column: &mut FieldData, row: &Row, row_ref: Option<&RowRef>) -> bool {
    if field.is_primary_key && field.data_type() == DataType::Int64 {
        return copy_value(column, &int64_column(&field.name, field.field_id, vec![row.key]), 0);
    }
    let Some(row_ref) = row_ref else { return false };
    let (valid, pushed) = match row_ref.column(field.field_id) {
        Some(source) => {
            (source.valid_data.get(row_ref.index) != Some(&false), copy_value(column, source, row_ref.index))
        }
        // The row left the field out, or is older.
        None => match &field.default_value {
            Some(value) => (true, push_default(column, value)),
            None => (false, field.nullable && push_null(column)),
        },
    };
    if field.nullable {
        column.valid_data.push(valid);
    }
    pushed
}

pub fn int64_column(name: &str, field_id: i64, data: Vec<i64>) -> FieldData {
    FieldData {
        r#type: DataType::Int64.into(),
        field_name: name.to_owned(),
        field: Some(Field::Scalars(ScalarField { data: Some(Data::LongData(LongArray { data })) })),
        field_id,
        ..FieldData::default()
    }
}
