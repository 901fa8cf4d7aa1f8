//! What the coordinator tells a delegator of sealed segments: load one, release one, this is the target now.

use super::delegator::{Delegator, Route};
use super::{Refusal, code};
use roost_core::pb::data::SegmentLevel;
use roost_core::pb::query::{
    DataScope, DropIndexRequest, LoadScope, LoadSegmentsRequest, ReleaseSegmentsRequest, SegmentLoadInfo, SyncAction,
    SyncDistributionRequest, SyncType,
};

impl Delegator {
    /// Has a worker load a segment, makes up for the deletes that its files lack, and sends searches there. Milvus
    /// keeps its deletes once a load has arrived. This delegator does not, so a switch overtakes more loads.
    pub fn load(&self, request: &LoadSegmentsRequest, info: &SegmentLoadInfo, is_3: bool) -> Result<(), Refusal> {
        let worker = self.world().node(request.dst_node_id).ok_or_else(|| no_node(request.dst_node_id))?;
        if info.level() == SegmentLevel::L0 {
            return Err(Refusal(code::OTHER, "load L0 segment is not supported".to_owned()));
        }
        let said = request.load_meta.as_ref().map_or(0, |meta| meta.schema_version);
        let routes = match request.load_scope() {
            LoadScope::Reopen => false,
            // 3.0 does not know this scope, and treats it like a load once the worker has accepted it.
            LoadScope::Index => is_3,
            _ => true,
        };
        if routes && said < self.state().schema_tick {
            return Err(Refusal(code::OTHER, "schema version changed".to_owned()));
        }
        let reads = worker.reads();
        let (segment, delete_files) = (info.segment_id, info.deltalogs.iter().flat_map(|group| &group.binlogs).count());
        tracing::debug!(segment, worker = request.dst_node_id, delete_files, "loading");
        reads.segments.load(worker, request, info)?;
        reads.touch();
        if routes {
            let route = (request.dst_node_id, request.version, info.partition_id);
            self.route(info.segment_id, route, info.start_position.as_ref().map_or(0, |start| start.timestamp));
        }
        Ok(())
    }

    /// Passes the call to all its workers, and fails at the first one that is gone.
    pub fn drop_indexes(&self, request: &DropIndexRequest) -> Result<(), Refusal> {
        let workers: Vec<i64> = self.state().routes.values().map(|route| route.node).collect();
        for id in workers {
            let worker = self.world().node(id).ok_or_else(|| no_node(id))?;
            worker.reads().segments.drop_indexes(request.segment_id, &request.index_i_ds);
            worker.reads().touch();
        }
        Ok(())
    }

    /// Takes over the statistics of partitions that are newer than its own. A missing file is no error.
    fn load_partition_statistics(&self, action: &SyncAction) {
        let mut state = self.state();
        for (partition, version) in &action.partition_stats_versions {
            let name = format!("part_stats/{}/{partition}/{}/{version}", self.collection_id, self.vchannel());
            if self.world().store.has(&name) {
                let known = state.partition_statistics.entry(*partition).or_default();
                *known = (*known).max(*version);
            }
        }
    }

    /// From now on a segment is there. An older order changes nothing.
    fn route(&self, segment_id: i64, (node, version, partition_id): (i64, i64, i64), since: u64) {
        let mut state = self.state();
        let known = state.routes.get(&segment_id).copied();
        // Milvus assumes that this worker has all deletes, even if it has loaded the segment anew.
        if known.is_some_and(|known| known.node == node) {
            return;
        }
        let deletes: Vec<_> = state.deletes.iter().filter(|deleted| deleted.time_tick >= since).copied().collect();
        tracing::debug!(segment = segment_id, worker = node, deletes = deletes.len(), "routed");
        if let Some(worker) = self.world().node(node) {
            worker.reads().segments.delete(segment_id, &deletes);
        }
        if known.is_none_or(|known| known.version < version) {
            // One that was read before is read on; a new one only with the next target.
            let readable = known.is_some_and(|known| known.readable);
            state.routes.insert(segment_id, Route { node, version, partition_id, readable });
        }
    }

    /// Sends no more searches there, and has the holder forget it.
    pub fn release(&self, request: &ReleaseSegmentsRequest) {
        let mut state = self.state();
        for id in &request.segment_i_ds {
            if request.scope() == DataScope::Streaming {
                state.growing.remove(id);
                // Without a position in the log, all its later rows are ignored.
                if request.checkpoint.is_none() {
                    state.done.insert(*id);
                }
                continue;
            }
            if state.routes.get(id).is_some_and(|route| route.node == request.node_id) {
                state.routes.remove(id);
            }
            if let Some(holder) = self.world().node(request.node_id) {
                holder.reads().segments.release(*id);
                holder.reads().touch();
            }
        }
    }

    pub fn sync(&self, request: &SyncDistributionRequest) -> Result<(), Refusal> {
        for action in &request.actions {
            match action.r#type() {
                SyncType::UpdateVersion => self.update_version(request, action),
                // Milvus ignores the action's node here.
                SyncType::Remove => _ = self.state().routes.remove(&action.segment_id),
                SyncType::Set => {
                    let info = action.info.as_ref();
                    let info =
                        info.ok_or_else(|| Refusal(code::OTHER, "a segment without a description".to_owned()))?;
                    let worker = self.world().node(action.node_id).ok_or_else(|| no_node(action.node_id))?;
                    // Milvus also accepts a route to a worker without the segment.
                    worker.reads().segments.load_deletes(&self.world().store, info, action.version)?;
                    worker.reads().touch();
                    let since = info.start_position.as_ref().map_or(0, |start| start.timestamp);
                    self.route(action.segment_id, (action.node_id, action.version, action.partition_id), since);
                }
                SyncType::UpdatePartitionStats => self.load_partition_statistics(action),
                other => return Err(Refusal(code::OTHER, format!("{other:?} is no action"))),
            }
        }
        Ok(())
    }

    /// Makes a target the readable one. With counts that do not match it is left out, and success is answered.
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
            state.done.insert(*id);
        }
        let target = std::mem::take(&mut state.target);
        for (id, route) in &mut state.routes {
            route.readable = target.contains_key(id);
        }
        state.target = target;
        let older = action.delete_cp.as_ref().map_or(0, |place| place.timestamp);
        state.deletes.retain(|deleted| deleted.time_tick >= older);
        tracing::debug!(vchannel = self.vchannel(), deletes = state.deletes.len(), "switched the target");
        state.synced = true;
    }
}

fn no_node(id: i64) -> Refusal {
    Refusal(code::NODE_NOT_FOUND, format!("node {id} is not there"))
}
