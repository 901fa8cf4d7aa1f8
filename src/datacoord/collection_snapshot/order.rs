//! The request to a data node to copy segments, and the check of its answer.

use std::collections::BTreeMap;

use prost::Message;
use roost_core::config::ObjectStorage;
use roost_core::objects::files::{Kind, Place, TEXT_FOLDER, below, index_folder, with_paths};
use roost_core::pb::data::{
    CopySegmentRequest, CopySegmentResult, CopySegmentSource, CopySegmentTarget, FieldBinlog, QueryCopySegmentResponse,
};
use roost_core::pb::index::{IndexFilePathInfo, JobState, QueryTaskResponse};
use roost_core::pb::store;

use crate::data_nodes::node::{Order, TaskName};
use crate::data_nodes::poll::Stopped;

/// The object store does the work, so Milvus gives each task one slot.
pub(super) const SLOTS: i64 = 1;

/// The rows that a request is made of.
pub(super) struct Subject {
    pub job_id: i64,
    pub task: store::RestoreTask,
    /// In the order of the task's copies.
    pub sources: Vec<store::SnapshotSegment>,
}

impl Subject {
    pub fn name(&self) -> TaskName {
        TaskName { id: self.task.attempt_id, kind: "CopySegment" }
    }

    pub fn order(&self, cluster: &str, storage: &ObjectStorage) -> Order {
        let target = |made: &store::SegmentCopy| CopySegmentTarget {
            collection_id: self.job_id,
            partition_id: made.partition_id,
            segment_id: made.target,
            new_build_ids: made.builds.clone(),
        };
        let request = CopySegmentRequest {
            cluster_id: cluster.to_owned(),
            job_id: self.job_id,
            task_id: self.task.attempt_id,
            sources: self.sources.iter().map(|member| source(storage.root(), member.clone())).collect(),
            targets: self.task.copies.iter().map(target).collect(),
            storage_config: Some(storage.to_wire()),
            task_slot: SLOTS,
        };
        let properties = vec![("task_slot", SLOTS.to_string()), ("collection_id", self.job_id.to_string())];
        Order { payload: request.encode_to_vec(), properties }
    }

    /// Interprets the answer to QueryTask: false while the node is at work. An unclear answer never means success.
    pub fn is_copied(&self, response: QueryTaskResponse) -> Result<bool, Stopped> {
        let status = response.status.unwrap_or_default();
        if status.code != 0 {
            return Err(Stopped::Retry(format!("the node answered {}: {}", status.code, status.reason)));
        }
        let property = |name: &str| response.properties.get(name).cloned().unwrap_or_default();
        let (state, reason) = (property("task_state"), property("task_reason"));
        match JobState::from_str_name(&state) {
            Some(JobState::Init | JobState::InProgress) => Ok(false),
            Some(JobState::Finished) => self.check(&response.payload).map(|()| true).map_err(Stopped::Failed),
            Some(JobState::Failed) => Err(Stopped::Failed(reason)),
            _ => Err(Stopped::Retry(format!("{state}: {reason}"))),
        }
    }

    /// The records of the new segments are written already, so the node must have made exactly their files.
    fn check(&self, payload: &[u8]) -> Result<(), String> {
        let response =
            QueryCopySegmentResponse::decode(payload).map_err(|error| format!("the result cannot be read: {error}"))?;
        let results: BTreeMap<_, _> = response.segment_results.iter().map(|made| (made.segment_id, made)).collect();
        for (made, member) in self.task.copies.iter().zip(&self.sources) {
            if !results.get(&made.target).is_some_and(|result| is_complete(result, made, member)) {
                return Err(format!("the node has not copied all files of segment {}", made.source));
            }
        }
        Ok(())
    }
}

fn source(root: &str, member: store::SnapshotSegment) -> CopySegmentSource {
    let (segment, mut files) = (member.segment.unwrap_or_default(), member.files.unwrap_or_default());
    let place =
        Place { collection_id: segment.collection_id, partition_id: segment.partition_id, segment_id: segment.id };
    let complete = |names: &mut Vec<String>, folder: String| {
        names.iter_mut().for_each(|name| *name = below(root, &format!("{folder}/{name}")));
    };
    for (field_id, text) in &mut files.text_stats {
        complete(&mut text.files, format!("{TEXT_FOLDER}/{}/{}/{place}/{field_id}", text.build_id, text.version));
    }
    for (field_id, json) in &mut files.json_stats {
        let (format, build_id, version) = (json.json_key_stats_data_format, json.build_id, json.version);
        complete(&mut json.files, format!("json_stats/{format}/{build_id}/{version}/{place}/{field_id}"));
    }
    let index = |built: &store::SegmentIndex| IndexFilePathInfo {
        segment_id: built.segment_id,
        index_id: built.index_id,
        build_id: built.build_id,
        index_version: built.version,
        index_file_paths: built.files.iter().map(|file| format!("{}/{file}", index_folder(root, built))).collect(),
        ..IndexFilePathInfo::default()
    };
    CopySegmentSource {
        collection_id: place.collection_id,
        partition_id: place.partition_id,
        segment_id: place.segment_id,
        insert_binlogs: with_paths(root, Kind::Insert, place, &files.binlogs),
        stats_binlogs: with_paths(root, Kind::Stats, place, &files.statslogs),
        delta_binlogs: with_paths(root, Kind::Deltas, place, &files.deltalogs),
        bm25_binlogs: with_paths(root, Kind::Bm25, place, &files.bm25_logs),
        index_files: member.indexes.iter().map(index).collect(),
        text_index_files: files.text_stats,
        json_key_index_files: files.json_stats,
        storage_version: segment.storage_version,
    }
}

