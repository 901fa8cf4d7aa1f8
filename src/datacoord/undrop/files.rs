//! Checks that the files of a dropped collection still exist. The metadata proves only that this cluster has not
//! deleted them; the cluster it was restored from, a bucket lifecycle rule or an operator may have.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use roost_cluster::call_error::CallError;
use roost_platform::objects::StorageClient;
use roost_platform::objects::files::{BinlogKind, SegmentPath, binlog_path, index_prefix};
use roost_platform::objects::manifest::{ManifestError, ManifestFile};
use roost_raft::kv::Read;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::undrop::UndropView;

use crate::DataCoord;

const PAGE_SIZE: usize = 256;
const CONCURRENT_LISTINGS: usize = 32;

/// Files that must exist.
enum ExpectedFiles {
    Named {
        prefix: String,
        names: Vec<String>,
    },
    /// The manifest of a Storage V3 segment, and all that it lists.
    InManifest(Box<store::Segment>),
}

impl DataCoord {
    pub(super) async fn check_files(&self, collection_id: i64) -> Result<(), CallError> {
        let mut after = None;
        let mut cached = None;
        loop {
            let (expected, last) = self.read_blocking(move |read| next_page(read, collection_id, after)).await?;
            if last.is_none() {
                return Ok(());
            }
            after = last;
            let store = match cached.take() {
                Some(store) => store,
                None => StorageClient::connect(&self.storage).await.map_err(store_error)?,
            };
            let checks: Vec<_> = expected.iter().map(|expected| check(&store, expected)).collect();
            stream::iter(checks).buffer_unordered(CONCURRENT_LISTINGS).try_collect::<()>().await?;
            cached = Some(store);
        }
    }
}

fn store_error(reason: String) -> Rejection {
    Rejection::invalid(format!("cannot check the collection's files in the object store: {reason}"))
}

async fn check(store: &StorageClient, expected: &ExpectedFiles) -> Result<(), Rejection> {
    let missing = match expected {
        ExpectedFiles::Named { prefix, names } => first_unlisted(store, prefix, names).await,
        ExpectedFiles::InManifest(segment) => first_missing_of_manifest(store, segment).await,
    };
    match missing.map_err(store_error)? {
        Some(name) => Err(Rejection::invalid(format!("too late: the object store no longer has the file {name}"))),
        None => Ok(()),
    }
}

async fn first_unlisted(store: &StorageClient, prefix: &str, names: &[String]) -> Result<Option<String>, String> {
    if names.is_empty() {
        return Ok(None);
    }
    let listing: Vec<_> = store.list(prefix).try_collect().await.map_err(|error| store.format_error(&error))?;
    let present: BTreeSet<&str> = listing.iter().filter_map(|file| store.relative_path(&file.location)).collect();
    Ok(names.iter().find(|name| !present.contains(name.as_str())).cloned())
}

async fn first_missing_of_manifest(store: &StorageClient, segment: &store::Segment) -> Result<Option<String>, String> {
    match async { ManifestFile::of(segment)?.missing_files(store).await }.await {
        Ok(names) => Ok(names.into_iter().next()),
        Err(ManifestError::Missing(name)) => Ok(Some(name)),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the expected files of the next page of segments, and the page's last segment id.
fn next_page(read: &dyn Read, id: i64, after: Option<i64>) -> Result<(Vec<ExpectedFiles>, Option<i64>), CallError> {
    let view = View::new(read);
    let segments = view.segments();
    let dropped = UndropView::new(read);
    let ids = dropped.segments(id, after, PAGE_SIZE)?;
    let mut expected = Vec::new();
    for id in &ids {
        // A missing segment has been garbage collected, so the undrop command will be rejected anyway.
        let Some(segment) = segments.get(*id)? else { continue };
        expected.extend(binlog_files(&segment, &segments.files(*id)?));
        expected.extend(dropped.segment_indexes(*id)?.iter().map(index_files));
    }
    Ok((expected, ids.last().copied()))
}

fn binlog_files(segment: &store::Segment, files: &store::SegmentFiles) -> Vec<ExpectedFiles> {
    if segment.has_manifest() {
        return vec![ExpectedFiles::InManifest(Box::new(segment.clone()))];
    }
    let location = SegmentPath::of(segment);
    // If the segment has a manifest, only the manifest lists its insert files.
    let inserts = if segment.manifest_path.is_empty() { files.binlogs.as_slice() } else { &[] };
    let lists = [
        (BinlogKind::Insert, inserts),
        (BinlogKind::Stats, files.statslogs.as_slice()),
        (BinlogKind::Deltas, files.deltalogs.as_slice()),
        (BinlogKind::Bm25, files.bm25_logs.as_slice()),
    ];
    let mut expected = Vec::new();
    for (kind, groups) in lists {
        let mut names = Vec::new();
        for group in groups {
            names.extend(group.binlogs.iter().map(|log| binlog_path("", kind, location, group.field_id, log.log_id)));
        }
        expected.push(ExpectedFiles::Named { prefix: format!("{}/{location}", kind.prefix()), names });
    }
    expected
}

fn index_files(build: &store::SegmentIndex) -> ExpectedFiles {
    let prefix = index_prefix("", build);
    ExpectedFiles::Named { names: build.files.iter().map(|file| format!("{prefix}/{file}")).collect(), prefix }
}

#[cfg(test)]
mod tests {
    use roost_platform::objects::testing::with_every_store;

    use super::*;

    #[tokio::test]
    async fn a_missing_file_is_noticed_in_every_store() {
        with_every_store(async |bucket| {
            let names: Vec<String> = (0..6).map(|log| format!("insert_log/1/{log}")).collect();
            bucket.add(&names);
            let expected = ExpectedFiles::Named { prefix: "insert_log/1".into(), names };
            let store = StorageClient::connect(&bucket.settings).await.unwrap();
            assert_eq!(check(&store, &expected).await, Ok(()), "{:?}", bucket.quirk);
            bucket.files.lock().pop_last();
            assert!(check(&store, &expected).await.unwrap_err().to_string().contains("too late"), "{:?}", bucket.quirk);
        })
        .await;
    }
}
