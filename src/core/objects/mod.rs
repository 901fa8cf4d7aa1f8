//! The object store of Milvus' nodes. Roost lists and deletes files, and writes a few small ones.
//!
//! - `files`: the names of a segment's files; `sample`: a quick look for some of them;
//! - `checklist`: finds those that a listing lacks;
//! - `clients`: one client for each provider; `region`: the region of a bucket;
//! - `keys` and `google`: the credentials of requests;
//! - `listing`: pages and their failures; `transport`: HTTP and TLS; `xml`: what the library does not read.

mod checklist;
mod clients;
pub mod files;
mod google;
mod keys;
mod listing;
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

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload};

use crate::config::{CloudProvider, ObjectStorage, Secret, StorageKind};
use listing::{ListingKind, StoreLister};
use transport::StoreTransport;

pub use checklist::FileChecklist;
pub use listing::OddKeys;

/// Concurrent deletions, for stores that delete one file with each request.
const CONCURRENT_DELETES: usize = 16;

/// A store with a root path. Names of files are relative to the root path.
pub struct Store {
    inner: Arc<dyn ObjectStore>,
    root: Path,
    /// `None` for a store that has no pages.
    lister: Option<Arc<StoreLister>>,
    /// Whether every listing waits for the store like a scan.
    is_patient: bool,
    /// Only for S3, where one request can delete many files.
    fallback: Option<FallbackClient>,
    /// Those of a remote store. Errors must not show their keys.
    settings: Option<Box<ObjectStorage>>,
}

/// A client for stores of S3 that refuse the usual requests.
struct FallbackClient {
    client: Arc<dyn ObjectStore>,
    /// Whether the store has demanded a checksum.
    writes: AtomicBool,
}

impl Store {
    pub fn new(inner: Box<dyn ObjectStore>, root: &str) -> Result<Self, String> {
        Self::of(inner.into(), root)
    }

    fn of(inner: Arc<dyn ObjectStore>, root: &str) -> Result<Self, String> {
        let root = Path::parse(root).map_err(|error| format!("object_storage.root_path: {error}"))?;
        Ok(Store { inner, root, lister: None, is_patient: false, fallback: None, settings: None })
    }

    /// Connects to the configured store, and asks it for a region that is not set. The error contains no secrets.
    pub async fn connect(settings: &ObjectStorage) -> Result<Self, String> {
        if settings.kind == StorageKind::Local {
            let files = LocalFileSystem::new_with_prefix(settings.root()).map_err(|error| error.to_string())?;
            return Self::new(Box::new(files), "");
        }
        let transport = StoreTransport::new(settings)?;
        if !is_amazon_like(settings) || !settings.region.is_empty() {
            return Self::remote(settings, transport);
        }
        let region = region::discover(settings, &transport).await.unwrap_or_default();
        Self::remote(&ObjectStorage { region, ..settings.clone() }, transport)
    }

    /// Creates the clients without any request, and so without the region of the bucket.
    fn remote(settings: &ObjectStorage, transport: StoreTransport) -> Result<Self, String> {
        let client = clients::client(settings, transport.clone())?;
        let fallback = is_amazon_like(settings).then(|| clients::fallback(settings, transport)).transpose()?;
        Ok(Store {
            lister: Some(StoreLister::new(client.pages, settings)),
            fallback: fallback.map(|client| FallbackClient { client, writes: false.into() }),
            settings: Some(Box::new(settings.clone())),
            ..Self::of(client.objects, settings.root())?
        })
    }

    /// Lets every listing wait for the store like a scan. That is for work on which no caller waits.
    pub fn patient(self) -> Self {
        Store { is_patient: true, ..self }
    }

