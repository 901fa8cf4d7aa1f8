//! Simulated nodes that hold no data and complete each task immediately. They cache their distribution reports in
//! encoded form, because they compete with the servers for CPU.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use prost::encoding::message;
use prost::{DecodeError, Message};
use roost_state_machine::pb::common::{self, KeyValuePair};
use roost_state_machine::pb::data::{
    CompactionPlan, CompactionPlanResult, CompactionSegment, CompactionStateResponse, CompactionTaskState,
    CompactionType, QuerySlotResponse,
};
use roost_state_machine::pb::index::{CreateTaskRequest, JobState, QueryTaskRequest, QueryTaskResponse};
use roost_state_machine::pb::query::*;

/// The protobuf field numbers of the segments, channels and leader views in `GetDataDistributionResponse`.
const SEGMENTS_TAG: u32 = 3;
const CHANNELS_TAG: u32 = 4;
const VIEWS_TAG: u32 = 5;
/// Sorted segments are so small that they need no index.
const SORTED_ROWS: i64 = 500;
/// The target that the previous leader has committed as served. Delegators below it would be hidden from proxies.
pub const SERVED_VERSION: i64 = 2;

/// A shared handle to all simulated nodes.
#[derive(Clone, Default)]
pub struct SimNodes(Arc<Mutex<SimState>>);

#[derive(Default)]
pub struct SimState {
    nodes: BTreeMap<i64, Node>,
    /// The encoded results of sort compactions, by task id.
    sort_results: BTreeMap<String, Vec<u8>>,
    /// When a delegator last received a target with an additional segment.
    pub target_grew_at: Option<Instant>,
}

#[derive(Default)]
struct Node {
    modify_ts: i64,
    segments: BTreeMap<i64, Vec<u8>>,
    shards: BTreeMap<String, Shard>,
}

#[derive(Default)]
struct Shard {
    view: LeaderView,
    searchable_count: Option<usize>,
    encoded: Option<Vec<u8>>,
}

impl SimNodes {
    pub fn lock(&self) -> MutexGuard<'_, SimState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns an index as real nodes report it.
pub fn index(index_id: i64, build_id: i64) -> FieldIndexInfo {
    let params = [("index_type", "HNSW"), ("metric_type", "L2"), ("load_priority", "HIGH")];
    FieldIndexInfo {
        index_id,
        build_id,
        index_params: params.map(|(key, value)| KeyValuePair { key: key.into(), value: value.into() }).into(),
        index_file_paths: vec![format!("files/index_files/{build_id}/1/{index_id}/{build_id}/HNSW")],
        ..Default::default()
    }
}

impl SimState {
    fn touch(&mut self, node: i64) -> &mut Node {
        let node = self.nodes.entry(node).or_default();
        node.modify_ts += 1;
        node
    }

    fn shard(&mut self, node: i64, collection: i64, channel: &str) -> &mut Shard {
        let shard = self.touch(node).shards.entry(channel.to_owned()).or_default();
        (shard.view.collection, shard.view.channel, shard.encoded) = (collection, channel.to_owned(), None);
        shard.view.target_version = shard.view.target_version.max(SERVED_VERSION);
        shard.view.status = Some(LeaderViewStatus { serviceable: true, ..Default::default() });
        shard
    }

    /// Loads a segment on a worker and adds it to the delegator's leader view.
    pub fn load(&mut self, delegator: i64, worker: i64, info: SegmentLoadInfo) {
        let SegmentLoadInfo { segment_id: id, collection_id: collection, insert_channel: channel, index_infos, .. } =
            info;
        self.shard(delegator, collection, &channel)
            .view
            .segment_dist
            .insert(id, SegmentDist { node_id: worker, version: id });
        let index_info = index_infos.into_iter().map(|index| (index.index_id, index)).collect();
        let segment = SegmentVersionInfo { id, collection, channel, version: id, index_info, ..Default::default() };
        let mut encoded = Vec::with_capacity(message::encoded_len(SEGMENTS_TAG, &segment));
        message::encode(SEGMENTS_TAG, &segment, &mut encoded);
        self.touch(worker).segments.insert(id, encoded);
    }

