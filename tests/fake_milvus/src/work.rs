//! What simulated data nodes do with segments: rows and deletes come from the object store, and results go there.
//!
//! - `compaction`: sorts, merges, and deletes that move into the segments of their rows;
//! - `statistics`: text indexes, and statistics of JSON fields; `copy`: copies for a restore;
//! - this file: indexes, and the form of all answers.

mod compaction;
mod copy;
mod statistics;

use prost::Message;

pub use copy::copy_segments;

use super::data_node::Outcome;
use super::engine;
use super::store::Store;
use super::world::World;
use roost_core::error::ok_status;
use roost_core::objects::files::{Kind, Place};
use roost_core::pb::common::IndexState;
use roost_core::pb::data::{CompactionPlan, CompactionPlanResult, CompactionStateResponse, CompactionTaskState};
use roost_core::pb::index::query_jobs_v2_response::Result as Job;
use roost_core::pb::index::{
    CreateJobRequest, CreateStatsRequest, IndexJobResults, IndexTaskInfo, JobState, QueryJobsV2Response,
    QueryTaskResponse, StatsResult, StatsResults, StatsSubJob,
};
use roost_core::state::vector::has_vectors;

const FINISHED: &str = "JobStateFinished";
const FAILED: &str = "JobStateFailed";
const RETRY: &str = "JobStateRetry";

/// New segments from others. The plan must say everything right: Milvus' node fails otherwise, for ever.
pub fn compact(world: &World, plan: &CompactionPlan) -> Outcome {
    match compaction::segments(&world.store, &world.fields, plan) {
        Ok(segments) => {
            let result = CompactionPlanResult {
                plan_id: plan.plan_id,
                state: CompactionTaskState::Completed.into(),
                segments,
                channel: plan.channel.clone(),
                r#type: plan.r#type,
            };
            Outcome { state: FINISHED, reason: String::new(), payload: states(result) }
        }
        Err(reason) => Outcome { state: FAILED, reason, payload: states(failed(plan.plan_id)) },
    }
}

/// As a node answers for a plan.
fn states(result: CompactionPlanResult) -> Vec<u8> {
    CompactionStateResponse { status: Some(ok_status()), results: vec![result] }.encode_to_vec()
}

fn failed(plan_id: i64) -> CompactionPlanResult {
    let state = CompactionTaskState::Failed.into();
    CompactionPlanResult { plan_id, state, ..CompactionPlanResult::default() }
}

/// The answer for a plan that this life of the node never had.
pub fn lost_plan(id: &str) -> QueryTaskResponse {
    QueryTaskResponse {
        status: Some(ok_status()),
        payload: states(failed(id.parse().unwrap_or_default())),
        properties: [("task_state".to_owned(), FAILED.to_owned())].into(),
    }
}

/// The answer of a node that cannot copy the vectors to its disk. Milvus counts this error as temporary.
pub fn without_space(job: &CreateJobRequest) -> Outcome {
    let file = format!("/var/lib/milvus/data/raw_datas/{}/{}/raw_data", job.segment_id, job.field_id);
    let reason =
        format!("Error: write local file '{file} failed, No space left on device: segcore error[segcoreCode=2015]");
    Outcome { state: RETRY, reason, payload: Vec::new() }
}

/// One file for each index.
pub fn index(store: &Store, job: &CreateJobRequest, is_3: bool) -> Outcome {
    let (vector_version, scalar_version) = (job.current_index_version, job.current_scalar_index_version);
    if let Some(reason) = (engine::Index { params: &job.index_params, vector_version, scalar_version }).fault(is_3) {
        return Outcome { state: RETRY, reason, payload: Vec::new() };
    }
    let mut groups = job.insert_logs.iter();
    let has_field = groups.any(|group| group.field_id == job.field_id || group.child_fields.contains(&job.field_id));
    // The engine fills in missing values only for scalars, and a node calls nearly every error of it temporary.
    if has_vectors(job.field_type()) && !has_field {
        return Outcome {
            state: RETRY,
            reason: "the segment has no vectors of the field".to_owned(),
            payload: Vec::new(),
        };
    }
    let place = Place { collection_id: job.collection_id, partition_id: job.partition_id, segment_id: job.segment_id };
    let known = store.read(Kind::Insert, place, &job.insert_logs).is_ok_and(|rows| !rows.is_empty());
    let has_store = job.storage_config.is_some();
    let reason = match (known && has_store, job.num_rows > 0) {
        (true, true) => String::new(),
        (false, _) => "the segment's files or their store are missing".to_owned(),
        (_, false) => "no rows".to_owned(),
    };
    let state = if reason.is_empty() { IndexState::Finished } else { IndexState::Failed };
    let file = "part_0".to_owned();
    if reason.is_empty() {
        let (build, version, partition, segment) = (job.build_id, job.index_version, job.partition_id, job.segment_id);
        store.put(&format!("{}/{build}/{version}/{partition}/{segment}/{file}", job.index_file_prefix), &[]);
    }
    let result = IndexTaskInfo {
        build_id: job.build_id,
        state: state.into(),
        index_file_keys: vec![file],
        serialized_size: 1024,
        mem_size: 2048,
        fail_reason: reason.clone(),
        current_index_version: job.current_index_version,
        current_scalar_index_version: job.current_scalar_index_version,
        ..IndexTaskInfo::default()
    };
    told(&job.cluster_id, Job::IndexJobResults(IndexJobResults { results: vec![result] }), reason)
}

/// The text indexes or the JSON statistics of a segment.
pub fn statistics(store: &Store, job: &CreateStatsRequest) -> Outcome {
    let place =
        Place { collection_id: job.collection_id, partition_id: job.partition_id, segment_id: job.target_segment_id };
    let retry = |reason: String| Outcome { state: RETRY, reason, payload: Vec::new() };
    let (Some(schema), Some(storage)) = (&job.schema, &job.storage_config) else {
        return retry("no schema, or no store".to_owned());
    };
    if let Err(reason) = store.read(Kind::Insert, place, &job.insert_logs) {
        return retry(reason);
    }
    let root = &storage.root_path;
    let build = statistics::Build { store, root, schema, place, id: job.task_id, version: job.task_version };
    let mut built = StatsResult::default();
    let wants_json = job.enable_json_key_stats && job.json_key_stats_data_format == statistics::JSON_FORMAT;
    match job.sub_job_type() {
        StatsSubJob::TextIndexJob => built.text_stats_logs = build.texts(job.current_scalar_index_version),
        StatsSubJob::JsonKeyIndexJob if wants_json => built.json_key_stats_logs = build.json(),
        _ => {}
    }
    let result = StatsResult {
        task_id: job.task_id,
        state: JobState::Finished.into(),
        collection_id: job.collection_id,
        partition_id: job.partition_id,
        segment_id: job.target_segment_id,
        channel: job.insert_channel.clone(),
        num_rows: job.num_rows,
        ..built
    };
    told(&job.cluster_id, Job::StatsJobResults(StatsResults { results: vec![result] }), String::new())
}

fn told(cluster_id: &str, result: Job, reason: String) -> Outcome {
    let answer =
        QueryJobsV2Response { status: Some(ok_status()), cluster_id: cluster_id.to_owned(), result: Some(result) };
    let state = if reason.is_empty() { FINISHED } else { FAILED };
    Outcome { state, reason, payload: answer.encode_to_vec() }
}
