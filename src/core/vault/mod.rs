//! The place that `backup.url` names. A backup is its pieces `NAME.000000.part` and so on, which together are a
//! snapshot file, and the manifest `NAME.json`. The manifest is written last and deleted first.
//!
//! Pieces are plain objects, because the parts of an interrupted multipart upload would stay in the bucket unseen.
//! DataCoord writes backups. `roostctl` also reads and verifies them, without a cluster.

mod named_files;
mod verify;

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use tokio::io::AsyncWriteExt;

use crate::config::{BackupLocation, Config};
use crate::objects::Store;
use crate::pb::store::Backup;
use crate::state::backup::{newest_first, parse_name, without_open_ids};

pub use verify::{SCRATCH, Scratch, restored, verify};

/// The error of a node that has no place for backups.
pub const NO_URL: &str = "backup.url is not set";

/// The end of the files by which the clusters at one URL show that they run.
pub const OWNER_EXTENSION: &str = ".owner";

/// The part of such a file that says when its cluster last ran.
#[derive(serde::Deserialize)]
struct LastSignOfLife {
    written_ms: u64,
}

/// The backups at one URL, of any cluster. Errors are texts for operators, without credentials.
pub struct Vault {
    url: String,
    place: Place,
}

enum Place {
    /// The library for object stores does not sync local files, and lets other users read them.
    Folder(PathBuf),
    Bucket(Store),
}

/// Returns the name of a backup's manifest.
pub fn manifest_file(name: &str) -> String {
    format!("{name}.json")
}

/// Returns the name of a backup's piece.
pub fn piece_file(name: &str, number: u32) -> String {
    format!("{name}.{number:06}.part")
}

/// Returns the name of the backup that a file belongs to.
pub fn backup_of(file: &str) -> Option<&str> {
    file.split_once('.').map(|(name, _)| name).filter(|name| parse_name(name).is_some())
}

impl Vault {
    pub async fn open(config: &Config) -> Result<Self, String> {
        let place = match config.backup.location(&config.object_storage)?.ok_or(NO_URL)? {
            BackupLocation::Folder(folder) => Place::Folder(folder),
            BackupLocation::Bucket(settings) => Place::Bucket(Store::connect(&settings).await?),
        };
        Ok(Vault { url: config.backup.full_url(&config.object_storage).unwrap_or_default(), place })
    }

    /// Returns the complete backups, the newest first, and the reasons why other manifests cannot be read.
    pub async fn backups(&self) -> Result<(Vec<Backup>, Vec<String>), String> {
        let (mut found, mut unreadable) = (Vec::new(), Vec::new());
        for file in self.files().await? {
            let Some(name) = backup_of(&file).filter(|name| file == manifest_file(name)) else { continue };
            match self.read(&file).await?.map(|manifest| self.decode(name, &manifest)) {
                Some(Ok(backup)) => found.push(backup),
                Some(Err(why)) => unreadable.push(why),
                // It was removed since the listing.
                None => {}
            }
        }
        newest_first(&mut found);
        Ok((found, unreadable))
    }

    /// Like [`newest`]. It also fails if an older cluster has run since the newest one began its backups, which is then
    /// a copy.
    pub async fn newest<'b>(&self, backups: &'b [Backup]) -> Result<&'b Backup, String> {
        let newest = newest(backups)?;
        let (own, mut others): (Vec<_>, Vec<_>) = backups.iter().partition(|one| series(one) == series(newest));
        let since_ms = own.iter().map(|one| one.begun_ms).min().unwrap_or(0);
        others.dedup_by(|one, other| series(one) == series(other));
        for other in others {
            let content = self.read(&format!("{}{OWNER_EXTENSION}", series(other))).await?.unwrap_or_default();
            if serde_json::from_slice(&content).is_ok_and(|last: LastSignOfLife| last.written_ms > since_ms) {
                return Err(rivals(newest, other));
            }
        }
        Ok(newest)
    }

    /// Returns the manifest of a backup.
    pub async fn backup(&self, name: &str) -> Result<Backup, String> {
        let missing = || format!("there is no backup {} at {}", name.escape_debug(), self.url);
        parse_name(name).ok_or_else(missing)?;
        self.decode(name, &self.read(&manifest_file(name)).await?.ok_or_else(missing)?)
    }

    fn decode(&self, name: &str, manifest: &[u8]) -> Result<Backup, String> {
        let damaged = |why: &dyn std::fmt::Display| self.failed("use", &manifest_file(name), why);
        let backup: Backup = serde_json::from_slice(manifest).map_err(|error| damaged(&error))?;
        if backup.name == name { Ok(backup) } else { Err(damaged(&"it describes another backup")) }
    }

    /// Joins the pieces of a backup in a new file, and compares them with the manifest.
    pub async fn download(&self, backup: &Backup, file: &Path) -> Result<(), String> {
        let local = |error: io::Error| format!("{}: {error}", file.display());
        let mut out = tokio::fs::File::create_new(file).await.map_err(local)?;
        let (mut hasher, mut bytes) = (blake3::Hasher::new(), 0);
        for name in (0..backup.pieces).map(|number| piece_file(&backup.name, number)) {
            let piece = self.read(&name).await?.ok_or_else(|| self.failed("read", &name, &"it is missing"))?;
            hasher.update(&piece);
            bytes += piece.len() as u64;
            out.write_all(&piece).await.map_err(local)?;
        }
        out.flush().await.map_err(local)?;
        match bytes == backup.bytes && hasher.finalize().to_hex().as_str() == backup.blake3 {
            true => Ok(()),
            false => {
                Err(format!("backup {} at {} is damaged: its pieces have another checksum", backup.name, self.url))
            }
        }
    }

    /// Writes the manifest, which makes the pieces a backup.
    pub async fn publish(&self, backup: &Backup) -> Result<(), String> {
        let manifest = serde_json::to_vec_pretty(&without_open_ids(backup.clone()));
        self.write(&manifest_file(&backup.name), manifest.map_err(|error| error.to_string())?).await
    }

    /// Returns the names of all files.
    pub async fn files(&self) -> Result<Vec<String>, String> {
        let listed = match &self.place {
            Place::Folder(folder) => in_folder(folder, list).await,
            Place::Bucket(store) => store.entries("").await.map_err(|error| store.explain(&error)),
        };
        listed.map_err(|why| format!("cannot list {}: {why}", self.url))
    }

    /// Returns `None` for a missing file.
    pub async fn read(&self, file: &str) -> Result<Option<Vec<u8>>, String> {
        let content = match &self.place {
            Place::Folder(folder) => in_folder(&folder.join(file), |path| unless_missing(fs::read(path))).await,
            Place::Bucket(store) => store.read(file).await,
        };
        content.map_err(|why| self.failed("read", file, &why))
    }

    /// Returns when the file is durable.
    pub async fn write(&self, file: &str, content: Vec<u8>) -> Result<(), String> {
        let written = match &self.place {
            Place::Folder(folder) => in_folder(&folder.join(file), move |path| write(path, &content)).await,
            Place::Bucket(store) => store.write(file, content).await,
        };
        written.map_err(|why| self.failed("write", file, &why))
    }

    /// A missing file counts as deleted.
    pub async fn delete(&self, file: &str) -> Result<(), String> {
        let deleted = match &self.place {
            Place::Folder(folder) => {
                in_folder(&folder.join(file), |path| unless_missing(fs::remove_file(path)).map(drop)).await
            }
            Place::Bucket(store) => {
                let path = store.path(file).map_err(|error| store.explain(&error))?;
                store.delete(&[path]).await.pop().map_or(Ok(()), |(_, why)| Err(why))
            }
        };
        deleted.map_err(|why| self.failed("delete", file, &why))
    }

    fn failed(&self, verb: &str, file: &str, why: &dyn std::fmt::Display) -> String {
        format!("cannot {verb} {}/{file}: {why}", self.url.trim_end_matches('/'))
    }
}

