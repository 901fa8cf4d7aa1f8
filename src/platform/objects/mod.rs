//! The client for the object store that Milvus nodes use. Roost lists and deletes files, and writes a few small ones.
//!
//! - `files`: the paths of a segment's files; `sample`: a quick existence check on some of them
//! - `checklist`: finds expected files that are missing from a listing; `manifest`: the manifests of Storage V3
//! - `bundle`: the files that describe a collection snapshot; `copier`: copies files within and between stores
//! - `clients`: a client for each cloud provider; `region`: bucket region discovery
//! - `keys`, `google`: credential providers; `local`: a directory as a store
//! - `listing`: pagination and retries; `transport`: HTTP and TLS; `xml`: parsing that `object_store` lacks

pub mod bundle;
mod checklist;
mod clients;
pub mod copier;
pub mod files;
mod google;
mod keys;
mod listing;
mod local;
pub mod manifest;
mod region;
pub mod sample;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod testing;
mod transport;
mod xml;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use listing::{ListingKind, StoreLister};
use local::LocalStore;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use roost_config::{CloudProvider, ObjectStoreConfig, Secret, StorageKind};
use transport::StoreTransport;

use crate::process::file_pool::{CONFIG_FILES, FILE_TIMEOUT, FilePool, STORE_FILES};

pub use checklist::FileChecklist;
pub use listing::InvalidKeys;

/// Concurrent deletions, for stores that delete one file with each request.
const CONCURRENT_DELETES: usize = 16;

/// An object store client. File names are relative to its root path.
pub struct StorageClient {
    inner: Arc<dyn ObjectStore>,
    root: Path,
    /// `None` if the store has no paginated listing.
    lister: Option<Arc<StoreLister>>,
    /// Whether every listing retries failed pages, as [`Self::scan`] does.
    retry_listings: bool,
    /// Only for S3, where one request can delete many files.
    fallback: Option<FallbackClient>,
    /// The settings of a remote store, kept to redact their secrets from errors.
    settings: Option<Box<ObjectStoreConfig>>,
    /// The same as `inner`, if that is a directory.
    local: Option<LocalStore>,
}

/// A second client, for S3 stores that require checksums or reject bulk deletes.
struct FallbackClient {
    client: Arc<dyn ObjectStore>,
    /// Set once the store has rejected a write without a checksum.
    needs_checksum: AtomicBool,
}

impl StorageClient {
    pub fn new(inner: Box<dyn ObjectStore>, root: &str) -> Result<Self, String> {
        Self::from_arc(inner.into(), root)
    }

    fn from_arc(inner: Arc<dyn ObjectStore>, root: &str) -> Result<Self, String> {
        let root = Path::parse(root).map_err(|error| format!("object_storage.root_path: {error}"))?;
        Ok(StorageClient {
            inner,
            root,
            lister: None,
            retry_listings: false,
            fallback: None,
            settings: None,
            local: None,
        })
    }

    /// `dir` must exist, and `root` below it need not.
    async fn local(
        settings: &ObjectStoreConfig,
        pool: &'static FilePool,
        dir: &str,
        root: &str,
    ) -> Result<Self, String> {
        let store = LocalStore::open(dir, pool, settings.request_timeout()).await?;
        Ok(StorageClient { local: Some(store.clone()), ..Self::new(Box::new(store), root)? })
    }

    /// Connects to the configured store, and discovers the region if none is set. The error contains no secrets.
    pub async fn connect(settings: &ObjectStoreConfig) -> Result<Self, String> {
        if settings.kind == StorageKind::Local {
            return Self::local(settings, &STORE_FILES, settings.root(), "").await;
        }
        let transport = StoreTransport::new(settings).await?;
        let mut settings = settings.clone();
        if has_full_s3_api(&settings) && settings.region.is_empty() {
            settings.region = region::discover(&settings, &transport).await.unwrap_or_default();
        }
        // The builders look for files with credentials.
        let client = CONFIG_FILES.run(FILE_TIMEOUT, move || Self::remote(&settings, transport)).await;
        client.map_err(|error| format!("cannot read the credentials: {error}"))?
    }

    /// Creates the clients without sending any request, so it does not discover the bucket's region.
    fn remote(settings: &ObjectStoreConfig, transport: StoreTransport) -> Result<Self, String> {
        let client = clients::build_client(settings, transport.clone())?;
        let fallback = has_full_s3_api(settings).then(|| clients::build_fallback(settings, transport)).transpose()?;
        Ok(StorageClient {
            lister: Some(StoreLister::new(client.pages, settings)),
            fallback: fallback.map(|client| FallbackClient { client, needs_checksum: false.into() }),
            settings: Some(Box::new(settings.clone())),
            ..Self::from_arc(client.objects, settings.root())?
        })
    }

    /// Makes every listing retry failed pages, as a scan does. Intended for background work.
    pub fn with_list_retries(self) -> Self {
        StorageClient { retry_listings: true, ..self }
    }

