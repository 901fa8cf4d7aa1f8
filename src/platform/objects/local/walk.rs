//! Walks the directories of a local store, a few entries in each call of the pool. Unlike the listing of
//! `object_store`, it fails if it cannot examine an entry, because a file that is unknown is not absent.

use std::time::SystemTime;
use std::{fs, io};

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, future, stream};
use object_store::path::Path;
use object_store::{ListResult, ObjectMeta, Result};
use walkdir::{DirEntry, WalkDir};

use super::{LocalStore, store_error};

/// Few enough for a slow mount to meet the deadline.
const ENTRIES_PER_CALL: usize = 100;

enum Entry {
    File(ObjectMeta),
    Dir(Path),
}

impl LocalStore {
    pub(super) fn list_files(&self, prefix: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let file = |entry| match entry {
            Entry::File(file) => future::ok(Some(file)),
            Entry::Dir(_) => future::ok(None),
        };
        self.walk(self.walk_dir(prefix).follow_links(true), Self::describe).try_filter_map(file).boxed()
    }

    pub(super) async fn list_dir(&self, prefix: &Path) -> Result<ListResult> {
        let mut entries = self.walk(self.walk_dir(prefix).follow_links(true).max_depth(1), Self::describe);
        let mut result =
            ListResult { common_prefixes: Vec::new(), objects: Vec::new(), extensions: Default::default() };
        while let Some(entry) = entries.try_next().await? {
            match entry {
                Entry::File(file) => result.objects.push(file),
                Entry::Dir(dir) => result.common_prefixes.push(dir),
            }
        }
        Ok(result)
    }

    /// Removes the directories below `prefix` that were empty before this time, and the parents that they leave empty.
    /// A node may be about to write into a newer one.
    pub async fn remove_empty_dirs(&self, prefix: &Path, before: SystemTime) -> Result<()> {
        let remove = move |_: &LocalStore, entry: &DirEntry| {
            if entry.file_type().is_dir() && entry.metadata()?.modified()? < before {
                // The first directory that is not empty ends it.
                let _ = entry.path().ancestors().take(entry.depth()).try_for_each(fs::remove_dir);
            }
            Ok(None::<()>)
        };
        self.walk(self.walk_dir(prefix).contents_first(true), remove).try_collect().await
    }

    fn walk_dir(&self, prefix: &Path) -> WalkDir {
        WalkDir::new(self.root.join(prefix.as_ref())).min_depth(1)
    }

    /// Skips the entries that are deleted meanwhile.
    fn walk<T: Send + 'static>(
        &self,
        dir: WalkDir,
        visit: impl Fn(&LocalStore, &DirEntry) -> io::Result<Option<T>> + Send + 'static,
    ) -> BoxStream<'static, Result<T>> {
        let store = self.clone();
        let results =
            dir.into_iter().map(move |entry| match entry.map_err(Into::into).and_then(|it| visit(&store, &it)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                result => result.map_err(store_error),
            });
        let chunks = stream::try_unfold((self.clone(), Some(results)), |(store, results)| async move {
            let Some(mut results) = results else { return Ok::<_, object_store::Error>(None) };
            let advance = async move {
                let chunk = results.by_ref().take(ENTRIES_PER_CALL).collect::<Result<Vec<_>>>()?;
                let rest = (chunk.len() == ENTRIES_PER_CALL).then_some(results);
                Ok((chunk, rest))
            };
            let (chunk, rest) = store.run(advance).await?;
            Ok(Some((stream::iter(chunk.into_iter().flatten().map(Ok::<_, object_store::Error>)), (store, rest))))
        });
        chunks.try_flatten().boxed()
    }

    /// Returns `None` for a name that is no valid path, and for the temporary file of an upload.
    fn describe(&self, entry: &DirEntry) -> io::Result<Option<Entry>> {
        let name = entry.path().strip_prefix(&*self.root).ok().and_then(|name| name.to_str());
        let Some(location) = name.and_then(|name| Path::parse(name).ok()) else { return Ok(None) };
        if entry.file_type().is_dir() {
            return Ok(Some(Entry::Dir(location)));
        }
        if !entry.file_type().is_file() || self.files.path_to_filesystem(&location).is_err() {
            return Ok(None);
        }
        let metadata = entry.metadata()?;
        let last_modified = metadata.modified()?.into();
        Ok(Some(Entry::File(ObjectMeta { location, last_modified, size: metadata.len(), e_tag: None, version: None })))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use roost_config::{ObjectStoreConfig, StorageKind};

    use super::*;
    use crate::objects::StorageClient;

    async fn connect(home: &tempfile::TempDir) -> StorageClient {
        let root_path = home.path().display().to_string();
        StorageClient::connect(&ObjectStoreConfig { kind: StorageKind::Local, root_path, ..Default::default() })
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn a_listing_has_all_files_but_unfinished_ones() {
        let home = tempfile::tempdir().unwrap();
        let store = connect(&home).await;
        fs::create_dir_all(home.path().join("log/a %41")).unwrap();
        for name in (0..2 * ENTRIES_PER_CALL).map(|number| number.to_string()).chain(["7#1".to_owned()]) {
            fs::write(home.path().join("log/a %41").join(name), "data").unwrap();
        }
        let files: Vec<_> = store.list("log").try_collect().await.unwrap();
        assert_eq!(files.len(), 2 * ENTRIES_PER_CALL);
        assert_eq!(store.read(files[0].location.as_ref()).await, Ok(Some(b"data".to_vec())));
        assert_eq!(store.list_dir("log/").await.unwrap(), ["log/a %41/"]);
        assert_eq!(store.list("missing").count().await, 0);
    }

    #[tokio::test]
    async fn a_file_that_hangs_fails_only_its_own_call() {
        let home = tempfile::tempdir().unwrap();
        let pipe = home.path().join("pipe");
        rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, rustix::fs::Mode::RWXU, 0).unwrap();
        let store = connect(&home).await;
        let hasty = LocalStore { timeout: Duration::from_millis(10), ..store.local.clone().unwrap() };
        let error = StorageClient::new(Box::new(hasty), "").unwrap().read("pipe").await.unwrap_err();
        assert!(error.contains("has not answered"), "{error}");
        assert_eq!(store.write("other", Vec::new()).await, Ok(()));
    }
}
