//! Saves the progress of an etcd copy in a state file, so that an interrupted copy can be resumed. The file is replaced
//! atomically after each page, so it is never partially written.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::super::exit::CtlError;
use crate::snapshot::file::sync_parent;
use crate::view::hex;

const FORMAT_VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyProgress {
    version: u32,
    /// The ids of both clusters: a copy can be resumed only between the same two.
    pub source_cluster: u64,
    pub target_cluster: u64,
    pub prefix: String,
    /// The revision of the source that is copied.
    pub revision: i64,
    /// The number of keys that the target had under the prefix when the copy began.
    pub target_keys_before: u64,
    /// Whether the target's existing keys have been deleted.
    pub cleared: bool,
    /// The last copied key, in hexadecimal. Everything up to it is in the target.
    last_key: Option<String>,
    pub keys: u64,
    pub bytes: u64,
    pub leased_keys: u64,
    pub leased_bytes: u64,
}

impl CopyProgress {
    pub fn new(source_cluster: u64, target_cluster: u64, prefix: &str, revision: i64, target_keys: u64) -> Self {
        CopyProgress {
            version: FORMAT_VERSION,
            source_cluster,
            target_cluster,
            prefix: prefix.to_owned(),
            revision,
            target_keys_before: target_keys,
            cleared: target_keys == 0,
            last_key: None,
            keys: 0,
            bytes: 0,
            leased_keys: 0,
            leased_bytes: 0,
        }
    }

    /// Returns the state of an interrupted copy in `path`, if there is one.
    pub fn load(path: &Path) -> Result<Option<Self>, CtlError> {
        let text = match fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(CtlError::io(path.display(), &error)),
        };
        let unreadable =
            |reason: String| CtlError::Failed(format!("{}: not the state of a copy: {reason}", path.display()));
        let progress: CopyProgress = serde_json::from_slice(&text).map_err(|error| unreadable(error.to_string()))?;
        if progress.version != FORMAT_VERSION {
            return Err(unreadable(format!("its version is {}", progress.version)));
        }
        match progress.last_key.as_deref().map(from_hex) {
            Some(None) => Err(unreadable("its last key is not hexadecimal".to_owned())),
            _ => Ok(Some(progress)),
        }
    }

    pub fn save(&self, path: &Path) -> Result<(), CtlError> {
        let partial = PathBuf::from(format!("{}.partial", path.display()));
        let write = || {
            let mut file = File::create(&partial)?;
            file.write_all(&serde_json::to_vec(self).map_err(io::Error::other)?)?;
            file.sync_all()?;
            fs::rename(&partial, path)?;
            sync_parent(path)
        };
        write().map_err(|error| CtlError::io(path.display(), &error))
    }

    /// Removes the state file once the copy is complete.
    pub fn remove(path: &Path) -> Result<(), CtlError> {
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(CtlError::io(path.display(), &error)),
            _ => Ok(()),
        }
    }

    pub fn last_key(&self) -> Option<Vec<u8>> {
        self.last_key.as_deref().and_then(from_hex)
    }

    pub fn set_last_key(&mut self, key: &[u8]) {
        self.last_key = Some(hex(key));
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> = text.chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect();
    let digits = digits?;
    (digits.len() % 2 == 0).then(|| digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_read_as_it_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        assert_eq!(CopyProgress::load(&path).unwrap(), None);
        let mut progress = CopyProgress::new(u64::MAX, 2, "by-dev/", 77, 0);
        progress.save(&path).unwrap();
        progress.set_last_key(b"by-dev/\x00\xff");
        progress.keys = 3;
        progress.save(&path).unwrap();
        let loaded = CopyProgress::load(&path).unwrap().unwrap();
        assert_eq!(loaded, progress);
        assert_eq!(loaded.last_key().unwrap(), b"by-dev/\x00\xff");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no partial file is left");
        CopyProgress::remove(&path).unwrap();
        CopyProgress::remove(&path).unwrap();
    }

    #[test]
    fn other_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let good = serde_json::to_string(&CopyProgress::new(1, 2, "", 3, 0)).unwrap();
        let bad_key = good.replace("\"last_key\":null", "\"last_key\":\"abc\"");
        for text in ["", "{}", "[1]", &good.replace("\"version\":1", "\"version\":2"), &bad_key] {
            fs::write(&path, text).unwrap();
            assert_eq!(CopyProgress::load(&path).unwrap_err().exit_code(), 1, "{text}");
        }
    }
}
