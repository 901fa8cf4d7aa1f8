//! The results that the fake data node reports for finished tasks.

use roost_state_machine::pb::common::IndexState;
use roost_state_machine::pb::data::{
    Binlog, CompactionPlan, CompactionPlanResult, CompactionSegment, CompactionSegmentBinlogs, CompactionStateResponse,
    CompactionTaskState, CompactionType, FieldBinlog, ImportFileStats, ImportRequest, ImportSegmentInfo,
    PartitionImportStats, PreImportRequest, QueryImportResponse, QueryPreImportResponse,
};
use roost_state_machine::pb::index::{
    CreateJobRequest, IndexJobResults, IndexTaskInfo, QueryJobsV2Response, query_jobs_v2_response,
};

use super::ROWS;

/// Merges all inputs into one segment, or writes all deletes into each of the other segments.
pub(super) fn compaction_result(plan: &CompactionPlan) -> CompactionStateResponse {
    let ids = plan.pre_allocated_log_i_ds.unwrap();
    let mut next = ids.begin..ids.end;
    let mut anew = |groups: &[FieldBinlog]| -> Vec<FieldBinlog> {
        let mut log = |log: &Binlog| Binlog { log_id: next.next().unwrap(), ..log.clone() };
        let group = |group: &FieldBinlog| FieldBinlog {
            binlogs: group.binlogs.iter().map(&mut log).collect(),
            ..group.clone()
        };
        groups.iter().map(group).collect()
    };
    let common = CompactionSegment {
        plan_id: plan.plan_id,
        channel: plan.channel.clone(),
        is_sorted: true,
        storage_version: 2,
        ..CompactionSegment::default()
    };
    let segments = if plan.r#type() == CompactionType::Level0DeleteCompaction {
        let (inputs, targets): (Vec<_>, Vec<_>) =
            plan.segment_binlogs.iter().partition(|segment| !segment.deltalogs.is_empty());
        let deletes = |target: &&CompactionSegmentBinlogs| CompactionSegment {
            segment_id: target.segment_id,
            deltalogs: anew(&inputs[0].deltalogs),
            ..common.clone()
        };
        targets.iter().map(deletes).collect()
    } else {
        let (first, others) = plan.segment_binlogs.split_first().unwrap();
        let mut logs = first.field_binlogs.clone();
        for input in others {
            for (group, more) in logs.iter_mut().zip(&input.field_binlogs) {
                group.binlogs.extend(more.binlogs.clone());
            }
        }
        vec![CompactionSegment {
            segment_id: plan.pre_allocated_segment_i_ds.unwrap().begin,
            num_of_rows: plan.total_rows,
            insert_logs: anew(&logs),
            field2_statslog_paths: anew(&first.field2_statslog_paths),
            ..common
        }]
    };
    let plan_id = plan.plan_id;
    let state = CompactionTaskState::Completed.into();
    let result = CompactionPlanResult { plan_id, state, segments, ..CompactionPlanResult::default() };
    CompactionStateResponse { status: None, results: vec![result] }
}

pub(super) fn index_result(job: &CreateJobRequest) -> QueryJobsV2Response {
    let result = IndexTaskInfo {
        build_id: job.build_id,
        state: IndexState::Finished.into(),
        index_file_keys: vec!["part_0".into()],
        serialized_size: 1024,
        mem_size: 2048,
        ..IndexTaskInfo::default()
    };
    let results = IndexJobResults { results: vec![result] };
    QueryJobsV2Response {
        result: Some(query_jobs_v2_response::Result::IndexJobResults(results)),
        ..QueryJobsV2Response::default()
    }
}

pub(super) fn pre_import_result(request: &PreImportRequest) -> QueryPreImportResponse {
    let share = |vchannel: &String| {
        let partition = request.partition_i_ds[0];
        let partition_rows = [(partition, ROWS)].into();
        let partition_data_size = [(partition, 10 * ROWS)].into();
        (vchannel.clone(), PartitionImportStats { partition_rows, partition_data_size })
    };
    let file = |file: &roost_state_machine::pb::internal::ImportFile| ImportFileStats {
        import_file: Some(file.clone()),
        file_size: 7,
        total_rows: ROWS * request.vchannels.len() as i64,
        total_memory_size: 10 * ROWS,
        hashed_stats: request.vchannels.iter().map(share).collect(),
    };
    let file_stats = request.import_files.iter().map(file).collect();
    QueryPreImportResponse { task_id: request.task_id, file_stats, ..QueryPreImportResponse::default() }
}

pub(super) fn import_result(request: &ImportRequest, rows_per_file: i64) -> QueryImportResponse {
    let ids = request.id_range.unwrap();
    let rows = rows_per_file * request.files.len() as i64;
    assert!(ids.end - ids.begin > rows * request.vchannels.len() as i64);
    let segment = |(log, segment): (i64, &roost_state_machine::pb::data::ImportRequestSegment)| {
        // The first segment of a shard gets the remainder.
        let shard_segments = request.request_segments.iter().filter(|other| other.vchannel == segment.vchannel);
        let count = shard_segments.clone().count() as i64;
        let is_first = shard_segments.map(|other| other.segment_id).min() == Some(segment.segment_id);
        let rows = rows / count + if is_first { rows % count } else { 0 };
        let binlog = Binlog {
            entries_num: rows,
            timestamp_from: request.ts,
            timestamp_to: request.ts,
            log_path: format!("files/insert_log/1/2/{}/0/{log}", segment.segment_id),
            ..Binlog::default()
        };
        ImportSegmentInfo {
            segment_id: segment.segment_id,
            imported_rows: rows,
            binlogs: vec![FieldBinlog { binlogs: vec![binlog], child_fields: vec![100, 101], ..Default::default() }],
            ..ImportSegmentInfo::default()
        }
    };
    let import_segments_info = (ids.begin..).zip(&request.request_segments).map(segment).collect();
    QueryImportResponse { task_id: request.task_id, import_segments_info, ..QueryImportResponse::default() }
}
