//! Reads segments and their indexes from DataCoord's state.

use std::collections::BTreeMap;
use std::io;

use roost_datacoord::recovery::SuccessorDeletes;
use roost_datacoord::{builds, segments, to_index_info};
use roost_platform::objects::files::{BinlogKind, SegmentPath, add_text_paths, with_paths};
use roost_state_machine::pb::data::SegmentInfo;
use roost_state_machine::pb::index;
use roost_state_machine::state::View;
use roost_state_machine::state::data::segment::V3;

use super::replacements::Replacements;

/// Returns segment infos with full binlog paths under the object store's root path.
pub fn segments(view: &View<'_>, ids: &[i64], root: &str) -> io::Result<Vec<SegmentInfo>> {
    let mut infos = segments::segment_infos(view, ids)?;
    for info in &mut infos {
        add_paths(info, root);
        // Queries fall back to a compaction's inputs until its output is indexed, so include later deletes.
        SuccessorDeletes::read(view, info.id, root)?.add_to(info);
    }
    Ok(infos)
}

fn add_paths(info: &mut SegmentInfo, root: &str) {
    let SegmentInfo { collection_id, partition_id, id: segment_id, .. } = *info;
    let location = SegmentPath { collection_id, partition_id, segment_id };
    info.binlogs = with_paths(root, BinlogKind::Insert, location, &info.binlogs);
    // A node finds the files of a V3 segment in its manifest. The other lists only tell it the sizes.
    if info.storage_version >= V3 && !info.manifest_path.is_empty() {
        info.statslogs.clear();
        info.bm25statslogs.clear();
        return;
    }
    info.statslogs = with_paths(root, BinlogKind::Stats, location, &info.statslogs);
    info.deltalogs = with_paths(root, BinlogKind::Deltas, location, &info.deltalogs);
    info.bm25statslogs = with_paths(root, BinlogKind::Bm25, location, &info.bm25statslogs);
    for index in info.text_stats_logs.values_mut() {
        add_text_paths(root, location, index);
    }
}

/// Returns the finished indexes of segments, by segment.
pub fn built_indexes(
    view: &View<'_>,
    ids: &[i64],
    root: &str,
) -> io::Result<BTreeMap<i64, Vec<index::IndexFilePathInfo>>> {
    Ok(builds::path_infos(view, root, ids)?.into_iter().collect())
}

/// Returns the definitions that query nodes get, and leaves only the builds that they should load.
pub fn select_indexes(
    view: &View<'_>,
    collection_id: i64,
    built: &mut BTreeMap<i64, Vec<index::IndexFilePathInfo>>,
) -> io::Result<Vec<index::IndexInfo>> {
    let mut indexes = view.indexes_with_successors(collection_id)?;
    let replacements = Replacements::new(&indexes, &[]);
    indexes.retain(|index| replacements.is_served(index));
    for builds in built.values_mut() {
        replacements.select_builds(builds, |id| indexes.iter().any(|index| index.id == id));
    }
    Ok(indexes.into_iter().map(to_index_info).collect())
}
