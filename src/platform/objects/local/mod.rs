//! A directory as an object store. `object_store` makes some of its calls on the caller's thread and has no deadline
//! for any, so all of them go through a [`FilePool`]. Outside a runtime, the library runs them where they are polled.

mod walk;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, thread};

use futures::executor::block_on;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};
use roost_raft::injected_bug;

use crate::process::file_pool::FilePool;

#[derive(Clone, Debug)]
pub(super) struct LocalStore {
    files: LocalFileSystem,
    root: Arc<PathBuf>,
    pool: &'static FilePool,
    timeout: Duration,
}

impl LocalStore {
    /// Fails if `root` does not exist.
    pub async fn open(root: &str, pool: &'static FilePool, timeout: Duration) -> Result<Self, String> {
        let dir = PathBuf::from(root);
        if injected_bug::is_active("store-on-server-thread") {
            drop(dir.canonicalize());
        }
        let resolve = move || {
            let root = dir.canonicalize()?;
            let files = LocalFileSystem::new_with_prefix(&root)?.with_fsync(true);
            Ok(LocalStore { files, root: root.into(), pool, timeout })
        };
        pool.run(timeout, resolve).await.flatten().map_err(|error| format!("cannot open the folder {root}: {error}"))
    }

    async fn run<T: Send + 'static>(&self, work: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
        self.pool.run(self.timeout, move || block_on(work)).await.map_err(store_error)?
    }
}

fn store_error(error: io::Error) -> Error {
    Error::Generic { store: "local store", source: error.into() }
}

impl fmt::Display for LocalStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(formatter)
    }
}

#[tonic::async_trait]
impl ObjectStore for LocalStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let files = self.files.clone();
        let location = location.clone();
        self.run(async move { files.put_opts(&location, payload, options).await }).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let store = self.clone();
        let location = location.clone();
        let begin = async move {
            let upload = store.files.put_multipart_opts(&location, options).await?;
            Ok(LocalUpload { store, upload: Some(upload) })
        };
        Ok(Box::new(self.run(begin).await?))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let files = self.files.clone();
        let location = location.clone();
        self.run(async move {
            let is_head = options.head;
            let mut result = files.get_opts(&location, options).await?;
            let meta = result.meta.clone();
            let range = result.range.clone();
            let attributes = std::mem::take(&mut result.attributes);
            let content = if is_head { None } else { Some(Ok(result.bytes().await?)) };
            let payload = GetResultPayload::Stream(stream::iter(content).boxed());
            Ok(GetResult { payload, meta, range, attributes, extensions: Default::default() })
        })
        .await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |location: Result<Path>| {
            let store = store.clone();
            async move {
                let files = store.files.clone();
                let location = location?;
                store.run(async move { files.delete(&location).await.map(|()| location) }).await
            }
        };
        locations.then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_files(&prefix.cloned().unwrap_or_default())
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.list_dir(&prefix.cloned().unwrap_or_default()).await
    }

    /// The library's copy is a hard link, which shares the age and any damage of its source.
    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(Error::NotImplemented { operation: "copy".into(), implementer: self.to_string() })
    }
}

#[derive(Debug)]
struct LocalUpload {
    store: LocalStore,
    /// `None` once it has ended.
    upload: Option<Box<dyn MultipartUpload>>,
}

fn ended_error() -> Error {
    store_error(io::Error::other("the upload has ended"))
}

#[tonic::async_trait]
impl MultipartUpload for LocalUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let part = self.upload.as_mut().map(|upload| upload.put_part(data));
        let store = self.store.clone();
        async move { store.run(part.ok_or_else(ended_error)?).await }.boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let mut rest = LocalUpload { store: self.store.clone(), upload: self.upload.take() };
        self.store.run(async move { rest.take()?.complete().await }).await
    }

    async fn abort(&mut self) -> Result<()> {
        let mut rest = LocalUpload { store: self.store.clone(), upload: self.upload.take() };
        self.store.run(async move { rest.take()?.abort().await }).await
    }
}

impl LocalUpload {
    fn take(&mut self) -> Result<Box<dyn MultipartUpload>> {
        self.upload.take().ok_or_else(ended_error)
    }
}

impl Drop for LocalUpload {
    /// An unfinished upload closes and removes its file. A mount that hangs opens no further ones.
    fn drop(&mut self) {
        if let Some(upload) = self.upload.take() {
            let _ = thread::Builder::new().name("files".into()).spawn(move || drop(upload));
        }
    }
}
