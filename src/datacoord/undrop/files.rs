//! Checks that the files of a dropped collection exist. Its records prove only that this cluster has deleted none. The
//! cluster of which this one is a restored copy, a rule of the bucket or an operator may have.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::objects::Store;
use roost_core::objects::files::{Kind, Place, index_folder, path};
use roost_core::pb::store;
use roost_core::state::View;
use roost_core::state::undrop::UndropView;
use roost_raft::kv::Read;

use crate::DataCoord;

/// Segments that are read at once.
const PAGE: usize = 256;
/// Concurrent requests to the object store.
const CONCURRENT_LISTINGS: usize = 32;

/// The files that one listing must show.
struct Expected {
    folder: String,
    names: Vec<String>,
}

impl DataCoord {
    pub(super) async fn check_files(&self, collection_id: i64) -> Result<(), CallError> {
        let (mut after, mut connected) = (None, None);
        loop {
            let (expected, last) = self.read_dropped(move |read| next_page(read, collection_id, after)).await?;
            if last.is_none() {
                return Ok(());
            }
            after = last;
            let store = match connected.take() {
                Some(store) => store,
                None => Store::connect(&self.storage).await.map_err(unchecked)?,
            };
            let checks: Vec<_> = expected.iter().map(|expected| check(&store, expected)).collect();
            stream::iter(checks).buffer_unordered(CONCURRENT_LISTINGS).try_collect::<()>().await?;
            connected = Some(store);
        }
    }
}

fn unchecked(why: String) -> Rejection {
    Rejection::invalid(format!("cannot check the collection's files in the object store: {why}"))
}

async fn check(store: &Store, expected: &Expected) -> Result<(), Rejection> {
    let listed = store.list(&expected.folder).try_collect::<Vec<_>>().await;
    let listed = listed.map_err(|error| unchecked(store.explain(&error)))?;
    let present: BTreeSet<&str> = listed.iter().filter_map(|file| store.name(&file.location)).collect();
    match expected.names.iter().find(|name| !present.contains(name.as_str())) {
        Some(name) => Err(Rejection::invalid(format!("too late: the object store no longer has the file {name}"))),
        None => Ok(()),
    }
}

/// Returns the files of the segments after the id `after`, and the last of these segments.
fn next_page(read: &dyn Read, id: i64, after: Option<i64>) -> Result<(Vec<Expected>, Option<i64>), CallError> {
    let view = View::new(read);
    let segments = view.segments();
    let dropped = UndropView::new(read);
    let (ids, mut expected) = (dropped.segments(id, after, PAGE)?, Vec::new());
    for id in &ids {
        // Garbage collection has taken a missing segment, so the command is refused.
        let Some(segment) = segments.get(*id)? else { continue };
        expected.extend(logs(&segment, &segments.files(*id)?));
        expected.extend(dropped.indexes_of(*id)?.iter().map(of_index));
    }
    expected.retain(|expected| !expected.names.is_empty());
    Ok((expected, ids.last().copied()))
}

fn logs(segment: &store::Segment, files: &store::SegmentFiles) -> Vec<Expected> {
    let place =
        Place { collection_id: segment.collection_id, partition_id: segment.partition_id, segment_id: segment.id };
    // Only a manifest knows the names of its segment's rows.
    let inserts = if segment.manifest_path.is_empty() { files.binlogs.as_slice() } else { &[] };
    let lists = [
        (Kind::Insert, inserts),
        (Kind::Stats, files.statslogs.as_slice()),
        (Kind::Deltas, files.deltalogs.as_slice()),
        (Kind::Bm25, files.bm25_logs.as_slice()),
    ];
    let mut found = Vec::new();
    for (kind, groups) in lists {
        let mut names = Vec::new();
        for group in groups {
            names.extend(group.binlogs.iter().map(|log| path("", kind, place, group.field_id, log.log_id)));
        }
        found.push(Expected { folder: format!("{}/{place}", kind.folder()), names });
    }
    found
}

fn of_index(built: &store::SegmentIndex) -> Expected {
    let folder = index_folder("", built);
    Expected { names: built.files.iter().map(|file| format!("{folder}/{file}")).collect(), folder }
}

#[cfg(test)]
mod tests {
    use roost_core::objects::testing::with_every_store;

    use super::*;

    #[tokio::test]
    async fn a_missing_file_is_noticed_in_every_store() {
        with_every_store(async |bucket| {
            let names = (0..6).map(|log| format!("insert_log/1/{log}")).collect();
            let expected = Expected { folder: "insert_log/1".into(), names };
            bucket.add(&expected.names);
            let store = Store::connect(&bucket.settings).await.unwrap();
            assert_eq!(check(&store, &expected).await, Ok(()), "{:?}", bucket.habit);
            bucket.files.lock().pop_last();
            assert!(check(&store, &expected).await.unwrap_err().to_string().contains("too late"), "{:?}", bucket.habit);
        })
        .await;
    }
}
