//! The import options that the coordinator interprets. All but the idempotency key also go to data nodes.

use roost_cluster::rpc::idempotency::IMPORT_OPTION;
use roost_milvus::access::binlog_import::{BACKUP, L0_IMPORT};
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::state::catalog::name::truncate;

/// The job's timeout, as a Go duration string.
const TIMEOUT: &str = "timeout";
const SKIP_DISK_QUOTA: &str = "skip_disk_quota_check";
/// With `false`, Milvus 3 hides the rows until a further call commits them.
const AUTO_COMMIT: &str = "auto_commit";
/// The key of an encrypted backup.
const ENCRYPTION_KEY: &str = "ezk";
/// pymilvus may name the bucket, but data nodes read only their own.
const BUCKET: &str = "bucket";
/// Accepted but ignored, as in Milvus. Older releases of milvus-backup send `end_time`, and pymilvus sends the others
/// for row-level security, which no collection has.
const IGNORED: [&str; 3] = ["end_time", "rls_principal", "skip_rls"];
/// The options that have an effect, here or on data nodes.
const SUPPORTED: [&str; 8] =
    [TIMEOUT, BACKUP, L0_IMPORT, SKIP_DISK_QUOTA, IMPORT_OPTION, "sep", "nullkey", "storage_version"];
/// Data nodes match these keys case-insensitively.
const TIME_RANGE: [&str; 4] = ["start_ts", "startTs", "end_ts", "endTs"];

/// Nanoseconds of each unit of Go's durations.
const UNITS: [(&str, f64); 8] =
    [("ns", 1.0), ("us", 1e3), ("µs", 1e3), ("μs", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 60e9), ("h", 3600e9)];
const NS_PER_MS: f64 = 1e6;

/// Finds an option. As on data nodes, keys are case-sensitive, but the value `true` is not.
fn option<'o>(options: &'o [KeyValuePair], key: &str) -> Option<&'o str> {
    options.iter().find(|option| option.key == key).map(|option| option.value.as_str())
}

fn is_true(options: &[KeyValuePair], key: &str) -> bool {
    option(options, key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Rejects options that neither Roost nor a data node would honor.
pub(super) fn check(options: &[KeyValuePair], bucket: &str, supports_two_phase: bool) -> Result<(), Rejection> {
    for KeyValuePair { key, value } in options {
        let reason = match key.as_str() {
            AUTO_COMMIT if value.eq_ignore_ascii_case("true") => continue,
            AUTO_COMMIT if supports_two_phase && value.eq_ignore_ascii_case("false") => continue,
            ENCRYPTION_KEY if value.is_empty() => continue,
            BUCKET if value.is_empty() || value == bucket => continue,
            BUCKET => {
                "must be empty or name the cluster's own bucket (object_storage.bucket), the only one that is read"
            }
            key if IGNORED.contains(&key) => continue,
            AUTO_COMMIT => "must be true, or false with nodes of Milvus 3.0",
            ENCRYPTION_KEY => "is not served by Roost, which cannot import an encrypted backup",
            key if SUPPORTED.contains(&key) || TIME_RANGE.iter().any(|name| name.eq_ignore_ascii_case(key)) => continue,
            _ => &format!("is unknown; the options are {}, start_ts and end_ts", SUPPORTED.join(", ")),
        };
        return Err(Rejection::invalid(format!("the import option {} {reason}", truncate(key))));
    }
    Ok(())
}

/// Returns the time limit in milliseconds, or 0 without one.
pub(super) fn timeout_ms(options: &[KeyValuePair]) -> Result<u64, Rejection> {
    let Some(text) = option(options, TIMEOUT) else { return Ok(0) };
    match parse_duration_ms(text) {
        // 0 means no timeout, so a zero or negative duration becomes 1 ms.
        Ok(ms) => Ok((ms as u64).max(1)),
        Err(reason) => Err(Rejection::ImportInvalid { detail: format!("parse timeout failed: time: {reason}") }),
    }
}

/// Whether the import may exceed the settings' disk quotas. Only backup restores may.
pub(crate) fn skips_disk_quota(options: &[KeyValuePair]) -> bool {
    is_true(options, SKIP_DISK_QUOTA) && (is_true(options, BACKUP) || is_true(options, L0_IMPORT))
}

pub(super) fn is_two_phase(options: &[KeyValuePair]) -> bool {
    option(options, AUTO_COMMIT).is_some_and(|value| value.eq_ignore_ascii_case("false"))
}

pub(super) fn is_backup(options: &[KeyValuePair]) -> bool {
    is_true(options, BACKUP)
}

pub(super) fn is_l0(options: &[KeyValuePair]) -> bool {
    is_true(options, L0_IMPORT)
}

/// Parses a duration like `1h30m` or `1.5s`. The errors are Go's.
fn parse_duration_ms(text: &str) -> Result<f64, String> {
    let invalid = || format!("invalid duration {text:?}");
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if unsigned == "0" {
        return Ok(0.0);
    }
    let mut rest = unsigned;
    let mut total = 0.0;
    loop {
        let number_len = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (value, after) = rest.split_at(number_len);
        let value: f64 = value.parse().map_err(|_| invalid())?;
        let unit = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(unit);
        if unit.is_empty() {
            return Err(format!("missing unit in duration {text:?}"));
        }
        let entry = UNITS.iter().find(|(name, _)| *name == unit);
        let (_, ns) = entry.ok_or_else(|| format!("unknown unit {unit:?} in duration {text:?}"))?;
        total += value * ns / NS_PER_MS;
        if after.is_empty() {
            return Ok(if text.starts_with('-') { 0.0 } else { total });
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeout(value: &str) -> Result<u64, String> {
        let option = KeyValuePair { key: "timeout".into(), value: value.into() };
        timeout_ms(&[option]).map_err(|rejection| rejection.reason())
    }

    #[test]
    fn timeouts_are_go_durations() {
        for (text, ms) in [("300s", 300_000), ("1h30m", 5_400_000), ("1.5s", 1500), ("7ms", 7), ("0", 1), ("-5s", 1)] {
            assert_eq!(timeout(text), Ok(ms), "{text}");
        }
        assert_eq!(timeout_ms(&[]).unwrap(), 0);
        for (text, reason) in [
            ("soon", "invalid duration \"soon\""),
            ("", "invalid duration \"\""),
            ("300", "missing unit in duration \"300\""),
            ("3d", "unknown unit \"d\" in duration \"3d\""),
        ] {
            let expected = format!("parse timeout failed: time: {reason}: importing data failed");
            assert_eq!(timeout(text), Err(expected));
        }
    }

    #[test]
    fn deletes_are_imported_only_on_request() {
        let options = |value: &str| [KeyValuePair { key: "l0_import".into(), value: value.into() }];
        assert!(is_l0(&options("True")) && !is_l0(&options("no")) && !is_l0(&[]));
    }

    #[test]
    fn only_backups_may_exceed_quotas() {
        let options = |keys: &[&str]| -> Vec<KeyValuePair> {
            keys.iter().map(|key| KeyValuePair { key: (*key).into(), value: "true".into() }).collect()
        };
        assert!(!skips_disk_quota(&options(&["skip_disk_quota_check"])) && !skips_disk_quota(&options(&["backup"])));
        assert!(skips_disk_quota(&options(&["skip_disk_quota_check", "backup"])));
        assert!(skips_disk_quota(&options(&["l0_import", "skip_disk_quota_check"])));
    }
}
