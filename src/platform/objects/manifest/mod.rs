//! The manifests of Storage V3 segments. A manifest lists a segment's files, and is never changed: each change is a new
//! version beside it. Only the version that the segment's record names counts, because others may be of failed tasks.
//!
//! - `content`: the Avro format; this file: where manifests lie, and how they are read, written and checked.

mod content;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod testing;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;

use futures::TryStreamExt;

pub use content::Manifest;
pub(super) use content::limit_avro_allocations;

use roost_state_machine::pb::store;
use roost_state_machine::state::data::segment::ManifestPath;

use super::StorageClient;
use super::files::SegmentPath;

/// The directory, beside a partition's segments, that holds their long TEXT values (large objects, LOBs).
pub const LOB_DIR: &str = "lobs";
/// How many manifests one job reads or writes at once.
pub const CONCURRENT_MANIFESTS: usize = 16;
const FILE_PREFIX: &str = "_metadata/manifest-";
const FILE_SUFFIX: &str = ".avro";
/// Some stores cannot refuse to overwrite a file. Nodes take the highest version plus one, so a random distance keeps
/// Roost's versions apart from theirs, and from those of a deposed leader.
const VERSION_GAP: Range<i64> = 16..4096;
const COMMIT_ATTEMPTS: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error("the manifest {0} is missing")]
    Missing(String),
    /// The pointer or the file is corrupt, or has a format that Roost does not know.
    #[error("the manifest {name} cannot be decoded: {reason}")]
    Damaged { name: String, reason: String },
    /// A request has failed, which says nothing about the manifest.
    #[error("{0}")]
    Store(String),
}

/// One version of a segment's manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestFile {
    /// The segment's directory, relative to the root path.
    dir: String,
    path: ManifestPath,
}

impl ManifestFile {
    /// Returns the version that the record names.
    pub fn of(segment: &store::Segment) -> Result<Self, ManifestError> {
        Self::parse(SegmentPath::of(segment), &segment.manifest_path)
    }

    /// Fails unless `manifest_path` points into the directory of this segment.
    pub fn parse(segment: SegmentPath, manifest_path: &str) -> Result<Self, ManifestError> {
        let dir = segment.insert_dir();
        let is_own = |path: &ManifestPath| {
            let root = path.base_path.strip_suffix(&dir);
            path.version >= 0 && root.is_some_and(|root| root.is_empty() || root.ends_with('/'))
        };
        match ManifestPath::parse(manifest_path).filter(is_own) {
            Some(path) => Ok(ManifestFile { dir, path }),
            None => {
                let reason = format!("it is not a version in {dir}");
                Err(ManifestError::Damaged { name: manifest_path.escape_debug().to_string(), reason })
            }
        }
    }

    pub fn path(&self) -> &ManifestPath {
        &self.path
    }

    /// Version 0 has no file, and lists nothing.
    pub fn is_written(&self) -> bool {
        self.path.version > 0
    }

    /// Returns the file's name, relative to the root path.
    pub fn name(&self) -> String {
        format!("{}/{FILE_PREFIX}{}{FILE_SUFFIX}", self.dir, self.path.version)
    }

    fn damaged(&self, reason: String) -> ManifestError {
        ManifestError::Damaged { name: self.name(), reason }
    }

    pub async fn read(&self, store: &StorageClient) -> Result<Manifest, ManifestError> {
        let bytes = store.read(&self.name()).await.map_err(ManifestError::Store)?;
        let bytes = bytes.ok_or_else(|| ManifestError::Missing(self.name()))?;
        Manifest::decode(&bytes).map_err(|reason| self.damaged(reason))
    }

    /// Returns the files that this version lists, relative to the root path.
    pub async fn listed_files(&self, store: &StorageClient) -> Result<Vec<String>, ManifestError> {
        if !self.is_written() {
            return Ok(Vec::new());
        }
        self.read(store).await?.files(&self.dir).map_err(|reason| self.damaged(reason))
    }

    /// Returns the listed files that the store lacks.
    pub async fn missing_files(&self, store: &StorageClient) -> Result<Vec<String>, ManifestError> {
        let listed = self.listed_files(store).await?;
        let listing: Result<Vec<_>, _> = store.list(&self.dir).try_collect().await;
        let listing = listing.map_err(|error| ManifestError::Store(store.format_error(&error)))?;
        let present: BTreeSet<&str> = listing.iter().filter_map(|file| store.relative_path(&file.location)).collect();
        let mut missing = Vec::new();
        // LOB files lie outside the segment's directory.
        for name in listed.into_iter().filter(|name| !present.contains(name.as_str())) {
            if !store.exists(&name).await.map_err(ManifestError::Store)? {
                missing.push(name);
            }
        }
        Ok(missing)
    }

    /// Writes a changed copy of this version, and returns the new version.
    pub async fn commit(
        &self,
        store: &StorageClient,
        change: impl FnOnce(&mut Manifest) -> Result<(), String>,
    ) -> Result<Self, ManifestError> {
        let mut manifest = self.read(store).await?;
        let bytes = change(&mut manifest).and_then(|()| manifest.encode()).map_err(|reason| self.damaged(reason))?;
        let mut new = self.clone();
        for _ in 0..COMMIT_ATTEMPTS {
            new.path.version = self.highest_version(store).await?.saturating_add(rand::random_range(VERSION_GAP));
            if store.create(&new.name(), bytes.clone()).await.map_err(ManifestError::Store)? {
                return Ok(new);
            }
        }
        Err(ManifestError::Store(format!("{} exists already", new.name())))
    }

    async fn highest_version(&self, store: &StorageClient) -> Result<i64, ManifestError> {
        let prefix = format!("{}/{FILE_PREFIX}", self.dir);
        let names = store.list_dir(&prefix).await.map_err(|error| ManifestError::Store(store.format_error(&error)))?;
        let version = |name: &String| name.strip_prefix(&prefix)?.strip_suffix(FILE_SUFFIX)?.parse::<i64>().ok();
        Ok(names.iter().filter_map(version).fold(self.path.version, i64::max))
    }
}
