//! Creates and copies columns in Milvus' format.

use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::schema::field_data::Field;
use roost_state_machine::pb::schema::scalar_field::Data as Scalars;
use roost_state_machine::pb::schema::value_field::Data as Value;
use roost_state_machine::pb::schema::vector_field::Data as Vectors;
use roost_state_machine::pb::schema::{
    ArrayArray, DataType, FieldData, FieldSchema, ScalarField, ValueField, VectorField,
};
use serde_json::Value as Json;

/// Creates an empty column for a field; `None` if its type is not supported.
pub fn empty_column(schema: &FieldSchema) -> Option<FieldData> {
    let dim = parameter(&schema.type_params, "dim").and_then(|dim| dim.parse().ok()).unwrap_or_default();
    let scalars = |data| Some(Field::Scalars(ScalarField { data: Some(data) }));
    let vectors = |data| Some(Field::Vectors(VectorField { dim, data: Some(data) }));
    let field = match schema.data_type() {
        DataType::Bool => scalars(Scalars::BoolData(Default::default())),
        DataType::Int8 | DataType::Int16 | DataType::Int32 => scalars(Scalars::IntData(Default::default())),
        DataType::Int64 => scalars(Scalars::LongData(Default::default())),
        DataType::Float => scalars(Scalars::FloatData(Default::default())),
        DataType::Double => scalars(Scalars::DoubleData(Default::default())),
        DataType::VarChar | DataType::Text | DataType::Timestamptz => scalars(Scalars::StringData(Default::default())),
        DataType::Json => scalars(Scalars::JsonData(Default::default())),
        DataType::Array => {
            scalars(Scalars::ArrayData(ArrayArray { element_type: schema.element_type, ..ArrayArray::default() }))
        }
        DataType::FloatVector => vectors(Vectors::FloatVector(Default::default())),
        DataType::BinaryVector => vectors(Vectors::BinaryVector(Vec::new())),
        DataType::Float16Vector => vectors(Vectors::Float16Vector(Vec::new())),
        DataType::BFloat16Vector => vectors(Vectors::Bfloat16Vector(Vec::new())),
        DataType::Int8Vector => vectors(Vectors::Int8Vector(Vec::new())),
        DataType::SparseFloatVector => vectors(Vectors::SparseFloatVector(Default::default())),
        _ => return None,
    };
    Some(FieldData {
        r#type: schema.data_type,
        field_name: schema.name.clone(),
        field,
        field_id: schema.field_id,
        is_dynamic: schema.is_dynamic,
        valid_data: Vec::new(),
    })
}

pub fn parameter<'p>(parameters: &'p [KeyValuePair], key: &str) -> Option<&'p str> {
    parameters.iter().find(|pair| pair.key == key).map(|pair| pair.value.as_str())
}

/// Appends the value at `index`. Returns false if the types differ or there is no such value.
#[must_use]
pub fn copy_value(to: &mut FieldData, from: &FieldData, index: usize) -> bool {
    match (&mut to.field, &from.field) {
        (Some(Field::Scalars(to)), Some(Field::Scalars(from))) => copy_scalar(to, from, index),
        (Some(Field::Vectors(to)), Some(Field::Vectors(from))) => copy_vector(to, from, index),
        _ => false,
    }
}

fn copy_scalar(to: &mut ScalarField, from: &ScalarField, index: usize) -> bool {
    match (&mut to.data, &from.data) {
        (Some(Scalars::BoolData(to)), Some(Scalars::BoolData(from))) => copy_cell(&mut to.data, &from.data, index, 1),
        (Some(Scalars::IntData(to)), Some(Scalars::IntData(from))) => copy_cell(&mut to.data, &from.data, index, 1),
        (Some(Scalars::LongData(to)), Some(Scalars::LongData(from))) => copy_cell(&mut to.data, &from.data, index, 1),
        (Some(Scalars::FloatData(to)), Some(Scalars::FloatData(from))) => copy_cell(&mut to.data, &from.data, index, 1),
        (Some(Scalars::DoubleData(to)), Some(Scalars::DoubleData(from))) => {
            copy_cell(&mut to.data, &from.data, index, 1)
        }
        (Some(Scalars::StringData(to)), Some(Scalars::StringData(from))) => {
            copy_cell(&mut to.data, &from.data, index, 1)
        }
        (Some(Scalars::JsonData(to)), Some(Scalars::JsonData(from))) => copy_cell(&mut to.data, &from.data, index, 1),
        (Some(Scalars::ArrayData(to)), Some(Scalars::ArrayData(from))) => copy_cell(&mut to.data, &from.data, index, 1),
        _ => false,
    }
}

