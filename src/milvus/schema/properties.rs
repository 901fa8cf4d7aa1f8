//! Validation of collection properties. Milvus validates only some values; the others are stored unchecked.

use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::limits::{MAX_PROPERTIES, MAX_PROPERTY_BYTES, MilvusDialect};
use roost_state_machine::pb::common::{ConsistencyLevel, KeyValuePair};
use roost_state_machine::state::catalog::param_key::{ISOLATION, TTL_SECONDS, WARMUP, WARMUPS};
use roost_state_machine::state::{IDLE_TIMEOUT_KEYS, check_warmup_policy};

use super::{params, times};

/// Sent as a property, but stored in a separate field.
const CONSISTENCY: &str = "consistency_level";
/// Removed from new collections: Roost has no encryption zones, but a request that restores a backup may name one.
pub(super) const ENCRYPTION_ZONE: &str = "cipher.ezID";
/// 100 years. The value -1 means that rows never expire.
const TTL_MAX: i64 = 3_155_760_000;
pub(super) const QUERY_MODE: &str = "query_mode";
const LARGE_TOPK: &str = "large_topk";
/// Stops a proxy from test-calling a function's provider when the function is declared.
const DISABLE_FUNC_CHECK: &str = "disable_func_runtime_check";

/// Checks the size limits and Roost's own properties, and removes duplicate keys. The last value of a key wins.
pub(super) fn normalize(pairs: &[KeyValuePair]) -> Result<Vec<(String, String)>, Rejection> {
    if pairs.len() > MAX_PROPERTIES {
        let count = pairs.len();
        let detail = format!("the collection has {count} properties, at most {MAX_PROPERTIES} are accepted");
        return Err(Rejection::ParameterTooLarge { detail });
    }
    check_idle_timeout(pairs, IDLE_TIMEOUT_KEYS[0])?;
    let mut unique: Vec<(String, String)> = Vec::with_capacity(pairs.len());
    for KeyValuePair { key, value } in pairs {
        if key.len().saturating_add(value.len()) > MAX_PROPERTY_BYTES {
            let detail = format!("a property of the collection has more than {MAX_PROPERTY_BYTES} bytes");
            return Err(Rejection::ParameterTooLarge { detail });
        }
        match unique.iter_mut().find(|(existing, _)| existing == key) {
            Some((_, existing)) => existing.clone_from(value),
            None => unique.push((key.clone(), value.clone())),
        }
    }
    Ok(unique)
}

/// Removes the consistency level from the properties. Like Milvus, ignores unknown levels.
pub(super) fn take_consistency(properties: &mut Vec<(String, String)>) -> Option<i32> {
    let index = properties.iter().position(|(key, _)| key == CONSISTENCY)?;
    let (_, level) = properties.remove(index);
    let parsed = match level.parse::<i32>() {
        Ok(number) => ConsistencyLevel::try_from(number).ok(),
        Err(_) => ConsistencyLevel::from_str_name(&level),
    };
    parsed.map(i32::from)
}

/// Checks a new collection's property values in the order of Milvus' proxy. Milvus 3.0 checks the TTL range later.
pub(super) fn check_new_values(pairs: &[KeyValuePair], dialect: MilvusDialect) -> Result<(), Rejection> {
    times::check_zone(pairs)?;
    if !dialect.is_v3() {
        check_ttl(pairs)?;
    } else if let Some(Err(err)) = params::get(pairs, TTL_SECONDS).map(params::parse_int) {
        return Err(Rejection::invalid(format!("collection ttl property value not valid, parse error: {err}")));
    }
    check_warmups(pairs, dialect)
}

/// Whether the properties disable the embedding provider checks for a new collection's functions.
pub(super) fn skips_provider_check(pairs: &[KeyValuePair]) -> Result<bool, Rejection> {
    get_bool(pairs, DISABLE_FUNC_CHECK)
        .map_err(|err| Rejection::invalid(format!("failed to parse {DISABLE_FUNC_CHECK} param: {err}")))
}

