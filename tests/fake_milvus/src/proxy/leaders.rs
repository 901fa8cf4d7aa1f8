//! Reads rows from the shard leaders of a collection.

use std::sync::Arc;

use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::query::query_coord_client::QueryCoordClient;
use roost_state_machine::pb::query::{GetShardLeadersRequest, ShardLeadersList};
use tonic::Status;

use super::Proxy;
use super::collection::{Collection, check_status, rpc_error};
use crate::coordinator::call;
use crate::query_state::to_status;
use crate::store::Row;

impl Proxy {
    /// Returns the sorted keys of a loaded collection, one for each visible row.
    pub async fn keys(&self, collection_id: i64) -> Result<Vec<i64>, Status> {
        let rows = async { self.read(&self.fetch_leaders(collection_id).await?, &[]).await };
        let rows = rows.await.map_err(|error| Status::unavailable(error.reason))?;
        let mut keys: Vec<i64> = rows.iter().map(|row| row.key).collect();
        keys.sort_unstable();
        Ok(keys)
    }

    /// Returns the rows of these partitions. An empty list stands for all loaded partitions.
    pub(super) async fn rows(&self, collection: &Collection, partitions: &[i64]) -> Result<Vec<Row>, common::Status> {
        let is_v3 = self.node.as_ref().is_some_and(|node| node.is_v3());
        let failure = match self.caches.leaders(&collection.cache_key, collection.id, is_v3) {
            Some(shards) => match self.read(&shards, partitions).await {
                Ok(rows) => return Ok(rows),
                Err(failure) => Some(failure),
            },
            None => None,
        };
        // If a real proxy cannot fetch new leaders, it retries the cached ones, so report their error.
        let shards = self.fetch_leaders(collection.id).await.map_err(|error| failure.unwrap_or(error))?;
        self.caches.put_leaders(&collection.cache_key, collection.id, is_v3, shards.clone());
        self.read(&shards, partitions).await
    }

    async fn fetch_leaders(&self, collection_id: i64) -> Result<Arc<[ShardLeadersList]>, common::Status> {
        let request = GetShardLeadersRequest {
            collection_id,
            with_unserviceable_shards: true,
            ..GetShardLeadersRequest::default()
        };
        let response =
            call!(self.world.coordinator, QueryCoordClient, get_shard_leaders, request).await.map_err(rpc_error)?;
        check_status(response.status.as_ref())?;
        Ok(response.shards.into())
    }

    async fn read(&self, shards: &[ShardLeadersList], partitions: &[i64]) -> Result<Vec<Row>, common::Status> {
        let unavailable = |detail: String| Rejection::Unavailable { detail }.to_status();
        if shards.is_empty() {
            return Err(unavailable("no shards".to_owned()));
        }
        let mut rows = Vec::new();
        for shard in shards {
            if shard.node_ids.len() != shard.node_addrs.len() || shard.node_ids.len() != shard.serviceable.len() {
                let detail = "a proxy ends at lists of different lengths".to_owned();
                return Err(Rejection::Internal { detail }.to_status());
            }
            let leaders = shard.node_ids.iter().zip(&shard.serviceable).filter(|(_, serviceable)| **serviceable);
            let delegator = |(id, _): (&i64, &bool)| {
                self.world.node(*id).and_then(|node| node.query_state().delegator(&shard.channel_name))
            };
            let leader = leaders.filter_map(delegator).next();
            let leader =
                leader.ok_or_else(|| unavailable(format!("{} has no serviceable leader", shard.channel_name)))?;
            rows.extend(leader.rows(partitions).await.map_err(|error| to_status(Err(error)))?);
        }
        Ok(rows)
    }
}
