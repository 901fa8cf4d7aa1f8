//! The calls that load a segment on a worker, or tell a delegator where it is.

use roost_core::pb::common::{KeyValuePair, LoadPriority, MsgType};
use roost_core::pb::index;
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::query::{
    FieldIndexInfo, LoadSegmentsRequest, SegmentLoadInfo, SyncAction, SyncDistributionRequest, SyncType,
};
use roost_core::pb::schema::CollectionSchema;
use roost_core::state::param_key::INDEX_TYPE;

use super::super::inherit;
use super::super::order::Purpose;
use super::{Frame, Stamp, base};

/// What decides which of a node's thread pools loads a collection's segments.
#[derive(Clone, Copy, Debug, Default)]
pub struct Urgency {
    /// The priority that the user has asked for.
    pub requested: LoadPriority,
    /// Whether a caller waits for new segments.
    pub is_refreshing: bool,
    /// The priority that the settings give to all loads.
    pub forced: Option<LoadPriority>,
}

impl Urgency {
    pub(super) fn priority(self, purpose: Purpose) -> LoadPriority {
        match purpose {
            Purpose::Missing | Purpose::Drain => LoadPriority::High,
            Purpose::First => self.requested,
            Purpose::Fresh if self.is_refreshing => self.requested,
            Purpose::Fresh | Purpose::Balance => LoadPriority::Low,
        }
    }
}

impl Frame<'_> {
    pub(super) fn load(
        &self,
        info: SegmentLoadInfo,
        worker: i64,
        delegator: i64,
        replica: i64,
        stamp: Stamp,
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
        stamp: Stamp,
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

    /// Returns the data that a worker needs to load a segment.
    pub(super) fn load_info(&self, segment: i64, channel: &str, priority: LoadPriority) -> Option<SegmentLoadInfo> {
        let priority = self.urgency.forced.unwrap_or(priority);
        let info = self.files.get(&segment)?;
        let at = self.target.channels.get(channel)?.info.seek_position.clone();
        let built = self.built.get(&segment).map(Vec::as_slice).unwrap_or_default();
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
            index_infos: built.iter().map(|built| to_load(built, &self.schema, priority)).collect(),
            insert_channel: channel.to_owned(),
            start_position: start,
            delta_position: at,
            level: info.level,
            storage_version: info.storage_version,
            is_sorted: info.is_sorted,
            commit_timestamp: info.commit_timestamp,
            text_stats_logs: info.text_stats_logs.clone(),
            bm25logs: info.bm25statslogs.clone(),
            json_key_stats_logs: info.json_key_stats.clone(),
            priority: priority.into(),
            manifest_path: info.manifest_path.clone(),
            ..Default::default()
        })
    }
}

/// Converts an index to the query nodes' format, which uses the index type as the name.
pub fn index_info(built: &index::IndexFilePathInfo) -> FieldIndexInfo {
    let index_type = built.index_params.iter().find(|param| param.key == INDEX_TYPE);
    FieldIndexInfo {
        field_id: built.field_id,
        enable_index: true,
        index_name: index_type.map_or_else(|| built.index_name.clone(), |param| param.value.clone()),
        index_id: built.index_id,
        build_id: built.build_id,
        index_params: built.index_params.clone(),
        index_file_paths: built.index_file_paths.clone(),
        index_size: i64::try_from(built.mem_size).unwrap_or(i64::MAX),
        index_version: built.index_version,
        num_rows: built.num_rows,
        current_index_version: built.current_index_version,
        current_scalar_index_version: built.current_scalar_index_version,
        ..Default::default()
    }
}

/// Returns an index with the settings for loading it.
fn to_load(built: &index::IndexFilePathInfo, schema: &CollectionSchema, priority: LoadPriority) -> FieldIndexInfo {
    let mut info = index_info(built);
    inherit::to_index(schema, &mut info);
    let urgency = if priority == LoadPriority::High { "HIGH" } else { "LOW" };
    info.index_params.push(KeyValuePair { key: "load_priority".into(), value: urgency.into() });
    info
}
