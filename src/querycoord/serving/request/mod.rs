//! Builds the query node RPC for each action from the committed metadata.
//!
//! A query node crashes on a call without `base` or with empty `infos`. All calls here must contain both.
//!
//! - `segments`: loads and routes; `maintenance`: indexes and statistics of loaded data.

mod maintenance;
mod segments;

use std::collections::BTreeMap;
use std::io;

use roost_cluster::call_error::CallError;
use roost_state_machine::pb::common::{LoadPriority, MsgBase, MsgType};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::query::{
    DataScope, DropIndexRequest, LoadMetaInfo, LoadSegmentsRequest, LoadType, ReleaseSegmentsRequest, SyncAction,
    SyncDistributionRequest, SyncType, UnsubDmChannelRequest, WatchDmChannelsRequest,
};
use roost_state_machine::pb::schema::CollectionSchema;
use roost_state_machine::pb::{data, index, store};
use roost_state_machine::state::cluster::worker::is_milvus3;
use roost_state_machine::state::streaming::wal_change;
use roost_state_machine::state::{View, to_pairs};

use super::action::Action;
use super::target::{QueryTarget, TargetChannel};
use super::{inherit, sources};

pub use segments::{LoadPriorities, index_info};

#[derive(Clone, Debug)]
pub enum QueryRpc {
    Watch(Box<WatchDmChannelsRequest>),
    Unwatch(UnsubDmChannelRequest),
    /// Switches the target, or removes a route.
    Sync(Box<SyncDistributionRequest>),
    /// Sets a route, or loads statistics of partitions.
    Route(Box<SyncDistributionRequest>),
    Load(Box<LoadSegmentsRequest>),
    Release(ReleaseSegmentsRequest),
    DropIndex(DropIndexRequest),
}

/// Builds the RPCs for one collection, and holds the metadata that they share.
pub struct RpcBuilder<'t> {
    target: &'t QueryTarget,
    collection_id: i64,
    schema: CollectionSchema,
    meta: LoadMetaInfo,
    indexes: Vec<index::IndexInfo>,
    groups: BTreeMap<i64, String>,
    /// The prefix of all paths in the object store.
    root_path: &'t str,
    segments: BTreeMap<i64, data::SegmentInfo>,
    built_indexes: BTreeMap<i64, Vec<index::IndexFilePathInfo>>,
    priorities: LoadPriorities,
}

/// Identifies a call.
#[derive(Clone, Copy, Debug)]
pub struct RpcStamp {
    /// Unix time in nanoseconds, greater than that of any previous call.
    pub version: i64,
    /// The id of the call in the nodes' logs.
    pub msg_id: i64,
}

const NS_PER_S: i64 = 1_000_000_000;

impl<'t> RpcBuilder<'t> {
    pub fn read(
        view: &View<'_>,
        row: &store::Collection,
        load: &store::Load,
        target: &'t QueryTarget,
        actions: &[Action],
        root_path: &'t str,
        priorities: LoadPriorities,
    ) -> Result<Self, CallError> {
        let database = view.database_by_id(row.database_id)?.unwrap_or_default();
        let mut schema = row.decoded_schema()?;
        schema.name.clone_from(&row.name);
        schema.db_name.clone_from(&database.name);
        schema.properties = to_pairs(&row.properties);
        schema.version = row.schema_version;
        inherit::apply_to_fields(&mut schema);
        let meta = LoadMetaInfo {
            load_type: LoadType::LoadCollection.into(),
            collection_id: row.id,
            partition_i_ds: target.partitions.clone(),
            db_name: database.name,
            load_fields: load.fields.clone(),
            db_properties: to_pairs(&database.properties),
            // Delegators reject versions older than the WAL's, so after a restore use at least the time it ended.
            schema_version: row
                .updated_ts
                .max(roost_state_machine::state::streaming::quarantine::ended_ts(view.as_ref())?),
            ..Default::default()
        };
        let segment_ids: Vec<i64> = actions.iter().filter_map(Action::segment_to_load).collect();
        let segments = sources::segments(view, &segment_ids, root_path)?;
        let mut built_indexes = sources::built_indexes(view, &segment_ids, root_path)?;
        Ok(RpcBuilder {
            target,
            collection_id: row.id,
            schema,
            meta,
            indexes: sources::select_indexes(view, row.id, &mut built_indexes)?,
            groups: load.replicas.iter().map(|r| (r.id, r.resource_group.clone())).collect(),
            root_path,
            segments: segments.into_iter().map(|info| (info.id, info)).collect(),
            built_indexes,
            priorities,
        })
    }

