//! Converts orders to the gRPC calls of query nodes, with data from the tables.
//!
//! A query node crashes on a call without `base` or with empty `infos`. All calls here must contain both.
//!
//! - `segments`: loads and routes; `upkeep`: indexes and statistics of loaded data.

mod segments;
mod upkeep;

use std::collections::BTreeMap;
use std::io;

use roost_core::cluster::call_error::CallError;
use roost_core::pb::common::{LoadPriority, MsgBase, MsgType};
use roost_core::pb::msg::MsgPosition;
use roost_core::pb::query::{
    DataScope, DropIndexRequest, LoadMetaInfo, LoadSegmentsRequest, LoadType, ReleaseSegmentsRequest, SyncAction,
    SyncDistributionRequest, SyncType, UnsubDmChannelRequest, WatchDmChannelsRequest,
};
use roost_core::pb::schema::CollectionSchema;
use roost_core::pb::{data, index, store};
use roost_core::state::worker::is_3;
use roost_core::state::{View, pairs};

use super::order::Order;
use super::target::{Channel, Target};
use super::{inherit, sources};

pub use segments::{Urgency, index_info};

/// One call to a query node.
#[derive(Clone, Debug)]
pub enum Call {
    Watch(Box<WatchDmChannelsRequest>),
    Unwatch(UnsubDmChannelRequest),
    Sync(Box<SyncDistributionRequest>),
    /// Sets or removes a route, or loads statistics of partitions.
    Route(Box<SyncDistributionRequest>),
    Load(Box<LoadSegmentsRequest>),
    Release(ReleaseSegmentsRequest),
    DropIndex(DropIndexRequest),
}

/// The common data of all calls about one collection.
pub struct Frame<'t> {
    target: &'t Target,
    collection_id: i64,
    schema: CollectionSchema,
    meta: LoadMetaInfo,
    indexes: Vec<index::IndexInfo>,
    groups: BTreeMap<i64, String>,
    /// The prefix of all paths in the object store.
    root_path: &'t str,
    files: BTreeMap<i64, data::SegmentInfo>,
    built: BTreeMap<i64, Vec<index::IndexFilePathInfo>>,
    urgency: Urgency,
}

/// Identifies a call.
#[derive(Clone, Copy, Debug)]
pub struct Stamp {
    /// Unix time in nanoseconds, greater than that of any previous call.
    pub version: i64,
    /// The id of the call in the nodes' logs.
    pub task: i64,
}

const NS_PER_S: i64 = 1_000_000_000;

impl<'t> Frame<'t> {
    pub fn read(
        view: &View<'_>,
        row: &store::Collection,
        load: &store::Load,
        target: &'t Target,
        orders: &[Order],
        root_path: &'t str,
        urgency: Urgency,
    ) -> Result<Self, CallError> {
        let database = view.database_by_id(row.database_id)?.unwrap_or_default();
        let mut schema = row.decoded_schema()?;
        schema.name.clone_from(&row.name);
        schema.db_name.clone_from(&database.name);
        schema.properties = pairs(&row.properties);
        schema.version = row.schema_version;
        inherit::to_fields(&mut schema);
        let meta = LoadMetaInfo {
            load_type: LoadType::LoadCollection.into(),
            collection_id: row.id,
            partition_i_ds: target.partitions.clone(),
            db_name: database.name,
            load_fields: load.fields.clone(),
            db_properties: pairs(&database.properties),
            // A delegator refuses an older one than it has read in its log, where a restore has not undone it.
            schema_version: row.updated_ts.max(roost_core::state::quarantine::ended_ts(view.as_ref())?),
            ..Default::default()
        };
        let loaded: Vec<i64> = orders.iter().filter_map(Order::loads).collect();
        let files = sources::segments(view, &loaded, root_path)?;
        Ok(Frame {
            target,
            collection_id: row.id,
            schema,
            meta,
            indexes: sources::indexes(view, row.id)?,
            groups: load.replicas.iter().map(|one| (one.id, one.resource_group.clone())).collect(),
            root_path,
            files: files.into_iter().map(|info| (info.id, info)).collect(),
            built: sources::built(view, &loaded, root_path)?,
            urgency,
        })
    }

