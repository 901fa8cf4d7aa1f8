//! Copies segments for a snapshot restore. As in Milvus, a source file is found only by its full path, and the path of
//! the copy is derived from it by substituting the target's ids.

use prost::Message;
use roost_state_machine::error::ok_status;
use roost_state_machine::pb::data::{
    Binlog, CopySegmentRequest, CopySegmentResult, CopySegmentSource, CopySegmentTarget, FieldBinlog,
    QueryCopySegmentResponse, VectorScalarIndexInfo,
};

use super::{FAILED, FINISHED};
use crate::data_node::TaskResult;
use crate::store::SimStore;

/// For each prefix: the positions of the build id and the segment id, in path components after the prefix. The
/// collection and partition ids precede the segment id. Index paths have no collection id.
const PATH_LAYOUTS: [(&str, Option<usize>, usize); 7] = [
    ("insert_log", None, 3),
    ("stats_log", None, 3),
    ("delta_log", None, 3),
    ("bm25_stats", None, 3),
    ("index_files", Some(1), 4),
    ("text_log", Some(1), 5),
    ("json_stats", Some(2), 6),
];

pub fn copy_segments(store: &SimStore, request: &CopySegmentRequest) -> TaskResult {
    let mut response =
        QueryCopySegmentResponse { status: Some(ok_status()), task_id: request.task_id, segment_results: Vec::new() };
    match copy_all(store, request) {
        Ok(results) => {
            response.segment_results = results;
            TaskResult { state: FINISHED, reason: String::new(), payload: response.encode_to_vec() }
        }
        Err(reason) => TaskResult { state: FAILED, reason, payload: response.encode_to_vec() },
    }
}

fn copy_all(store: &SimStore, request: &CopySegmentRequest) -> Result<Vec<CopySegmentResult>, String> {
    if request.sources.is_empty() || request.sources.len() != request.targets.len() {
        return Err("each of at least one source needs a target".to_owned());
    }
    if !request.storage_config.as_ref().is_some_and(|storage| store.has_root(&storage.root_path)) {
        return Err("the task names another store".to_owned());
    }
    let pairs = request.sources.iter().zip(&request.targets);
    pairs.map(|(source, target)| SegmentCopier { store, target }.copy(source)).collect()
}

struct SegmentCopier<'a> {
    store: &'a SimStore,
    target: &'a CopySegmentTarget,
}

impl SegmentCopier<'_> {
    fn copy(&self, source: &CopySegmentSource) -> Result<CopySegmentResult, String> {
        if source.insert_binlogs.is_empty() && source.delta_binlogs.is_empty() {
            return Err("no insert/delete binlogs for segment".to_owned());
        }
        let mut result = CopySegmentResult {
            segment_id: self.target.segment_id,
            binlogs: self.copy_binlogs(&source.insert_binlogs)?,
            statslogs: self.copy_binlogs(&source.stats_binlogs)?,
            deltalogs: self.copy_binlogs(&source.delta_binlogs)?,
            bm25logs: self.copy_binlogs(&source.bm25_binlogs)?,
            text_index_infos: source.text_index_files.clone(),
            json_key_index_infos: source.json_key_index_files.clone(),
            ..CopySegmentResult::default()
        };
        for index in &source.index_files {
            let names = self.copy_files(&index.index_file_paths)?;
            let index_file_paths = names.iter().filter_map(|name| name.rsplit('/').next()).map(str::to_owned).collect();
            let build_id = self.new_build_id(index.build_id);
            result.index_infos.insert(build_id, VectorScalarIndexInfo { build_id, index_file_paths });
        }
        for text in result.text_index_infos.values_mut() {
            (text.files, text.build_id) = (self.copy_files(&text.files)?, self.new_build_id(text.build_id));
        }
        for json in result.json_key_index_infos.values_mut() {
            (json.files, json.build_id) = (self.copy_files(&json.files)?, self.new_build_id(json.build_id));
        }
        Ok(result)
    }

    /// Silently skips a binlog without a path.
    fn copy_binlogs(&self, groups: &[FieldBinlog]) -> Result<Vec<FieldBinlog>, String> {
        let mut groups = groups.to_vec();
        for group in &mut groups {
            group.binlogs.retain(|log| !log.log_path.is_empty());
            for Binlog { log_path, .. } in &mut group.binlogs {
                self.copy_file(&std::mem::take(log_path))?;
            }
        }
        Ok(groups)
    }

    fn copy_files(&self, names: &[String]) -> Result<Vec<String>, String> {
        names.iter().map(|name| self.copy_file(name)).collect()
    }

    fn copy_file(&self, name: &str) -> Result<String, String> {
        let new = self.target_path(name).ok_or_else(|| format!("invalid path structure: {name}"))?;
        let missing = || format!("failed to copy segment files: failed to copy file from {name} to {new}");
        self.store.put(&new, &self.store.open(name).ok_or_else(missing)?);
        Ok(new)
    }

    fn target_path(&self, name: &str) -> Option<String> {
        let mut parts: Vec<String> = name.split('/').map(str::to_owned).collect();
        let find = |layout: (&'static str, _, _)| Some((parts.iter().position(|part| part == layout.0)?, layout));
        let (start, (prefix, build, segment)) = PATH_LAYOUTS.into_iter().find_map(find)?;
        if let Some(build) = build {
            let part = parts.get_mut(start + build)?;
            *part = self.new_build_id(part.parse().ok()?).to_string();
        }
        let CopySegmentTarget { collection_id, partition_id, segment_id, .. } = self.target;
        *parts.get_mut(start + segment)? = segment_id.to_string();
        *parts.get_mut(start + segment - 1)? = partition_id.to_string();
        if prefix != "index_files" {
            *parts.get_mut(start + segment - 2)? = collection_id.to_string();
        }
        Some(parts.join("/"))
    }

    fn new_build_id(&self, old: i64) -> i64 {
        self.target.new_build_ids.get(&old).copied().unwrap_or(old)
    }
}
