//! The `backup` section: where and when the leader writes backups, and how many it retains.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chrono::DateTime;
use croner::Cron;
use roost_state_machine::state::cluster::backup::MAX_BACKUPS;
use serde::{Deserialize, Serialize};

use super::{CloudProvider, ObjectStoreConfig, StorageKind};

/// The special `backup.url` value that selects [`BACKUP_PREFIX`] in the cluster's own object store.
const STORE_URL: &str = "store";
/// Relative to the root path, which is unique to the cluster. No GC (Roost, Milvus, Woodpecker) touches this prefix.
const BACKUP_PREFIX: &str = "roost_backups";
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The state machine records at most `MAX_BACKUPS`; half are reserved for backups that a restored cluster inherits.
const KEEP_MAX: u32 = MAX_BACKUPS / 2;
const URL_BYTES_MAX: usize = 1024;
/// An arbitrary start time, used to check that a cron expression fires at all.
const CRON_PROBE_MS: u64 = 1_700_000_000_000;

/// Backup settings. They must match on all nodes, because whichever node leads uses its local values.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupConfig {
    /// A directory, a bucket URL with a prefix, or `store` for the cluster's object store. Unset disables backups.
    pub url: Option<String>,
    /// An interval such as `6h`, or a cron expression in UTC. Without it, backups are made only on request.
    pub schedule: Option<String>,
    /// Number of backups that are kept.
    pub keep: u32,
    /// Whether the operator backs up the state by other means, so missing backups are not reported as a problem.
    pub external: bool,
    /// How long a backup waits for flushes of which none ends, before it is made without them.
    pub flush_timeout_ms: u64,
}

impl Default for BackupConfig {
    fn default() -> Self {
        BackupConfig { url: None, schedule: None, keep: 7, external: false, flush_timeout_ms: 45_000 }
    }
}

/// The parsed `backup.url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupLocation {
    Dir(PathBuf),
    /// The configured object store, with the bucket and the prefix of the URL.
    Bucket(Box<ObjectStoreConfig>),
}

/// The parsed `backup.schedule`.
#[derive(Clone, Debug)]
pub enum BackupSchedule {
    Every(Duration),
    Cron(Box<Cron>),
}

impl BackupSchedule {
    fn parse(text: &str) -> Result<Self, String> {
        if let Ok(interval) = humantime::parse_duration(text) {
            let too_short = || format!("{text:?} is less than {INTERVAL_MIN:?}");
            return (interval >= INTERVAL_MIN).then_some(BackupSchedule::Every(interval)).ok_or_else(too_short);
        }
        let invalid = |error| {
            format!("{text:?} is neither an interval such as 6h nor a cron expression such as \"0 3 * * *\" ({error})")
        };
        let schedule = BackupSchedule::Cron(Box::new(text.parse::<Cron>().map_err(invalid)?));
        match schedule.next_ms(CRON_PROBE_MS) {
            u64::MAX => Err(format!("{text:?} matches no day")),
            _ => Ok(schedule),
        }
    }

    /// Returns when the next backup is due if the last one was at `last_ms`, or `u64::MAX` for never.
    pub fn next_ms(&self, last_ms: u64) -> u64 {
        let next = match self {
            BackupSchedule::Every(interval) => {
                u64::try_from(interval.as_millis()).ok().and_then(|interval_ms| last_ms.checked_add(interval_ms))
            }
            BackupSchedule::Cron(cron) => i64::try_from(last_ms / 1000)
                .ok()
                .and_then(|last_s| DateTime::from_timestamp(last_s, 0))
                .and_then(|last| cron.find_next_occurrence(&last, false).ok())
                .and_then(|next| u64::try_from(next.timestamp_millis()).ok()),
        };
        next.unwrap_or(u64::MAX)
    }
}

impl BackupConfig {
    /// Returns the URL. An empty string, such as from an empty environment variable, counts as unset.
    pub fn url(&self) -> Option<&str> {
        self.url.as_deref().filter(|url| !url.is_empty())
    }