fn copy_vector(to: &mut VectorField, from: &VectorField, index: usize) -> bool {
    if let (Some(Vectors::SparseFloatVector(to)), Some(Vectors::SparseFloatVector(from))) = (&mut to.data, &from.data) {
        to.dim = to.dim.max(from.dim);
        return copy_cell(&mut to.contents, &from.contents, index, 1);
    }
    let dim = usize::try_from(from.dim).unwrap_or_default();
    to.dim == from.dim
        && match (&mut to.data, &from.data) {
            (Some(Vectors::FloatVector(to)), Some(Vectors::FloatVector(from))) => {
                copy_cell(&mut to.data, &from.data, index, dim)
            }
            (Some(Vectors::BinaryVector(to)), Some(Vectors::BinaryVector(from))) => copy_cell(to, from, index, dim / 8),
            (Some(Vectors::Float16Vector(to)), Some(Vectors::Float16Vector(from)))
            | (Some(Vectors::Bfloat16Vector(to)), Some(Vectors::Bfloat16Vector(from))) => {
                copy_cell(to, from, index, dim * 2)
            }
            (Some(Vectors::Int8Vector(to)), Some(Vectors::Int8Vector(from))) => copy_cell(to, from, index, dim),
            _ => false,
        }
}

fn copy_cell<T: Clone>(to: &mut Vec<T>, from: &[T], index: usize, width: usize) -> bool {
    let cell = from.get(index * width..(index + 1) * width).filter(|cell| !cell.is_empty());
    cell.inspect(|cell| to.extend_from_slice(cell)).is_some()
}

/// Appends the placeholder of a null. Returns false for vectors, which cannot be null here.
#[must_use]
pub fn push_null(to: &mut FieldData) -> bool {
    let Some(Field::Scalars(ScalarField { data: Some(data) })) = &mut to.field else { return false };
    match data {
        Scalars::BoolData(to) => to.data.push(false),
        Scalars::IntData(to) => to.data.push(0),
        Scalars::LongData(to) => to.data.push(0),
        Scalars::FloatData(to) => to.data.push(0.0),
        Scalars::DoubleData(to) => to.data.push(0.0),
        Scalars::StringData(to) => to.data.push(String::new()),
        Scalars::JsonData(to) => to.data.push(Vec::new()),
        Scalars::ArrayData(to) => to.data.push(ScalarField::default()),
        _ => return false,
    }
    true
}

/// Appends a default value. Returns false if the types differ.
#[must_use]
pub fn push_default(to: &mut FieldData, value: &ValueField) -> bool {
    let Some(Field::Scalars(ScalarField { data: Some(data) })) = &mut to.field else { return false };
    match (data, &value.data) {
        (Scalars::BoolData(to), Some(Value::BoolData(value))) => to.data.push(*value),
        (Scalars::IntData(to), Some(Value::IntData(value))) => to.data.push(*value),
        (Scalars::LongData(to), Some(Value::LongData(value))) => to.data.push(*value),
        (Scalars::FloatData(to), Some(Value::FloatData(value))) => to.data.push(*value),
        (Scalars::DoubleData(to), Some(Value::DoubleData(value))) => to.data.push(*value),
        (Scalars::StringData(to), Some(Value::StringData(value))) => to.data.push(value.clone()),
        (Scalars::JsonData(to), Some(Value::BytesData(value))) => to.data.push(value.clone()),
        _ => return false,
    }
    true
}

/// Returns the value at `index` as JSON, which can represent every scalar type. Returns null for a vector.
pub fn value_at(column: &FieldData, index: usize) -> Json {
    match &column.field {
        Some(Field::Scalars(scalars)) if column.valid_data.get(index) != Some(&false) => {
            scalar_at(scalars, index).unwrap_or_default()
        }
        _ => Json::Null,
    }
}

fn scalar_at(scalars: &ScalarField, index: usize) -> Option<Json> {
    Some(match scalars.data.as_ref()? {
        Scalars::BoolData(values) => (*values.data.get(index)?).into(),
        Scalars::IntData(values) => (*values.data.get(index)?).into(),
        Scalars::LongData(values) => (*values.data.get(index)?).into(),
        Scalars::FloatData(values) => f64::from(*values.data.get(index)?).into(),
        Scalars::DoubleData(values) => (*values.data.get(index)?).into(),
        Scalars::StringData(values) => values.data.get(index)?.as_str().into(),
        Scalars::JsonData(values) => serde_json::from_slice(values.data.get(index)?).ok()?,
        Scalars::ArrayData(values) => {
            let array = values.data.get(index)?;
            (0..).map_while(|index| scalar_at(array, index)).collect()
        }
        _ => return None,
    })
}

/// Returns the vector at `index`; `None` unless it consists of floats.
pub fn vector_at(column: &FieldData, index: usize) -> Option<&[f32]> {
    let Some(Field::Vectors(VectorField { dim, data: Some(Vectors::FloatVector(floats)) })) = &column.field else {
        return None;
    };
    let dim = usize::try_from(*dim).ok()?;
    floats.data.get(index * dim..(index + 1) * dim)
}
