//! Converts segment index builds to the form that query nodes need.

use std::io;

use roost_platform::objects::files::index_prefix;
use roost_state_machine::pb::common::{IndexState, KeyValuePair};
use roost_state_machine::pb::index::IndexFilePathInfo;
use roost_state_machine::pb::store;
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::param_key::INDEX_TYPE;

/// Returns the finished indexes of each segment. File paths are full paths under the object store's `root`
/// ([`roost_config::ObjectStoreConfig::root`]). An index without files means brute-force search. Successors are
/// included, although a query node may get only one index for a field.
pub fn path_infos(view: &View<'_>, root: &str, segment_ids: &[i64]) -> io::Result<Vec<(i64, Vec<IndexFilePathInfo>)>> {
    let mut cache = IndexCache::default();
    let mut by_segment = Vec::with_capacity(segment_ids.len());
    for id in segment_ids {
        let mut infos = Vec::new();
        for build in view.tasks().indexes(*id)? {
            if build.state() != IndexState::Finished {
                continue;
            }
            if let Some(index) = cache.find(view, &build)? {
                infos.push(to_path_info(root, &build, index));
            }
        }
        by_segment.push((*id, infos));
    }
    Ok(by_segment)
}

/// Caches the indexes of the last collection, because requested segments usually belong to one collection.
#[derive(Default)]
struct IndexCache {
    collection_id: i64,
    indexes: Vec<store::Index>,
}

impl IndexCache {
    /// Returns `None` if the index was dropped.
    fn find(&mut self, view: &View<'_>, build: &store::SegmentIndex) -> io::Result<Option<&store::Index>> {
        if self.collection_id != build.collection_id {
            let collection_id = build.collection_id;
            *self = IndexCache { collection_id, indexes: view.indexes_with_successors(collection_id)? };
        }
        Ok(self.indexes.iter().find(|index| index.id == build.index_id))
    }
}

fn to_path_info(root: &str, build: &store::SegmentIndex, index: &store::Index) -> IndexFilePathInfo {
    let prefix = index_prefix(root, build);
    // Report the index type that was built, even if the index definition has changed since.
    let param = |param: &store::Property| {
        let value = if param.key == INDEX_TYPE { &build.index_type } else { &param.value };
        KeyValuePair { key: param.key.clone(), value: value.clone() }
    };
    IndexFilePathInfo {
        segment_id: build.segment_id,
        field_id: index.field_id,
        index_id: index.id,
        build_id: build.build_id,
        index_name: build.index_type.clone(),
        index_params: index.index_params.iter().chain(&index.type_params).map(param).collect(),
        index_file_paths: build.files.iter().map(|file| format!("{prefix}/{file}")).collect(),
        serialized_size: build.disk_bytes,
        index_version: build.version,
        num_rows: build.rows,
        current_index_version: build.engine_version,
        mem_size: build.memory_bytes,
        current_scalar_index_version: build.scalar_engine_version,
    }
}
