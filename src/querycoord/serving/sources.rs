//! Reads segments and their indexes from DataCoord's state.

use std::collections::BTreeMap;
use std::io;

use roost_core::objects::files::{BinlogKind, SegmentPath, add_text_paths, with_paths};
use roost_core::pb::data::SegmentInfo;
use roost_core::pb::index;
use roost_core::state::View;
use roost_datacoord::recovery::{self, RecoveryInfo, successor_deltalogs};
use roost_datacoord::{builds, segments, to_index_info};

/// Returns all segments of a collection that must be loaded, and the WAL seek positions of its vchannels.
pub fn recovery_info(view: &View<'_>, collection_id: i64) -> io::Result<RecoveryInfo> {
    recovery::recovery_info(view, collection_id, &[])
}

/// Returns segment infos with full binlog paths under the object store's root path.
pub fn segments(view: &View<'_>, ids: &[i64], root: &str) -> io::Result<Vec<SegmentInfo>> {
    let mut infos = segments::segment_infos(view, ids)?;
    for info in &mut infos {
        let SegmentInfo { collection_id, partition_id, id, .. } = *info;
        let location = SegmentPath { collection_id, partition_id, segment_id: id };
        let lists = [
            (BinlogKind::Insert, &mut info.binlogs),
            (BinlogKind::Stats, &mut info.statslogs),
            (BinlogKind::Deltas, &mut info.deltalogs),
            (BinlogKind::Bm25, &mut info.bm25statslogs),
        ];
        for (kind, list) in lists {
            *list = with_paths(root, kind, location, list);
        }
        info.text_stats_logs.values_mut().for_each(|index| add_text_paths(root, location, index));
        // Queries fall back to a compaction's inputs until its output is indexed, so include later deletes.
        info.deltalogs.extend(successor_deltalogs(view, id, root)?);
    }
    Ok(infos)
}

/// Returns the finished indexes of segments, by segment.
pub fn built_indexes(
    view: &View<'_>,
    ids: &[i64],
    root: &str,
) -> io::Result<BTreeMap<i64, Vec<index::IndexFilePathInfo>>> {
    Ok(builds::path_infos(view, root, ids)?.into_iter().collect())
}

/// Returns the definitions of a collection's indexes.
pub fn indexes(view: &View<'_>, collection_id: i64) -> io::Result<Vec<index::IndexInfo>> {
    Ok(view.indexes(collection_id)?.into_iter().map(to_index_info).collect())
}