    /// Describes a failed request for operators, without credentials.
    pub fn format_error(&self, error: &Error) -> String {
        let mut text = error.to_string();
        // The text of a network error omits its cause, such as a refused connection.
        let causes = std::iter::successors(std::error::Error::source(error), |&cause| cause.source());
        match causes.last() {
            Some(cause) if cause.is::<transport::HandshakeFailure>() => text = cause.to_string(),
            Some(cause) if !text.contains(&cause.to_string()) => text = format!("{cause}: {text}"),
            _ => {}
        }
        let secrets = self.settings.as_deref().map(clients::secrets).unwrap_or_default();
        let credentials = secrets.iter().map(Secret::expose).filter(|secret| !secret.is_empty());
        credentials.fold(text, |text, secret| text.replace(secret, "***"))
    }

    /// Connects without the root path, because users specify import files by their full paths.
    pub async fn connect_without_root(settings: &ObjectStoreConfig) -> Result<Self, String> {
        if settings.kind == StorageKind::Local {
            return Self::local(settings, &STORE_FILES, "/", "").await;
        }
        Ok(StorageClient { root: Path::default(), ..Self::connect(settings).await? })
    }

    /// Prepends the root path to a file name.
    pub fn path(&self, file: &str) -> Result<Path, Error> {
        match self.root.as_ref() {
            "" => Ok(Path::parse(file)?),
            root => Ok(Path::parse(format!("{root}/{file}"))?),
        }
    }

