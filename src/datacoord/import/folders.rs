//! The folders from which a backup may be imported. The leader lists them itself, and with a local store their names
//! are paths of its own machine.

use std::path::{Component, Path, PathBuf};

use parking_lot::Mutex;
use roost_core::config::{ObjectStorage, StorageKind};
use roost_core::error::Rejection;
use roost_core::state::name::shown;

const SETTING: &str = "object_storage.import_folders";

/// The last path outside the folders that this node has accepted, for `roostctl health`.
#[derive(Default)]
pub(crate) struct Tolerated(Mutex<Option<String>>);

impl Tolerated {
    pub(crate) fn problem(&self) -> Option<String> {
        let path = self.0.lock().clone()?;
        Some(format!("a backup was imported from {path}; set {SETTING}, or imports can list any folder of the leader"))
    }
}

/// Checks the paths of one request.
pub(super) struct Folders<'t> {
    /// Without symbolic links. `None` for an object store, whose names cannot leave the bucket.
    allowed: Option<Vec<PathBuf>>,
    /// Set while other folders only cause a warning.
    tolerated: Option<&'t Tolerated>,
}

impl<'t> Folders<'t> {
    /// An upgraded cluster tolerates all folders until its operator names some.
    pub(super) async fn of(storage: &ObjectStorage, is_upgraded: bool, tolerated: &'t Tolerated) -> Self {
        if storage.kind != StorageKind::Local {
            return Folders { allowed: None, tolerated: None };
        }
        let mut allowed = Vec::new();
        for folder in storage.import_folders.iter().chain([&PathBuf::from(&storage.root_path)]) {
            allowed.extend(tokio::fs::canonicalize(folder).await.ok());
        }
        let tolerates = is_upgraded && storage.import_folders.is_empty();
        Folders { allowed: Some(allowed), tolerated: tolerates.then_some(tolerated) }
    }

    /// Refuses a path outside the folders. The answer does not tell whether it exists.
    pub(super) async fn check(&self, path: &str) -> Result<(), Rejection> {
        let Some(allowed) = &self.allowed else { return Ok(()) };
        if resolved(path).await.is_some_and(|real| allowed.iter().any(|folder| real.starts_with(folder))) {
            return Ok(());
        }
        let path = shown(path).escape_debug().to_string();
        let Some(tolerated) = self.tolerated else {
            let detail = format!("the backup in {path} is outside object_storage.root_path and {SETTING}");
            return Err(Rejection::ImportInvalid { detail });
        };
        if tolerated.0.lock().replace(path.clone()).is_none() {
            tracing::warn!(path, "imports of backups can list any folder of this machine; set {SETTING}");
        }
        Ok(())
    }
}

/// Whether clients may name this path, without the tolerance for upgraded clusters.
pub(crate) async fn is_in_folders(storage: &ObjectStorage, path: &str) -> bool {
    Folders::of(storage, false, &Tolerated::default()).await.check(path).await.is_ok()
}

/// Returns the longest part of a path that exists, without symbolic links. `None` if the path contains `..`.
async fn resolved(path: &str) -> Option<PathBuf> {
    // The store reads all names from the top of the file system.
    let path = Path::new("/").join(path);
    if path.components().any(|part| part == Component::ParentDir) {
        return None;
    }
    // From the top, so that the cost does not grow with a long path that does not exist.
    let (mut named, mut real) = (PathBuf::new(), None);
    for part in path.components() {
        named.push(part);
        match tokio::fs::canonicalize(&named).await {
            Ok(found) => real = Some(found),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => break,
            Err(_) => return None,
        }
    }
    real
}
