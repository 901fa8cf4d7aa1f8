//! What the catalog's commands did in older apply versions.

use crate::error::Rejection;
use crate::pb::schema::FieldSchema;
use crate::state::catalog::param_key::{MAX_LENGTH, MMAP, WARMUP};
use crate::state::catalog::property::parse_bool;

/// The further checks of AlterField before [`super::Rules::checks_field_params_as_milvus`].
pub(crate) fn check_field_param(
    key: &str,
    value: &str,
    field: Option<&FieldSchema>,
    max_length: i64,
) -> Result<(), Rejection> {
    let detail = match (key, field, value.parse::<i64>()) {
        (MAX_LENGTH, Some(FieldSchema { name, .. }), Ok(length)) if length < 1 => format!(
            "the maximum length specified for the field({name}) should be in (0, {max_length}], but got {length} \
             instead"
        ),
        (MMAP, ..) if parse_bool(value).is_none() => {
            format!("invalid collection property: [key={key}] [value={value}]")
        }
        (WARMUP, ..) if !matches!(value, "sync" | "disable") => {
            format!("invalid warmup policy: {value}, must be 'sync' or 'disable'")
        }
        _ => return Ok(()),
    };
    Err(Rejection::invalid(detail))
}