    /// Handles an RPC to `node`. Methods that the workload does not need return an empty success.
    pub fn handle(&mut self, node: i64, method: &str, request: &[u8]) -> Result<Vec<u8>, DecodeError> {
        match method {
            "GetDataDistribution" => {
                return Ok(self.report(node, GetDataDistributionRequest::decode(request)?.last_update_ts));
            }
            "LoadSegments" => {
                let LoadSegmentsRequest { dst_node_id, infos, .. } = Message::decode(request)?;
                for info in infos {
                    self.load(node, dst_node_id, info);
                }
            }
            "ReleaseSegments" => {
                let ReleaseSegmentsRequest { node_id, segment_i_ds, .. } = Message::decode(request)?;
                for id in &segment_i_ds {
                    self.touch(node_id).segments.remove(id);
                }
            }
            "SyncDistribution" => self.sync(node, Message::decode(request)?),
            "QuerySlot" => {
                let status = Some(common::Status::default());
                return Ok(QuerySlotResponse { status, available_slots: 1000 }.encode_to_vec());
            }
            "CreateTask" => self.sort(&CompactionPlan::decode(CreateTaskRequest::decode(request)?.payload.as_slice())?),
            "QueryTask" => {
                let result = QueryTaskRequest::decode(request)?
                    .properties
                    .get("task_id")
                    .and_then(|id| self.sort_results.get(id));
                let state = if result.is_some() { JobState::Finished } else { JobState::InProgress };
                let properties = [("task_state".to_owned(), state.as_str_name().to_owned())].into();
                let status = Some(common::Status::default());
                let payload = result.cloned().unwrap_or_default();
                return Ok(QueryTaskResponse { status, payload, properties }.encode_to_vec());
            }
            _ => {}
        }
        Ok(Vec::new())
    }

    fn report(&mut self, id: i64, since: i64) -> Vec<u8> {
        let Node { modify_ts, segments, shards } = self.nodes.entry(id).or_default();
        let head = GetDataDistributionResponse { node_id: id, last_modify_ts: *modify_ts, ..Default::default() }
            .encode_to_vec();
        if since == *modify_ts {
            return head;
        }
        let views = shards.values_mut().map(|Shard { view, encoded, .. }| {
            &*encoded.get_or_insert_with(|| {
                let mut bytes = Vec::new();
                let channel =
                    ChannelVersionInfo { channel: view.channel.clone(), collection: view.collection, version: 1 };
                message::encode(CHANNELS_TAG, &channel, &mut bytes);
                message::encode(VIEWS_TAG, view, &mut bytes);
                bytes
            })
        });
        [&head].into_iter().chain(segments.values()).chain(views).map(Vec::as_slice).collect::<Vec<_>>().concat()
    }

    fn sync(&mut self, node: i64, request: SyncDistributionRequest) {
        for action in request.actions {
            let shard = self.shard(node, request.collection_id, &request.channel);
            if action.r#type() == SyncType::Set {
                shard.view.segment_dist.insert(action.segment_id, SegmentDist { node_id: action.node_id, version: 1 });
                continue;
            }
            shard.view.target_version = action.target_version;
            let count = action.sealed_in_target.iter().filter(|id| shard.view.segment_dist.contains_key(id)).count();
            if shard.searchable_count.replace(count).is_some_and(|before| before < count) {
                self.target_grew_at = Some(Instant::now());
            }
        }
    }

    /// Completes a sort compaction immediately. Other compactions never complete.
    fn sort(&mut self, plan: &CompactionPlan) {
        if plan.r#type() != CompactionType::SortCompaction {
            return;
        }
        let segment_id = plan.pre_allocated_segment_i_ds.unwrap_or_default().begin;
        let mut insert_logs = super::fixture::files(segment_id, 1).binlogs;
        for log in insert_logs.iter_mut().flat_map(|group| &mut group.binlogs) {
            log.entries_num = SORTED_ROWS;
        }
        let segments =
            vec![CompactionSegment { segment_id, num_of_rows: SORTED_ROWS, insert_logs, ..Default::default() }];
        let state = CompactionTaskState::Completed.into();
        let results = vec![CompactionPlanResult { plan_id: plan.plan_id, state, segments, ..Default::default() }];
        self.sort_results
            .insert(plan.plan_id.to_string(), CompactionStateResponse { status: None, results }.encode_to_vec());
    }
}
