//! Ends clusterings. A data node writes unsorted segments, and a file with the range of keys in each. Sorting gives the
//! segments new ids, so the leader replaces the ids in that file before delegators read it.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use roost_core::objects::Store;
use roost_core::pb::common::{IndexState, SegmentState};
use roost_core::pb::store;
use roost_core::state::task::EndClustering;
use roost_core::state::{TaskCommand, View};

use crate::shared::Shared;

/// The folder of the statistics, below the root path of the object store.
pub(crate) const FOLDER: &str = "part_stats";
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after an error of the object store or the log.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// What follows each key in JSON.
const KEY_END: &str = "\":";

/// Runs until it is cancelled.
pub(super) async fn run(shared: &Shared) {
    loop {
        if let Err(why) = look(shared).await {
            tracing::warn!(why, "could not write the statistics of a clustered partition; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Ends the clusterings that are ready. An error of one does not stop the others.
async fn look(shared: &Shared) -> Result<(), String> {
    // Usually there is none, which is not worth waking another thread.
    if shared.leader.view().is_ok_and(|view| view.tasks().clusterings(None).is_ok_and(|all| all.is_empty())) {
        return Ok(());
    }
    let mut result = Ok(());
    for (clustering, sorted) in shared.leader.read(ready).await.map_err(|error| error.to_string())? {
        result = result.and(end(shared, clustering, &sorted).await);
    }
    result
}

/// Returns the clusterings whose segments are sorted and indexed, each with the new ids of these.
fn ready(view: &View<'_>) -> io::Result<Vec<(store::Clustering, BTreeMap<i64, i64>)>> {
    let mut found = Vec::new();
    for clustering in view.tasks().clusterings(None)? {
        if is_ready(view, &clustering)? {
            let ids = clustering.segments.iter().map(|id| Ok((*id, sorted_id(view, *id)?)));
            let sorted = ids.collect::<io::Result<_>>()?;
            found.push((clustering, sorted));
        }
    }
    Ok(found)
}

async fn end(shared: &Shared, clustering: store::Clustering, sorted: &BTreeMap<i64, i64>) -> Result<(), String> {
    let store::Clustering { collection_id, partition_id, vchannel, version, .. } = clustering;
    let store = Store::connect(&shared.config.get().object_storage).await?;
    let name = format!("{FOLDER}/{collection_id}/{partition_id}/{vchannel}/{version}");
    let text = store.read(&name).await?.and_then(|bytes| String::from_utf8(bytes).ok());
    match &text {
        Some(text) => store.write(&name, renamed(text, sorted).into_bytes()).await?,
        None => tracing::warn!(name, "a clustering has left no statistics, so searches skip none of its segments"),
    }
    let end = EndClustering { vchannel, partition_id, version, has_statistics: text.is_some() };
    shared.propose(TaskCommand::EndClustering(end)).await.map(drop).map_err(|error| error.to_string())
}

/// Whether all segments of a clustering are sorted, and no index of them is still to be built.
pub(super) fn is_ready(view: &View<'_>, clustering: &store::Clustering) -> io::Result<bool> {
    let indexes = view.indexes(clustering.collection_id)?;
    for id in &clustering.segments {
        let row = view.segments().get(sorted_id(view, *id)?)?;
        let Some(row) = row.filter(|row| row.state() != SegmentState::Dropped) else { continue };
        if !row.sorted {
            return Ok(false);
        }
        for index in &indexes {
            let state = view.tasks().index(row.id, index.id)?.map(|built| built.state());
            if !matches!(state, Some(IndexState::Finished | IndexState::Failed)) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Returns the id that a segment has after its sort, or its own id if it needs none or is still unsorted.
pub(super) fn sorted_id(view: &View<'_>, id: i64) -> io::Result<i64> {
    let unsorted = view.segments().get(id)?.filter(|row| !row.sorted);
    Ok(unsorted.and_then(|row| row.compacted_to.first().copied()).unwrap_or(id))
}

/// Replaces the keys of JSON objects that are ids of segments. The text is not parsed, because a range of floats must
/// keep its exact digits. Repeating it changes nothing.
fn renamed(text: &str, sorted: &BTreeMap<i64, i64>) -> String {
    let rename = |part: &str| {
        let (before, key) = part.strip_suffix(KEY_END)?.rsplit_once('"')?;
        Some(format!("{before}\"{}{KEY_END}", sorted.get(&key.parse().ok()?)?))
    };
    text.split_inclusive(KEY_END).map(|part| rename(part).unwrap_or_else(|| part.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ids_of_segments_change() {
        let text = |first: i64| {
            let ranges = r#"[{"min":"11","max":"\"11\":"},{"min":0.10000000000000001}]"#;
            format!(r#"{{"segmentStats":{{"{first}":{{"fieldStats":{ranges},"NumRows":11}},"12":{{}}}},"Version":11}}"#)
        };
        let sorted = [(11, 21)].into();
        assert_eq!(renamed(&text(11), &sorted), text(21));
        assert_eq!(renamed(&text(21), &sorted), text(21));
    }
}
