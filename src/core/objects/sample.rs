//! A sample of the recorded files, which shows within seconds whether a store is the right one. It has all files of a
//! small cluster. The same records give the same sample, in any order.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};

use super::Store;
use crate::config::{ObjectStorage, StorageKind};

/// Maximum number of files in a sample.
pub const MAX_FILES: usize = 1000;
/// Maximum number of segments that they are taken from.
const MAX_SEGMENTS: usize = 500;
const CONCURRENT_REQUESTS: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// The segments with the lowest hashes, each with its id and its files.
    segments: BTreeMap<u64, (i64, Vec<String>)>,
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl Sample {
    /// Whether the segment would enter the sample. Most do not, so their files need not be read.
    pub fn wants(&self, segment_id: i64) -> bool {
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

    /// Takes files from the segments in turn.
    pub fn files(&self) -> Vec<String> {
        let round = |place: usize| self.segments.values().filter_map(move |(_, files)| files.get(place));
        (0..MAX_FILES).flat_map(round).take(MAX_FILES).cloned().collect()
    }
}

/// Returns those of the files that the store lacks. Without files, the store is not asked.
pub async fn missing(settings: &ObjectStorage, files: Vec<String>, wait: Duration) -> Result<Vec<String>, String> {
    if files.is_empty() {
        return Ok(files);
    }
    let looking = async {
        let store = &Store::connect(settings).await?;
        let look = |file: String| async move { store.has(&file).await.map(|is_there| (!is_there).then_some(file)) };
        let looks: Vec<_> = files.into_iter().map(look).collect();
        let answers: Vec<_> = stream::iter(looks).buffered(CONCURRENT_REQUESTS).try_collect().await?;
        Ok(answers.into_iter().flatten().collect())
    };
    let answer = tokio::time::timeout(wait, looking).await;
    answer.unwrap_or_else(|_| Err(format!("it has not answered within {wait:.1?}")))
}

/// How [`place`] begins for a local store.
pub const LOCAL_PLACE: &str = "the folder ";

/// Says where these settings look for files.
pub fn place(settings: &ObjectStorage) -> String {
    let ObjectStorage { address, bucket, root_path, .. } = settings;
    match settings.kind {
        StorageKind::Local => format!("{LOCAL_PLACE}{root_path}"),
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
            let found = missing(&bucket.settings, files.to_vec(), Duration::from_secs(60)).await;
            assert_eq!(found.as_deref(), Ok(&files[1..]), "{:?}", bucket.habit);
        })
        .await;
    }
}
