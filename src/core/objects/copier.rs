//! Copies files within and between object stores. A store copies them itself if it can. Otherwise they pass through
//! this process, one part at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use object_store::path::Path;
use object_store::{Error, MultipartUpload, ObjectStore, ObjectStoreExt, PutMode};

use super::manifest::ManifestError;
use super::{StorageClient, StoreTransport, clients};
use crate::config::{ObjectStoreConfig, StorageKind};
use crate::process::file_pool::BUNDLE_FILES;

const PART_BYTES: u64 = 8 << 20;
/// The limit of S3.
const PARTS_MAX: u64 = 10_000;
/// A store copies a file in one request, which must end within the timeout.
const SERVER_COPY_BYTES_MAX: u64 = 1 << 30;
/// The configured timeout is meant for small requests.
const TIMEOUT_MS_MIN: u32 = 60_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    /// Something is missing, damaged or forbidden.
    #[error("{0}")]
    Permanent(String),
    #[error("{0}")]
    Transient(String),
}

impl From<ManifestError> for CopyError {
    fn from(error: ManifestError) -> Self {
        match error {
            ManifestError::Store(reason) => CopyError::Transient(reason),
            other => CopyError::Permanent(other.to_string()),
        }
    }
}

impl From<std::io::Error> for CopyError {
    fn from(error: std::io::Error) -> Self {
        CopyError::Transient(error.to_string())
    }
}

impl StorageClient {
    /// Connects for large files, and to a root path that need not exist.
    pub async fn connect_for_copies(settings: &ObjectStoreConfig) -> Result<Self, CopyError> {
        let request_timeout_ms = settings.request_timeout_ms.max(TIMEOUT_MS_MIN);
        let settings = ObjectStoreConfig { request_timeout_ms, ..settings.clone() };
        if settings.kind == StorageKind::Local {
            return Self::local(&settings, &BUNDLE_FILES, "/", settings.root()).await.map_err(CopyError::Transient);
        }
        Self::connect(&settings).await.map_err(CopyError::Permanent)
    }

    pub async fn size(&self, file: &str) -> Result<u64, CopyError> {
        let result = async { self.inner.head(&self.path(file)?).await }.await;
        result.map(|meta| meta.size).map_err(|error| self.copy_error(&error))
    }

    /// Reads a file that must exist, and that anybody may have written.
    pub async fn read_at_most(&self, file: &str, bytes_max: u64) -> Result<Vec<u8>, CopyError> {
        let size = self.size(file).await?;
        if !(1..=bytes_max).contains(&size) {
            return Err(CopyError::Permanent(format!("{file} has {size} bytes, expected 1 to {bytes_max}")));
        }
        let result = async { self.inner.get_range(&self.path(file)?, 0..size).await }.await;
        result.map(Vec::from).map_err(|error| self.copy_error(&error))
    }

    fn copy_error(&self, error: &Error) -> CopyError {
        match error {
            Error::NotFound { .. }
            | Error::InvalidPath { .. }
            | Error::PermissionDenied { .. }
            | Error::Unauthenticated { .. } => CopyError::Permanent(self.format_error(error)),
            _ => CopyError::Transient(self.format_error(error)),
        }
    }
}

pub struct FileCopier {
    pub source: StorageClient,
    pub target: StorageClient,
    /// Its `copy` leads from the source's bucket to the target's.
    server: Option<Arc<dyn ObjectStore>>,
    /// For example, because the target's credentials may not read the source.
    server_has_failed: AtomicBool,
}

impl FileCopier {
    pub async fn connect(source: &ObjectStoreConfig, target: &ObjectStoreConfig) -> Result<Self, CopyError> {
        let source = StorageClient::connect_for_copies(source).await?;
        let target = StorageClient::connect_for_copies(target).await?;
        let server = server_client(&source, &target).await;
        Ok(FileCopier { server, source, target, server_has_failed: false.into() })
    }

