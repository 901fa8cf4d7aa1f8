//! The replicas of loaded collections with their nodes, and the segments on query nodes.

use std::collections::BTreeMap;

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common::{self, SegmentState};
use roost_core::pb::index::IndexFilePathInfo;
use roost_core::pb::milvus::{
    GetQuerySegmentInfoRequest, GetQuerySegmentInfoResponse, GetReplicasRequest, GetReplicasResponse, QuerySegmentInfo,
    ReplicaInfo, ShardReplica,
};
use roost_core::pb::query;
use roost_core::pb::store::{self, Worker};
use roost_core::rpc::handler::CallContext;

use super::QueryCoord;
use super::serving::{live, sources};

impl QueryCoord {
    /// Returns the replicas for a client, which may identify the collection by name.
    pub async fn replicas_named(
        &self,
        asked: &CallContext<GetReplicasRequest>,
    ) -> Result<GetReplicasResponse, CallError> {
        let mut request = asked.message.clone();
        if !request.collection_name.is_empty() {
            request.collection_id = self.collection(asked, &request.db_name, &request.collection_name).await?.id;
        }
        self.replicas(&asked.about(request)).await
    }

    /// Returns an empty list if the collection is not loaded or does not exist.
    pub(super) async fn replicas(
        &self,
        asked: &CallContext<GetReplicasRequest>,
    ) -> Result<GetReplicasResponse, CallError> {
        let GetReplicasRequest { collection_id, with_shard_nodes, .. } = asked.message;
        self.wait_for_first_round(&asked.call).await?;
        let view = self.metastore.view(&asked.call).await?;
        let mut list = GetReplicasResponse { status: Some(common::Status::default()), replicas: Vec::new() };
        let Some(load) = view.load(collection_id)? else { return Ok(list) };
        let (served, nodes, groups) = (view.serving(collection_id)?, live(view.workers()?), view.resource_groups()?);
        for replica in &load.replicas {
            let (workers, streamers) = members(&load, replica, &served, &groups, &nodes);
            let delegators = served.replicas.iter().filter(|one| one.id == replica.id).flat_map(|one| &one.delegators);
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
            for group in self.outside(collection_id, replica, &groups).into_iter().flatten() {
                *num_outbound_node.entry(group).or_default() += 1;
            }
            let only_streamers = streamers.iter().filter(|id| !workers.contains(id));
            list.replicas.push(ReplicaInfo {
                replica_id: replica.id,
                collection_id,
                shard_replicas: delegators.filter_map(shard).collect(),
                node_ids: workers.iter().chain(only_streamers).copied().collect(),
                resource_group_name: replica.resource_group.clone(),
                num_outbound_node,
                ..ReplicaInfo::default()
            });
        }
        Ok(list)
    }

    /// Returns the segments of a collection on query nodes. The collection must exist but may be unloaded.
    pub async fn segments(
        &self,
        asked: &CallContext<GetQuerySegmentInfoRequest>,
    ) -> Result<GetQuerySegmentInfoResponse, CallError> {
        let GetQuerySegmentInfoRequest { db_name, collection_name, .. } = &asked.message;
        let row = self.collection(asked, db_name, collection_name).await?;
        let infos = self.segments_in_distribution(asked, row.id, &[]).await?;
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

    /// Returns the same by id, with indexes. The given segments must be loaded.
    pub(super) async fn load_segment_info(
        &self,
        asked: &CallContext<query::GetSegmentInfoRequest>,
    ) -> Result<query::GetSegmentInfoResponse, CallError> {
        let query::GetSegmentInfoRequest { collection_id, segment_i_ds: named, .. } = &asked.message;
        let infos = self.segments_in_distribution(asked, *collection_id, named).await?;
        Ok(query::GetSegmentInfoResponse { status: Some(common::Status::default()), infos })
    }

    /// Returns the segments that query nodes report, and of their indexes those that are loaded. Without names
    /// these are the searched segments, so that each row is counted once.
    async fn segments_in_distribution<T>(
        &self,
        asked: &CallContext<T>,
        collection: i64,
        named: &[i64],
    ) -> Result<Vec<query::SegmentInfo>, CallError> {
        self.wait_for_first_round(&asked.call).await?;
        let board = &self.serving.board;
        let wanted = if named.is_empty() { board.searched(collection) } else { named.iter().copied().collect() };
        let distribution = board.of(collection);
        let mut holders = BTreeMap::<i64, Vec<i64>>::new();
        for copy in distribution.copies.iter().filter(|copy| wanted.contains(&copy.segment)) {
            holders.entry(copy.segment).or_default().push(copy.node);
        }
        if let Some(missing) = named.iter().find(|id| !holders.contains_key(id)) {
            return Err(Rejection::SegmentNotLoaded { segment: *missing }.into());
        }
        let ids: Vec<i64> = holders.keys().copied().collect();
        let view = self.metastore.view(&asked.call).await?;
        let built = sources::built(&view, &ids, "")?;
        let info = |info: roost_core::pb::data::SegmentInfo| {
            let indexes = built.get(&info.id).map(Vec::as_slice).unwrap_or_default();
            let is_loaded = |index: &&IndexFilePathInfo| {
                distribution.copies_of(info.id).any(|(_, copy)| copy.parts.has_index(index.index_id))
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

/// Returns a replica's live nodes: those that hold segments, and possible delegators. A single replica has all nodes of
/// its group, and no recorded ones.
pub(super) fn members(
    load: &store::Load,
    replica: &store::Replica,
    served: &store::Serving,
    groups: &BTreeMap<String, store::ResourceGroup>,
    nodes: &BTreeMap<i64, Worker>,
) -> (Vec<i64>, Vec<i64>) {
    let (mut workers, mut streamers) = match served.replicas.iter().find(|served| served.id == replica.id) {
        _ if load.replicas.len() == 1 => {
            let group = groups.get(&replica.resource_group).map(|group| group.nodes.clone());
            (group.unwrap_or_default(), nodes.keys().copied().collect())
        }
        Some(served) => (served.nodes.clone(), served.streaming_nodes.clone()),
        None => (Vec::new(), Vec::new()),
    };
    workers.retain(|id| nodes.contains_key(id));
    streamers.retain(|id| nodes.get(id).is_some_and(Worker::is_streamer));
    (workers, streamers)
}
