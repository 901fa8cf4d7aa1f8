//! The backup store at `backup.url`. A backup consists of the parts `NAME.000000.part` and so on, which together form a
//! Raft snapshot file, and the manifest `NAME.json`. The manifest is written last and deleted first.
//!
//! The parts are ordinary objects, because an interrupted multipart upload would leave invisible data in the bucket.
//! DataCoord writes backups. `roostctl` also reads and verifies them, without a cluster.

mod referenced_files;
mod removals;
mod verify;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use roost_config::{BackupLocation, Config};
use roost_platform::objects::StorageClient;
use roost_platform::process::file_pool::BACKUP_FILES;
use roost_state_machine::pb::store::Backup;
use roost_state_machine::state::cluster::backup::{parse_name, sort_newest_first, without_open_ids};
use tokio::io::AsyncWriteExt;

pub use removals::removals_file;
pub use verify::{SCRATCH_DIR, ScratchDir, StateFiles, read_restored, verify, with_restored};

/// The time in which a directory must write and sync one part.
const DIR_TIMEOUT: Duration = Duration::from_secs(60);

pub const NO_URL: &str = "backup.url is not set";

/// The extension of the heartbeat files that show which clusters are using a backup URL.
pub const OWNER_EXTENSION: &str = ".owner";

/// The field of an owner file that records when its cluster was last running.
#[derive(serde::Deserialize)]
struct OwnerHeartbeat {
    written_ms: u64,
}

/// The backups of all clusters at one URL. Errors are messages for operators and contain no credentials.
pub struct BackupStore {
    url: String,
    backend: Backend,
}

enum Backend {
    /// Accessed directly, because `object_store` does not fsync local files and lets other users read them.
    Dir(PathBuf),
    Bucket(StorageClient),
}

/// Why a backup could not be read or verified.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The backup, or a file that it needs, is missing or wrong.
    #[error("{0}")]
    Damaged(String),
    /// The store or this machine has failed, which says nothing about the backup.
    #[error("{0}")]
    Inconclusive(String),
}

impl From<String> for ReadError {
    fn from(reason: String) -> Self {
        ReadError::Inconclusive(reason)
    }
}

pub fn manifest_file(name: &str) -> String {
    format!("{name}.json")
}

pub fn part_file(name: &str, number: u32) -> String {
    format!("{name}.{number:06}.part")
}

/// Returns the name of the backup that a file belongs to.
pub fn backup_name(file: &str) -> Option<&str> {
    file.split_once('.').map(|(name, _)| name).filter(|name| parse_name(name).is_some())
}

impl BackupStore {
    pub async fn open(config: &Config) -> Result<Self, String> {
        let backend = match config.backup.location(&config.object_storage)?.ok_or(NO_URL)? {
            BackupLocation::Dir(dir) => Backend::Dir(dir),
            BackupLocation::Bucket(settings) => Backend::Bucket(StorageClient::connect(&settings).await?),
        };
        Ok(BackupStore { url: config.backup.full_url(&config.object_storage).unwrap_or_default(), backend })
    }

    /// Returns the complete backups, newest first, and an error message for each unreadable manifest.
    pub async fn backups(&self) -> Result<(Vec<Backup>, Vec<String>), String> {
        let mut backups = Vec::new();
        let mut unreadable = Vec::new();
        for file in self.files().await? {
            let Some(name) = backup_name(&file).filter(|name| file == manifest_file(name)) else { continue };
            match self.read(&file).await?.map(|manifest| self.decode(name, &manifest)) {
                Some(Ok(backup)) => backups.push(backup),
                Some(Err(reason)) => unreadable.push(reason),
                // The manifest was deleted after the listing.
                None => {}
            }
        }
        sort_newest_first(&mut backups);
        Ok((backups, unreadable))
    }

