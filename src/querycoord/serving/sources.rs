//! Reads segments and their indexes from DataCoord's state.

use std::collections::BTreeMap;
use std::io;

use roost_core::objects::files::{Kind, Place, add_text_paths, with_paths};
use roost_core::pb::data::SegmentInfo;
use roost_core::pb::index;
use roost_core::state::View;
use roost_datacoord::recovery::{Recovery, later_deletes, recovery as whole};
use roost_datacoord::{builds, definition, segments as records};

/// Returns all segments of a collection that must be loaded, and the start positions of its logs.
pub fn recovery(view: &View<'_>, collection_id: i64) -> io::Result<Recovery> {
    whole(view, collection_id, &[])
}

/// Returns segments with the names of their files, below the root path of the object store.
pub fn segments(view: &View<'_>, ids: &[i64], root: &str) -> io::Result<Vec<SegmentInfo>> {
    let mut found = records::infos(view, ids)?;
    for info in &mut found {
        let SegmentInfo { collection_id, partition_id, id, .. } = *info;
        let place = Place { collection_id, partition_id, segment_id: id };
        let lists = [
            (Kind::Insert, &mut info.binlogs),
            (Kind::Stats, &mut info.statslogs),
            (Kind::Deltas, &mut info.deltalogs),
            (Kind::Bm25, &mut info.bm25statslogs),
        ];
        for (kind, list) in lists {
            *list = with_paths(root, kind, place, list);
        }
        info.text_stats_logs.values_mut().for_each(|index| add_text_paths(root, place, index));
        // Queries return to the inputs of a compaction while its result has no index.
        info.deltalogs.extend(later_deletes(view, id, root)?);
    }
    Ok(found)
}

/// Returns the finished indexes of segments, by segment.
pub fn built(view: &View<'_>, ids: &[i64], root: &str) -> io::Result<BTreeMap<i64, Vec<index::IndexFilePathInfo>>> {
    Ok(builds::infos(view, root, ids)?.into_iter().collect())
}

/// Returns the definitions of a collection's indexes.
pub fn indexes(view: &View<'_>, collection_id: i64) -> io::Result<Vec<index::IndexInfo>> {
    Ok(view.indexes(collection_id)?.into_iter().map(definition).collect())
}
