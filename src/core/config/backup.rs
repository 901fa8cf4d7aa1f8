//! Backups that the leader writes: where to, when, and how many are kept.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chrono::DateTime;
use croner::Cron;
use serde::{Deserialize, Serialize};

use super::{CloudProvider, ObjectStorage, StorageKind};
use crate::state::backup::MAX_BACKUPS;

/// The URL that stands for [`OWN_FOLDER`].
const OWN_STORE: &str = "store";
/// Below the root path, which no other cluster has. Roost, Milvus and Woodpecker collect garbage only in other folders.
const OWN_FOLDER: &str = "roost_backups";
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The other half of the rows is for the backups that a restored cluster inherits.
const KEEP_MAX: u32 = MAX_BACKUPS / 2;
const URL_BYTES_MAX: usize = 1024;
/// A time from which a cron expression must find its next one.
const SOME_TIME_MS: u64 = 1_700_000_000_000;

/// Settings of backups. They must be the same on all nodes, because the leader uses its own.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backup {
    /// `store` for the cluster's own store, a folder, or a bucket with a prefix. Without it there are no backups.
    pub url: Option<String>,
    /// An interval such as `6h`, or a cron expression in UTC. Without it, backups are made only on request.
    pub schedule: Option<String>,
    /// Number of backups that are kept.
    pub keep: u32,
    /// Whether the operator saves the state in another way, so that a cluster without backups is no problem.
    pub external: bool,
}

impl Default for Backup {
    fn default() -> Self {
        Backup { url: None, schedule: None, keep: 7, external: false }
    }
}

/// What `backup.url` names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupLocation {
    Folder(PathBuf),
    /// The configured object store, with the bucket and the prefix of the URL.
    Bucket(Box<ObjectStorage>),
}

/// What `backup.schedule` says.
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
        let neither = |error| {
            format!("{text:?} is neither an interval such as 6h nor a cron expression such as \"0 3 * * *\" ({error})")
        };
        let schedule = BackupSchedule::Cron(Box::new(text.parse::<Cron>().map_err(neither)?));
        match schedule.next_ms(SOME_TIME_MS) {
            u64::MAX => Err(format!("{text:?} matches no day")),
            _ => Ok(schedule),
        }
    }

    /// Returns when the backup after one at `last_ms` is due, or `u64::MAX` if it never is.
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

impl Backup {
    /// Returns the URL. An empty one, as a variable without a value gives it, counts as missing.
    pub fn url(&self) -> Option<&str> {
        self.url.as_deref().filter(|url| !url.is_empty())
    }

    /// Returns the URL for messages and records, with `store` spelled out.
    pub fn full_url(&self, storage: &ObjectStorage) -> Option<String> {
        let url = self.url()?;
        if url != OWN_STORE {
            return Some(url.to_owned());
        }
        Some(match own_store(storage) {
            BackupLocation::Folder(folder) => folder.display().to_string(),
            BackupLocation::Bucket(own) => format!("{}://{}/{}", scheme_of(&own), own.bucket, own.root_path),
        })
    }

    pub fn location(&self, storage: &ObjectStorage) -> Result<Option<BackupLocation>, String> {
        self.url().map(|url| location(url, storage)).transpose()
    }

    pub fn parsed_schedule(&self) -> Result<Option<BackupSchedule>, String> {
        let text = self.schedule.as_deref().map(str::trim).filter(|text| !text.is_empty());
        text.map(BackupSchedule::parse).transpose()
    }

    /// Returns the invalid keys with the reasons.
    pub(super) fn faults(&self, storage: &ObjectStorage, data_dir: &Path) -> Vec<(&'static str, String)> {
        let mut faults = Vec::new();
        match self.location(storage) {
            Err(reason) => faults.push(("backup.url", reason)),
            Ok(Some(BackupLocation::Folder(folder))) if data_dir.is_absolute() && folder.starts_with(data_dir) => {
                faults.push(("backup.url", "is inside node.data_dir, and would be lost with it".to_owned()));
            }
            Ok(_) => {}
        }
        match self.parsed_schedule() {
            Err(reason) => faults.push(("backup.schedule", reason)),
            Ok(Some(_)) if self.url().is_none() => faults.push(("backup.schedule", "needs backup.url".to_owned())),
            Ok(_) => {}
        }
        if !(1..=KEEP_MAX).contains(&self.keep) {
            faults.push(("backup.keep", format!("is {}, expected 1 to {KEEP_MAX}", self.keep)));
        }
        faults
    }
}

