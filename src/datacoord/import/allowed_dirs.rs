//! Restricts the directories from which a backup may be imported. The leader lists the backup itself, so with a local
//! store the client's paths refer to the leader's file system.

use std::path::{Component, Path, PathBuf};

use roost_config::{ObjectStoreConfig, StorageKind};
use roost_platform::process::file_pool::{FILE_TIMEOUT, STORE_FILES};
use roost_state_machine::error::Rejection;
use roost_state_machine::state::catalog::name::truncate;

const SETTING: &str = "object_storage.import_folders";

/// Checks the paths of one request.
pub(super) struct AllowedDirs {
    /// Canonical paths. `None` for an object store, whose keys cannot escape the bucket.
    allowed: Option<Vec<PathBuf>>,
}

impl AllowedDirs {
    pub(super) async fn new(storage: &ObjectStoreConfig) -> Self {
        if storage.kind != StorageKind::Local {
            return AllowedDirs { allowed: None };
        }
        let mut allowed = Vec::new();
        for dir in storage.import_folders.iter().chain([&PathBuf::from(&storage.root_path)]) {
            allowed.extend(canonicalize(dir.clone()).await.ok());
        }
        AllowedDirs { allowed: Some(allowed) }
    }

    /// Rejects a path outside the allowed directories, without revealing whether it exists.
    pub(super) async fn check(&self, path: &str) -> Result<(), Rejection> {
        let Some(allowed) = &self.allowed else { return Ok(()) };
        if resolve(path).await.is_some_and(|real| allowed.iter().any(|dir| real.starts_with(dir))) {
            return Ok(());
        }
        let path = truncate(path).escape_debug().to_string();
        let detail = format!("the backup in {path} is outside object_storage.root_path and {SETTING}");
        Err(Rejection::ImportInvalid { detail })
    }
}

/// Whether clients may use this path.
pub(crate) async fn is_allowed_path(storage: &ObjectStoreConfig, path: &str) -> bool {
    AllowedDirs::new(storage).await.check(path).await.is_ok()
}

pub(super) async fn canonicalize(path: PathBuf) -> std::io::Result<PathBuf> {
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
    let mut prefix = PathBuf::new();
    let mut real = None;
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
