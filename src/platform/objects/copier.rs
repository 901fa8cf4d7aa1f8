//! Copies files within and between object stores. A store copies them itself if it can. Otherwise they pass through
//! this process, one part at a time. A copy counts only once its target shows the size of the source.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, MultipartUpload, ObjectStore, ObjectStoreExt, PutMode};
use roost_config::{ObjectStoreConfig, StorageKind};
use tokio::time::Instant;

use super::manifest::ManifestError;
use super::transport::COPY_PENDING;
use super::{StorageClient, StoreTransport, clients};
use crate::process::backoff::Backoff;
use crate::process::file_pool::BUNDLE_FILES;

const PART_BYTES: u64 = 8 << 20;
/// The limit of S3.
const PARTS_MAX: u64 = 10_000;
/// A store copies a file in one request, which must end within the timeout.
const SERVER_COPY_BYTES_MAX: u64 = 1 << 30;
/// The configured timeout is meant for small requests.
const TIMEOUT_MS_MIN: u32 = 60_000;
/// How long one attempt waits for a copy that the store has accepted. The next attempt finds the same copy.
const PENDING_WAIT_MAX: Duration = Duration::from_secs(120);
const PENDING_POLL_MIN: Duration = Duration::from_millis(20);
const PENDING_POLL_MAX: Duration = Duration::from_secs(2);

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

    /// Like [`Self::size`], but waits while the store is still copying the file.
    async fn final_size(&self, file: &str) -> Result<u64, CopyError> {
        let deadline = Instant::now() + PENDING_WAIT_MAX;
        let mut backoff = Backoff::new(PENDING_POLL_MIN, PENDING_POLL_MAX);
        loop {
            match self.size(file).await {
                Err(error) if error.to_string().contains(&format!("status code: {COPY_PENDING}")) => {}
                result => return result,
            }
            if Instant::now() >= deadline {
                return Err(CopyError::Transient(format!("the store is still copying {file}")));
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Writes a file, and returns its size once the store shows it.
    pub async fn write_whole(&self, file: &str, content: &[u8]) -> Result<u64, CopyError> {
        self.write(file, content.to_vec()).await.map_err(CopyError::Transient)?;
        self.check_written(file, content.len() as u64).await
    }

    async fn check_written(&self, file: &str, size: u64) -> Result<u64, CopyError> {
        match self.final_size(file).await? {
            written if written == size => Ok(size),
            written => Err(CopyError::Transient(format!("{file} has {written} bytes after {size} were written"))),
        }
    }

    pub(super) async fn read_range(&self, file: &str, range: Range<u64>) -> Result<Bytes, CopyError> {
        // Stores refuse an empty range.
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let result = async { self.inner.get_range(&self.path(file)?, range).await }.await;
        result.map_err(|error| self.copy_error(&error))
    }

    /// Reads a file that must exist, and that anybody may have written.
    pub async fn read_at_most(&self, file: &str, bytes_max: u64) -> Result<Vec<u8>, CopyError> {
        let size = self.size(file).await?;
        if !(1..=bytes_max).contains(&size) {
            return Err(CopyError::Permanent(format!("{file} has {size} bytes, expected 1 to {bytes_max}")));
        }
        self.read_range(file, 0..size).await.map(Vec::from)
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

    /// Returns the file's size. Files never change, so a target of that size is complete.
    pub async fn copy(&self, from: &str, to: &str) -> Result<u64, CopyError> {
        let size = self.source.final_size(from).await?;
        if self.has_target(to, size).await? {
            return Ok(size);
        }
        let target = self.target.path(to).map_err(|error| self.target.copy_error(&error))?;
        let has_server = size <= SERVER_COPY_BYTES_MAX && !self.server_has_failed.load(Ordering::Relaxed);
        let server = self.server.as_ref().filter(|_| has_server);
        if let Some(server) = server {
            let source = self.source.path(from).map_err(|error| self.source.copy_error(&error))?;
            let error = match server.copy(&source, &target).await {
                Ok(()) if self.has_target(to, size).await? => return Ok(size),
                Ok(()) => "it has accepted the copy, and not completed it".to_owned(),
                Err(error) => self.target.format_error(&error),
            };
            tracing::info!(error, "the object store does not copy a file itself");
        }
        // If this fails too, the store may just be down for a moment.
        self.stream(from, &target, size).await?;
        self.server_has_failed.fetch_or(server.is_some(), Ordering::Relaxed);
        self.target.check_written(to, size).await
    }

    /// Fails unless somebody else has completed this copy.
    pub async fn verify(&self, from: &str, to: &str) -> Result<(), CopyError> {
        if self.has_target(to, self.source.size(from).await?).await? {
            return Ok(());
        }
        Err(CopyError::Permanent(format!("{to} is missing, or has another size than {from}")))
    }

    async fn has_target(&self, to: &str, size: u64) -> Result<bool, CopyError> {
        match self.target.final_size(to).await {
            Err(CopyError::Permanent(_)) => Ok(false),
            result => Ok(result? == size),
        }
    }

    async fn stream(&self, from: &str, to: &Path, size: u64) -> Result<(), CopyError> {
        let write_error = |error| self.target.copy_error(&error);
        if size <= PART_BYTES {
            let content = self.source.read_range(from, 0..size).await?;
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

    async fn upload(&self, from: &str, upload: &mut dyn MultipartUpload, size: u64) -> Result<(), CopyError> {
        let write_error = |error| self.target.copy_error(&error);
        let mut start = 0;
        let part_bytes = PART_BYTES.max(size.div_ceil(PARTS_MAX));
        while start < size {
            let end = size.min(start.saturating_add(part_bytes));
            upload.put_part(self.source.read_range(from, start..end).await?.into()).await.map_err(write_error)?;
            start = end;
        }
        upload.complete().await.map(drop).map_err(write_error)
    }
}

/// A local store has none.
async fn server_client(source: &StorageClient, target: &StorageClient) -> Option<Arc<dyn ObjectStore>> {
    let from = source.settings.as_deref()?;
    let to = target.settings.as_deref()?;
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
    use roost_config::Secret;

    use super::*;
    use crate::objects::testing::{MockBucket, StoreQuirk};

    async fn copier_of(bucket: &MockBucket, cloud_provider: &str) -> FileCopier {
        let secret_access_key = Secret::new("a2V5");
        let settings =
            ObjectStoreConfig { cloud_provider: cloud_provider.into(), secret_access_key, ..bucket.settings.clone() };
        FileCopier::connect(&settings, &settings).await.unwrap()
    }

    #[tokio::test]
    async fn a_copy_that_the_store_has_only_accepted_does_not_count() {
        for (quirk, provider) in [
            (StoreQuirk::CopiesLate, "azure"),
            (StoreQuirk::AbandonsCopies, "azure"),
            (StoreQuirk::AbandonsCopies, "aws"),
        ] {
            let bucket = MockBucket::start(quirk).await;
            let copier = copier_of(&bucket, provider).await;
            copier.source.write("a", b"rows".to_vec()).await.unwrap();
            assert!(matches!(copier.verify("a", "b").await, Err(CopyError::Permanent(_))));
            assert_eq!(copier.copy("a", "b").await, Ok(4), "{quirk:?} of {provider}");
            assert_eq!(Vec::from_iter(bucket.files.lock().values()), [b"rows"; 2], "{quirk:?} of {provider}");
            assert_eq!(copier.server_has_failed.load(Ordering::Relaxed), quirk == StoreQuirk::AbandonsCopies);
            assert_eq!(copier.verify("a", "b").await, Ok(()));
        }
    }

    #[tokio::test]
    async fn a_write_that_loses_its_end_does_not_count() {
        let bucket = MockBucket::start(StoreQuirk::TruncatesWrites).await;
        bucket.files.lock().insert("files/a".into(), b"rows".to_vec());
        let copier = FileCopier { server: None, ..copier_of(&bucket, "aws").await };
        assert_eq!(copier.copy("a", "b").await, Err(CopyError::Transient("b has 2 bytes after 4 were written".into())));
    }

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