    /// Like [`newest`], but also fails if an older cluster was still running after the newest cluster's first backup.
    /// The newest cluster is then a clone, not a successor.
    pub async fn newest<'b>(&self, backups: &'b [Backup]) -> Result<&'b Backup, String> {
        let newest = newest(backups)?;
        let (same_series, mut others): (Vec<_>, Vec<_>) =
            backups.iter().partition(|item| series(item) == series(newest));
        let since_ms = same_series.iter().map(|item| item.begun_ms).min().unwrap_or(0);
        others.dedup_by(|item, other| series(item) == series(other));
        for other in others {
            if self.last_running_ms(other).await? > Some(since_ms) {
                return Err(ambiguity_error(newest, other));
            }
        }
        Ok(newest)
    }

    /// Returns when the cluster that wrote the backup last renewed its owner file.
    async fn last_running_ms(&self, backup: &Backup) -> Result<Option<u64>, String> {
        let content = self.read(&format!("{}{OWNER_EXTENSION}", series(backup))).await?.unwrap_or_default();
        Ok(serde_json::from_slice(&content).ok().map(|last: OwnerHeartbeat| last.written_ms))
    }

    /// Returns the manifest of a backup.
    pub async fn backup(&self, name: &str) -> Result<Backup, ReadError> {
        let missing = || ReadError::Damaged(format!("there is no backup {} at {}", name.escape_debug(), self.url));
        parse_name(name).ok_or_else(missing)?;
        let manifest = self.read(&manifest_file(name)).await?.ok_or_else(missing)?;
        self.decode(name, &manifest).map_err(ReadError::Damaged)
    }

    fn decode(&self, name: &str, manifest: &[u8]) -> Result<Backup, String> {
        let damaged = |reason: &dyn std::fmt::Display| self.format_error("use", &manifest_file(name), reason);
        let backup: Backup = serde_json::from_slice(manifest).map_err(|error| damaged(&error))?;
        if backup.name == name { Ok(backup) } else { Err(damaged(&"it describes another backup")) }
    }

    /// Concatenates a backup's parts into a new file, and checks its size and checksum against the manifest.
    pub async fn download(&self, backup: &Backup, file: &Path) -> Result<(), ReadError> {
        let io_error = |error: io::Error| format!("{}: {error}", file.display());
        let mut out = tokio::fs::File::create_new(file).await.map_err(io_error)?;
        let mut hasher = blake3::Hasher::new();
        let mut bytes = 0;
        for name in (0..backup.pieces).map(|number| part_file(&backup.name, number)) {
            let missing = || ReadError::Damaged(self.format_error("read", &name, &"it is missing"));
            let part = self.read(&name).await?.ok_or_else(missing)?;
            hasher.update(&part);
            bytes += part.len() as u64;
            out.write_all(&part).await.map_err(io_error)?;
        }
        out.flush().await.map_err(io_error)?;
        if bytes == backup.bytes && hasher.finalize().to_hex().as_str() == backup.blake3 {
            return Ok(());
        }
        let reason = format!("backup {} at {} is damaged: its pieces have another checksum", backup.name, self.url);
        Err(ReadError::Damaged(reason))
    }

    /// Writes the manifest, which completes the backup. It omits `open_ids`, the ids of segments still being written.
    pub async fn publish(&self, backup: &Backup) -> Result<(), String> {
        let manifest = serde_json::to_vec_pretty(&without_open_ids(backup.clone()));
        self.write(&manifest_file(&backup.name), manifest.map_err(|error| error.to_string())?).await
    }

    pub async fn files(&self) -> Result<Vec<String>, String> {
        let result = match &self.backend {
            Backend::Dir(dir) => run_on_path(dir, list).await,
            Backend::Bucket(store) => store.list_dir("").await.map_err(|error| store.format_error(&error)),
        };
        result.map_err(|reason| format!("cannot list {}: {reason}", self.url))
    }

    /// Returns `None` for a missing file.
    pub async fn read(&self, file: &str) -> Result<Option<Vec<u8>>, String> {
        let content = match &self.backend {
            Backend::Dir(dir) => run_on_path(&dir.join(file), |path| ignore_not_found(fs::read(path))).await,
            Backend::Bucket(store) => store.read(file).await,
        };
        content.map_err(|reason| self.format_error("read", file, &reason))
    }

    /// Returns when the file is durable.
    pub async fn write(&self, file: &str, content: Vec<u8>) -> Result<(), String> {
        let result = match &self.backend {
            Backend::Dir(dir) => run_on_path(&dir.join(file), move |path| write(path, &content)).await,
            Backend::Bucket(store) => store.write(file, content).await,
        };
        result.map_err(|reason| self.format_error("write", file, &reason))
    }

    /// A missing file counts as deleted.
    pub async fn delete(&self, file: &str) -> Result<(), String> {
        let result = match &self.backend {
            Backend::Dir(dir) => {
                run_on_path(&dir.join(file), |path| ignore_not_found(fs::remove_file(path)).map(drop)).await
            }
            Backend::Bucket(store) => {
                let path = store.path(file).map_err(|error| store.format_error(&error))?;
                store.delete(&[path]).await.pop().map_or(Ok(()), |(_, reason)| Err(reason))
            }
        };
        result.map_err(|reason| self.format_error("delete", file, &reason))
    }

    fn format_error(&self, verb: &str, file: &str, reason: &dyn std::fmt::Display) -> String {
        format!("cannot {verb} {}/{file}: {reason}", self.url.trim_end_matches('/'))
    }
}

pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let joined = tokio::task::spawn_blocking(work).await.map_err(io::Error::other);
    joined.and_then(|result| result).map_err(|error| error.to_string())
}

async fn run_on_path<T: Send + 'static>(
    path: &Path,
    task: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let path = path.to_owned();
    BACKUP_FILES.run(DIR_TIMEOUT, move || task(&path)).await.flatten().map_err(|error| error.to_string())
}

fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn list(dir: &Path) -> io::Result<Vec<String>> {
    let entries = ignore_not_found(fs::read_dir(dir))?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Only the owner may read the file, because a backup contains password hashes.
fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    if !dir.exists() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        File::open(dir.join(".."))?.sync_all()?;
    }
    let partial = path.with_extension("partial");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&partial, path)?;
    File::open(dir)?.sync_all()
}

/// Returns the first of `backups`, which are sorted newest first. Fails unless their clusters share a `family` (the
/// original cluster) and succeeded one another through restores, because the choice would otherwise be ambiguous.
pub fn newest(backups: &[Backup]) -> Result<&Backup, String> {
    let newest = backups.first().ok_or("there is no backup")?;
    let oldest_index = backups.iter().rposition(|backup| series(backup) == series(newest)).unwrap_or(0);
    // A restored cluster continues its backup's numbering. If the old cluster got further, the restore may be a drill.
    let number = |backup: &Backup| parse_name(&backup.name).map(|(_, number)| number);
    let oldest_number = backups.get(oldest_index).and_then(number);
    let conflicts = |(index, backup): &(usize, &Backup)| {
        let overlaps = *index < oldest_index || number(backup) >= oldest_number;
        backup.family != newest.family || (overlaps && series(backup) != series(newest))
    };
    match backups.iter().enumerate().find(conflicts) {
        None => Ok(newest),
        Some((_, other)) => Err(ambiguity_error(newest, other)),
    }
}

/// Returns the tag in a backup's name that identifies its cluster. A restored cluster gets a new tag.
fn series(backup: &Backup) -> &str {
    parse_name(&backup.name).map_or("", |(series, _)| series)
}

fn ambiguity_error(newest: &Backup, other: &Backup) -> String {
    format!("backups {} and {} are from different clusters: name the one you mean", newest.name, other.name)
}

#[cfg(test)]
mod tests {
    use roost_platform::objects::testing::with_every_store;

    use super::*;

    #[tokio::test]
    async fn a_backup_is_written_found_downloaded_and_deleted_in_every_store() {
        with_every_store(async |bucket| {
            let quirk = bucket.quirk;
            let mut config = Config { object_storage: bucket.settings.clone(), ..Config::default() };
            config.backup.url = Some("store".into());
            let store = BackupStore::open(&config).await.unwrap();
            let name = "20260101T000000Z-0000000a-000001";
            let blake3 = blake3::hash(&[0xff; 5]).to_hex().to_string();
            let backup = Backup { name: name.into(), bytes: 5, pieces: 5, blake3, ..Backup::default() };
            for part in 0..backup.pieces {
                assert_eq!(store.write(&part_file(name, part), vec![0xff]).await, Ok(()), "{quirk:?}");
            }
            store.publish(&backup).await.unwrap();
            assert!(bucket.files.lock().keys().all(|key| key.starts_with("files/roost_backups/")));
            assert_eq!(store.backups().await, Ok((vec![backup.clone()], Vec::new())), "{quirk:?}");
            let dir = tempfile::tempdir().unwrap();
            assert_eq!(store.download(&backup, &dir.path().join("file")).await, Ok(()), "{quirk:?}");
            for file in store.files().await.unwrap() {
                assert_eq!(store.delete(&file).await, Ok(()), "{quirk:?}");
            }
            assert!(bucket.files.lock().is_empty(), "{quirk:?}");
        })
        .await;
    }
}
