//! Validation of database properties. Milvus validates only the time zone; other values are stored unchecked.

use roost_state_machine::error::Rejection;
use roost_state_machine::limits::{MAX_PROPERTIES, MilvusDialect};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::state::IDLE_TIMEOUT_KEYS;
use roost_state_machine::state::catalog::param_key::REPLICATE_ID;

use super::{params, properties, times, unsupported};

const ENCRYPTED: &str = "cipher.enabled";
const ROOT_KEY: &str = "cipher.key";
const CIPHER_KEYS: [&str; 3] = [ENCRYPTED, ROOT_KEY, "cipher.ezID"];
const REPLICATE_END: &str = "replicate.endTS";

/// Validates the properties of a new database.
pub fn new_database_properties(
    pairs: &[KeyValuePair],
    dialect: MilvusDialect,
) -> Result<Vec<(String, String)>, Rejection> {
    times::check_zone(pairs)?;
    check_unencrypted(pairs).map_err(|err| err.context("failed to tidy database cipher properties"))?;
    let rest: Vec<KeyValuePair> =
        pairs.iter().filter(|pair| !CIPHER_KEYS.contains(&pair.key.as_str())).cloned().collect();
    to_properties(&rest, dialect)
}

fn check_unencrypted(pairs: &[KeyValuePair]) -> Result<(), Rejection> {
    match params::get(pairs, ENCRYPTED) {
        None if params::get(pairs, ROOT_KEY).is_none() => Ok(()),
        Some(value) if value.eq_ignore_ascii_case("false") => Ok(()),
        Some(value) if !value.eq_ignore_ascii_case("true") => {
            Err(Rejection::invalid(format!("invalid value for {ENCRYPTED}: {value:?}, must be \"true\" or \"false\"")))
        }
        _ => Err(Rejection::NotSupported { detail: "cipher plugin is missing".to_owned() }),
    }
}

/// Validates the properties that a request sets, like Milvus' proxy. Returns true if the request tries to end
/// per-database CDC replication (`replicate.endTS`), which Roost does not support, so the caller must reject it.
pub fn check_database_alteration(set: &[KeyValuePair]) -> Result<bool, Rejection> {
    times::check_zone(set)?;
    if params::get(set, REPLICATE_ID).is_some() {
        return Err(Rejection::invalid("can't set the replicate id property in alter database request"));
    }
    Ok(params::get(set, REPLICATE_END).is_some_and(|end| end.parse::<u64>().is_ok()))
}

/// The error for ending replication on a database that is not replicating.
pub fn replication_disabled_error() -> Rejection {
    Rejection::invalid(
        "can't set the replicate end ts property in alter database request when db replicate is disabled",
    )
}

/// Validates a change of the properties, like Milvus' RootCoord.
pub fn altered_database_properties(
    set: &[KeyValuePair],
    delete: &[String],
    dialect: MilvusDialect,
) -> Result<Vec<(String, String)>, Rejection> {
    if set.is_empty() && delete.is_empty() {
        return Err(Rejection::invalid(
            "alter database with empty properties and delete keys, expected to set either properties or delete keys",
        ));
    }
    if !set.is_empty() && !delete.is_empty() {
        let detail = "alter database cannot modify properties and delete keys at the same time";
        return Err(Rejection::invalid(detail));
    }
    let mut keys = set.iter().map(|pair| pair.key.as_str()).chain(delete.iter().map(String::as_str));
    if keys.any(|key| CIPHER_KEYS.contains(&key)) {
        return Err(Rejection::invalid("can not alter cipher related properties"));
    }
    times::check_zone(set)?;
    to_properties(set, dialect)
}

fn to_properties(pairs: &[KeyValuePair], dialect: MilvusDialect) -> Result<Vec<(String, String)>, Rejection> {
    unsupported::check_properties(pairs, dialect)?;
    properties::check_idle_timeout(pairs, IDLE_TIMEOUT_KEYS[1])?;
    if pairs.len() > MAX_PROPERTIES {
        let detail = format!("a database with {} properties, at most {MAX_PROPERTIES} are accepted", pairs.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(pairs.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    type Stored = Result<Vec<(String, String)>, Rejection>;

    fn new_database_properties(pairs: &[KeyValuePair]) -> Stored {
        super::new_database_properties(pairs, MilvusDialect::Milvus2)
    }

    fn altered_database_properties(set: &[KeyValuePair], delete: &[String]) -> Stored {
        super::altered_database_properties(set, delete, MilvusDialect::Milvus2)
    }

    fn pair(key: &str, value: &str) -> KeyValuePair {
        KeyValuePair { key: key.into(), value: value.into() }
    }

    #[test]
    fn only_the_time_zone_is_checked() {
        for key in ["database.replica.number", "database.max.collections", "database.force.deny.writing", "anything"] {
            let expected = [(key.to_owned(), "x".to_owned())];
            assert_eq!(new_database_properties(&[pair(key, "x")]).unwrap(), expected);
            assert_eq!(altered_database_properties(&[pair(key, "x")], &[]).unwrap(), expected);
        }
        let zone = [pair("timezone", "Berlin")];
        let reason = "unknown or invalid IANA Time Zone ID: Berlin: invalid parameter";
        assert_eq!(new_database_properties(&zone).unwrap_err().reason(), reason);
        assert_eq!(altered_database_properties(&zone, &[]).unwrap_err().reason(), reason);
        assert_eq!(check_database_alteration(&zone).unwrap_err().reason(), reason);
        let many = vec![pair("a", "b"); MAX_PROPERTIES + 1];
        assert_eq!(new_database_properties(&many).unwrap_err().code(), 1102);
    }

    #[test]
    fn a_change_sets_or_deletes_properties_but_not_those_of_encryption_and_replication() {
        assert_eq!(new_database_properties(&[pair("cipher.enabled", "true")]).unwrap_err().code(), 3000);
        let reason = |set: &[KeyValuePair], delete: &[&str]| {
            let delete: Vec<String> = delete.iter().map(ToString::to_string).collect();
            altered_database_properties(set, &delete).unwrap_err().reason()
        };
        assert!(reason(&[], &[]).starts_with("alter database with empty properties"));
        assert!(reason(&[pair("a", "b")], &["c"]).starts_with("alter database cannot modify"));
        let cipher = "can not alter cipher related properties: invalid parameter";
        assert_eq!(reason(&[pair("cipher.key", "k")], &[]), cipher);
        assert_eq!(reason(&[], &["cipher.enabled"]), cipher);
        let error = check_database_alteration(&[pair(REPLICATE_ID, "x")]).unwrap_err();
        assert!(error.reason().starts_with("can't set the replicate id property"));
        assert_eq!(check_database_alteration(&[pair(REPLICATE_END, "1")]), Ok(true));
        assert_eq!(check_database_alteration(&[pair(REPLICATE_END, "x"), pair("a", "b")]), Ok(false));
    }
}
