//! GetShardLeaders: lists the delegators of each vchannel, to which proxies route searches. It reads only replicated
//! state, so a new leader returns the same response. The call also shows that a collection is in use, and wakes it.

use roost_cluster::call_error::CallError;
use roost_cluster::rpc::handler::CallContext;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common;
use roost_state_machine::pb::query::{GetShardLeadersRequest, GetShardLeadersResponse, ShardLeadersList};
use roost_state_machine::pb::store::Residency;

use super::{LoadProgress, QueryCoord};

impl QueryCoord {
    /// Returns one entry per vchannel. The lists of an entry must have equal lengths, or the proxy crashes.
    pub(super) async fn shard_leaders(
        &self,
        request: &CallContext<GetShardLeadersRequest>,
    ) -> Result<GetShardLeadersResponse, CallError> {
        let GetShardLeadersRequest { collection_id: collection, with_unserviceable_shards, .. } = request.message;
        self.wait_until_resident(&request.call, collection).await?;
        let view = self.metastore.local_view()?;
        let Some(progress) = LoadProgress::read(&view, collection)? else {
            let collection = collection.to_string();
            let detail = String::new();
            return Err(Rejection::CollectionNotLoaded { collection, detail }.into());
        };
        // `target_version` is 0 until the first load completes. `waiting` counts the partitions still loading.
        let is_loading =
            progress.serving.as_ref().is_some_and(|serving| serving.target_version == 0 || serving.waiting > 0);
        if is_loading && !with_unserviceable_shards {
            return Err(Rejection::CollectionNotFullyLoaded { collection }.into());
        }
        let serving = progress.serving.map_or_else(|| view.serving(collection), Ok)?;
        if serving.target_version == 0 {
            return Err(Rejection::CollectionRecovering { collection }.into());
        }
        self.serving.cache.record_search(collection);
        if serving.residency() != Residency::Resident {
            return Err(Rejection::CollectionRecovering { collection }.into());
        }
        let mut shards = Vec::with_capacity(serving.channels.len());
        for channel in serving.channels {
            let mut shard = ShardLeadersList { channel_name: channel, ..Default::default() };
            for delegator in serving.replicas.iter().flat_map(|replica| &replica.delegators) {
                let is_eligible = delegator.serviceable || with_unserviceable_shards;
                if delegator.channel == shard.channel_name
                    && is_eligible
                    && let Some(node) = view.query_node(delegator.node)?
                {
                    shard.node_ids.push(delegator.node);
                    shard.node_addrs.push(node.address);
                    shard.serviceable.push(delegator.serviceable);
                }
            }
            if shard.node_ids.is_empty() && !with_unserviceable_shards {
                return Err(Rejection::ChannelNotAvailable { channel: shard.channel_name }.into());
            }
            shards.push(shard);
        }
        Ok(GetShardLeadersResponse { status: Some(common::Status::default()), shards })
    }
}