/// Runs work on a thread that may block.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await.map_err(io::Error::other);
    done.and_then(|result| result).map_err(|error| error.to_string())
}

async fn in_folder<T: Send + 'static>(
    path: &Path,
    task: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let path = path.to_owned();
    blocking(move || task(&path)).await
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn list(folder: &Path) -> io::Result<Vec<String>> {
    let entries = unless_missing(fs::read_dir(folder))?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Only the owner may read the file, because a backup contains password hashes.
fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    if !folder.exists() {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        File::open(folder.join(".."))?.sync_all()?;
    }
    let partial = path.with_extension("partial");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&partial, path)?;
    File::open(folder)?.sync_all()
}

/// Returns the newest of these backups, which are sorted. Fails if they are from clusters that did not follow each
/// other by a restore, because the newest one may then be another cluster's.
pub fn newest(backups: &[Backup]) -> Result<&Backup, String> {
    let newest = backups.first().ok_or("there is no backup")?;
    let first_own = backups.iter().rposition(|backup| series(backup) == series(newest)).unwrap_or(0);
    // A restored cluster goes on with the number of its backup. If the old one got further, the restore may be a trial.
    let number = |backup: &Backup| parse_name(&backup.name).map(|(_, number)| number);
    let lowest_own = backups.get(first_own).and_then(number);
    let is_rival = |(place, backup): &(usize, &Backup)| {
        let overlaps = *place < first_own || number(backup) >= lowest_own;
        backup.family != newest.family || (overlaps && series(backup) != series(newest))
    };
    match backups.iter().enumerate().find(is_rival) {
        None => Ok(newest),
        Some((_, rival)) => Err(rivals(newest, rival)),
    }
}

fn series(backup: &Backup) -> &str {
    parse_name(&backup.name).map_or("", |(series, _)| series)
}

fn rivals(newest: &Backup, other: &Backup) -> String {
    format!("backups {} and {} are from different clusters: name the one you mean", newest.name, other.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::testing::with_every_store;

    #[tokio::test]
    async fn a_backup_is_written_found_downloaded_and_deleted_in_every_store() {
        with_every_store(async |bucket| {
            let habit = bucket.habit;
            let mut config = Config { object_storage: bucket.settings.clone(), ..Config::default() };
            config.backup.url = Some("store".into());
            let vault = Vault::open(&config).await.unwrap();
            let (name, blake3) = ("20260101T000000Z-0000000a-000001", blake3::hash(&[0xff; 5]).to_hex().to_string());
            let backup = Backup { name: name.into(), bytes: 5, pieces: 5, blake3, ..Backup::default() };
            for piece in 0..backup.pieces {
                assert_eq!(vault.write(&piece_file(name, piece), vec![0xff]).await, Ok(()), "{habit:?}");
            }
            vault.publish(&backup).await.unwrap();
            assert!(bucket.files.lock().keys().all(|key| key.starts_with("files/roost_backups/")));
            assert_eq!(vault.backups().await, Ok((vec![backup.clone()], Vec::new())), "{habit:?}");
            let folder = tempfile::tempdir().unwrap();
            assert_eq!(vault.download(&backup, &folder.path().join("file")).await, Ok(()), "{habit:?}");
            for file in vault.files().await.unwrap() {
                assert_eq!(vault.delete(&file).await, Ok(()), "{habit:?}");
            }
            assert!(bucket.files.lock().is_empty(), "{habit:?}");
        })
        .await;
    }
}