/// Errors do not quote the URL, because a wrong one may contain a password.
fn location(url: &str, storage: &ObjectStorage) -> Result<BackupLocation, String> {
    if url.len() > URL_BYTES_MAX {
        return Err(format!("has {} bytes, expected at most {URL_BYTES_MAX}", url.len()));
    }
    if url == OWN_STORE {
        return Ok(own_store(storage));
    }
    match url.split_once("://").unwrap_or(("file", url)) {
        ("file", path) if path.starts_with('/') => Ok(BackupLocation::Folder(path.into())),
        ("file", _) => Err("must begin with /, file:///, s3://, gs:// or az://, or be the word store".into()),
        (scheme, rest) => bucket(scheme, rest, storage).map(|storage| BackupLocation::Bucket(Box::new(storage))),
    }
}

fn own_store(storage: &ObjectStorage) -> BackupLocation {
    if storage.kind == StorageKind::Local {
        return BackupLocation::Folder(Path::new(&storage.root_path).join(OWN_FOLDER));
    }
    let root_path = PathBuf::from(storage.root().trim_end_matches('/')).join(OWN_FOLDER).display().to_string();
    BackupLocation::Bucket(Box::new(ObjectStorage { root_path, ..storage.clone() }))
}

fn scheme_of(storage: &ObjectStorage) -> &'static str {
    match storage.provider() {
        Some(CloudProvider::Azure) => "az",
        Some(CloudProvider::Gcp | CloudProvider::GcpNative) => "gs",
        _ => "s3",
    }
}

fn bucket(scheme: &str, rest: &str, storage: &ObjectStorage) -> Result<ObjectStorage, String> {
    let own = scheme_of(storage);
    if scheme != own {
        return Err(format!("must be a folder, or begin with {own}:// to match object_storage.cloud_provider"));
    }
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty() || !bucket.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter)) {
        return Err(format!("must be {own}://BUCKET/PREFIX; the address and the keys are those of object_storage"));
    }
    let prefix = prefix.trim_end_matches('/');
    let is_odd = |part: &str| matches!(part, "" | "." | "..") || part.contains(['?', '#']);
    if !prefix.is_empty() && prefix.split('/').any(is_odd) || prefix.contains(char::is_control) {
        return Err("its prefix must be a plain path, without ?, #, .. or //".to_owned());
    }
    let (bucket, root_path) = (bucket.to_owned(), prefix.to_owned());
    Ok(ObjectStorage { kind: StorageKind::Remote, bucket, root_path, ..storage.clone() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(url: &str, schedule: &str, keep: u32) -> Backup {
        Backup { url: Some(url.into()), schedule: Some(schedule.into()), keep, external: false }
    }

    #[test]
    fn a_url_names_a_folder_or_a_bucket_of_the_configured_store() {
        let storage = ObjectStorage { region: "here".into(), ..ObjectStorage::default() };
        let of = |url| settings(url, "", 1).location(&storage).unwrap();
        assert_eq!(of(""), None);
        assert_eq!([of("/b"), of("file:///b")], [0, 1].map(|_| Some(BackupLocation::Folder("/b".into()))));
        let expected = ObjectStorage { bucket: "safe".into(), root_path: "a/b".into(), ..storage.clone() };
        assert_eq!(of("s3://safe/a/b/"), Some(BackupLocation::Bucket(Box::new(expected))));
    }

    #[test]
    fn the_own_store_follows_its_provider_and_root_path() {
        for (kind, provider, root, url) in [
            (StorageKind::Remote, "aws", "a/b", "s3://a-bucket/a/b/roost_backups"),
            (StorageKind::Remote, "azure", "", "az://a-bucket/roost_backups"),
            (StorageKind::Remote, "gcpnative", "files", "gs://a-bucket/files/roost_backups"),
            (StorageKind::Local, "aws", "/data/", "/data/roost_backups"),
        ] {
            let storage =
                ObjectStorage { kind, cloud_provider: provider.into(), root_path: root.into(), ..Default::default() };
            let own = settings("store", "", 1);
            assert_eq!(own.full_url(&storage).unwrap(), url);
            assert_eq!(own.location(&storage), settings(url, "", 1).location(&storage));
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
            let faults = backup.faults(&ObjectStorage::default(), Path::new("/data"));
            assert!(faults.len() == 1 && faults[0].0 == key && faults[0].1.contains(reason), "{backup:?}: {faults:?}");
            assert!(!faults[0].1.contains("hidden"));
        }
    }
}
