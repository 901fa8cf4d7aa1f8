//! The options of an import that the coordinator itself reads. Data nodes get all of them.

use roost_core::error::Rejection;
use roost_core::pb::common::KeyValuePair;
use roost_core::state::name::shown;

/// Limits how long the job may take, as Go writes durations.
const TIMEOUT: &str = "timeout";
/// The files are a backup.
const OF_BACKUP: &str = "backup";
/// The files contain deletes of a backup.
const OF_DELETES: &str = "l0_import";
const WITHOUT_QUOTA: &str = "skip_disk_quota_check";
/// With `false`, Milvus 3 hides the rows until a further call commits them.
const AUTO_COMMIT: &str = "auto_commit";
/// The key of an encrypted backup.
const ENCRYPTION_KEY: &str = "ezk";
/// pymilvus may name the bucket, but data nodes read only their own.
const BUCKET: &str = "bucket";
/// These change nothing in Milvus either. Older releases of milvus-backup send `end_time`, and pymilvus sends the
/// others for row-level security, which no collection has.
const HARMLESS: [&str; 3] = ["end_time", "rls_principal", "skip_rls"];
/// The options that have an effect, here or on data nodes.
const SERVED: [&str; 7] = [TIMEOUT, OF_BACKUP, OF_DELETES, WITHOUT_QUOTA, "sep", "nullkey", "storage_version"];
/// Data nodes read these in any case of letters.
const TIME_RANGE: [&str; 4] = ["start_ts", "startTs", "end_ts", "endTs"];

/// Nanoseconds of each unit of Go's durations.
const UNITS: [(&str, f64); 8] =
    [("ns", 1.0), ("us", 1e3), ("µs", 1e3), ("μs", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 60e9), ("h", 3600e9)];
const NS_PER_MS: f64 = 1e6;

/// Finds an option. Data nodes also distinguish upper and lower case in keys, but not in `true`.
fn option<'o>(options: &'o [KeyValuePair], key: &str) -> Option<&'o str> {
    options.iter().find(|option| option.key == key).map(|option| option.value.as_str())
}

fn is_set(options: &[KeyValuePair], key: &str) -> bool {
    option(options, key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Refuses options that neither Roost nor a data node would follow.
pub(super) fn check(options: &[KeyValuePair], bucket: &str, serves_two_phases: bool) -> Result<(), Rejection> {
    for KeyValuePair { key, value } in options {
        let why = match key.as_str() {
            AUTO_COMMIT if value.eq_ignore_ascii_case("true") => continue,
            AUTO_COMMIT if serves_two_phases && value.eq_ignore_ascii_case("false") => continue,
            ENCRYPTION_KEY if value.is_empty() => continue,
            BUCKET if value.is_empty() || value == bucket => continue,
            BUCKET => {
                "must be empty or name the cluster's own bucket (object_storage.bucket), the only one that is read"
            }
            key if HARMLESS.contains(&key) => continue,
            AUTO_COMMIT => "must be true, or false with nodes of Milvus 3.0",
            ENCRYPTION_KEY => "is not served by Roost, which cannot import an encrypted backup",
            key if SERVED.contains(&key) || TIME_RANGE.iter().any(|known| known.eq_ignore_ascii_case(key)) => continue,
            _ => &format!("is unknown; the options are {}, start_ts and end_ts", SERVED.join(", ")),
        };
        return Err(Rejection::invalid(format!("the import option {} {why}", shown(key))));
    }
    Ok(())
}

/// Returns the time limit in milliseconds, or 0 without one.
pub(super) fn timeout_ms(options: &[KeyValuePair]) -> Result<u64, Rejection> {
    let Some(text) = option(options, TIMEOUT) else { return Ok(0) };
    match duration_ms(text) {
        // A limit that has passed already is still a limit.
        Ok(ms) => Ok((ms as u64).max(1)),
        Err(why) => Err(Rejection::ImportInvalid { detail: format!("parse timeout failed: time: {why}") }),
    }
}

/// Whether the import may exceed the quotas of disk space. Only restored backups may.
pub(super) fn skips_disk_quota(options: &[KeyValuePair]) -> bool {
    is_set(options, WITHOUT_QUOTA) && (is_set(options, OF_BACKUP) || is_set(options, OF_DELETES))
}

pub(super) fn has_two_phases(options: &[KeyValuePair]) -> bool {
    option(options, AUTO_COMMIT).is_some_and(|value| value.eq_ignore_ascii_case("false"))
}

pub(super) fn of_backup(options: &[KeyValuePair]) -> bool {
    is_set(options, OF_BACKUP)
}

pub(super) fn is_l0(options: &[KeyValuePair]) -> bool {
    is_set(options, OF_DELETES)
}

/// Parses a duration like `1h30m` or `1.5s`. The errors are Go's.
fn duration_ms(text: &str) -> Result<f64, String> {
    let invalid = || format!("invalid duration {text:?}");
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if unsigned == "0" {
        return Ok(0.0);
    }
    let (mut rest, mut total) = (unsigned, 0.0);
    loop {
        let number = rest.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(rest.len());
        let (value, after) = rest.split_at(number);
        let value: f64 = value.parse().map_err(|_| invalid())?;
        let unit = after.find(|letter: char| letter.is_ascii_digit() || letter == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(unit);
        if unit.is_empty() {
            return Err(format!("missing unit in duration {text:?}"));
        }
        let known = UNITS.iter().find(|(name, _)| *name == unit);
        let (_, ns) = known.ok_or_else(|| format!("unknown unit {unit:?} in duration {text:?}"))?;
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
    fn time_limits_are_durations_of_go() {
        for (text, ms) in [("300s", 300_000), ("1h30m", 5_400_000), ("1.5s", 1500), ("7ms", 7), ("0", 1), ("-5s", 1)] {
            assert_eq!(timeout(text), Ok(ms), "{text}");
        }
        assert_eq!(timeout_ms(&[]).unwrap(), 0);
        for (text, why) in [
            ("soon", "invalid duration \"soon\""),
            ("", "invalid duration \"\""),
            ("300", "missing unit in duration \"300\""),
            ("3d", "unknown unit \"d\" in duration \"3d\""),
        ] {
            let expected = format!("parse timeout failed: time: {why}: importing data failed");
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
