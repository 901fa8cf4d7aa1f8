//! The tasks of simulated data nodes. They read rows and deletes from the object store, and write results back.
//!
//! - `compaction`: sort, mix, clustering and L0 compactions;
//! - `statistics`: text indexes and JSON key statistics; `copy`: segment copies for a snapshot restore;
//! - this file: index builds, and the encoding of task results.

mod compaction;
mod copy;
mod statistics;

use prost::Message;

pub use compaction::PANIC;
pub use copy::copy_segments;

use roost_platform::objects::files::{BinlogKind, SegmentPath};
use roost_state_machine::error::ok_status;
use roost_state_machine::pb::common::IndexState;
use roost_state_machine::pb::data::{
    CompactionPlan, CompactionPlanResult, CompactionStateResponse, CompactionTaskState, FieldBinlog,
};
use roost_state_machine::pb::index::query_jobs_v2_response::Result as Job;
use roost_state_machine::pb::index::{
    CreateJobRequest, CreateStatsRequest, IndexJobResults, IndexTaskInfo, JobState, QueryJobsV2Response,
    QueryTaskResponse, StatsResult, StatsResults, StatsSubJob,
};
use roost_state_machine::state::catalog::vector::has_vectors;

use super::data_node::TaskResult;
use super::engine;
use super::store::{Row, SimStore};
use super::v3::V3Segment;
use super::world::World;

pub const FINISHED: &str = "JobStateFinished";
pub const FAILED: &str = "JobStateFailed";
const RETRY: &str = "JobStateRetry";

/// Runs a compaction. An invalid plan fails, as it would on every attempt on a real node.
pub fn compact(world: &World, plan: &CompactionPlan, is_v3: bool) -> TaskResult {
    match compaction::run(&world.store, &world.fields, plan, is_v3) {
        Ok(segments) => {
            let result = CompactionPlanResult {
                plan_id: plan.plan_id,
                state: CompactionTaskState::Completed.into(),
                segments,
                channel: plan.channel.clone(),
                r#type: plan.r#type,
            };
            TaskResult { state: FINISHED, reason: String::new(), payload: encode_result(result) }
        }
        Err(reason) => TaskResult { state: FAILED, reason, payload: encode_result(failed_plan(plan.plan_id)) },
    }
}

fn encode_result(result: CompactionPlanResult) -> Vec<u8> {
    CompactionStateResponse { status: Some(ok_status()), results: vec![result] }.encode_to_vec()
}

fn failed_plan(plan_id: i64) -> CompactionPlanResult {
    let state = CompactionTaskState::Failed.into();
    CompactionPlanResult { plan_id, state, ..CompactionPlanResult::default() }
}

/// The response for a plan that the node has not received since it started.
pub fn lost_plan(id: &str) -> QueryTaskResponse {
    QueryTaskResponse {
        status: Some(ok_status()),
        payload: encode_result(failed_plan(id.parse().unwrap_or_default())),
        properties: [("task_state".to_owned(), FAILED.to_owned())].into(),
    }
}

/// The result of an index build on a node whose local disk is full. Milvus treats this error as retriable.
pub fn disk_full(job: &CreateJobRequest) -> TaskResult {
    let file = format!("/var/lib/milvus/data/raw_datas/{}/{}/raw_data", job.segment_id, job.field_id);
    let reason =
        format!("Error: write local file '{file} failed, No space left on device: segcore error[segcoreCode=2015]");
    retry(reason)
}

