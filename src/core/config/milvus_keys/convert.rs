//! Reads a value as Milvus does, and writes it as the text of a setting. Milvus takes what it cannot parse for 0 or
//! false, without a word. Here that is an error.

use std::sync::LazyLock;

use serde_json::Value;

use super::{Form, Key, Lookup};
use crate::config::Config;

/// Released versions start with any value of this switch, so a wrong one only gets a warning.
pub(super) const LENIENT_SWITCH: &str = "proxy.mustUsePartitionKey";
const NO_SWITCH: &str = "not true or false, so Milvus reads it as false";
const NO_INTEGER: &str = "not a whole number; Milvus reads what it cannot parse as 0";
pub(super) const NO_NUMBER: &str = "not a number without a unit, so Milvus reads it as 0";
const NO_SIZE: &str = "not a whole number with k, m, g or no unit, so Milvus reads it as 0";
const NO_DURATION: &str = "not a duration such as 90s or 1h30m, so Milvus ignores it";

/// Plain data always converts to JSON.
static DEFAULTS: LazyLock<Value> = LazyLock::new(|| serde_json::to_value(Config::default()).unwrap_or_default());

/// Returns Roost's default of a setting, which also tells its type.
pub(super) fn default_of(setting: &str) -> &'static Value {
    setting.split('.').fold(&*DEFAULTS, |value, key| &value[key])
}

/// Returns the text of the setting, or `None` to leave it alone.
pub(super) fn converted(
    key: &Key,
    setting: &str,
    form: Form,
    value: &str,
    other: &Lookup<'_>,
) -> Result<Option<String>, String> {
    let value = canonical(key, value);
    let text = match form {
        _ if is_switch(key) && switch(value).is_none() && key.name != LENIENT_SWITCH => Err(NO_SWITCH),
        Form::Computed(compute) => return compute(value, other),
        _ if value.is_empty() && !default_of(setting).is_array() => Ok(String::new()),
        Form::Same => same(default_of(setting), value),
        Form::Time(unit) | Form::Size(unit) => scaled(value, unit).ok_or(NO_NUMBER),
        Form::Duration => duration_ms(value).map(|ms| format!("{ms:.0}")).ok_or(NO_DURATION),
        Form::SizeWithUnit => size(value).ok_or(NO_SIZE),
    };
    text.map(Some).map_err(str::to_owned)
}

/// Returns what is wrong with the value of a key of which only the shipped value tells the type.
pub(super) fn doubt(key: &Key, value: &str) -> Option<&'static str> {
    if is_switch(key) {
        return switch(canonical(key, value)).is_none().then_some(NO_SWITCH);
    }
    let is_wrong = number(key.shipped).is_some() && number(value).is_none();
    is_wrong.then_some("no number, unlike the shipped value; Milvus reads a number that it cannot parse as 0")
}

/// Returns the text of a setting in the unit of its key, if that is known. Durations stay in milliseconds.
pub(in crate::config) fn shown_value(key: &Key, setting: &str, form: Form, text: &str) -> Option<String> {
    match form {
        Form::Time(unit) | Form::Size(unit) => number(text).map(|number| (number / unit as f64).to_string()),
        // A computed setting has the key's value only if its default is the shipped one.
        Form::Computed(_) => {
            let is_same = match default_of(setting) {
                Value::Null => !["_ms", "_bytes", ".mode"].iter().any(|end| setting.ends_with(end)),
                Value::String(default) => default == key.shipped,
                default => equal(&default.to_string(), key.shipped),
            };
            is_same.then(|| text.to_owned())
        }
        _ => Some(text.to_owned()),
    }
}

/// Writes a switch in one way. Charts leave one empty for false.
pub(super) fn canonical<'a>(key: &Key, value: &'a str) -> &'a str {
    match switch(value) {
        _ if !is_switch(key) => value,
        Some(true) => "true",
        Some(false) => "false",
        None if value.is_empty() => "false",
        None => value,
    }
}

/// Whether a value means the same as the shipped one.
pub(super) fn is_shipped(key: &Key, value: &str) -> bool {
    equal(canonical(key, value), key.shipped)
}

/// Whether two texts differ at most in the notation of a number, a list or JSON.
pub(super) fn equal(one: &str, other: &str) -> bool {
    let json = |text: &str| serde_json::from_str::<Value>(text).ok();
    list(one) == list(other)
        || number(one).is_some_and(|one| Some(one) == number(other))
        || json(one).is_some_and(|one| Some(one) == json(other))
}

pub(super) fn number(value: &str) -> Option<f64> {
    value.parse::<f64>().ok().filter(|number| number.is_finite())
}

/// Accepts only what Milvus does, unlike Roost's own files.
pub(super) fn integer(value: &str) -> Result<i128, String> {
    value.parse::<i64>().map(i128::from).map_err(|_| NO_INTEGER.to_owned())
}

fn is_switch(key: &Key) -> bool {
    matches!(key.shipped, "true" | "false")
}

pub(super) fn switch(value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

fn list(value: &str) -> Vec<&str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
}

fn same(default: &Value, value: &str) -> Result<String, &'static str> {
    match default {
        Value::Bool(_) => switch(value).map(|switch| switch.to_string()).ok_or(NO_SWITCH),
        Value::Number(_) if default.is_f64() => number(value).map(|number| number.to_string()).ok_or(NO_NUMBER),
        Value::Number(_) => value.parse::<i64>().map(|integer| integer.to_string()).map_err(|_| NO_INTEGER),
        Value::Array(_) => Ok(Value::from(list(value)).to_string()),
        _ => Ok(value.to_owned()),
    }
}

fn scaled(value: &str, unit: u64) -> Option<String> {
    match value.parse::<i64>() {
        Ok(count) => Some((i128::from(count) * i128::from(unit)).to_string()),
        Err(_) => number(value).map(|count| format!("{:.0}", count * unit as f64)),
    }
}

fn size(value: &str) -> Option<String> {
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

/// Reads Go's form: numbers that each have a unit.
fn duration_ms(value: &str) -> Option<f64> {
    let is_digit = |character: char| character.is_ascii_digit() || character == '.';
    let mut rest = if value == "0" { "" } else { value };
    let mut sum = 0.0;
    while !rest.is_empty() {
        let (count, after) = rest.split_at(rest.find(|character| !is_digit(character))?);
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
        sum += number(count)? * unit_ms;
        rest = after;
    }
    Some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_those_of_milvus() {
        let read = |form, value| converted(&Key::for_nodes("a", "1"), "tso.window_ms", form, value, &|_| String::new());
        for (form, value, text) in [
            (Form::Same, "+7", "7"),
            (Form::SECONDS, "3", "3000"),
            (Form::HOURS, "0.5", "1800000"),
            (Form::MIB, "2", "2097152"),
            (Form::Duration, "1m30.5s", "90500"),
            (Form::Duration, "0", "0"),
            (Form::SizeWithUnit, "2KB", "2048"),
            (Form::SizeWithUnit, "7", "7"),
        ] {
            assert_eq!(read(form, value), Ok(Some(text.to_owned())), "{value}");
        }
        for (form, value, reason) in [
            (Form::Same, "8.0", NO_INTEGER),
            (Form::SECONDS, "10s", NO_NUMBER),
            (Form::MIB, "1GB", NO_NUMBER),
            (Form::Duration, "10", NO_DURATION),
            (Form::Duration, "1d", NO_DURATION),
            (Form::SizeWithUnit, "1Gi", NO_SIZE),
        ] {
            assert_eq!(read(form, value), Err(reason.to_owned()), "{value}");
        }
    }
}