    /// Returns `None` if the action's segment, channel or index no longer applies. `is_loading` says whether a segment
    /// may be loading through the action's delegator.
    pub fn build(
        &self,
        view: &View<'_>,
        action: &Action,
        is_loading: bool,
        stamp: RpcStamp,
    ) -> Result<Option<QueryRpc>, CallError> {
        Ok(match action {
            Action::Watch { channel, node, replica } => {
                let Some(channel) = self.target.channels.get(channel) else { return Ok(None) };
                let seek = channel.info.seek_position.clone().unwrap_or_default();
                if !wal_change::may_watch(view.as_ref(), &channel.info.channel_name, &seek)? {
                    return Ok(None);
                }
                Some(QueryRpc::Watch(Box::new(self.watch(view, channel, *node, *replica, stamp)?)))
            }
            Action::Sync { channel, node, replica } => {
                let Some(channel) = self.target.channels.get(channel) else { return Ok(None) };
                Some(QueryRpc::Sync(Box::new(self.sync(channel, *node, *replica, is_loading, stamp))))
            }
            Action::Load { segment, channel, worker, delegator, replica, cause } => {
                let info = self.load_info(*segment, channel, self.priorities.priority(*cause));
                info.map(|info| QueryRpc::Load(Box::new(self.load(info, *worker, *delegator, *replica, stamp))))
            }
            Action::LoadPart { segment, channel, worker, delegator, replica, missing } => {
                let info = self.load_info(*segment, channel, LoadPriority::Low);
                let request = info.map(|info| self.load(info, *worker, *delegator, *replica, stamp));
                let uses_reopen = uses_reopen(view, *worker)?;
                request.map(
                    |request| if uses_reopen { maintenance::reopen(request) } else { self.load_part(request, missing) },
                )
            }
            Action::Route { segment, channel, worker, delegator, replica } => {
                let info = self.load_info(*segment, channel, LoadPriority::High);
                info.map(|info| QueryRpc::Route(Box::new(self.route(info, *worker, *delegator, *replica, stamp))))
            }
            Action::DropIndexes { segment, worker, indexes, .. } if uses_reopen(view, *worker)? => {
                self.reopen_without(*segment, *worker, indexes, stamp)
            }
            Action::DropIndexes { segment, worker, indexes, .. } => {
                self.drop_indexes(*segment, *worker, indexes, stamp)
            }
            Action::PartitionStatistics { channel, node, replica, versions } => {
                Some(self.partition_statistics(channel, *node, *replica, versions, stamp))
            }
            Action::DefineIndex { node, .. } => Some(self.define_indexes(*node, uses_reopen(view, *node)?, stamp)),
            // ReleaseSegments would also call the worker, and crashes the delegator if the worker has left. This RPC
            // removes the route whichever worker it names.
            Action::Unroute { segment, channel, delegator } => {
                let remove = SyncAction { r#type: SyncType::Remove.into(), segment_id: *segment, ..Default::default() };
                Some(QueryRpc::Sync(Box::new(SyncDistributionRequest {
                    base: base(MsgType::SyncDistribution, *delegator, stamp),
                    collection_id: self.collection_id,
                    channel: channel.clone(),
                    actions: vec![remove],
                    ..Default::default()
                })))
            }
            Action::Unwatch { .. } | Action::Release { .. } | Action::ReleaseGrowing { .. } => {
                let checkpoint = |channel: &String| self.target.channels.get(channel)?.info.seek_position.clone();
                release(self.collection_id, action, checkpoint, stamp)
            }
        })
    }

    fn meta(&self, replica: i64) -> LoadMetaInfo {
        let resource_group = self.groups.get(&replica).cloned().unwrap_or_default();
        LoadMetaInfo { resource_group, ..self.meta.clone() }
    }

    fn watch(
        &self,
        view: &View<'_>,
        channel: &TargetChannel,
        node: i64,
        replica: i64,
        stamp: RpcStamp,
    ) -> Result<WatchDmChannelsRequest, CallError> {
        let info = &channel.info;
        let ids: Vec<i64> = info.unflushed_segment_ids.iter().chain(&info.level_zero_segment_ids).copied().collect();
        let growing = if ids.is_empty() { Vec::new() } else { sources::segments(view, &ids, self.root_path)? };
        Ok(WatchDmChannelsRequest {
            base: base(MsgType::WatchDmChannels, node, stamp),
            node_id: node,
            collection_id: self.collection_id,
            partition_i_ds: self.target.partitions.clone(),
            infos: vec![info.clone()],
            schema: Some(self.schema.clone()),
            load_meta: Some(self.meta(replica)),
            replica_id: replica,
            segment_infos: growing.into_iter().map(|segment| (segment.id, segment)).collect(),
            version: stamp.version,
            index_info_list: self.indexes.clone(),
            // One less, so that a delegator reports the target's version only after it has switched to the target.
            target_version: self.target.version.saturating_sub(1),
            sealed_segment_row_count: channel.row_counts(),
            ..Default::default()
        })
    }

    /// Builds a target switch. The node silently ignores it unless there is exactly one row count per segment.
    fn sync(
        &self,
        channel: &TargetChannel,
        node: i64,
        replica: i64,
        is_loading: bool,
        stamp: RpcStamp,
    ) -> SyncDistributionRequest {
        let info = &channel.info;
        let action = SyncAction {
            r#type: SyncType::UpdateVersion.into(),
            growing_in_target: info.unflushed_segment_ids.clone(),
            sealed_in_target: channel.sealed.keys().copied().collect(),
            target_version: self.target.version,
            dropped_in_target: info.dropped_segment_ids.clone(),
            checkpoint: info.seek_position.clone(),
            delete_cp: delete_checkpoint(info, is_loading),
            sealed_segment_row_count: channel.row_counts(),
            ..Default::default()
        };
        SyncDistributionRequest {
            base: base(MsgType::SyncDistribution, node, stamp),
            collection_id: self.collection_id,
            channel: info.channel_name.clone(),
            actions: vec![action],
            schema: None,
            load_meta: Some(LoadMetaInfo {
                load_type: self.meta.load_type,
                collection_id: self.collection_id,
                partition_i_ds: self.target.partitions.clone(),
                resource_group: self.groups.get(&replica).cloned().unwrap_or_default(),
                ..Default::default()
            }),
            replica_id: replica,
            version: stamp.version,
            index_info_list: self.indexes.clone(),
        }
    }
}

/// Whether a worker updates a loaded segment by reopening it, as Milvus 3.0 does. Delegators of either version forward
/// both kinds of request.
fn uses_reopen(view: &View<'_>, worker: i64) -> io::Result<bool> {
    Ok(view.worker_with_role(worker, store::WorkerRole::QueryNode)?.is_some_and(|worker| is_milvus3(&worker.version)))
}

/// Creates the call that releases data, even of a collection that is no longer loaded.
pub fn release(
    collection_id: i64,
    action: &Action,
    checkpoint: impl Fn(&String) -> Option<MsgPosition>,
    stamp: RpcStamp,
) -> Option<QueryRpc> {
    let release_segment = |segment: i64, shard: &String, holder: i64, delegator: Option<i64>, scope: DataScope| {
        QueryRpc::Release(ReleaseSegmentsRequest {
            base: base(MsgType::ReleaseSegments, delegator.unwrap_or(holder), stamp),
            node_id: holder,
            collection_id,
            segment_i_ds: vec![segment],
            scope: scope.into(),
            shard: shard.clone(),
            need_transfer: delegator.is_some(),
            // Without a checkpoint a delegator skips all later rows of a growing segment.
            checkpoint: delegator.and_then(|_| checkpoint(shard)),
            ..Default::default()
        })
    };
    match action {
        Action::Unwatch { channel, node } => Some(QueryRpc::Unwatch(UnsubDmChannelRequest {
            base: base(MsgType::UnsubDmChannel, *node, stamp),
            node_id: *node,
            collection_id,
            channel_name: channel.clone(),
        })),
        Action::Release { segment, channel, holder, delegator } => {
            Some(release_segment(*segment, channel, *holder, *delegator, DataScope::Historical))
        }
        Action::ReleaseGrowing { segment, channel, delegator } => {
            Some(release_segment(*segment, channel, *delegator, Some(*delegator), DataScope::Streaming))
        }
        _ => None,
    }
}

/// Returns the position before which a delegator may discard buffered deletes, because deltalogs already hold them.
fn delete_checkpoint(info: &data::VchannelInfo, is_loading: bool) -> Option<MsgPosition> {
    // Partitions save their deletes separately, so unsaved ones may be older than the level 0 segments.
    let oldest = info.delete_checkpoint.iter().chain(&info.seek_position).min_by_key(|position| position.timestamp)?;
    // Keep all deletes while a segment loads: its deltalog list may be older than this target.
    Some(MsgPosition { timestamp: if is_loading { 0 } else { oldest.timestamp }, ..oldest.clone() })
}

fn base(msg_type: MsgType, node: i64, stamp: RpcStamp) -> Option<MsgBase> {
    Some(MsgBase {
        msg_type: msg_type.into(),
        msg_id: stamp.msg_id,
        timestamp: u64::try_from(stamp.version / NS_PER_S).unwrap_or_default(),
        source_id: node,
        target_id: node,
        ..Default::default()
    })
}
