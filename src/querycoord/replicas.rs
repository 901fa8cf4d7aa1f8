//! RPCs that list the replicas of a loaded collection with their nodes, and the segments loaded on query nodes.

use std::collections::BTreeMap;

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::{self, SegmentState};
use roost_state_machine::pb::index::IndexFilePathInfo;
use roost_state_machine::pb::milvus::{
    GetQuerySegmentInfoRequest, GetQuerySegmentInfoResponse, GetReplicasRequest, GetReplicasResponse, QuerySegmentInfo,
    ReplicaInfo, ShardReplica,
};
use roost_state_machine::pb::query;
use roost_state_machine::pb::store::{self, Worker};

use super::QueryCoord;
use super::serving::{live_nodes, sources};

impl QueryCoord {
    /// Returns the replicas for a client, which may identify the collection by name.
    pub async fn replicas_by_name(
        &self,
        request: &CallContext<GetReplicasRequest>,
    ) -> Result<GetReplicasResponse, CallError> {
        let mut message = request.message.clone();
        if !message.collection_name.is_empty() {
            message.collection_id = self.collection(request, &message.db_name, &message.collection_name).await?.id;
        }
        self.replicas(&request.with_message(message)).await
    }

    /// Returns an empty list if the collection is not loaded or does not exist.
    pub(super) async fn replicas(
        &self,
        request: &CallContext<GetReplicasRequest>,
    ) -> Result<GetReplicasResponse, CallError> {
        let GetReplicasRequest { collection_id, with_shard_nodes, .. } = request.message;
        self.wait_for_first_round(&request.call).await?;
        let view = self.metastore.view(&request.call).await?;
        let mut response = GetReplicasResponse { status: Some(common::Status::default()), replicas: Vec::new() };
        let Some(load) = view.load(collection_id)? else { return Ok(response) };
        let serving = view.serving(collection_id)?;
        let nodes = live_nodes(view.workers()?);
        let groups = view.resource_groups()?;
        for replica in &load.replicas {
            let (workers, streamers) = replica_members(&load, replica, &serving, &groups, &nodes);
            let delegators = serving.replicas.iter().filter(|r| r.id == replica.id).flat_map(|r| &r.delegators);
            let shard = |delegator: &store::Delegator| {
                let leader = nodes.get(&delegator.node)?;
                Some(ShardReplica {
                    leader_id: delegator.node,
                    leader_addr: leader.address.clone(),
                    dm_channel_name: delegator.channel.clone(),
                    node_ids: if with_shard_nodes { workers.clone() } else { vec![delegator.node] },
                })
            };
            let mut num_outbound_node = BTreeMap::new();
            for group in self.outbound_groups(collection_id, replica, &groups).into_iter().flatten() {
                *num_outbound_node.entry(group).or_default() += 1;
            }
            let only_streamers = streamers.iter().filter(|id| !workers.contains(id));
            response.replicas.push(ReplicaInfo {
                replica_id: replica.id,
                collection_id,
                shard_replicas: delegators.filter_map(shard).collect(),
                node_ids: workers.iter().chain(only_streamers).copied().collect(),
                resource_group_name: replica.resource_group.clone(),
                num_outbound_node,
                ..ReplicaInfo::default()
            });
        }
        Ok(response)
    }

    /// Returns the segments of a collection on query nodes. The collection must exist but may be unloaded.
    pub async fn segments(
        &self,
        request: &CallContext<GetQuerySegmentInfoRequest>,
    ) -> Result<GetQuerySegmentInfoResponse, CallError> {
        let GetQuerySegmentInfoRequest { db_name, collection_name, .. } = &request.message;
        let row = self.collection(request, db_name, collection_name).await?;
        let infos = self.segments_in_distribution(request, row.id, &[]).await?;
        let infos = infos.into_iter().map(|info| QuerySegmentInfo {
            segment_id: info.segment_id,
            collection_id: info.collection_id,
            partition_id: info.partition_id,
            mem_size: info.mem_size,
            num_rows: info.num_rows,
            index_name: info.index_name,
            index_id: info.index_id,
            state: info.segment_state,
            node_ids: info.node_ids,
            level: info.level,
            is_sorted: info.is_sorted,
            storage_version: info.storage_version,
            ..Default::default()
        });
        Ok(GetQuerySegmentInfoResponse { status: Some(common::Status::default()), infos: infos.collect() })
    }

