//! An in-memory object store that injects deletion failures and leader changes.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use roost_cluster::leader::clock::GuardedClock;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::testing::SoloRaftNode;
use tonic::async_trait;

pub struct FaultyStore {
    pub inner: InMemory,
    pub raft: Arc<SoloRaftNode>,
    pub clock: Arc<GuardedClock>,
    /// How many of the next deletions fail.
    pub failures: AtomicU32,
    /// The number of deletions after which the leader changes, or 0 for never.
    pub depose_after: AtomicU32,
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FaultyStore")
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a faulty store")
    }
}

fn count_down(counter: &AtomicU32) -> Option<u32> {
    counter.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).ok()
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.inner.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(location, options).await
    }

    /// Roost deletes one file with each call, because this is not S3.
    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        if count_down(&self.depose_after) == Some(1) {
            let term = self.raft.leadership().borrow().term + 1;
            self.clock.mark_verified(term);
            self.raft.lead(term);
        }
        match count_down(&self.failures) {
            Some(_) => locations.map(|_| Err(Error::Generic { store: "faulty", source: "it is down".into() })).boxed(),
            None => self.inner.delete_stream(locations),
        }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}