    /// Returns `None` if the subject of the order no longer exists. `is_loading` says whether a segment may be loading
    /// through the delegator that the order is about.
    pub fn call(
        &self,
        view: &View<'_>,
        order: &Order,
        is_loading: bool,
        stamp: Stamp,
    ) -> Result<Option<Call>, CallError> {
        Ok(match order {
            Order::Watch { channel, node, replica } => {
                let Some(channel) = self.target.channels.get(channel) else { return Ok(None) };
                Some(Call::Watch(Box::new(self.watch(view, channel, *node, *replica, stamp)?)))
            }
            Order::Sync { channel, node, replica } => {
                let Some(channel) = self.target.channels.get(channel) else { return Ok(None) };
                Some(Call::Sync(Box::new(self.sync(channel, *node, *replica, is_loading, stamp))))
            }
            Order::Load { segment, channel, worker, delegator, replica, purpose } => {
                let info = self.load_info(*segment, channel, self.urgency.priority(*purpose));
                info.map(|info| Call::Load(Box::new(self.load(info, *worker, *delegator, *replica, stamp))))
            }
            Order::Complete { segment, channel, worker, delegator, replica, lack } => {
                let info = self.load_info(*segment, channel, LoadPriority::Low);
                let request = info.map(|info| self.load(info, *worker, *delegator, *replica, stamp));
                let reopens = reopens(view, *worker)?;
                request.map(|request| if reopens { upkeep::reopen(request) } else { self.complete(request, lack) })
            }
            Order::Route { segment, channel, worker, delegator, replica } => {
                let info = self.load_info(*segment, channel, LoadPriority::High);
                info.map(|info| Call::Route(Box::new(self.route(info, *worker, *delegator, *replica, stamp))))
            }
            Order::DropIndexes { segment, worker, indexes, .. } if reopens(view, *worker)? => {
                self.reopen_without(*segment, *worker, indexes, stamp)
            }
            Order::DropIndexes { segment, worker, indexes, .. } => self.drop_indexes(*segment, *worker, indexes, stamp),
            Order::PartitionStatistics { channel, node, replica, versions } => {
                Some(self.partition_statistics(channel, *node, *replica, versions, stamp))
            }
            Order::Define { node, .. } => Some(self.define(*node, reopens(view, *node)?, stamp)),
            // ReleaseSegments would also call the worker, and crashes the delegator if the worker has left. This
            // call removes the route to any worker, so a delayed one has the effect of a late release.
            Order::Unroute { segment, channel, delegator } => {
                let action = SyncAction { r#type: SyncType::Remove.into(), segment_id: *segment, ..Default::default() };
                Some(Call::Route(Box::new(SyncDistributionRequest {
                    base: base(MsgType::SyncDistribution, *delegator, stamp),
                    collection_id: self.collection_id,
                    channel: channel.clone(),
                    actions: vec![action],
                    ..Default::default()
                })))
            }
            Order::Unwatch { .. } | Order::Release { .. } | Order::ReleaseGrowing { .. } => {
                let checkpoint = |channel: &String| self.target.channels.get(channel)?.info.seek_position.clone();
                release(self.collection_id, order, checkpoint, stamp)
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
        channel: &Channel,
        node: i64,
        replica: i64,
        stamp: Stamp,
    ) -> Result<WatchDmChannelsRequest, CallError> {
        let info = &channel.info;
        let named: Vec<i64> = info.unflushed_segment_ids.iter().chain(&info.level_zero_segment_ids).copied().collect();
        let growing = if named.is_empty() { Vec::new() } else { sources::segments(view, &named, self.root_path)? };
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
            // So a delegator reports the target's own version only after it has switched to the target.
            target_version: self.target.version.saturating_sub(1),
            sealed_segment_row_count: channel.rows(),
            ..Default::default()
        })
    }

    /// The number of row counts must equal the number of segments. Otherwise the node ignores the call without an
    /// error.
    fn sync(
        &self,
        channel: &Channel,
        node: i64,
        replica: i64,
        is_loading: bool,
        stamp: Stamp,
    ) -> SyncDistributionRequest {
        let info = &channel.info;
        let action = SyncAction {
            r#type: SyncType::UpdateVersion.into(),
            growing_in_target: info.unflushed_segment_ids.clone(),
            sealed_in_target: channel.sealed.keys().copied().collect(),
            target_version: self.target.version,
            dropped_in_target: info.dropped_segment_ids.clone(),
            checkpoint: info.seek_position.clone(),
            delete_cp: deletes_kept_from(info, is_loading),
            sealed_segment_row_count: channel.rows(),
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

/// Whether a worker changes a loaded segment by reopening it, as 3.0 does. Delegators of both versions pass on both
/// ways.
fn reopens(view: &View<'_>, worker: i64) -> io::Result<bool> {
    Ok(view.worker_as(worker, store::WorkerRole::QueryNode)?.is_some_and(|worker| is_3(&worker.version)))
}

/// Creates the call that releases data, even of a collection that is no longer loaded.
pub fn release(
    collection_id: i64,
    order: &Order,
    checkpoint: impl Fn(&String) -> Option<MsgPosition>,
    stamp: Stamp,
) -> Option<Call> {
    let segments = |segment: i64, shard: &String, holder: i64, delegator: Option<i64>, scope: DataScope| {
        Call::Release(ReleaseSegmentsRequest {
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
    match order {
        Order::Unwatch { channel, node } => Some(Call::Unwatch(UnsubDmChannelRequest {
            base: base(MsgType::UnsubDmChannel, *node, stamp),
            node_id: *node,
            collection_id,
            channel_name: channel.clone(),
        })),
        Order::Release { segment, channel, holder, delegator } => {
            Some(segments(*segment, channel, *holder, *delegator, DataScope::Historical))
        }
        Order::ReleaseGrowing { segment, channel, delegator } => {
            Some(segments(*segment, channel, *delegator, Some(*delegator), DataScope::Streaming))
        }
        _ => None,
    }
}

/// Returns the position before which a delegator forgets deletes. It needs each one that the files of a load may lack.
fn deletes_kept_from(info: &data::VchannelInfo, is_loading: bool) -> Option<MsgPosition> {
    // Partitions save their deletes separately, so unsaved ones may be older than the level 0 segments.
    let oldest = info.delete_checkpoint.iter().chain(&info.seek_position).min_by_key(|position| position.timestamp)?;
    // The files of a running load may be older than this target, and the switch may overtake it.
    Some(MsgPosition { timestamp: if is_loading { 0 } else { oldest.timestamp }, ..oldest.clone() })
}

fn base(msg_type: MsgType, node: i64, stamp: Stamp) -> Option<MsgBase> {
    Some(MsgBase {
        msg_type: msg_type.into(),
        msg_id: stamp.task,
        timestamp: u64::try_from(stamp.version / NS_PER_S).unwrap_or_default(),
        source_id: node,
        target_id: node,
        ..Default::default()
    })
}
