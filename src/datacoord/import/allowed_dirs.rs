//! Restricts the directories from which a backup may be imported. The leader lists the backup itself, so with a local
//! store the client's paths refer to the leader's file system.

use std::path::{Component, Path, PathBuf};

use parking_lot::Mutex;
use roost_core::config::{ObjectStoreConfig, StorageKind};
use roost_core::error::Rejection;
use roost_core::process::file_pool::{FILE_TIMEOUT, STORE_FILES};
use roost_core::state::name::truncate;

const SETTING: &str = "object_storage.import_folders";

/// The last path outside the allowed directories that this node has accepted, for `roostctl health`.
#[derive(Default)]
pub(crate) struct ToleratedPath(Mutex<Option<String>>);

impl ToleratedPath {
    pub(crate) fn problem(&self) -> Option<String> {
        let path = self.0.lock().clone()?;
        Some(format!("a backup was imported from {path}; set {SETTING}, or imports can list any folder of the leader"))
    }
}

/// Checks the paths of one request.
pub(super) struct AllowedDirs<'t> {
    /// Canonical paths. `None` for an object store, whose keys cannot escape the bucket.
    allowed: Option<Vec<PathBuf>>,
    /// Set if other directories only cause a warning.
    tolerated: Option<&'t ToleratedPath>,
}

impl<'t> AllowedDirs<'t> {
    /// A legacy cluster (created by Roost 0.2 or older) accepts any directory until the allowed ones are configured.
    pub(super) async fn new(storage: &ObjectStoreConfig, is_legacy: bool, tolerated: &'t ToleratedPath) -> Self {
        if storage.kind != StorageKind::Local {
            return AllowedDirs { allowed: None, tolerated: None };
        }
        let mut allowed = Vec::new();
        for dir in storage.import_folders.iter().chain([&PathBuf::from(&storage.root_path)]) {
            allowed.extend(canonicalize(dir.clone()).await.ok());
        }
        let warn_only = is_legacy && storage.import_folders.is_empty();
        AllowedDirs { allowed: Some(allowed), tolerated: warn_only.then_some(tolerated) }
    }

    /// Rejects a path outside the allowed directories, without revealing whether it exists.
    pub(super) async fn check(&self, path: &str) -> Result<(), Rejection> {
        let Some(allowed) = &self.allowed else { return Ok(()) };
        if resolve(path).await.is_some_and(|real| allowed.iter().any(|dir| real.starts_with(dir))) {
            return Ok(());
        }
        let path = truncate(path).escape_debug().to_string();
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

/// Whether clients may use this path. Legacy clusters get no exemption here.
pub(crate) async fn is_allowed_path(storage: &ObjectStoreConfig, path: &str) -> bool {
    AllowedDirs::new(storage, false, &ToleratedPath::default()).await.check(path).await.is_ok()
}

async fn canonicalize(path: PathBuf) -> std::io::Result<PathBuf> {
    STORE_FILES.run(FILE_TIMEOUT, move || path.canonicalize()).await?
}

/// Canonicalizes the longest existing prefix of a path. Returns `None` if the path contains `..`.
async fn resolve(path: &str) -> Option<PathBuf> {
    // The local store resolves all names from the file system root.
    let path = Path::new("/").join(path);
    if path.components().any(|part| part == Component::ParentDir) {
        return None;
    }
    // Walk down from the root, so that a long nonexistent path costs nothing extra.
    let (mut prefix, mut real) = (PathBuf::new(), None);
    for part in path.components() {
        prefix.push(part);
        match canonicalize(prefix.clone()).await {
            Ok(canonical) => real = Some(canonical),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => break,
            Err(_) => return None,
        }
    }
    real
}