/// Builds an index, which consists of one empty file.
pub fn build_index(store: &SimStore, job: &CreateJobRequest, is_v3: bool) -> TaskResult {
    let vector_version = job.current_index_version;
    let scalar_version = job.current_scalar_index_version;
    if let Some(reason) =
        (engine::IndexSpec { params: &job.index_params, vector_version, scalar_version }).unsupported_reason(is_v3)
    {
        return retry(reason);
    }
    let segment = match V3Segment::open(store, &job.manifest) {
        Ok(segment) => segment,
        Err(reason) => return retry(reason),
    };
    let in_group = |group: &FieldBinlog| group.field_id == job.field_id || group.child_fields.contains(&job.field_id);
    let has_field = match &segment {
        Some(segment) => segment.has_field(job.field_id),
        None => job.insert_logs.iter().any(in_group),
    };
    // The engine fills in missing values only for scalars, and nodes report nearly all engine errors as retriable.
    if has_vectors(job.field_type()) && !has_field {
        return retry("the segment has no vectors of the field".to_owned());
    }
    let location =
        SegmentPath { collection_id: job.collection_id, partition_id: job.partition_id, segment_id: job.segment_id };
    let has_rows = read_rows(store, segment.as_ref(), location, &job.insert_logs).is_ok_and(|rows| !rows.is_empty());
    let has_store = job.storage_config.is_some();
    let reason = match (has_rows && has_store, job.num_rows > 0) {
        (true, true) => String::new(),
        (false, _) => "the segment's files or their store are missing".to_owned(),
        (_, false) => "no rows".to_owned(),
    };
    let state = if reason.is_empty() { IndexState::Finished } else { IndexState::Failed };
    let file = "part_0".to_owned();
    if reason.is_empty() {
        let build = job.build_id;
        let version = job.index_version;
        let partition = job.partition_id;
        let segment = job.segment_id;
        store.put(&format!("{}/{build}/{version}/{partition}/{segment}/{file}", job.index_file_prefix), &[]);
    }
    let result = IndexTaskInfo {
        build_id: job.build_id,
        state: state.into(),
        index_file_keys: vec![file],
        serialized_size: 1024,
        // Like most real ones, a vector index contains the vectors.
        mem_size: 2048 + (job.num_rows * job.dim * 4).unsigned_abs(),
        fail_reason: reason.clone(),
        current_index_version: job.current_index_version,
        current_scalar_index_version: job.current_scalar_index_version,
        ..IndexTaskInfo::default()
    };
    job_result(&job.cluster_id, Job::IndexJobResults(IndexJobResults { results: vec![result] }), reason)
}

/// Builds the text indexes or the JSON key statistics of a segment.
pub fn build_stats(store: &SimStore, job: &CreateStatsRequest) -> TaskResult {
    try_build_stats(store, job).unwrap_or_else(retry)
}

fn try_build_stats(store: &SimStore, job: &CreateStatsRequest) -> Result<TaskResult, String> {
    let location = SegmentPath {
        collection_id: job.collection_id,
        partition_id: job.partition_id,
        segment_id: job.target_segment_id,
    };
    let (Some(schema), Some(storage)) = (&job.schema, &job.storage_config) else {
        return Err("no schema, or no store".to_owned());
    };
    let segment = V3Segment::open(store, &job.manifest_path)?;
    read_rows(store, segment.as_ref(), location, &job.insert_logs)?;
    let root = &storage.root_path;
    let id = job.task_id;
    let version = job.task_version;
    let mut build = statistics::StatsBuilder { store, segment, root, schema, location, id, version };
    let mut built = StatsResult::default();
    let wants_json = job.enable_json_key_stats && job.json_key_stats_data_format == statistics::JSON_FORMAT;
    match job.sub_job_type() {
        StatsSubJob::TextIndexJob => built.text_stats_logs = build.text_indexes(job.current_scalar_index_version),
        StatsSubJob::JsonKeyIndexJob if wants_json => built.json_key_stats_logs = build.json_key_stats(),
        _ => {}
    }
    let is_changed = built != StatsResult::default();
    let result = StatsResult {
        task_id: job.task_id,
        state: JobState::Finished.into(),
        collection_id: job.collection_id,
        partition_id: job.partition_id,
        segment_id: job.target_segment_id,
        channel: job.insert_channel.clone(),
        num_rows: job.num_rows,
        manifest: if is_changed { build.commit()? } else { job.manifest_path.clone() },
        base_manifest: job.manifest_path.clone(),
        ..built
    };
    Ok(job_result(&job.cluster_id, Job::StatsJobResults(StatsResults { results: vec![result] }), String::new()))
}

/// With a manifest, the binlogs are ignored.
fn read_rows(
    store: &SimStore,
    segment: Option<&V3Segment<'_>>,
    location: SegmentPath,
    binlogs: &[FieldBinlog],
) -> Result<Vec<Row>, String> {
    segment.map_or_else(|| store.read(BinlogKind::Insert, location, binlogs), V3Segment::rows)
}

fn retry(reason: String) -> TaskResult {
    TaskResult { state: RETRY, reason, payload: Vec::new() }
}

fn job_result(cluster_id: &str, result: Job, reason: String) -> TaskResult {
    let response =
        QueryJobsV2Response { status: Some(ok_status()), cluster_id: cluster_id.to_owned(), result: Some(result) };
    let state = if reason.is_empty() { FINISHED } else { FAILED };
    TaskResult { state, reason, payload: response.encode_to_vec() }
}
