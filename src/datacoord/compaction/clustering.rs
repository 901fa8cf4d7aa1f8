//! Finalizes clustering compactions. A data node writes unsorted segments and a partition stats file with their key
//! ranges. Sorting gives the segments new ids, so the leader updates that file before delegators read it.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use roost_platform::objects::StorageClient;
use roost_state_machine::pb::common::{IndexState, SegmentState};
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::data::task::EndClustering;

use crate::context::TermContext;

/// Relative to the root path of the object store.
pub(crate) const PARTITION_STATS_PREFIX: &str = "part_stats";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay after an object store or Raft error.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const JSON_KEY_END: &str = "\":";

pub(super) async fn run(ctx: &TermContext) {
    loop {
        if let Err(reason) = finalize_ready(ctx).await {
            tracing::warn!(reason, "could not write the statistics of a clustered partition; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Finalizes every ready clustering, even if some of them fail.
async fn finalize_ready(ctx: &TermContext) -> Result<(), String> {
    // Usually no clustering is pending, so check inline before waking a reader thread.
    if ctx.leader.view().is_ok_and(|view| view.tasks().clusterings(None).is_ok_and(|all| all.is_empty())) {
        return Ok(());
    }
    let mut result = Ok(());
    for (clustering, sorted_ids) in ctx.leader.read(list_ready).await.map_err(|error| error.to_string())? {
        result = result.and(finalize(ctx, clustering, &sorted_ids).await);
    }
    result
}

/// Returns the clusterings whose segments are sorted and indexed, each with a map from old to new segment ids.
fn list_ready(view: &View<'_>) -> io::Result<Vec<(store::Clustering, BTreeMap<i64, i64>)>> {
    let mut ready = Vec::new();
    for clustering in view.tasks().clusterings(None)? {
        if is_ready(view, &clustering)? {
            let ids = clustering.segments.iter().map(|id| Ok((*id, sorted_id(view, *id)?)));
            let sorted_ids = ids.collect::<io::Result<_>>()?;
            ready.push((clustering, sorted_ids));
        }
    }
    Ok(ready)
}

async fn finalize(
    ctx: &TermContext,
    clustering: store::Clustering,
    sorted_ids: &BTreeMap<i64, i64>,
) -> Result<(), String> {
    let store::Clustering { collection_id, partition_id, vchannel, version, .. } = clustering;
    let store = StorageClient::connect(&ctx.config.get().object_storage).await?;
    let name = format!("{PARTITION_STATS_PREFIX}/{collection_id}/{partition_id}/{vchannel}/{version}");
    let text = store.read(&name).await?.and_then(|bytes| String::from_utf8(bytes).ok());
    match &text {
        Some(text) => store.write(&name, replace_segment_ids(text, sorted_ids).into_bytes()).await?,
        None => tracing::warn!(name, "a clustering has left no statistics, so searches skip none of its segments"),
    }
    let end = EndClustering { vchannel, partition_id, version, has_statistics: text.is_some() };
    ctx.leader.propose(end).await.map(drop).map_err(|error| error.to_string())
}

/// Whether all output segments of a clustering are sorted and have no pending index build.
pub(super) fn is_ready(view: &View<'_>, clustering: &store::Clustering) -> io::Result<bool> {
    let indexes = view.indexes(clustering.collection_id)?;
    for id in &clustering.segments {
        let row = view.segments().get(sorted_id(view, *id)?)?;
        let Some(row) = row.filter(|row| row.state() != SegmentState::Dropped) else { continue };
        if !row.sorted {
            return Ok(false);
        }
        for index in &indexes {
            let state = view.tasks().index(row.id, index.id)?.map(|build| build.state());
            if !matches!(state, Some(IndexState::Finished | IndexState::Failed)) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Returns the id of the segment's sorted successor, or `id` itself if it has none.
pub(super) fn sorted_id(view: &View<'_>, id: i64) -> io::Result<i64> {
    let unsorted = view.segments().get(id)?.filter(|row| !row.sorted);
    Ok(unsorted.and_then(|row| row.compacted_to.first().copied()).unwrap_or(id))
}

/// Replaces segment ids that appear as JSON object keys. The text is not parsed, because float ranges must keep their
/// exact digits. Idempotent.
fn replace_segment_ids(text: &str, sorted_ids: &BTreeMap<i64, i64>) -> String {
    let rename = |part: &str| {
        let (before, key) = part.strip_suffix(JSON_KEY_END)?.rsplit_once('"')?;
        Some(format!("{before}\"{}{JSON_KEY_END}", sorted_ids.get(&key.parse().ok()?)?))
    };
    text.split_inclusive(JSON_KEY_END).map(|part| rename(part).unwrap_or_else(|| part.to_owned())).collect()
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
        let sorted_ids = [(11, 21)].into();
        assert_eq!(replace_segment_ids(&text(11), &sorted_ids), text(21));
        assert_eq!(replace_segment_ids(&text(21), &sorted_ids), text(21));
    }
}