    /// Returns the file's size. Files never change and appear atomically, so a target of that size is complete.
    pub async fn copy(&self, from: &str, to: &str) -> Result<u64, CopyError> {
        let (size, existing) = tokio::join!(self.source.size(from), self.target.size(to));
        let size = size?;
        if existing == Ok(size) {
            return Ok(size);
        }
        let from = self.source.path(from).map_err(|error| self.source.copy_error(&error))?;
        let to = self.target.path(to).map_err(|error| self.target.copy_error(&error))?;
        if let Some(server) = &self.server
            && size <= SERVER_COPY_BYTES_MAX
            && !self.server_has_failed.load(Ordering::Relaxed)
        {
            let Err(error) = server.copy(&from, &to).await else { return Ok(size) };
            tracing::info!(error = self.target.format_error(&error), "the object store does not copy a file itself");
            // If this fails too, the store may just be down for a moment.
            self.stream(&from, &to, size).await?;
            self.server_has_failed.store(true, Ordering::Relaxed);
            return Ok(size);
        }
        self.stream(&from, &to, size).await.map(|()| size)
    }

    async fn stream(&self, from: &Path, to: &Path, size: u64) -> Result<(), CopyError> {
        let write_error = |error| self.target.copy_error(&error);
        if size <= PART_BYTES {
            let content = self.read(from, 0, size).await?;
            return self.target.put(to, content.into(), PutMode::Overwrite).await.map_err(write_error);
        }
        let fallback = self.target.fallback.as_ref().filter(|fallback| fallback.needs_checksum.load(Ordering::Relaxed));
        let client = fallback.map_or(&self.target.inner, |fallback| &fallback.client);
        let mut upload = client.put_multipart(to).await.map_err(write_error)?;
        let result = self.upload(from, upload.as_mut(), size).await;
        if result.is_err() {
            _ = upload.abort().await;
        }
        result
    }

    async fn upload(&self, from: &Path, upload: &mut dyn MultipartUpload, size: u64) -> Result<(), CopyError> {
        let write_error = |error| self.target.copy_error(&error);
        let (mut start, part_bytes) = (0, PART_BYTES.max(size.div_ceil(PARTS_MAX)));
        while start < size {
            let end = size.min(start.saturating_add(part_bytes));
            upload.put_part(self.read(from, start, end).await?.into()).await.map_err(write_error)?;
            start = end;
        }
        upload.complete().await.map(drop).map_err(write_error)
    }

    async fn read(&self, from: &Path, start: u64, end: u64) -> Result<bytes::Bytes, CopyError> {
        // Stores refuse an empty range.
        if start == end {
            return Ok(bytes::Bytes::new());
        }
        self.source.inner.get_range(from, start..end).await.map_err(|error| self.source.copy_error(&error))
    }
}

/// A local store has none: its copy would be a hard link, which shares the age and any damage of its source.
async fn server_client(source: &StorageClient, target: &StorageClient) -> Option<Arc<dyn ObjectStore>> {
    let (from, to) = (source.settings.as_deref()?, target.settings.as_deref()?);
    if from.address != to.address || from.provider() != to.provider() {
        return None;
    }
    if !clients::uses_s3_api(to) {
        return (from.bucket == to.bucket && from.access_key_id == to.access_key_id).then(|| target.inner.clone());
    }
    // The endpoint's URL names the target's bucket, so the client uses this name only for the source of a copy.
    let builder = clients::s3_builder(to, StoreTransport::new(to).await.ok()?).ok()?.with_bucket_name(&from.bucket);
    Some(Arc::new(builder.build().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn files_of_any_size_are_copied() {
        let home = tempfile::tempdir().unwrap();
        let dir = |name| ObjectStoreConfig {
            kind: StorageKind::Local,
            root_path: home.path().join(name).display().to_string(),
            ..Default::default()
        };
        let copier = FileCopier::connect(&dir("from"), &dir("to")).await.unwrap();
        for size in [0, 5, PART_BYTES + 1] {
            let content = b"1234567".repeat(2 << 20)[..size as usize].to_vec();
            copier.source.write("a", content.clone()).await.unwrap();
            assert_eq!(copier.copy("a", "b/c").await, Ok(size));
            assert!(copier.target.read("b/c").await.unwrap() == Some(content));
        }
        assert!(matches!(copier.copy("missing", "b/c").await, Err(CopyError::Permanent(_))));
    }
}
