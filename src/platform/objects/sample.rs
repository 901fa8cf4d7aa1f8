//! Samples the files that the metadata refers to, to check within seconds that the right store is configured. For a
//! small cluster the sample has all files. It is deterministic and independent of the insertion order.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use roost_config::{ObjectStoreConfig, StorageKind};

use super::StorageClient;

pub const MAX_FILES: usize = 1000;
const MAX_SEGMENTS: usize = 500;
const CONCURRENT_REQUESTS: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileSample {
    /// The segments with the lowest hashes, each with its id and its files.
    segments: BTreeMap<u64, (i64, Vec<String>)>,
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl FileSample {
    /// Whether the segment would enter the sample. Most do not, so their files need not be read.
    pub fn would_include(&self, segment_id: i64) -> bool {
        let is_lower = |(highest, _): (&u64, _)| hash(segment_id) < *highest;
        self.segments.len() < MAX_SEGMENTS || self.segments.last_key_value().is_some_and(is_lower)
    }

    pub fn add(&mut self, segment_id: i64, mut files: Vec<String>) {
        if files.is_empty() {
            return;
        }
        files.sort_by_cached_key(|name| hash(name));
        files.truncate(MAX_FILES);
        self.segments.insert(hash(segment_id), (segment_id, files));
        if self.segments.len() > MAX_SEGMENTS {
            self.segments.pop_last();
        }
    }

    pub fn segments(&self) -> impl Iterator<Item = i64> {
        self.segments.values().map(|(id, _)| *id)
    }

    /// Picks files from the segments round-robin.
    pub fn files(&self) -> Vec<String> {
        let round = |index: usize| self.segments.values().filter_map(move |(_, files)| files.get(index));
        (0..MAX_FILES).flat_map(round).take(MAX_FILES).cloned().collect()
    }
}

/// Returns the files that do not exist in the store. Does not connect if `files` is empty.
pub async fn find_missing(
    settings: &ObjectStoreConfig,
    files: Vec<String>,
    timeout: Duration,
) -> Result<Vec<String>, String> {
    if files.is_empty() {
        return Ok(files);
    }
    let check_all = async {
        let store = &StorageClient::connect(settings).await?;
        let check = |file: String| async move { store.exists(&file).await.map(|exists| (!exists).then_some(file)) };
        let checks: Vec<_> = files.into_iter().map(check).collect();
        let results: Vec<_> = stream::iter(checks).buffered(CONCURRENT_REQUESTS).try_collect().await?;
        Ok(results.into_iter().flatten().collect())
    };
    let result = tokio::time::timeout(timeout, check_all).await;
    result.unwrap_or_else(|_| Err(format!("it has not answered within {timeout:.1?}")))
}

/// The start of [`describe_location`]'s text for local storage.
pub const LOCAL_LOCATION_PREFIX: &str = "the folder ";

/// Describes the configured storage location for use in messages.
pub fn describe_location(settings: &ObjectStoreConfig) -> String {
    let ObjectStoreConfig { address, bucket, root_path, .. } = settings;
    match settings.kind {
        StorageKind::Local => format!("{LOCAL_LOCATION_PREFIX}{root_path}"),
        _ => format!("the store at {address} (bucket {bucket:?}, root path {root_path:?})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::testing::with_every_store;

    #[tokio::test]
    async fn every_store_tells_which_files_are_missing() {
        with_every_store(async |bucket| {
            bucket.add(["log/1", "log/20"]);
            let files = ["log/1", "log/2", "../log/1"].map(str::to_owned);
            let missing = find_missing(&bucket.settings, files.to_vec(), Duration::from_secs(60)).await;
            assert_eq!(missing.as_deref(), Ok(&files[1..]), "{:?}", bucket.quirk);
        })
        .await;
    }
}
