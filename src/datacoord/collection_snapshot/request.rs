//! Builds the CopySegment request by which a data node restores a collection snapshot, and verifies the response.

use std::collections::BTreeMap;

use prost::Message;
use roost_config::ObjectStoreConfig;
use roost_platform::objects::bundle::{json_dir, text_dir};
use roost_platform::objects::files::{BinlogKind, SegmentPath, index_prefix, join_root, with_paths};
use roost_state_machine::pb::data::{
    CopySegmentRequest, CopySegmentResult, CopySegmentSource, CopySegmentTarget, FieldBinlog, QueryCopySegmentResponse,
};
use roost_state_machine::pb::index::{IndexFilePathInfo, JobState, QueryTaskResponse};
use roost_state_machine::pb::store;

use super::trim::TrimSpec;
use crate::data_nodes::node::{TaskKey, TaskRequest};
use crate::data_nodes::poll::AttemptError;

/// The object store does the work, so Milvus gives each task one slot.
pub(super) const SLOTS: i64 = 1;

/// The metadata from which a copy request is built.
pub(super) struct CopySpec {
    pub job_id: i64,
    pub task: store::RestoreTask,
    /// The source segment of each entry in `task.copies`.
    pub sources: Vec<store::SnapshotSegment>,
    /// Set if the node does not copy, but trims the leader's copy.
    pub trim: Option<TrimSpec>,
}

impl CopySpec {
    pub fn key(&self) -> TaskKey {
        TaskKey { id: self.task.attempt_id, kind: if self.trim.is_some() { "Import" } else { "CopySegment" } }
    }

    pub fn to_request(&self, cluster: &str, storage: &ObjectStoreConfig) -> TaskRequest {
        if let Some(trim) = &self.trim {
            return trim.to_request(self.job_id, &self.task, cluster, storage);
        }
        let target = |copy: &store::SegmentCopy| CopySegmentTarget {
            collection_id: self.job_id,
            partition_id: copy.partition_id,
            segment_id: copy.target,
            new_build_ids: copy.builds.clone(),
        };
        let request = CopySegmentRequest {
            cluster_id: cluster.to_owned(),
            job_id: self.job_id,
            task_id: self.task.attempt_id,
            sources: self.sources.iter().map(|entry| to_copy_source(storage.root(), entry.clone())).collect(),
            targets: self.task.copies.iter().map(target).collect(),
            storage_config: Some(storage.to_proto()),
            task_slot: SLOTS,
        };
        let properties = vec![("task_slot", SLOTS.to_string()), ("collection_id", self.job_id.to_string())];
        TaskRequest { payload: request.encode_to_vec(), properties }
    }

    /// Checks that the node wrote exactly the files listed in the new segments' metadata, which is already committed.
    pub fn verify_result(&self, payload: &[u8]) -> Result<(), String> {
        let response =
            QueryCopySegmentResponse::decode(payload).map_err(|error| format!("the result cannot be read: {error}"))?;
        let results: BTreeMap<_, _> = response.segment_results.iter().map(|copy| (copy.segment_id, copy)).collect();
        for (copy, entry) in self.task.copies.iter().zip(&self.sources) {
            if !results.get(&copy.target).is_some_and(|result| is_complete(result, copy, entry)) {
                return Err(format!("the node has not copied all files of segment {}", copy.source));
            }
        }
        Ok(())
    }
}

/// Interprets a QueryTask response: `None` while the task is running. An unknown state never counts as success.
pub(super) fn finished_payload(response: QueryTaskResponse) -> Result<Option<Vec<u8>>, AttemptError> {
    let status = response.status.unwrap_or_default();
    if status.code != 0 {
        return Err(AttemptError::Retry(format!("the node answered {}: {}", status.code, status.reason)));
    }
    let property = |name: &str| response.properties.get(name).cloned().unwrap_or_default();
    let state = property("task_state");
    let reason = property("task_reason");
    match JobState::from_str_name(&state) {
        Some(JobState::Init | JobState::InProgress) => Ok(None),
        Some(JobState::Finished) => Ok(Some(response.payload)),
        Some(JobState::Failed) => Err(AttemptError::Failed(reason)),
        _ => Err(AttemptError::Retry(format!("{state}: {reason}"))),
    }
}

fn to_copy_source(root: &str, entry: store::SnapshotSegment) -> CopySegmentSource {
    let segment = entry.segment.unwrap_or_default();
    let mut files = entry.files.unwrap_or_default();
    let location = SegmentPath {
        collection_id: segment.collection_id,
        partition_id: segment.partition_id,
        segment_id: segment.id,
    };
    let expand_paths = |names: &mut Vec<String>, prefix: String| {
        for name in names {
            *name = join_root(root, &format!("{prefix}/{name}"));
        }
    };
    for (field_id, text) in &mut files.text_stats {
        let dir = text_dir(location, *field_id, text);
        expand_paths(&mut text.files, dir);
    }
    for (field_id, json) in &mut files.json_stats {
        let dir = json_dir(location, *field_id, json);
        expand_paths(&mut json.files, dir);
    }
    let path_info = |index: &store::SegmentIndex| IndexFilePathInfo {
        segment_id: index.segment_id,
        index_id: index.index_id,
        build_id: index.build_id,
        index_version: index.version,
        index_file_paths: index.files.iter().map(|file| format!("{}/{file}", index_prefix(root, index))).collect(),
        ..IndexFilePathInfo::default()
    };
    CopySegmentSource {
        collection_id: location.collection_id,
        partition_id: location.partition_id,
        segment_id: location.segment_id,
        insert_binlogs: with_paths(root, BinlogKind::Insert, location, &files.binlogs),
        stats_binlogs: with_paths(root, BinlogKind::Stats, location, &files.statslogs),
        delta_binlogs: with_paths(root, BinlogKind::Deltas, location, &files.deltalogs),
        bm25_binlogs: with_paths(root, BinlogKind::Bm25, location, &files.bm25_logs),
        index_files: entry.indexes.iter().map(path_info).collect(),
        text_index_files: files.text_stats,
        json_key_index_files: files.json_stats,
        storage_version: segment.storage_version,
    }
}

