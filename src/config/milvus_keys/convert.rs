//! Parses the value of a Milvus key as Milvus does, and converts it to the value of a Roost setting. Milvus silently
//! reads an unparsable value as 0 or false; Roost reports an error instead.

use std::sync::LazyLock;

use serde_json::Value;

use super::{Format, KeyLookup, KeySpec};
use crate::Config;

/// Earlier Roost releases accept any value for this boolean key, so an invalid value is only a warning.
pub(super) const LENIENT_BOOL_KEY: &str = "proxy.mustUsePartitionKey";
const NOT_BOOL: &str = "not true or false, so Milvus reads it as false";
const NOT_INTEGER: &str = "not a whole number; Milvus reads what it cannot parse as 0";
pub(super) const NOT_NUMBER: &str = "not a number without a unit, so Milvus reads it as 0";
const NOT_SIZE: &str = "not a whole number with k, m, g or no unit, so Milvus reads it as 0";
const NOT_DURATION: &str = "not a duration such as 90s or 1h30m, so Milvus ignores it";

/// The default configuration as JSON. Serializing plain data cannot fail.
static DEFAULTS: LazyLock<Value> = LazyLock::new(|| serde_json::to_value(Config::default()).unwrap_or_default());

/// Returns Roost's default for a setting. Callers also use it to infer the setting's type.
pub(super) fn default_value(setting: &str) -> &'static Value {
    setting.split('.').fold(&*DEFAULTS, |value, key| &value[key])
}

/// Converts a Milvus value to the value of `setting`. Returns `None` to leave the setting unchanged.
pub(super) fn to_setting(
    key: &KeySpec,
    setting: &str,
    format: Format,
    value: &str,
    lookup: &KeyLookup<'_>,
) -> Result<Option<String>, String> {
    let value = canonical(key, value);
    let text = match format {
        _ if is_bool(key) && parse_bool(value).is_none() && key.name != LENIENT_BOOL_KEY => Err(NOT_BOOL),
        Format::Custom(compute) => return compute(value, lookup),
        _ if value.is_empty() && !default_value(setting).is_array() => Ok(String::new()),
        Format::AsIs => convert_as_is(default_value(setting), value),
        Format::TimeIfChanged(_) if is_shipped(key, value) => return Ok(None),
        Format::Time(unit) | Format::TimeIfChanged(unit) | Format::Size(unit) => scale(value, unit).ok_or(NOT_NUMBER),
        Format::Duration => parse_duration_ms(value).map(|ms| format!("{ms:.0}")).ok_or(NOT_DURATION),
        Format::SizeWithUnit => parse_size(value).ok_or(NOT_SIZE),
    };
    text.map(Some).map_err(str::to_owned)
}

/// Returns a warning if the value does not have the type of the key's shipped default.
pub(super) fn lint_type(key: &KeySpec, value: &str) -> Option<&'static str> {
    if is_bool(key) {
        return parse_bool(canonical(key, value)).is_none().then_some(NOT_BOOL);
    }
    let is_wrong = parse_f64(key.shipped).is_some() && parse_f64(value).is_none();
    is_wrong.then_some("no number, unlike the shipped value; Milvus reads a number that it cannot parse as 0")
}

/// Converts a setting back to the unit of its Milvus key, if that is known. Durations stay in milliseconds.
pub(crate) fn to_milvus_value(key: &KeySpec, setting: &str, format: Format, text: &str) -> Option<String> {
    match format {
        Format::Time(unit) | Format::TimeIfChanged(unit) | Format::Size(unit) => {
            parse_f64(text).map(|number| (number / unit as f64).to_string())
        }
        // A custom conversion has no inverse. Treat it as the identity only if both defaults agree.
        Format::Custom(_) => {
            let is_same = match default_value(setting) {
                Value::Null => !["_ms", "_bytes", ".mode"].iter().any(|suffix| setting.ends_with(suffix)),
                Value::String(default) => default == key.shipped,
                default => is_equivalent(&default.to_string(), key.shipped),
            };
            is_same.then(|| text.to_owned())
        }
        _ => Some(text.to_owned()),
    }
}

/// Normalizes the value of a boolean key to `true` or `false`. Helm charts write an empty value for false.
pub(super) fn canonical<'a>(key: &KeySpec, value: &'a str) -> &'a str {
    match parse_bool(value) {
        _ if !is_bool(key) => value,
        Some(true) => "true",
        Some(false) => "false",
        None if value.is_empty() => "false",
        None => value,
    }
}

/// Whether a value is equivalent to the default in the shipped milvus.yaml.
pub(super) fn is_shipped(key: &KeySpec, value: &str) -> bool {
    is_equivalent(canonical(key, value), key.shipped)
}