fn is_complete(result: &CopySegmentResult, made: &store::SegmentCopy, member: &store::SnapshotSegment) -> bool {
    let Some(files) = &member.files else { return false };
    let lists = [
        (&result.binlogs, &files.binlogs),
        (&result.statslogs, &files.statslogs),
        (&result.deltalogs, &files.deltalogs),
        (&result.bm25logs, &files.bm25_logs),
    ];
    let has_index = |built: &store::SegmentIndex| {
        let copy = made.builds.get(&built.build_id).and_then(|id| result.index_infos.get(id));
        copy.is_some_and(|copy| copy.index_file_paths.len() == built.files.len())
    };
    lists.into_iter().all(|(copied, wanted)| log_ids(copied).eq(log_ids(wanted)))
        && member.indexes.iter().all(has_index)
        && result.text_index_infos.keys().eq(files.text_stats.keys())
        && result.json_key_index_infos.keys().eq(files.json_stats.keys())
}

fn log_ids(groups: &[FieldBinlog]) -> impl Iterator<Item = i64> {
    groups.iter().flat_map(|group| &group.binlogs).map(|log| log.log_id)
}

#[cfg(test)]
mod tests {
    use roost_core::pb::data::{Binlog, JsonKeyStats, VectorScalarIndexInfo};

    use super::*;

    fn logs(log_id: i64) -> Vec<FieldBinlog> {
        let binlogs = vec![Binlog { log_id, ..Binlog::default() }];
        vec![FieldBinlog { field_id: 100, binlogs, ..FieldBinlog::default() }]
    }

    /// Segment 3 becomes segment 30, with one log, one index and the statistics of one JSON field.
    fn subject() -> Subject {
        let segment = store::Segment { id: 3, collection_id: 1, partition_id: 2, ..Default::default() };
        let files = vec!["shredding_data/0/0".to_owned()];
        let json = JsonKeyStats { build_id: 8, version: 1, json_key_stats_data_format: 3, files, ..Default::default() };
        let files = store::SegmentFiles { binlogs: logs(7), json_stats: [(102, json)].into(), ..Default::default() };
        let index = store::SegmentIndex {
            segment_id: 3,
            partition_id: 2,
            build_id: 9,
            version: 1,
            files: vec!["HNSW".to_owned()],
            ..Default::default()
        };
        let made = store::SegmentCopy { source: 3, target: 30, partition_id: 20, builds: [(8, 80), (9, 90)].into() };
        Subject {
            job_id: 10,
            task: store::RestoreTask { copies: vec![made], ..Default::default() },
            sources: vec![store::SnapshotSegment { segment: Some(segment), files: Some(files), indexes: vec![index] }],
        }
    }

    fn finished(segment_results: Vec<CopySegmentResult>) -> QueryTaskResponse {
        QueryTaskResponse {
            payload: QueryCopySegmentResponse { segment_results, ..Default::default() }.encode_to_vec(),
            properties: [("task_state".to_owned(), "JobStateFinished".to_owned())].into(),
            ..Default::default()
        }
    }

    #[test]
    fn every_file_has_its_whole_name() {
        let named = source("files", subject().sources.remove(0));
        assert_eq!(named.insert_binlogs[0].binlogs[0].log_path, "files/insert_log/1/2/3/100/7");
        assert_eq!(named.index_files[0].index_file_paths, ["files/index_files/9/1/2/3/HNSW"]);
        assert_eq!(named.json_key_index_files[&102].files, ["files/json_stats/3/8/1/1/2/3/102/shredding_data/0/0"]);
    }

    #[test]
    fn a_result_that_lacks_a_file_is_a_failure() {
        let index = VectorScalarIndexInfo { build_id: 90, index_file_paths: vec!["HNSW".to_owned()] };
        let whole = CopySegmentResult {
            segment_id: 30,
            binlogs: logs(7),
            index_infos: [(90, index)].into(),
            json_key_index_infos: [(102, JsonKeyStats::default())].into(),
            ..Default::default()
        };
        assert!(subject().is_copied(finished(vec![whole.clone()])).unwrap());
        for lacking in [
            CopySegmentResult { segment_id: 31, ..whole.clone() },
            CopySegmentResult { binlogs: logs(6), ..whole.clone() },
            CopySegmentResult { index_infos: BTreeMap::new(), ..whole.clone() },
            CopySegmentResult { json_key_index_infos: BTreeMap::new(), ..whole },
        ] {
            assert!(matches!(subject().is_copied(finished(vec![lacking])), Err(Stopped::Failed(_))));
        }
        assert!(matches!(subject().is_copied(QueryTaskResponse::default()), Err(Stopped::Retry(_))));
    }
}
