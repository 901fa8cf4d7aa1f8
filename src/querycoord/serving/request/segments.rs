//! Builds the RPCs that load a segment on a worker, or tell a delegator which worker holds it (a *route*).

use roost_state_machine::pb::common::{KeyValuePair, LoadPriority, MsgType};
use roost_state_machine::pb::index;
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::query::{
    FieldIndexInfo, LoadSegmentsRequest, SegmentLoadInfo, SyncAction, SyncDistributionRequest, SyncType,
};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::state::catalog::param_key::INDEX_TYPE;

use super::super::action::LoadCause;
use super::super::inherit;
use super::{RpcBuilder, RpcStamp, base};

/// The inputs that determine a segment's load priority, which selects the thread pool on the node.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadPriorities {
    /// The priority in the user's load request.
    pub requested: LoadPriority,
    /// Whether a caller waits for new segments.
    pub is_refreshing: bool,
    /// The configured override for all loads.
    pub forced: Option<LoadPriority>,
}

impl LoadPriorities {
    pub(super) fn priority(self, cause: LoadCause) -> LoadPriority {
        match cause {
            LoadCause::Missing | LoadCause::Drain => LoadPriority::High,
            LoadCause::Initial => self.requested,
            LoadCause::Fresh if self.is_refreshing => self.requested,
            LoadCause::Fresh | LoadCause::Balance => LoadPriority::Low,
        }
    }
}

impl RpcBuilder<'_> {
    pub(super) fn load(
        &self,
        info: SegmentLoadInfo,
        worker: i64,
        delegator: i64,
        replica: i64,
        stamp: RpcStamp,
    ) -> LoadSegmentsRequest {
        LoadSegmentsRequest {
            base: base(MsgType::LoadSegments, delegator, stamp),
            dst_node_id: worker,
            delta_positions: info.delta_position.iter().cloned().collect(),
            infos: vec![info],
            schema: Some(self.schema.clone()),
            collection_id: self.collection_id,
            load_meta: Some(self.meta(replica)),
            replica_id: replica,
            version: stamp.version,
            need_transfer: true,
            index_info_list: self.indexes.clone(),
            ..Default::default()
        }
    }

    pub(super) fn route(
        &self,
        info: SegmentLoadInfo,
        worker: i64,
        delegator: i64,
        replica: i64,
        stamp: RpcStamp,
    ) -> SyncDistributionRequest {
        let channel = info.insert_channel.clone();
        let action = SyncAction {
            r#type: SyncType::Set.into(),
            partition_id: info.partition_id,
            segment_id: info.segment_id,
            node_id: worker,
            version: stamp.version,
            info: Some(info),
            ..Default::default()
        };
        SyncDistributionRequest {
            base: base(MsgType::LoadSegments, delegator, stamp),
            collection_id: self.collection_id,
            channel,
            actions: vec![action],
            schema: Some(self.schema.clone()),
            load_meta: Some(self.meta(replica)),
            replica_id: replica,
            version: 0,
            index_info_list: self.indexes.clone(),
        }
    }

    pub(super) fn load_info(&self, segment: i64, channel: &str, priority: LoadPriority) -> Option<SegmentLoadInfo> {
        let priority = self.priorities.forced.unwrap_or(priority);
        let info = self.segments.get(&segment)?;
        let checkpoint = self.target.channels.get(channel)?.info.seek_position.clone();
        let built = self.built_indexes.get(&segment).map(Vec::as_slice).unwrap_or_default();
        let start = info.start_position.as_ref().map(|position| MsgPosition {
            channel_name: channel.to_owned(),
            timestamp: position.timestamp,
            ..Default::default()
        });
        Some(SegmentLoadInfo {
            segment_id: segment,
            partition_id: info.partition_id,
            collection_id: self.collection_id,
            binlog_paths: info.binlogs.clone(),
            num_of_rows: info.num_of_rows,
            statslogs: info.statslogs.clone(),
            deltalogs: info.deltalogs.clone(),
            index_infos: built.iter().map(|built| index_load_info(built, &self.schema, priority)).collect(),
            insert_channel: channel.to_owned(),
            start_position: start,
            delta_position: checkpoint,
            level: info.level,
            storage_version: info.storage_version,
            is_sorted: info.is_sorted,
            commit_timestamp: info.commit_timestamp,
            text_stats_logs: info.text_stats_logs.clone(),
            bm25logs: info.bm25statslogs.clone(),
            json_key_stats_logs: info.json_key_stats.clone(),
            priority: priority.into(),
            manifest_path: info.manifest_path.clone(),
            child_manifest_paths: info.child_manifest_paths.clone(),
            ..Default::default()
        })
    }
}

/// Converts an index to the query nodes' format, which uses the index type as the name.
pub fn index_info(index: &index::IndexFilePathInfo) -> FieldIndexInfo {
    let index_type = index.index_params.iter().find(|param| param.key == INDEX_TYPE);
    FieldIndexInfo {
        field_id: index.field_id,
        enable_index: true,
        index_name: index_type.map_or_else(|| index.index_name.clone(), |param| param.value.clone()),
        index_id: index.index_id,
        build_id: index.build_id,
        index_params: index.index_params.clone(),
        index_file_paths: index.index_file_paths.clone(),
        index_size: i64::try_from(index.mem_size).unwrap_or(i64::MAX),
        index_version: index.index_version,
        num_rows: index.num_rows,
        current_index_version: index.current_index_version,
        current_scalar_index_version: index.current_scalar_index_version,
        ..Default::default()
    }
}

/// Returns an index with the settings for loading it.
fn index_load_info(
    index: &index::IndexFilePathInfo,
    schema: &CollectionSchema,
    priority: LoadPriority,
) -> FieldIndexInfo {
    let mut info = index_info(index);
    inherit::apply_to_index(schema, &mut info);
    let value = if priority == LoadPriority::High { "HIGH" } else { "LOW" };
    info.index_params.push(KeyValuePair { key: "load_priority".into(), value: value.into() });
    info
}
