//! How a delegator handles the coordinator's requests to load and release segments and to switch the target.

use roost_state_machine::pb::data::SegmentLevel;
use roost_state_machine::pb::query::{
    DataScope, DropIndexRequest, LoadScope, LoadSegmentsRequest, ReleaseSegmentsRequest, SegmentLoadInfo, SyncAction,
    SyncDistributionRequest, SyncType,
};

use super::delegator::{Delegator, SegmentRoute};
use super::{MilvusError, code};

impl Delegator {
    /// Loads a segment on a worker, forwards the buffered deletes, and routes searches to it. Milvus pins its delete
    /// buffer once a load arrives. This delegator does not, so more loads lose the race with a target switch.
    pub fn load(&self, request: &LoadSegmentsRequest, info: &SegmentLoadInfo, is_v3: bool) -> Result<(), MilvusError> {
        let worker = self.world().node(request.dst_node_id).ok_or_else(|| node_not_found(request.dst_node_id))?;
        if info.level() == SegmentLevel::L0 {
            return Err(MilvusError(code::INTERNAL, "load L0 segment is not supported".to_owned()));
        }
        let schema_version = request.load_meta.as_ref().map_or(0, |meta| meta.schema_version);
        let adds_route = match request.load_scope() {
            LoadScope::Reopen => false,
            // 3.0 does not know this scope, and treats it like a load once the worker has accepted it.
            LoadScope::Index => is_v3,
            _ => true,
        };
        if adds_route && schema_version < self.state().schema_tick {
            return Err(MilvusError(code::INTERNAL, "schema version changed".to_owned()));
        }
        let worker_state = worker.query_state();
        let segment = info.segment_id;
        let delete_files = info.deltalogs.iter().flat_map(|group| &group.binlogs).count();
        tracing::debug!(segment, worker = request.dst_node_id, delete_files, "loading");
        worker_state.segments.load(worker, request, info)?;
        worker_state.touch();
        if adds_route {
            let route = (request.dst_node_id, request.version, info.partition_id);
            self.add_route(info.segment_id, route, info.start_position.as_ref().map_or(0, |start| start.timestamp));
        }
        Ok(())
    }

    /// Forwards the request to all workers, and fails at the first unreachable worker.
    pub fn drop_indexes(&self, request: &DropIndexRequest) -> Result<(), MilvusError> {
        let workers: Vec<i64> = self.state().routes.values().map(|route| route.node).collect();
        for id in workers {
            let worker = self.world().node(id).ok_or_else(|| node_not_found(id))?;
            worker.query_state().segments.drop_indexes(request.segment_id, &request.index_i_ds);
            worker.query_state().touch();
        }
        Ok(())
    }

    /// Adopts newer versions of partition statistics. A missing file is not an error.
    fn load_partition_statistics(&self, action: &SyncAction) {
        let mut state = self.state();
        for (partition, version) in &action.partition_stats_versions {
            let name = format!("part_stats/{}/{partition}/{}/{version}", self.collection_id, self.vchannel());
            if self.world().store.exists(&name) {
                let current = state.partition_statistics.entry(*partition).or_default();
                *current = (*current).max(*version);
            }
        }
    }

    /// Routes a segment to a worker. A route with an older version does not replace the current route.
    fn add_route(&self, segment_id: i64, (node, version, partition_id): (i64, i64, i64), since: u64) {
        let mut state = self.state();
        let current = state.routes.get(&segment_id).copied();
        // Milvus assumes that this worker has all deletes, even if it has loaded the segment anew.
        if current.is_some_and(|current| current.node == node) {
            return;
        }
        let deletes: Vec<_> = state.deletes.iter().filter(|delete| delete.time_tick >= since).copied().collect();
        tracing::debug!(segment = segment_id, worker = node, deletes = deletes.len(), "routed");
        if let Some(worker) = self.world().node(node) {
            worker.query_state().segments.delete(segment_id, &deletes);
        }
        if current.is_none_or(|current| current.version < version) {
            // A readable segment stays readable. A new segment becomes readable only with the next target.
            let readable = current.is_some_and(|current| current.readable);
            state.routes.insert(segment_id, SegmentRoute { node, version, partition_id, readable });
        }
    }

    /// Removes the routes, and releases the segments on their worker.
    pub fn release(&self, request: &ReleaseSegmentsRequest) {
        let mut state = self.state();
        for id in &request.segment_i_ds {
            if request.scope() == DataScope::Streaming {
                state.growing.remove(id);
                // Without a checkpoint, all later inserts into the segment are ignored.
                if request.checkpoint.is_none() {
                    state.excluded.insert(*id);
                }
                continue;
            }
            if state.routes.get(id).is_some_and(|route| route.node == request.node_id) {
                state.routes.remove(id);
            }
            if let Some(worker) = self.world().node(request.node_id) {
                worker.query_state().segments.release(*id);
                worker.query_state().touch();
            }
        }
    }

    pub fn sync(&self, request: &SyncDistributionRequest) -> Result<(), MilvusError> {
        for action in &request.actions {
            match action.r#type() {
                SyncType::UpdateVersion => self.update_version(request, action),
                // Milvus ignores the action's node here.
                SyncType::Remove => _ = self.state().routes.remove(&action.segment_id),
                SyncType::Set => {
                    let info = action.info.as_ref();
                    let info =
                        info.ok_or_else(|| MilvusError(code::INTERNAL, "a segment without a description".to_owned()))?;
                    let worker = self.world().node(action.node_id).ok_or_else(|| node_not_found(action.node_id))?;
                    // Milvus also accepts a route to a worker without the segment.
                    worker.query_state().segments.load_deletes(&self.world().store, info, action.version)?;
                    worker.query_state().touch();
                    let since = info.start_position.as_ref().map_or(0, |start| start.timestamp);
                    self.add_route(action.segment_id, (action.node_id, action.version, action.partition_id), since);
                }
                SyncType::UpdatePartitionStats => self.load_partition_statistics(action),
                other => return Err(MilvusError(code::INTERNAL, format!("{other:?} is no action"))),
            }
        }
        Ok(())
    }

    /// Switches to a new target. If the row counts do not match the segment list, it silently does nothing.
    fn update_version(&self, request: &SyncDistributionRequest, action: &SyncAction) {
        if action.sealed_segment_row_count.len() != action.sealed_in_target.len() {
            return;
        }
        let mut state = self.state();
        state.partitions =
            request.load_meta.as_ref().map(|meta| meta.partition_i_ds.iter().copied().collect()).unwrap_or_default();
        state.target_version = action.target_version;
        state.target = action.sealed_segment_row_count.clone().into_iter().collect();
        for id in action.sealed_in_target.iter().chain(&action.dropped_in_target) {
            state.growing.remove(id);
            state.excluded.insert(*id);
        }
        let target = std::mem::take(&mut state.target);
        for (id, route) in &mut state.routes {
            route.readable = target.contains_key(id);
        }
        state.target = target;
        let checkpoint_ts = action.delete_cp.as_ref().map_or(0, |position| position.timestamp);
        state.deletes.retain(|delete| delete.time_tick >= checkpoint_ts);
        tracing::debug!(vchannel = self.vchannel(), deletes = state.deletes.len(), "switched the target");
        state.synced = true;
    }
}

fn node_not_found(id: i64) -> MilvusError {
    MilvusError(code::NODE_NOT_FOUND, format!("node {id} is not there"))
}