    /// Describes a failed request for operators, without credentials.
    pub fn explain(&self, error: &Error) -> String {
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

    /// Connects to the configured store without its root path, as users name the files of an import.
    pub async fn connect_whole(settings: &ObjectStorage) -> Result<Self, String> {
        if settings.kind == StorageKind::Local {
            return Self::new(Box::new(LocalFileSystem::new()), "");
        }
        Ok(Store { root: Path::default(), ..Self::connect(settings).await? })
    }

    /// Returns the full name of a file.
    pub fn path(&self, file: &str) -> Result<Path, Error> {
        match self.root.as_ref() {
            "" => Ok(Path::parse(file)?),
            root => Ok(Path::parse(format!("{root}/{file}"))?),
        }
    }

    /// Returns a file's name below the root path.
    pub fn name<'p>(&self, path: &'p Path) -> Option<&'p str> {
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
            Err(error) => Err(self.explain(&error)),
        }
    }

    pub async fn has(&self, file: &str) -> Result<bool, String> {
        match async { self.inner.head(&self.path(file)?).await }.await {
            Ok(_) => Ok(true),
            Err(Error::NotFound { .. } | Error::InvalidPath { .. }) => Ok(false),
            Err(error) => Err(self.explain(&error)),
        }
    }

    /// Whether the store refuses the credentials for this file. The type of a listing's error does not tell.
    pub async fn refuses(&self, file: &str) -> bool {
        let answer = async { self.inner.get(&self.path(file)?).await }.await;
        matches!(answer, Err(Error::PermissionDenied { .. } | Error::Unauthenticated { .. }))
    }

    /// Replaces the content of a file.
    pub async fn write(&self, file: &str, content: Vec<u8>) -> Result<(), String> {
        let written = async { self.put(&self.path(file)?, content.into()).await }.await;
        written.map_err(|error| self.explain(&error))
    }

    async fn put(&self, path: &Path, content: PutPayload) -> Result<(), Error> {
        let Some(fallback) = &self.fallback else { return self.inner.put(path, content).await.map(drop) };
        if !fallback.writes.load(Ordering::Relaxed) {
            match self.inner.put(path, content.clone()).await {
                Err(error) if demands_checksum(&error) => fallback.writes.store(true, Ordering::Relaxed),
                written => return written.map(drop),
            }
        }
        fallback.client.put(path, content).await.map(drop)
    }

    /// Lists all files in a folder and its subfolders. Keys that are no file names, such as `a//b`, are left out.
    pub fn list(&self, folder: &str) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        self.listing(folder, self.usual_listing())
    }

    fn usual_listing(&self) -> ListingKind {
        if self.is_patient { ListingKind::Patient } else { ListingKind::Quick }
    }

    /// Lists the same, but waits for minutes for a store that is slow, busy or away, and counts what it leaves out.
    pub fn scan(&self, folder: &str) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        self.listing(folder, ListingKind::Scan)
    }

    /// Returns the keys that scans have left out since the last call.
    pub fn take_odd_keys(&self) -> OddKeys {
        self.lister.as_ref().map(|lister| lister.take_odd_keys()).unwrap_or_default()
    }

    fn listing(&self, folder: &str, kind: ListingKind) -> BoxStream<'static, Result<ObjectMeta, Error>> {
        match (self.path(folder), self.lister.clone()) {
            (Ok(folder), Some(lister)) => lister.list(&folder, kind),
            (Ok(folder), None) => self.inner.list(Some(&folder)),
            (Err(error), _) => stream::once(async { Err(error) }).boxed(),
        }
    }

    /// Lists the names in one folder that begin with the prefix, in order. Names of folders end with a slash.
    pub async fn entries(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let folder = prefix.trim_end_matches(|letter: char| letter != '/');
        let path = self.path(folder)?;
        let mut pages = match self.lister.clone() {
            Some(lister) => lister.pages(&path, Some("/"), self.usual_listing()),
            None => stream::iter([self.inner.list_with_delimiter(Some(&path)).await]).boxed(),
        };
        let name = |path: &Path, end: &str| format!("{folder}{}{end}", path.filename().unwrap_or_default());
        let mut names = Vec::new();
        while let Some(page) = pages.next().await.transpose()? {
            names.extend(page.common_prefixes.iter().map(|inner| name(inner, "/")));
            // Some tools store an empty file under the name of the folder itself.
            names.extend(page.objects.iter().filter(|file| file.location != path).map(|file| name(&file.location, "")));
        }
        names.retain(|name| name.starts_with(prefix));
        names.sort();
        // A folder may span pages.
        names.dedup();
        Ok(names)
    }

    /// Deletes files, and returns those that are left with the reasons. Missing files count as deleted.
    pub async fn delete(&self, files: &[Path]) -> Vec<(Path, String)> {
        let Some(fallback) = &self.fallback else { return self.delete_each(&self.inner, files).await };
        let left = self.delete_in_bulk(files).await;
        if left.len() == files.len() && left.first().is_some_and(|(_, why)| is_unsupported(why)) {
            return self.delete_each(&fallback.client, files).await;
        }
        left
    }

    async fn delete_each(&self, client: &Arc<dyn ObjectStore>, files: &[Path]) -> Vec<(Path, String)> {
        let delete = |path: Path| async move {
            match client.delete(&path).await {
                Ok(()) | Err(Error::NotFound { .. }) => None,
                Err(error) => Some((path, self.explain(&error))),
            }
        };
        let deletions: Vec<_> = files.iter().cloned().map(delete).collect();
        let answers: Vec<_> = stream::iter(deletions).buffer_unordered(CONCURRENT_DELETES).collect().await;
        answers.into_iter().flatten().collect()
    }

    async fn delete_in_bulk(&self, files: &[Path]) -> Vec<(Path, String)> {
        let all: Vec<_> = files.iter().cloned().map(Ok).collect();
        let answers: Vec<_> = self.inner.delete_stream(stream::iter(all).boxed()).collect().await;
        let (mut deleted, mut why) = (BTreeSet::new(), None);
        for answer in answers {
            match answer {
                Ok(path) => _ = deleted.insert(path),
                // It may concern one file or the whole request, so it does not tell which files are left.
                Err(error) => why = why.or_else(|| Some(self.explain(&without_paths(error)))),
            }
        }
        let left = files.iter().filter(|path| !deleted.contains(*path));
        left.map(|path| (path.clone(), why.clone().unwrap_or_default())).collect()
    }
}

/// Whether a store has refused the kind of a request. The library gives the status only as text.
fn is_unsupported(error: &str) -> bool {
    [400, 405, 501].iter().any(|status| error.contains(&format!("status code: {status}")))
}

/// A bucket with Object Lock does. Amazon and MinIO word that differently, but both name the header.
fn demands_checksum(error: &Error) -> bool {
    error.to_string().to_lowercase().contains("content-md5")
}

/// The error of a bulk deletion names all its files before the store's reason, which would then be cut off.
fn without_paths(mut error: Error) -> Error {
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

/// Whether the store has regions and deletes several files at once. Google's form of S3 does neither.
fn is_amazon_like(settings: &ObjectStorage) -> bool {
    clients::speaks_s3(settings) && settings.provider() != Some(CloudProvider::Gcp)
}

#[cfg(test)]
mod tests;