/// Parses a boolean property, ignoring case. A missing property is false.
fn get_bool(pairs: &[KeyValuePair], key: &str) -> Result<bool, String> {
    params::get(pairs, key).map_or(Ok(false), |value| params::try_parse_bool(&value.to_lowercase()))
}

/// Returns whether partition key isolation is enabled. Fails if it is enabled without a partition key.
pub(super) fn parse_isolation(pairs: &[KeyValuePair], collection: &str, has_key: bool) -> Result<bool, Rejection> {
    let isolated = get_bool(pairs, ISOLATION);
    let isolated =
        isolated.map_err(|err| Rejection::invalid(format!("failed to parse partition key isolation: {err}")))?;
    if isolated && !has_key {
        return Err(Rejection::IllegalSchema {
            collection: collection.to_owned(),
            detail: "partition key isolation mode is enabled but no partition key field is set. Please set the \
                     partition key first"
                .to_owned(),
        });
    }
    Ok(isolated)
}

/// Checks `query_mode`, which has only one valid value, and rejects its key in the wrong case.
pub(super) fn check_query_mode(pairs: &[KeyValuePair]) -> Result<(), Rejection> {
    match pairs.iter().find(|pair| pair.key.eq_ignore_ascii_case(QUERY_MODE)) {
        Some(KeyValuePair { key, .. }) if key != QUERY_MODE => {
            Err(Rejection::invalid(format!("invalid property key {key:?}, did you mean {QUERY_MODE:?}?")))
        }
        Some(KeyValuePair { value, .. }) if value != LARGE_TOPK => {
            Err(Rejection::invalid(format!("invalid {QUERY_MODE} value {value:?}, valid values: [{LARGE_TOPK}]")))
        }
        _ => Ok(()),
    }
}

pub fn check_warmup(policy: &str, dialect: MilvusDialect) -> Result<(), Rejection> {
    check_warmup_policy(policy, trim_for_error(policy), dialect)
}

/// Whether the key sets a field-level or collection-level warmup policy.
pub(super) fn is_warmup(key: &str) -> bool {
    key == WARMUP || WARMUPS.contains(&key)
}

pub(super) fn check_warmups(pairs: &[KeyValuePair], dialect: MilvusDialect) -> Result<(), Rejection> {
    for KeyValuePair { key, value } in pairs.iter().filter(|pair| is_warmup(&pair.key)) {
        if key == WARMUP {
            return Err(Rejection::invalid(
                "warmup key 'warmup' is only allowed at field level, use \
                 warmup.scalarField/warmup.scalarIndex/warmup.vectorField/warmup.vectorIndex at collection level",
            ));
        }
        check_warmup(value, dialect)
            .map_err(|err| Rejection::invalid(format!("invalid warmup value for key {key}: {}", err.reason())))?;
    }
    Ok(())
}

/// `own_key` is the key of a collection or that of a database. The other one would have no effect.
pub(super) fn check_idle_timeout(pairs: &[KeyValuePair], own_key: &str) -> Result<(), Rejection> {
    for KeyValuePair { key, value } in pairs.iter().filter(|pair| IDLE_TIMEOUT_KEYS.contains(&pair.key.as_str())) {
        if key != own_key {
            return Err(Rejection::invalid(format!("invalid property key {key:?}, did you mean {own_key:?}?")));
        }
        if value.parse::<u32>().is_err() {
            let value = trim_for_error(value);
            return Err(Rejection::invalid(format!("{key} must be an integer in 0..={}, got {value:?}", u32::MAX)));
        }
    }
    Ok(())
}