    /// Returns the URL for messages and records, with `store` expanded to the actual location.
    pub fn full_url(&self, storage: &ObjectStoreConfig) -> Option<String> {
        let url = self.url()?;
        if url != STORE_URL {
            return Some(url.to_owned());
        }
        Some(match store_location(storage) {
            BackupLocation::Dir(dir) => dir.display().to_string(),
            BackupLocation::Bucket(store) => format!("{}://{}/{}", url_scheme(&store), store.bucket, store.root_path),
        })
    }

    pub fn location(&self, storage: &ObjectStoreConfig) -> Result<Option<BackupLocation>, String> {
        self.url().map(|url| parse_location(url, storage)).transpose()
    }

    pub fn parsed_schedule(&self) -> Result<Option<BackupSchedule>, String> {
        let text = self.schedule.as_deref().map(str::trim).filter(|text| !text.is_empty());
        text.map(BackupSchedule::parse).transpose()
    }

    /// Returns a `(key, reason)` pair for each invalid setting.
    pub(super) fn validate(&self, storage: &ObjectStoreConfig, data_dir: &Path) -> Vec<(&'static str, String)> {
        let mut errors = Vec::new();
        match self.location(storage) {
            Err(reason) => errors.push(("backup.url", reason)),
            Ok(Some(BackupLocation::Dir(dir))) if data_dir.is_absolute() && dir.starts_with(data_dir) => {
                errors.push(("backup.url", "is inside node.data_dir, and would be lost with it".to_owned()));
            }
            Ok(_) => {}
        }
        match self.parsed_schedule() {
            Err(reason) => errors.push(("backup.schedule", reason)),
            Ok(Some(_)) if self.url().is_none() => errors.push(("backup.schedule", "needs backup.url".to_owned())),
            Ok(_) => {}
        }
        if !(1..=KEEP_MAX).contains(&self.keep) {
            errors.push(("backup.keep", format!("is {}, expected 1 to {KEEP_MAX}", self.keep)));
        }
        errors
    }
}

/// Errors do not quote the URL, because a wrong one may contain a password.
fn parse_location(url: &str, storage: &ObjectStoreConfig) -> Result<BackupLocation, String> {
    if url.len() > URL_BYTES_MAX {
        return Err(format!("has {} bytes, expected at most {URL_BYTES_MAX}", url.len()));
    }
    if url == STORE_URL {
        return Ok(store_location(storage));
    }
    match url.split_once("://").unwrap_or(("file", url)) {
        ("file", path) if path.starts_with('/') => Ok(BackupLocation::Dir(path.into())),
        ("file", _) => Err("must begin with /, file:///, s3://, gs:// or az://, or be the word store".into()),
        (scheme, rest) => parse_bucket(scheme, rest, storage).map(|storage| BackupLocation::Bucket(Box::new(storage))),
    }
}

fn store_location(storage: &ObjectStoreConfig) -> BackupLocation {
    if storage.kind == StorageKind::Local {
        return BackupLocation::Dir(Path::new(&storage.root_path).join(BACKUP_PREFIX));
    }
    let root_path = PathBuf::from(storage.root().trim_end_matches('/')).join(BACKUP_PREFIX).display().to_string();
    BackupLocation::Bucket(Box::new(ObjectStoreConfig { root_path, ..storage.clone() }))
}

fn url_scheme(storage: &ObjectStoreConfig) -> &'static str {
    match storage.provider() {
        Some(CloudProvider::Azure) => "az",
        Some(CloudProvider::Gcp | CloudProvider::GcpNative) => "gs",
        _ => "s3",
    }
}