    /// Strips the root path.
    pub fn relative_path<'p>(&self, path: &'p Path) -> Option<&'p str> {
        match self.root.as_ref() {
            "" => Some(path.as_ref()),
            root => path.as_ref().strip_prefix(root)?.strip_prefix('/'),
        }
    }

    /// Returns the content of a file, or `None` if it does not exist.
    pub async fn read(&self, file: &str) -> Result<Option<Vec<u8>>, String> {
        match async { self.inner.get(&self.path(file)?).await?.bytes().await }.await {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.format_error(&error)),
        }
    }

    pub async fn exists(&self, file: &str) -> Result<bool, String> {
        match async { self.inner.head(&self.path(file)?).await }.await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. } | Error::InvalidPath { .. }) => Ok(false),
            Err(error) => Err(self.format_error(&error)),
        }
    }

    /// Whether the store denies access to this file. Uses a GET, because listing errors have no distinct type for this.
    pub async fn is_access_denied(&self, file: &str) -> bool {
        let result = async { self.inner.get(&self.path(file)?).await }.await;
        matches!(result, Err(Error::PermissionDenied { .. } | Error::Unauthenticated { .. }))
    }

    pub async fn write(&self, file: &str, content: Vec<u8>) -> Result<(), String> {
        let result = async { self.put(&self.path(file)?, content.into(), PutMode::Overwrite).await }.await;
        result.map_err(|error| self.format_error(&error))
    }

    /// Writes a file unless it exists, and returns whether it did. A store without conditional writes overwrites it.
    pub async fn create(&self, file: &str, content: Vec<u8>) -> Result<bool, String> {
        match async { self.put(&self.path(file)?, content.clone().into(), PutMode::Create).await }.await {
            Ok(()) => Ok(true),
            Err(Error::AlreadyExists { .. }) => Ok(false),
            Err(error) if is_unsupported(&error.to_string()) => self.write(file, content).await.map(|()| true),
            Err(error) => Err(self.format_error(&error)),
        }
    }

    async fn put(&self, path: &Path, content: PutPayload, mode: PutMode) -> Result<(), Error> {
        let Some(fallback) = &self.fallback else {
            return self.inner.put_opts(path, content, mode.into()).await.map(drop);
        };
        if !fallback.needs_checksum.load(Ordering::Relaxed) {
            match self.inner.put_opts(path, content.clone(), mode.clone().into()).await {
                Err(error) if is_checksum_required(&error) => fallback.needs_checksum.store(true, Ordering::Relaxed),
                result => return result.map(drop),
            }
        }
        fallback.client.put_opts(path, content, mode.into()).await.map(drop)
    }

    /// Recursively lists the files under a prefix. Keys that are not valid paths, such as `a//b`, are skipped.
    pub fn list(&self, prefix: &str) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        self.list_with(prefix, self.default_listing_kind())
    }

    fn default_listing_kind(&self) -> ListingKind {
        if self.retry_listings { ListingKind::Retrying } else { ListingKind::FailFast }
    }

    /// Like `list`, but retries for minutes if the store is slow, throttling or down, and counts the skipped keys.
    pub fn scan(&self, prefix: &str) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        self.list_with(prefix, ListingKind::Scan)
    }

    /// Returns the keys that scans have skipped since the last call.
    pub fn take_invalid_keys(&self) -> InvalidKeys {
        self.lister.as_ref().map(|lister| lister.take_invalid_keys()).unwrap_or_default()
    }

    fn list_with(&self, prefix: &str, kind: ListingKind) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        match (self.path(prefix), self.lister.clone()) {
            (Ok(prefix), Some(lister)) => lister.list(&prefix, kind),
            (Ok(prefix), None) => self.inner.list(Some(&prefix)),
            (Err(error), _) => stream::once(async { Err(error) }).boxed(),
        }
    }

    /// Lists the names in one directory that start with `prefix`, sorted. Subdirectory names end with a slash.
    pub async fn list_dir(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let dir = prefix.trim_end_matches(|c: char| c != '/');
        let path = self.path(dir)?;
        let mut pages = match self.lister.clone() {
            Some(lister) => lister.pages(&path, Some("/"), self.default_listing_kind()),
            None => stream::iter([self.inner.list_with_delimiter(Some(&path)).await]).boxed(),
        };
        let name = |path: &Path, suffix: &str| format!("{dir}{}{suffix}", path.filename().unwrap_or_default());
        let mut names = Vec::new();
        while let Some(page) = pages.next().await.transpose()? {
            names.extend(page.common_prefixes.iter().map(|inner| name(inner, "/")));
            // Some tools store an empty marker object under the directory's own name.
            names.extend(page.objects.iter().filter(|file| file.location != path).map(|file| name(&file.location, "")));
        }
        names.retain(|name| name.starts_with(prefix));
        names.sort();
        // The same subdirectory may appear on several pages.
        names.dedup();
        Ok(names)
    }

    /// Removes the directories below `prefix` that were empty before this time. Only a local store has any.
    pub async fn remove_empty_dirs(&self, prefix: &str, before: SystemTime) -> Result<(), Error> {
        let Some(local) = &self.local else { return Ok(()) };
        local.remove_empty_dirs(&self.path(prefix)?, before).await
    }

    /// Deletes files, and returns the failed paths with their errors. Missing files count as deleted.
    pub async fn delete(&self, files: &[Path]) -> Vec<(Path, String)> {
        let Some(fallback) = &self.fallback else { return self.delete_each(&self.inner, files).await };
        let failed = self.delete_in_bulk(files).await;
        if failed.len() == files.len() && failed.first().is_some_and(|(_, reason)| is_unsupported(reason)) {
            return self.delete_each(&fallback.client, files).await;
        }
        failed
    }

    async fn delete_each(&self, client: &Arc<dyn ObjectStore>, files: &[Path]) -> Vec<(Path, String)> {
        let delete = |path: Path| async move {
            match client.delete(&path).await {
                Ok(()) | Err(Error::NotFound { .. }) => None,
                Err(error) => Some((path, self.format_error(&error))),
            }
        };
        let deletions: Vec<_> = files.iter().cloned().map(delete).collect();
        let results: Vec<_> = stream::iter(deletions).buffer_unordered(CONCURRENT_DELETES).collect().await;
        results.into_iter().flatten().collect()
    }

    async fn delete_in_bulk(&self, files: &[Path]) -> Vec<(Path, String)> {
        let all: Vec<_> = files.iter().cloned().map(Ok).collect();
        let results: Vec<_> = self.inner.delete_stream(stream::iter(all).boxed()).collect().await;
        let mut deleted = BTreeSet::new();
        let mut reason = None;
        for result in results {
            match result {
                Ok(path) => _ = deleted.insert(path),
                // An error may cover one file or the whole request, so it does not identify the failed files.
                Err(error) => reason = reason.or_else(|| Some(self.format_error(&truncate_paths(error)))),
            }
        }
        let failed = files.iter().filter(|path| !deleted.contains(*path));
        failed.map(|path| (path.clone(), reason.clone().unwrap_or_default())).collect()
    }
}

/// Whether the store does not support this kind of request. `object_store` exposes the status only as text.
fn is_unsupported(error: &str) -> bool {
    [400, 405, 501].iter().any(|status| error.contains(&format!("status code: {status}")))
}

/// Buckets with Object Lock require a checksum. AWS and MinIO word the error differently, but both name the header.
fn is_checksum_required(error: &Error) -> bool {
    error.to_string().to_lowercase().contains("content-md5")
}

/// Keeps only the first path in a bulk delete error. Otherwise the cause, which follows the paths, would be cut off.
fn truncate_paths(mut error: Error) -> Error {
    if let Error::PermissionDenied { path, .. }
    | Error::Unauthenticated { path, .. }
    | Error::NotFound { path, .. }
    | Error::AlreadyExists { path, .. } = &mut error
        && let Some((first, _)) = path.split_once(',')
    {
        *path = format!("{first} and others");
    }
    error
}

/// Whether the store has regions and bulk deletes. The S3-compatible API of GCS has neither.
fn has_full_s3_api(settings: &ObjectStoreConfig) -> bool {
    clients::uses_s3_api(settings) && settings.provider() != Some(CloudProvider::Gcp)
}

#[cfg(test)]
mod tests;
