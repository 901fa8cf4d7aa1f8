//! Properties on the command line and in reports: `KEY=VALUE`.
//!
//! Milvus stores any property, and ignores a key or a value that it cannot read. So the values of its own keys are
//! converted to its form here, and what would have no effect gets a warning.

use std::collections::BTreeMap;

use super::output::warn;
use roost_core::config::value;
use roost_core::pb::common::KeyValuePair;
use roost_core::state::param_key::{AUTO_COMPACTION, ISOLATION, MMAP, TTL_SECONDS};

const MIB: f64 = 1_048_576.0;

/// Converts a value to the form that Milvus reads.
type Conversion = fn(&str) -> Result<String, String>;

/// Milvus' properties of collections and databases, by the form of their values.
const KNOWN: [(Conversion, &[&str]); 5] = [
    (seconds, &[TTL_SECONDS]),
    (
        megabytes,
        &[
            "collection.insertRate.max.mb",
            "collection.insertRate.min.mb",
            "collection.deleteRate.max.mb",
            "collection.deleteRate.min.mb",
            "collection.bulkLoadRate.max.mb",
            "collection.bulkLoadRate.min.mb",
            "collection.diskProtection.diskQuota.mb",
            "partition.diskProtection.diskQuota.mb",
            "database.diskQuota.mb",
        ],
    ),
    (
        plain_switch,
        &[
            AUTO_COMPACTION,
            ISOLATION,
            MMAP,
            "lazyload.enabled",
            "dynamicfield.enabled",
            "allow_insert_auto_id",
            "database.force.deny.writing",
            "database.force.deny.reading",
            "database.force.deny.ddl",
            "database.force.deny.collectionDDL",
            "database.force.deny.partitionDDL",
            "database.force.deny.index",
            "database.force.deny.flush",
            "database.force.deny.compaction",
        ],
    ),
    (
        number,
        &[
            "collection.queryRate.max.qps",
            "collection.queryRate.min.qps",
            "collection.searchRate.max.vps",
            "collection.searchRate.min.vps",
            "collection.replica.number",
            "database.replica.number",
            "database.max.collections",
        ],
    ),
    (
        unchanged,
        &[
            "collection.description",
            "collection.on.truncating",
            "collection.resource_groups",
            "database.resource_groups",
        ],
    ),
];
/// A key with one of these beginnings is meant for Milvus.
const PREFIXES: [&str; 5] = ["collection.", "database.", "partition.", "partitionkey.", "mmap."];

/// Parses one `KEY=VALUE`, without the blanks around each. The value may be empty or contain further equals signs.
pub fn parse(text: &str) -> Result<KeyValuePair, String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok(KeyValuePair { key: key.trim().to_owned(), value: value.trim().to_owned() })
        }
        _ => Err("expected KEY=VALUE".to_owned()),
    }
}

/// Returns the properties to send, and prints the warnings about them.
pub fn prepared(mut properties: Vec<KeyValuePair>) -> Vec<KeyValuePair> {
    for pair in &mut properties {
        match converted(&pair.key, &pair.value) {
            Ok(value) => pair.value = value,
            Err(why) => warn(&format!("property {}: {why}", pair.key)),
        }
    }
    properties
}

/// Returns the keys to delete. A key with blanks is sent in both forms, because a client may have stored it with them.
pub fn deleted(mut keys: Vec<String>) -> Vec<String> {
    let padded = keys.iter().filter(|key| key.trim() != key.as_str());
    let trimmed: Vec<String> = padded.map(|key| key.trim().to_owned()).collect();
    keys.extend(trimmed);
    keys
}

fn converted(key: &str, value: &str) -> Result<String, String> {
    let mut known = KNOWN.into_iter().flat_map(|(convert, keys)| keys.iter().map(move |own| (*own, convert)));
    match known.find(|(own, _)| own.eq_ignore_ascii_case(key)) {
        Some((own, _)) if own != key => Err(format!("Milvus spells this key {own}")),
        Some((_, convert)) => convert(value),
        None if PREFIXES.iter().any(|prefix| key.starts_with(prefix)) => Err("Milvus has no such property".to_owned()),
        None => Ok(value.to_owned()),
    }
}

