//! Key-value parameters of fields and collections.

use std::collections::BTreeSet;

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::schema::FieldSchema;
pub use roost_state_machine::state::parse_bool;

/// Maximum size of a type parameter's key and value together. Analyzer parameters are JSON of a few KiB.
const MAX_TYPE_PARAM_BYTES: usize = 64 * 1024;

/// Returns the first value of a key.
pub(super) fn get<'a>(params: &'a [KeyValuePair], key: &str) -> Option<&'a str> {
    params.iter().find(|pair| pair.key == key).map(|pair| pair.value.as_str())
}

/// Parses an integer like Go's `strconv.ParseInt`, with the same error message.
pub(super) fn parse_int(value: &str) -> Result<i64, String> {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    value.parse::<i64>().map_err(|error| match error.kind() {
        PosOverflow | NegOverflow => format!("strconv.ParseInt: parsing {value:?}: value out of range"),
        _ => format!("strconv.ParseInt: parsing {value:?}: invalid syntax"),
    })
}

/// Parses a boolean like Go's `strconv.ParseBool`, with the same error message.
pub(super) fn try_parse_bool(value: &str) -> Result<bool, String> {
    parse_bool(value).ok_or_else(|| format!("strconv.ParseBool: parsing {value:?}: invalid syntax"))
}

/// Whether a boolean type parameter of the field is true. As in Milvus, an invalid value counts as false.
pub(super) fn is_enabled(field: &FieldSchema, key: &str) -> bool {
    get(&field.type_params, key).and_then(parse_bool).unwrap_or(false)
}

/// Rejects duplicate keys and oversized values in a field's type and index parameters.
pub(super) fn check(field: &FieldSchema) -> Result<(), Rejection> {
    for (kind, params) in [("type", &field.type_params), ("index", &field.index_params)] {
        let mut seen = BTreeSet::new();
        for KeyValuePair { key, value } in params {
            if !seen.insert(key) {
                return Err(Rejection::invalid(format!("duplicated {kind} param key \"{key}\"")));
            }
            if key.len().saturating_add(value.len()) > MAX_TYPE_PARAM_BYTES {
                let name = &field.name;
                let detail = format!("a {kind} param of field {name} has more than {MAX_TYPE_PARAM_BYTES} bytes");
                return Err(Rejection::ParameterTooLarge { detail });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(pairs: &[(&str, &str)]) -> FieldSchema {
        let pair = |(key, value): &(&str, &str)| KeyValuePair { key: (*key).into(), value: (*value).into() };
        FieldSchema { name: "f".into(), type_params: pairs.iter().map(pair).collect(), ..FieldSchema::default() }
    }

    #[test]
    fn duplicate_keys_are_rejected() {
        check(&field(&[("dim", "8"), ("mmap.enabled", "true")])).unwrap();
        let twice = check(&field(&[("dim", "8"), ("dim", "8")])).unwrap_err();
        assert_eq!(twice.reason(), "duplicated type param key \"dim\": invalid parameter");
        let large = check(&field(&[("a", &"x".repeat(MAX_TYPE_PARAM_BYTES))])).unwrap_err();
        assert_eq!(large.code(), 1102);
    }

    #[test]
    fn parse_errors_match_go() {
        assert_eq!(parse_int("+8"), Ok(8));
        assert_eq!(parse_int("x"), Err("strconv.ParseInt: parsing \"x\": invalid syntax".into()));
        assert_eq!(parse_int(""), Err("strconv.ParseInt: parsing \"\": invalid syntax".into()));
        let large = "9223372036854775808";
        assert_eq!(parse_int(large), Err(format!("strconv.ParseInt: parsing \"{large}\": value out of range")));
        assert_eq!(try_parse_bool("T"), Ok(true));
        assert_eq!(try_parse_bool("x"), Err("strconv.ParseBool: parsing \"x\": invalid syntax".into()));
    }

    #[test]
    fn booleans_are_parsed_as_in_go() {
        assert_eq!(
            (parse_bool("True"), parse_bool("0"), parse_bool("yes"), parse_bool("")),
            (Some(true), Some(false), None, None)
        );
        assert!(is_enabled(&field(&[("enable_match", "true")]), "enable_match"));
        assert!(!is_enabled(&field(&[("enable_match", "on")]), "enable_match"));
    }
}
