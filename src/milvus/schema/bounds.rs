//! Coarse size caps, far above Milvus' limits, that bound the cost of schema validation. The regular checks run in
//! Milvus' order, and some of them do quadratic work before any limit is enforced.

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::{Limits, MAX_NAME_BYTES};
use roost_state_machine::pb::schema::{CollectionSchema, FunctionSchema, StructArrayFieldSchema};

/// The cap is at least this high, so that a schema moderately over a limit gets the same error as in Milvus.
const COUNT_CAP_MIN: usize = 2048;
const NAME_BYTES_MAX: usize = 8 * MAX_NAME_BYTES;

pub(super) fn check_schema(schema: &CollectionSchema, limits: &Limits) -> Result<(), Rejection> {
    schema.struct_array_fields.iter().try_for_each(|parent| check_struct(parent, limits))?;
    let members: usize = schema.struct_array_fields.iter().map(|parent| 1 + parent.fields.len()).sum();
    check_count(schema.fields.len() + members, limits)?;
    let ref_count =
        |function: &FunctionSchema| 1 + function.input_field_names.len() + function.output_field_names.len();
    check_count(schema.functions.iter().map(ref_count).sum(), limits)
}

/// Caps the name length too, because the struct's untrimmed name is copied into each member's name.
pub(super) fn check_struct(parent: &StructArrayFieldSchema, limits: &Limits) -> Result<(), Rejection> {
    check_untrimmed_len(&parent.name)?;
    check_count(parent.fields.len(), limits)
}

/// Milvus trims a field name before validating it, but stores and copies it untrimmed.
pub(super) fn check_untrimmed_len(name: &str) -> Result<(), Rejection> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Rejection::invalid(format!("the name of a field has {} bytes", name.len())));
    }
    Ok(())
}

fn check_count(count: usize, limits: &Limits) -> Result<(), Rejection> {
    let max = limits.max_fields;
    if count > max.saturating_mul(4).max(COUNT_CAP_MIN) {
        return Err(Rejection::invalid(format!("maximum field's number should be limited to {max}")));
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
        assert!(crate::schema::names::check_new_field(&padded.name, &limits).is_err());
        let with = |fields: usize, inputs: usize| CollectionSchema {
            fields: vec![Default::default(); fields],
            functions: vec![FunctionSchema { input_field_names: vec![String::new(); inputs], ..Default::default() }],
            ..Default::default()
        };
        assert!(check_schema(&with(1000, 1), &limits).is_ok());
        assert!(check_schema(&with(3000, 1), &limits).is_err() && check_schema(&with(1, 3000), &limits).is_err());
    }
}