pub(super) fn check_ttl(pairs: &[KeyValuePair]) -> Result<(), Rejection> {
    let Some(ttl) = params::get(pairs, TTL_SECONDS) else { return Ok(()) };
    let ttl: i64 = ttl.parse().map_err(|_| Rejection::invalid("collection TTL is not a valid positive integer"))?;
    if !(-1..=TTL_MAX).contains(&ttl) {
        let detail = format!("collection TTL is out of range, expect [-1, {TTL_MAX}], got {ttl}");
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(entries: &[(&str, &str)]) -> Vec<KeyValuePair> {
        entries.iter().map(|(key, value)| KeyValuePair { key: (*key).into(), value: (*value).into() }).collect()
    }

    fn validate(entries: &[(&str, &str)]) -> Result<(), String> {
        let pairs = pairs(entries);
        let checked = skips_provider_check(&pairs).and_then(|_| parse_isolation(&pairs, "c", true));
        checked
            .and_then(|_| check_query_mode(&pairs))
            .and_then(|()| check_new_values(&pairs, MilvusDialect::Milvus2))
            .map_err(|error| error.reason())
    }

    #[test]
    fn only_some_values_are_checked() {
        for (key, good, bad, err) in [
            (TTL_SECONDS, "3600", "x", "collection TTL is not a valid positive integer"),
            (TTL_SECONDS, "-1", "-2", "collection TTL is out of range, expect [-1, 3155760000], got -2"),
            (
                TTL_SECONDS,
                "3155760000",
                "3155760001",
                "collection TTL is out of range, expect [-1, 3155760000], got 3155760001",
            ),
            ("timezone", "Europe/Berlin", "Berlin", "unknown or invalid IANA Time Zone ID: Berlin"),
            (
                "warmup.vectorIndex",
                "sync",
                "eager",
                "invalid warmup value for key warmup.vectorIndex: invalid warmup policy: eager, must be 'disable' or \
                 'sync': invalid parameter",
            ),
            (
                ISOLATION,
                "TRue",
                "Maybe",
                "failed to parse partition key isolation: strconv.ParseBool: parsing \"maybe\": invalid syntax",
            ),
            (QUERY_MODE, "large_topk", "small", "invalid query_mode value \"small\", valid values: [large_topk]"),
            (
                DISABLE_FUNC_CHECK,
                "true",
                "x",
                "failed to parse disable_func_runtime_check param: strconv.ParseBool: parsing \"x\": invalid syntax",
            ),
        ] {
            assert_eq!(validate(&[(key, good)]), Ok(()), "{key}={good}");
            assert_eq!(validate(&[(key, bad)]), Err(format!("{err}: invalid parameter")), "{key}={bad}");
        }
        for key in ["mmap.enabled", "collection.replica.number", "collection.autocompaction.enabled", "anything"] {
            assert_eq!(validate(&[(key, "x")]), Ok(()), "{key}");
        }
        assert!(validate(&[(WARMUP, "sync")]).unwrap_err().contains("only allowed at field level"));
        let key = "invalid property key \"Query_Mode\", did you mean \"query_mode\"?: invalid parameter";
        assert_eq!(validate(&[("Query_Mode", "large_topk")]), Err(key.into()));
    }

    #[test]
    fn isolation_needs_a_partition_key() {
        let error = parse_isolation(&pairs(&[(ISOLATION, "true")]), "c", false).unwrap_err();
        assert_eq!(
            error.reason(),
            "partition key isolation mode is enabled but no partition key field is set. Please set the partition key \
             first: illegal collection schema[collection=c]"
        );
        assert_eq!(parse_isolation(&pairs(&[(ISOLATION, "false")]), "c", false), Ok(false));
    }

    #[test]
    fn the_consistency_level_is_no_property() {
        let extract = |level: &str| {
            let mut properties = normalize(&pairs(&[("a", "1"), (CONSISTENCY, level)])).unwrap();
            let level = take_consistency(&mut properties);
            assert_eq!(properties, [("a".to_owned(), "1".to_owned())]);
            level
        };
        assert_eq!(["2", "Bounded", "9", "weak"].map(extract), [Some(2), Some(2), None, None]);
    }

    #[test]
    fn properties_are_few_and_small() {
        let unique = |entries: &[(&str, &str)]| normalize(&pairs(entries)).map_err(|error| error.code());
        assert_eq!(unique(&[("a", "1"), ("b", "2"), ("a", "3")]).unwrap(), unique(&[("a", "3"), ("b", "2")]).unwrap());
        assert_eq!(unique(&[("a", &"x".repeat(MAX_PROPERTY_BYTES))]), Err(1102));
        assert_eq!(unique(&[("a", "1"); MAX_PROPERTIES + 1]), Err(1102));
    }
}
