//! Parses a schema file: JSON, with comments and trailing commas. Errors give a line and column but quote no value, as
//! function parameters may hold credentials.

use jsonc_parser::{ParseOptions, parse_to_serde_value};
use serde_json::Value;

const JSON_WITH_COMMENTS: ParseOptions = ParseOptions {
    allow_comments: true,
    allow_trailing_commas: true,
    allow_loose_object_property_names: false,
    allow_missing_commas: false,
    allow_single_quoted_strings: false,
    allow_hexadecimal_numbers: false,
    allow_unary_plus_numbers: false,
    allow_bare_decimal_point_numbers: false,
    allow_non_finite_numbers: false,
    allow_extended_string_escapes: false,
};
const ADVICE: &str = "the file must be plain JSON, with straight double quotes and no Markdown fence. \
    In Python, write it with json.dump(schema.to_dict(), file, default=str)";

pub fn parse(text: &str) -> Result<Value, String> {
    // YAML's tree refuses a key that is given twice, where JSON's would keep the last value.
    let tree: serde_yaml_ng::Value =
        parse_to_serde_value(text, &JSON_WITH_COMMENTS).map_err(|error| format!("{error}; {ADVICE}"))?;
    serde_json::to_value(tree).map_err(|error| error.to_string())
}

/// Parses a protobuf list or message that Python's `default=str` has turned into a string. JSON5 covers both.
pub fn parse_stringified(text: &str) -> Option<Value> {
    parse_to_serde_value(text, &ParseOptions::default()).ok()
}
