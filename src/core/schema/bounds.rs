//! Bounds far above Milvus' limits. Its rules come in Milvus' order, and some of them compare or copy each part of a
//! schema for each other one before anything is counted.

use crate::error::Rejection;
use crate::limits::{Limits, MAX_NAME_BYTES};
use crate::pb::schema::{CollectionSchema, FunctionSchema, StructArrayFieldSchema};

/// Clients that exceed a limit by less get Milvus' own answer.
const PARTS_MIN: usize = 2048;
const NAME_BYTES_MAX: usize = 8 * MAX_NAME_BYTES;

pub(super) fn check_schema(schema: &CollectionSchema, limits: &Limits) -> Result<(), Rejection> {
    schema.struct_array_fields.iter().try_for_each(|parent| check_struct(parent, limits))?;
    let members: usize = schema.struct_array_fields.iter().map(|parent| 1 + parent.fields.len()).sum();
    check_parts(schema.fields.len() + members, limits)?;
    let uses = |function: &FunctionSchema| 1 + function.input_field_names.len() + function.output_field_names.len();
    check_parts(schema.functions.iter().map(uses).sum(), limits)
}

/// Its name is repeated in each member, with any blanks around it.
pub(super) fn check_struct(parent: &StructArrayFieldSchema, limits: &Limits) -> Result<(), Rejection> {
    check_padded(&parent.name)?;
    check_parts(parent.fields.len(), limits)
}

/// Milvus' rules ignore blanks around the name of a field, but the name is stored and copied with them.
pub(super) fn check_padded(name: &str) -> Result<(), Rejection> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Rejection::invalid(format!("the name of a field has {} bytes", name.len())));
    }
    Ok(())
}

fn check_parts(count: usize, limits: &Limits) -> Result<(), Rejection> {
    let most = limits.max_fields;
    if count > most.saturating_mul(4).max(PARTS_MIN) {
        return Err(Rejection::invalid(format!("maximum field's number should be limited to {most}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padded_names_and_endless_lists_are_refused() {
        let limits = Limits::default();
        let padded = StructArrayFieldSchema { name: format!("s{}", " ".repeat(100_000)), ..Default::default() };
        assert!(check_struct(&padded, &limits).is_err());
        assert!(crate::schema::names::new_field(&padded.name, &limits).is_err());
        let with = |fields: usize, inputs: usize| CollectionSchema {
            fields: vec![Default::default(); fields],
            functions: vec![FunctionSchema { input_field_names: vec![String::new(); inputs], ..Default::default() }],
            ..Default::default()
        };
        assert!(check_schema(&with(1000, 1), &limits).is_ok());
        assert!(check_schema(&with(3000, 1), &limits).is_err() && check_schema(&with(1, 3000), &limits).is_err());
    }
}