    /// Like [`QueryCoord::segments`], but by id and with index details. The requested segments must be loaded.
    pub(super) async fn load_segment_info(
        &self,
        request: &CallContext<query::GetSegmentInfoRequest>,
    ) -> Result<query::GetSegmentInfoResponse, CallError> {
        let query::GetSegmentInfoRequest { collection_id, segment_i_ds: requested, .. } = &request.message;
        let infos = self.segments_in_distribution(request, *collection_id, requested).await?;
        Ok(query::GetSegmentInfoResponse { status: Some(common::Status::default()), infos })
    }

    /// Returns the segments that query nodes report, with their loaded indexes. If `requested` is empty, returns only
    /// the segments that searches read, so that each row is counted once.
    async fn segments_in_distribution<T>(
        &self,
        request: &CallContext<T>,
        collection: i64,
        requested: &[i64],
    ) -> Result<Vec<query::SegmentInfo>, CallError> {
        self.wait_for_first_round(&request.call).await?;
        let cache = &self.serving.cache;
        let selected = if requested.is_empty() {
            cache.searched_segments(collection)
        } else {
            requested.iter().copied().collect()
        };
        let dist = cache.dist(collection);
        let mut holders = BTreeMap::<i64, Vec<i64>>::new();
        for copy in dist.copies.iter().filter(|copy| selected.contains(&copy.segment)) {
            holders.entry(copy.segment).or_default().push(copy.node);
        }
        if let Some(missing) = requested.iter().find(|id| !holders.contains_key(id)) {
            return Err(Rejection::SegmentNotLoaded { segment: *missing }.into());
        }
        let ids: Vec<i64> = holders.keys().copied().collect();
        let view = self.metastore.view(&request.call).await?;
        let built_indexes = sources::built_indexes(&view, &ids, "")?;
        let info = |info: roost_state_machine::pb::data::SegmentInfo| {
            let indexes = built_indexes.get(&info.id).map(Vec::as_slice).unwrap_or_default();
            let is_loaded = |index: &&IndexFilePathInfo| {
                dist.copies_of(info.id).any(|(_, copy)| copy.parts.has_index(index.index_id))
            };
            let index_infos: Vec<_> = indexes.iter().filter(is_loaded).map(super::serving::index_info).collect();
            let last = index_infos.last();
            query::SegmentInfo {
                segment_id: info.id,
                collection_id: info.collection_id,
                partition_id: info.partition_id,
                num_rows: info.num_of_rows,
                index_name: last.map(|index| index.index_name.clone()).unwrap_or_default(),
                index_id: last.map(|index| index.index_id).unwrap_or_default(),
                dm_channel: info.insert_channel,
                segment_state: SegmentState::Sealed.into(),
                index_infos,
                node_ids: holders.get(&info.id).cloned().unwrap_or_default(),
                level: info.level,
                is_sorted: info.is_sorted,
                storage_version: info.storage_version,
                ..Default::default()
            }
        };
        Ok(sources::segments(&view, &ids, "")?.into_iter().map(info).collect())
    }
}

/// Returns a replica's live workers, which hold segments, and streaming nodes, which may run delegators. The nodes of a
/// collection's only replica are not recorded: it uses its whole resource group.
pub(super) fn replica_members(
    load: &store::Load,
    replica: &store::Replica,
    serving: &store::Serving,
    groups: &BTreeMap<String, store::ResourceGroup>,
    nodes: &BTreeMap<i64, Worker>,
) -> (Vec<i64>, Vec<i64>) {
    let (mut workers, mut streamers) = match serving.replicas.iter().find(|serving| serving.id == replica.id) {
        _ if load.replicas.len() == 1 => {
            let group = groups.get(&replica.resource_group).map(|group| group.nodes.clone());
            (group.unwrap_or_default(), nodes.keys().copied().collect())
        }
        Some(serving) => (serving.nodes.clone(), serving.streaming_nodes.clone()),
        None => (Vec::new(), Vec::new()),
    };
    workers.retain(|id| nodes.contains_key(id));
    streamers.retain(|id| nodes.get(id).is_some_and(Worker::can_be_delegator));
    (workers, streamers)
}