/// Whether two values differ at most in how a number, a list or JSON is formatted.
pub(super) fn is_equivalent(left: &str, right: &str) -> bool {
    let json = |text: &str| serde_json::from_str::<Value>(text).ok();
    split_list(left) == split_list(right)
        || parse_f64(left).is_some_and(|left| Some(left) == parse_f64(right))
        || json(left).is_some_and(|left| Some(left) == json(right))
}

pub(super) fn parse_f64(value: &str) -> Option<f64> {
    value.parse::<f64>().ok().filter(|number| number.is_finite())
}

/// Accepts only the syntax that Milvus accepts, which is stricter than in Roost's own files.
pub(super) fn parse_int(value: &str) -> Result<i128, String> {
    value.parse::<i64>().map(i128::from).map_err(|_| NOT_INTEGER.to_owned())
}

fn is_bool(key: &KeySpec) -> bool {
    matches!(key.shipped, "true" | "false")
}

pub(super) fn parse_bool(value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// An empty value leaves the setting unset.
pub(super) fn optional_bool(value: &str, _: &KeyLookup<'_>) -> Result<Option<String>, String> {
    if value.is_empty() {
        return Ok(None);
    }
    Ok(Some(parse_bool(value).ok_or(NOT_BOOL)?.to_string()))
}

fn split_list(value: &str) -> Vec<&str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
}

fn convert_as_is(default: &Value, value: &str) -> Result<String, &'static str> {
    match default {
        Value::Bool(_) => parse_bool(value).map(|flag| flag.to_string()).ok_or(NOT_BOOL),
        Value::Number(_) if default.is_f64() => parse_f64(value).map(|number| number.to_string()).ok_or(NOT_NUMBER),
        Value::Number(_) => value.parse::<i64>().map(|integer| integer.to_string()).map_err(|_| NOT_INTEGER),
        Value::Array(_) => Ok(Value::from(split_list(value)).to_string()),
        _ => Ok(value.to_owned()),
    }
}

fn scale(value: &str, unit: u64) -> Option<String> {
    match value.parse::<i64>() {
        Ok(count) => Some((i128::from(count) * i128::from(unit)).to_string()),
        Err(_) => parse_f64(value).map(|count| format!("{:.0}", count * unit as f64)),
    }
}

fn parse_size(value: &str) -> Option<String> {
    let value = value.to_lowercase();
    let (count, unit) = value.split_at(value.find(char::is_alphabetic).unwrap_or(value.len()));
    let shift = match unit {
        "" => 0,
        "k" | "kb" => 10,
        "m" | "mb" => 20,
        "g" | "gb" => 30,
        _ => return None,
    };
    Some((i128::from(count.parse::<i64>().ok()?) << shift).to_string())
}

/// Parses a Go duration such as `1h30m`.
fn parse_duration_ms(value: &str) -> Option<f64> {
    let is_digit = |ch: char| ch.is_ascii_digit() || ch == '.';
    let mut rest = if value == "0" { "" } else { value };
    let mut sum = 0.0;
    while !rest.is_empty() {
        let (count, after) = rest.split_at(rest.find(|ch| !is_digit(ch))?);
        let (unit, after) = after.split_at(after.find(is_digit).unwrap_or(after.len()));
        let unit_ms = match unit {
            "ns" => 1e-6,
            "us" | "µs" => 1e-3,
            "ms" => 1.0,
            "s" => 1e3,
            "m" => 60e3,
            "h" => 3600e3,
            _ => return None,
        };
        sum += parse_f64(count)? * unit_ms;
        rest = after;
    }
    Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_those_of_milvus() {
        let read = |format, value| {
            to_setting(&KeySpec::for_nodes("a", "1"), "tso.window_ms", format, value, &|_| String::new())
        };
        for (format, value, text) in [
            (Format::AsIs, "+7", "7"),
            (Format::SECONDS, "3", "3000"),
            (Format::HOURS, "0.5", "1800000"),
            (Format::MIB, "2", "2097152"),
            (Format::Duration, "1m30.5s", "90500"),
            (Format::Duration, "0", "0"),
            (Format::SizeWithUnit, "2KB", "2048"),
            (Format::SizeWithUnit, "7", "7"),
        ] {
            assert_eq!(read(format, value), Ok(Some(text.to_owned())), "{value}");
        }
        for (format, value, reason) in [
            (Format::AsIs, "8.0", NOT_INTEGER),
            (Format::SECONDS, "10s", NOT_NUMBER),
            (Format::MIB, "1GB", NOT_NUMBER),
            (Format::Duration, "10", NOT_DURATION),
            (Format::Duration, "1d", NOT_DURATION),
            (Format::SizeWithUnit, "1Gi", NOT_SIZE),
        ] {
            assert_eq!(read(format, value), Err(reason.to_owned()), "{value}");
        }
    }
}
