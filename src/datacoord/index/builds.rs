//! Indexes of segments in the form that query nodes need.

use std::io;

use roost_core::objects::files::index_folder;
use roost_core::pb::common::{IndexState, KeyValuePair};
use roost_core::pb::index::IndexFilePathInfo;
use roost_core::pb::store;
use roost_core::state::View;
use roost_core::state::param_key::INDEX_TYPE;

/// Returns the finished indexes of each of these segments. File names are complete, below the object store's root path
/// `root` ([`roost_core::config::ObjectStorage::root`]). An index without files means that the segment is searched
/// row by row.
pub fn infos(view: &View<'_>, root: &str, segment_ids: &[i64]) -> io::Result<Vec<(i64, Vec<IndexFilePathInfo>)>> {
    let mut known = Known::default();
    let mut all = Vec::with_capacity(segment_ids.len());
    for id in segment_ids {
        let mut infos = Vec::new();
        for built in view.tasks().indexes(*id)? {
            if built.state() != IndexState::Finished {
                continue;
            }
            if let Some(index) = known.find(view, &built)? {
                infos.push(info(root, &built, index));
            }
        }
        all.push((*id, infos));
    }
    Ok(all)
}

/// Caches the indexes of the last collection, because requested segments usually belong to one collection.
#[derive(Default)]
struct Known {
    collection_id: i64,
    indexes: Vec<store::Index>,
}

impl Known {
    /// Returns `None` if the index was dropped.
    fn find(&mut self, view: &View<'_>, built: &store::SegmentIndex) -> io::Result<Option<&store::Index>> {
        if self.collection_id != built.collection_id {
            *self = Known { collection_id: built.collection_id, indexes: view.indexes(built.collection_id)? };
        }
        Ok(self.indexes.iter().find(|index| index.id == built.index_id))
    }
}

fn info(root: &str, built: &store::SegmentIndex, index: &store::Index) -> IndexFilePathInfo {
    let folder = index_folder(root, built);
    // The type that was built, even if the index has been changed to another type since.
    let param = |param: &store::Property| {
        let value = if param.key == INDEX_TYPE { &built.index_type } else { &param.value };
        KeyValuePair { key: param.key.clone(), value: value.clone() }
    };
    IndexFilePathInfo {
        segment_id: built.segment_id,
        field_id: index.field_id,
        index_id: index.id,
        build_id: built.build_id,
        index_name: built.index_type.clone(),
        index_params: index.index_params.iter().chain(&index.type_params).map(param).collect(),
        index_file_paths: built.files.iter().map(|file| format!("{folder}/{file}")).collect(),
        serialized_size: built.disk_bytes,
        index_version: built.version,
        num_rows: built.rows,
        current_index_version: built.engine_version,
        mem_size: built.memory_bytes,
        current_scalar_index_version: built.scalar_engine_version,
    }
}