fn unchanged(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

fn number(text: &str) -> Result<String, String> {
    match value::integer(text) {
        Ok(whole) => Ok(whole.to_string()),
        Err(_) => text.parse::<f64>().map(|_| text.to_owned()).map_err(|_| format!("{text} is not a number")),
    }
}

fn seconds(text: &str) -> Result<String, String> {
    if text.parse::<f64>().is_ok() {
        return number(text);
    }
    let whole = value::duration_ms(text).ok().filter(|ms| ms.is_multiple_of(1000)).map(|ms| (ms / 1000).to_string());
    whole.ok_or_else(|| format!("{text} is not a time in whole seconds, such as 90 or 12h"))
}

fn megabytes(text: &str) -> Result<String, String> {
    if text.parse::<f64>().is_ok() {
        return unchanged(text);
    }
    let bytes = value::bytes(text).map_err(|_| format!("{text} is not a size such as 512 or 2GiB"))?;
    Ok((bytes as f64 / MIB).to_string())
}

/// Converts a switch such as `yes` to a word that Milvus reads.
pub fn plain_switch(text: &str) -> Result<String, String> {
    if roost_core::state::switch(text).is_some() {
        return unchanged(text);
    }
    value::switch(text).map(|is_on| is_on.to_string()).map_err(|_| format!("{text} is not true or false"))
}

/// Returns the properties by key, as JSON shows them.
pub fn map(pairs: Vec<KeyValuePair>) -> BTreeMap<String, String> {
    pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
}

/// Returns the properties as a request has them.
pub fn pairs(map: BTreeMap<String, String>) -> Vec<KeyValuePair> {
    map.into_iter().map(|(key, value)| KeyValuePair { key, value }).collect()
}

/// Returns `a=1 b=2`, or a dash without properties.
pub fn line(properties: &BTreeMap<String, String>) -> String {
    if properties.is_empty() {
        return "-".to_owned();
    }
    properties.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_property_is_a_key_and_whatever_follows() {
        let pair = parse("a.b=c=d").unwrap();
        assert_eq!((pair.key.as_str(), pair.value.as_str()), ("a.b", "c=d"));
        assert_eq!(parse("a=").unwrap().value, "");
        for bad in ["", "a", "=v", " =v"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
        assert_eq!(line(&map(vec![parse("b=2").unwrap(), parse("a=1").unwrap()])), "a=1 b=2");
        assert_eq!(line(&BTreeMap::new()), "-");
    }

    #[test]
    fn blanks_are_no_part_of_a_property() {
        assert_eq!(parse("collection.ttl.seconds = 60\r"), parse("collection.ttl.seconds=60"));
        assert_eq!(parse(" a = b c ").unwrap(), KeyValuePair { key: "a".into(), value: "b c".into() });
        assert_eq!(deleted(vec!["a ".into(), "b".into()]), ["a ", "b", "a"]);
    }

    #[test]
    fn values_get_the_form_that_milvus_reads() {
        for (key, given, sent) in [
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
            let pair = KeyValuePair { key: key.into(), value: given.into() };
            assert_eq!(prepared(vec![pair])[0].value, sent, "{key}={given}");
        }
    }

    #[test]
    fn a_property_without_an_effect_is_named_and_still_sent() {
        for (key, value, why) in [
            ("collection.ttl.second", "60", "no such property"),
            ("database.diskquota.mb", "1", "spells this key database.diskQuota.mb"),
            (TTL_SECONDS, "1500ms", "whole seconds"),
            (MMAP, "maybe", "not true or false"),
            ("database.max.collections", "many", "not a number"),
        ] {
            assert!(converted(key, value).unwrap_err().contains(why), "{key}={value}");
            let given = vec![KeyValuePair { key: key.into(), value: value.into() }];
            assert_eq!(prepared(given.clone()), given);
        }
    }
}