fn is_complete(result: &CopySegmentResult, mapping: &store::SegmentCopy, entry: &store::SnapshotSegment) -> bool {
    let Some(files) = &entry.files else { return false };
    let lists = [
        (&result.binlogs, &files.binlogs),
        (&result.statslogs, &files.statslogs),
        (&result.deltalogs, &files.deltalogs),
        (&result.bm25logs, &files.bm25_logs),
    ];
    let has_index = |index: &store::SegmentIndex| {
        let copy = mapping.builds.get(&index.build_id).and_then(|id| result.index_infos.get(id));
        copy.is_some_and(|copy| copy.index_file_paths.len() == index.files.len())
    };
    lists.into_iter().all(|(copied, expected)| log_ids(copied).eq(log_ids(expected)))
        && entry.indexes.iter().all(has_index)
        && result.text_index_infos.keys().eq(files.text_stats.keys())
        && result.json_key_index_infos.keys().eq(files.json_stats.keys())
}

fn log_ids(groups: &[FieldBinlog]) -> impl Iterator<Item = i64> {
    groups.iter().flat_map(|group| &group.binlogs).map(|binlog| binlog.log_id)
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::data::{Binlog, JsonKeyStats, VectorScalarIndexInfo};

    use super::*;

    fn binlogs(log_id: i64) -> Vec<FieldBinlog> {
        let binlogs = vec![Binlog { log_id, ..Binlog::default() }];
        vec![FieldBinlog { field_id: 100, binlogs, ..FieldBinlog::default() }]
    }

    /// Copies segment 3 to segment 30, with one binlog, one index and the statistics of one JSON field.
    fn copy_spec() -> CopySpec {
        let segment = store::Segment { id: 3, collection_id: 1, partition_id: 2, ..Default::default() };
        let files = vec!["shredding_data/0/0".to_owned()];
        let json = JsonKeyStats { build_id: 8, version: 1, json_key_stats_data_format: 3, files, ..Default::default() };
        let files = store::SegmentFiles { binlogs: binlogs(7), json_stats: [(102, json)].into(), ..Default::default() };
        let index = store::SegmentIndex {
            segment_id: 3,
            partition_id: 2,
            build_id: 9,
            version: 1,
            files: vec!["HNSW".to_owned()],
            ..Default::default()
        };
        let copy = store::SegmentCopy { source: 3, target: 30, partition_id: 20, builds: [(8, 80), (9, 90)].into() };
        CopySpec {
            job_id: 10,
            task: store::RestoreTask { copies: vec![copy], ..Default::default() },
            sources: vec![store::SnapshotSegment {
                segment: Some(segment),
                files: Some(files),
                indexes: vec![index],
                ..Default::default()
            }],
            trim: None,
        }
    }

    fn verify(result: CopySegmentResult) -> Result<(), String> {
        let response = QueryCopySegmentResponse { segment_results: vec![result], ..Default::default() };
        copy_spec().verify_result(&response.encode_to_vec())
    }

    #[test]
    fn every_file_has_its_full_path() {
        let source = to_copy_source("files", copy_spec().sources.remove(0));
        assert_eq!(source.insert_binlogs[0].binlogs[0].log_path, "files/insert_log/1/2/3/100/7");
        assert_eq!(source.index_files[0].index_file_paths, ["files/index_files/9/1/2/3/HNSW"]);
        assert_eq!(source.json_key_index_files[&102].files, ["files/json_stats/3/8/1/1/2/3/102/shredding_data/0/0"]);
    }

    #[test]
    fn a_result_that_lacks_a_file_is_a_failure() {
        let index = VectorScalarIndexInfo { build_id: 90, index_file_paths: vec!["HNSW".to_owned()] };
        let complete = CopySegmentResult {
            segment_id: 30,
            binlogs: binlogs(7),
            index_infos: [(90, index)].into(),
            json_key_index_infos: [(102, JsonKeyStats::default())].into(),
            ..Default::default()
        };
        assert_eq!(verify(complete.clone()), Ok(()));
        for incomplete in [
            CopySegmentResult { segment_id: 31, ..complete.clone() },
            CopySegmentResult { binlogs: binlogs(6), ..complete.clone() },
            CopySegmentResult { index_infos: BTreeMap::new(), ..complete.clone() },
            CopySegmentResult { json_key_index_infos: BTreeMap::new(), ..complete },
        ] {
            assert!(verify(incomplete).is_err());
        }
        assert!(matches!(finished_payload(QueryTaskResponse::default()), Err(AttemptError::Retry(_))));
    }
}
