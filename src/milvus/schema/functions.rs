//! Validates schema functions, such as BM25, which compute fields. Only declarations are checked; nodes run them.

use std::collections::BTreeSet;

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::MilvusDialect;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType};
use roost_state_machine::state::catalog::param_key::ENABLE_ANALYZER;

use super::{params, types};

/// Checks all functions and recomputes `is_function_output`, ignoring the flags that the client sent.
pub(super) fn check(schema: &mut CollectionSchema, dialect: MilvusDialect) -> Result<(), Rejection> {
    let CollectionSchema { fields, functions, .. } = schema;
    for field in fields.iter_mut() {
        field.is_function_output = false;
    }
    let mut names_seen = BTreeSet::new();
    let mut outputs_seen = BTreeSet::new();
    for function in functions.iter() {
        check_declaration(function, dialect)?;
        if !names_seen.insert(&function.name) {
            return Err(Rejection::invalid(format!("duplicate function name: {}", function.name)));
        }
        check_inputs(function, fields)?;
        check_outputs(function, fields, &mut outputs_seen)?;
    }
    for field in fields.iter_mut() {
        field.is_function_output = outputs_seen.contains(&field.name);
    }
    Ok(())
}

/// Checks the declaration itself, without looking up its input and output fields.
fn check_declaration(function: &FunctionSchema, dialect: MilvusDialect) -> Result<(), Rejection> {
    let FunctionSchema { name, input_field_names: inputs, output_field_names: outputs, .. } = function;
    if name.is_empty() {
        return Err(Rejection::missing("function name cannot be empty"));
    }
    if inputs.is_empty() {
        return Err(Rejection::missing(format!("function input field names cannot be empty, function: {name}")));
    }
    if outputs.is_empty() {
        return Err(Rejection::missing(format!("function output field names cannot be empty, function: {name}")));
    }
    let mut seen_inputs = BTreeSet::new();
    for input in inputs {
        if input.is_empty() {
            let detail = format!("function input field name cannot be empty string, function: {name}");
            return Err(Rejection::missing(detail));
        }
        if !seen_inputs.insert(input) {
            return Err(Rejection::invalid(format!(
                "each function input field should be used exactly once in the same function, function: {name}, \
                 input field: {input}"
            )));
        }
    }
    let mut seen_outputs = BTreeSet::new();
    for output in outputs {
        if output.is_empty() {
            let detail = format!("function output field name cannot be empty string, function: {name}");
            return Err(Rejection::missing(detail));
        }
        if seen_inputs.contains(output) {
            return Err(Rejection::invalid(format!(
                "a single field cannot be both input and output in the same function, function: {name}, \
                 field: {output}"
            )));
        }
        if !seen_outputs.insert(output) {
            return Err(Rejection::invalid(format!(
                "each function output field should be used exactly once in the same function, function: {name}, \
                 output field: {output}"
            )));
        }
    }
    match FunctionType::try_from(function.r#type) {
        Ok(FunctionType::Bm25) if !function.params.is_empty() => {
            Err(Rejection::invalid("BM25 function accepts no params"))
        }
        // The message is copied from Milvus. The real cause is the missing provider parameter.
        Ok(FunctionType::TextEmbedding) if function.params.is_empty() => {
            Err(Rejection::invalid("TextEmbedding function accepts no params"))
        }
        Ok(FunctionType::Bm25 | FunctionType::TextEmbedding) => Ok(()),
        Ok(FunctionType::MinHash) if dialect.is_v3() => Ok(()),
        _ => Err(Rejection::invalid("check function params with unknown function type")),
    }
}

fn check_inputs(function: &FunctionSchema, fields: &[FieldSchema]) -> Result<(), Rejection> {
    let mut inputs = Vec::with_capacity(function.input_field_names.len());
    for name in &function.input_field_names {
        let field = fields.iter().find(|field| field.name == *name);
        inputs.push(field.ok_or_else(|| Rejection::invalid(format!("function input field not found: {name}")))?);
    }
    let is_bm25 = function.r#type() == FunctionType::Bm25;
    let is_embedding = function.r#type() == FunctionType::TextEmbedding;
    match inputs.as_slice() {
        [input] if is_text(input) => match () {
            () if is_bm25 && !params::is_enabled(input, ENABLE_ANALYZER) => {
                Err(Rejection::invalid("BM25 function input field must set enable_analyzer to true"))
            }
            () if is_embedding && input.nullable => {
                let function = &function.name;
                let field = &input.name;
                let detail = format!("function input field cannot be nullable: function {function}, field {field}");
                Err(Rejection::invalid(detail))
            }
            () => Ok(()),
        },
        all if !is_embedding => {
            let first = all.first().map_or(0, |field| field.data_type);
            Err(Rejection::invalid(format!(
                "{} function input field must be a VARCHAR/TEXT field, got {} field with type {}",
                function.r#type().as_str_name(),
                all.len(),
                types::type_name(first)
            )))
        }
        _ => Err(Rejection::invalid("TextEmbedding function input field must be a VARCHAR/TEXT field")),
    }
}

fn is_text(field: &FieldSchema) -> bool {
    matches!(DataType::try_from(field.data_type), Ok(DataType::VarChar | DataType::Text))
}

/// Checks the output fields of a function. `seen` holds the outputs of the preceding functions.
fn check_outputs<'a>(
    function: &'a FunctionSchema,
    fields: &[FieldSchema],
    seen: &mut BTreeSet<&'a String>,
) -> Result<(), Rejection> {
    let name = &function.name;
    let reject = |what: &str, field: &str| {
        Err(Rejection::invalid(format!("function output field cannot be {what}: function {name}, field {field}")))
    };
    let mut data_types = Vec::with_capacity(function.output_field_names.len());
    for output in &function.output_field_names {
        let Some(field) = fields.iter().find(|field| field.name == *output) else {
            return Err(Rejection::invalid(format!("function output field not found: {output}")));
        };
        if field.is_primary_key {
            return reject("primary key", output);
        }
        if field.is_partition_key || field.is_clustering_key {
            return reject("partition key or clustering key", output);
        }
        if field.nullable {
            return reject("nullable", output);
        }
        if !seen.insert(output) {
            let detail = format!("duplicate function output field: function {name}, field {output}");
            return Err(Rejection::invalid(detail));
        }
        data_types.push(field.data_type);
    }
    check_output_types(function.r#type(), &data_types)
}

fn check_output_types(kind: FunctionType, data_types: &[i32]) -> Result<(), Rejection> {
    let is_only = |expected: DataType| data_types == [i32::from(expected)];
    let expected = match kind {
        FunctionType::Bm25 => DataType::SparseFloatVector,
        FunctionType::MinHash => DataType::BinaryVector,
        _ if is_only(DataType::FloatVector) || is_only(DataType::Int8Vector) => return Ok(()),
        _ => {
            let detail = "TextEmbedding function output field must be a FloatVector or Int8Vector field";
            return Err(Rejection::invalid(detail));
        }
    };
    let kind = kind.as_str_name();
    Err(Rejection::invalid(match data_types {
        _ if is_only(expected) => return Ok(()),
        [other] => {
            let expected = expected.as_str_name();
            let other = types::type_name(*other);
            format!("{kind} function output field must be a {expected} field, but got {other}")
        }
        all => format!("{kind} function only need 1 output field, but got {}", all.len()),
    }))
}