fn parse_bucket(scheme: &str, rest: &str, storage: &ObjectStoreConfig) -> Result<ObjectStoreConfig, String> {
    let expected = url_scheme(storage);
    if scheme != expected {
        return Err(format!("must be a folder, or begin with {expected}:// to match object_storage.cloud_provider"));
    }
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() || !bucket.chars().all(|ch| ch.is_ascii_alphanumeric() || "-._".contains(ch)) {
        return Err(format!(
            "must be {expected}://BUCKET/PREFIX; the address and the keys are those of object_storage"
        ));
    }
    let prefix = prefix.trim_end_matches('/');
    let is_invalid = |part: &str| matches!(part, "" | "." | "..") || part.contains(['?', '#']);
    if !prefix.is_empty() && prefix.split('/').any(is_invalid) || prefix.contains(char::is_control) {
        return Err("its prefix must be a plain path, without ?, #, .. or //".to_owned());
    }
    let bucket = bucket.to_owned();
    let root_path = prefix.to_owned();
    Ok(ObjectStoreConfig { kind: StorageKind::Remote, bucket, root_path, ..storage.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(url: &str, schedule: &str, keep: u32) -> BackupConfig {
        BackupConfig { url: Some(url.into()), schedule: Some(schedule.into()), keep, ..BackupConfig::default() }
    }

    #[test]
    fn a_url_names_a_folder_or_a_bucket_of_the_configured_store() {
        let storage = ObjectStoreConfig { region: "here".into(), ..ObjectStoreConfig::default() };
        let locate = |url| settings(url, "", 1).location(&storage).unwrap();
        assert_eq!(locate(""), None);
        assert_eq!([locate("/b"), locate("file:///b")], [0, 1].map(|_| Some(BackupLocation::Dir("/b".into()))));
        let expected = ObjectStoreConfig { bucket: "safe".into(), root_path: "a/b".into(), ..storage.clone() };
        assert_eq!(locate("s3://safe/a/b/"), Some(BackupLocation::Bucket(Box::new(expected))));
    }

    #[test]
    fn store_url_expands_to_the_configured_provider_and_root_path() {
        for (kind, provider, root, url) in [
            (StorageKind::Remote, "aws", "a/b", "s3://a-bucket/a/b/roost_backups"),
            (StorageKind::Remote, "azure", "", "az://a-bucket/roost_backups"),
            (StorageKind::Remote, "gcpnative", "files", "gs://a-bucket/files/roost_backups"),
            (StorageKind::Local, "aws", "/data/", "/data/roost_backups"),
        ] {
            let storage = ObjectStoreConfig {
                kind,
                cloud_provider: provider.into(),
                root_path: root.into(),
                ..Default::default()
            };
            let backup = settings("store", "", 1);
            assert_eq!(backup.full_url(&storage).unwrap(), url);
            assert_eq!(backup.location(&storage), settings(url, "", 1).location(&storage));
        }
    }

    #[test]
    fn a_schedule_is_an_interval_or_a_cron_expression() {
        const HOUR_MS: u64 = 3_600_000;
        let next = |text, last_ms| settings("/b", text, 1).parsed_schedule().unwrap().unwrap().next_ms(last_ms);
        assert_eq!(next("20s", 5), 20_005);
        assert_eq!(next("1h 30m", 0), HOUR_MS * 3 / 2);
        assert_eq!(next("0 3 * * *", HOUR_MS), 3 * HOUR_MS);
        assert_eq!(next("0 3 * * *", 3 * HOUR_MS + 400), 27 * HOUR_MS);
    }

    #[test]
    fn bad_values_are_named() {
        for (backup, key, reason) in [
            (settings("backups", "", 1), "backup.url", "must begin with /"),
            (settings("file://host/b", "", 1), "backup.url", "must begin with /"),
            (settings("/data/backups", "", 1), "backup.url", "inside node.data_dir"),
            (settings("gs://b/p", "", 1), "backup.url", "begin with s3://"),
            (settings("s3://", "", 1), "backup.url", "BUCKET/PREFIX"),
            (settings("s3://key:hidden@b/p", "", 1), "backup.url", "BUCKET/PREFIX"),
            (settings("s3://b/../p", "", 1), "backup.url", "plain path"),
            (settings("/b", "daily", 1), "backup.schedule", "neither an interval"),
            (settings("/b", "6", 1), "backup.schedule", "neither an interval"),
            (settings("/b", "10ms", 1), "backup.schedule", "less than 1s"),
            (settings("/b", "0 0 30 2 *", 1), "backup.schedule", "matches no day"),
            (settings("", "6h", 1), "backup.schedule", "needs backup.url"),
            (settings("/b", "6h", 0), "backup.keep", "expected 1 to"),
        ] {
            let errors = backup.validate(&ObjectStoreConfig::default(), Path::new("/data"));
            assert!(errors.len() == 1 && errors[0].0 == key && errors[0].1.contains(reason), "{backup:?}: {errors:?}");
            assert!(!errors[0].1.contains("hidden"));
        }
    }
}
