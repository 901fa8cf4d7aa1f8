//! Parses and formats collection and database properties (`KEY=VALUE`).
//!
//! Milvus stores any property, and silently ignores keys and values that it cannot parse. So this module normalizes the
//! values of known keys to Milvus' format, and warns about properties that would have no effect.

use std::collections::BTreeMap;

use roost_config::value;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::state::catalog::property_key::{PROPERTIES, RESERVED_PREFIXES, ValueFormat};

use super::output::warn;

const MIB: f64 = 1_048_576.0;

/// Parses `KEY=VALUE` and trims both parts. The value may be empty or contain further equals signs.
pub fn parse(text: &str) -> Result<KeyValuePair, String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok(KeyValuePair { key: key.trim().to_owned(), value: value.trim().to_owned() })
        }
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// Converts the values to Milvus' format. An invalid property causes a warning, but is still sent.
pub fn normalize(mut properties: Vec<KeyValuePair>) -> Vec<KeyValuePair> {
    for pair in &mut properties {
        match convert_value(&pair.key, &pair.value) {
            Ok(value) => pair.value = value,
            Err(reason) => warn(&format!("property {}: {reason}", pair.key)),
        }
    }
    properties
}

/// A key with surrounding spaces is sent both as is and trimmed, because a client may have stored it untrimmed.
pub fn keys_to_delete(mut keys: Vec<String>) -> Vec<String> {
    let padded = keys.iter().filter(|key| key.trim() != key.as_str());
    let trimmed: Vec<String> = padded.map(|key| key.trim().to_owned()).collect();
    keys.extend(trimmed);
    keys
}

fn convert_value(key: &str, value: &str) -> Result<String, String> {
    match PROPERTIES.iter().find(|(name, _)| name.eq_ignore_ascii_case(key)) {
        Some((name, _)) if *name != key => Err(format!("Milvus spells this key {name}")),
        Some((_, ValueFormat::Seconds)) => to_seconds(value),
        Some((_, ValueFormat::Megabytes)) => to_megabytes(value),
        Some((_, ValueFormat::Number)) => to_number(value),
        Some((_, ValueFormat::Bool)) => to_bool(value),
        None if RESERVED_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) => {
            Err("there is no such property".to_owned())
        }
        Some((_, ValueFormat::Text)) | None => Ok(value.to_owned()),
    }
}

fn to_number(text: &str) -> Result<String, String> {
    match value::parse_int(text) {
        Ok(integer) => Ok(integer.to_string()),
        Err(_) => text.parse::<f64>().map(|_| text.to_owned()).map_err(|_| format!("{text} is not a number")),
    }
}

fn to_seconds(text: &str) -> Result<String, String> {
    if text.parse::<f64>().is_ok() {
        return to_number(text);
    }
    let secs =
        value::parse_duration_ms(text).ok().filter(|ms| ms.is_multiple_of(1000)).map(|ms| (ms / 1000).to_string());
    secs.ok_or_else(|| format!("{text} is not a time in whole seconds, such as 90 or 12h"))
}

fn to_megabytes(text: &str) -> Result<String, String> {
    if text.parse::<f64>().is_ok() {
        return Ok(text.to_owned());
    }
    let bytes = value::parse_bytes(text).map_err(|_| format!("{text} is not a size such as 512 or 2GiB"))?;
    Ok((bytes as f64 / MIB).to_string())
}

/// Converts a boolean such as `yes` to a spelling that Milvus accepts.
pub fn to_bool(text: &str) -> Result<String, String> {
    if roost_state_machine::state::parse_bool(text).is_some() {
        return Ok(text.to_owned());
    }
    value::parse_bool(text).map(|is_on| is_on.to_string()).map_err(|_| format!("{text} is not true or false"))
}

pub fn to_map(pairs: Vec<KeyValuePair>) -> BTreeMap<String, String> {
    pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
}

pub fn to_pairs(map: BTreeMap<String, String>) -> Vec<KeyValuePair> {
    map.into_iter().map(|(key, value)| KeyValuePair { key, value }).collect()
}

/// Returns `a=1 b=2`, or a dash without properties.
pub fn to_line(properties: &BTreeMap<String, String>) -> String {
    if properties.is_empty() {
        return "-".to_owned();
    }
    properties.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use roost_state_machine::state::IDLE_TIMEOUT_KEYS;
    use roost_state_machine::state::catalog::param_key::{MMAP, TTL_SECONDS};

    use super::*;

    #[test]
    fn the_properties_of_idle_release_are_known() {
        assert_eq!(IDLE_TIMEOUT_KEYS.map(|key| convert_value(key, "10m").unwrap()), ["600", "600"]);
    }

    #[test]
    fn a_property_is_a_key_and_whatever_follows() {
        let pair = parse("a.b=c=d").unwrap();
        assert_eq!((pair.key.as_str(), pair.value.as_str()), ("a.b", "c=d"));
        assert_eq!(parse("a=").unwrap().value, "");
        for bad in ["", "a", "=v", " =v"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
        assert_eq!(to_line(&to_map(vec![parse("b=2").unwrap(), parse("a=1").unwrap()])), "a=1 b=2");
        assert_eq!(to_line(&BTreeMap::new()), "-");
    }

    #[test]
    fn blanks_are_no_part_of_a_property() {
        assert_eq!(parse("collection.ttl.seconds = 60\r"), parse("collection.ttl.seconds=60"));
        assert_eq!(parse(" a = b c ").unwrap(), KeyValuePair { key: "a".into(), value: "b c".into() });
        assert_eq!(keys_to_delete(vec!["a ".into(), "b".into()]), ["a ", "b", "a"]);
    }

    #[test]
    fn values_get_the_form_that_milvus_reads() {
        for (key, input, expected) in [
            (TTL_SECONDS, "60", "60"),
            (TTL_SECONDS, "-1", "-1"),
            (TTL_SECONDS, "60.0", "60"),
            (TTL_SECONDS, "12h", "43200"),
            ("database.diskQuota.mb", "0.5", "0.5"),
            ("database.diskQuota.mb", "2GiB", "2048"),
            ("database.force.deny.writing", "yes", "true"),
            (MMAP, "False", "False"),
            ("shop.enabled", "yes", "yes"),
        ] {
            let pair = KeyValuePair { key: key.into(), value: input.into() };
            assert_eq!(normalize(vec![pair])[0].value, expected, "{key}={input}");
        }
    }

    #[test]
    fn a_property_without_an_effect_is_named_and_still_sent() {
        for (key, value, reason) in [
            ("collection.ttl.second", "60", "no such property"),
            ("database.diskquota.mb", "1", "spells this key database.diskQuota.mb"),
            (TTL_SECONDS, "1500ms", "whole seconds"),
            (MMAP, "maybe", "not true or false"),
            ("database.max.collections", "many", "not a number"),
        ] {
            assert!(convert_value(key, value).unwrap_err().contains(reason), "{key}={value}");
            let pairs = vec![KeyValuePair { key: key.into(), value: value.into() }];
            assert_eq!(normalize(pairs.clone()), pairs);
        }
    }
}
