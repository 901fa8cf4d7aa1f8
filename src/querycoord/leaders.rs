//! The delegators of each vchannel, which proxies need for a search. All data is in the replicated state, so a new
//! leader returns the same answers.

use roost_core::cluster::call_error::CallError;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::pb::query::{GetShardLeadersRequest, GetShardLeadersResponse, ShardLeadersList};
use roost_core::rpc::handler::CallContext;

use super::{Progress, QueryCoord};

impl QueryCoord {
    /// Returns one entry for each vchannel. All lists of an entry have the same length, because a proxy crashes
    /// otherwise.
    pub(super) async fn shard_leaders(
        &self,
        asked: &CallContext<GetShardLeadersRequest>,
    ) -> Result<GetShardLeadersResponse, CallError> {
        let GetShardLeadersRequest { collection_id: collection, with_unserviceable_shards, .. } = asked.message;
        let view = self.metastore.view(&asked.call).await?;
        let Some(progress) = Progress::read(&view, collection)? else {
            let (collection, detail) = (collection.to_string(), String::new());
            return Err(Rejection::CollectionNotLoaded { collection, detail }.into());
        };
        let is_loading = progress.reached.as_ref().is_some_and(|one| one.target_version == 0 || one.waiting > 0);
        if is_loading && !with_unserviceable_shards {
            return Err(Rejection::CollectionNotFullyLoaded { collection }.into());
        }
        let served = progress.reached.map_or_else(|| view.serving(collection), Ok)?;
        if served.target_version == 0 {
            return Err(Rejection::CollectionRecovering { collection }.into());
        }
        let mut shards = Vec::with_capacity(served.channels.len());
        for channel in served.channels {
            let mut line = ShardLeadersList { channel_name: channel, ..Default::default() };
            for delegator in served.replicas.iter().flat_map(|replica| &replica.delegators) {
                let is_asked_for = delegator.serviceable || with_unserviceable_shards;
                if delegator.channel == line.channel_name
                    && is_asked_for
                    && let Some(node) = view.query_node(delegator.node)?
                {
                    line.node_ids.push(delegator.node);
                    line.node_addrs.push(node.address);
                    line.serviceable.push(delegator.serviceable);
                }
            }
            if line.node_ids.is_empty() && !with_unserviceable_shards {
                return Err(Rejection::ChannelNotAvailable { channel: line.channel_name }.into());
            }
            shards.push(line);
        }
        Ok(GetShardLeadersResponse { status: Some(common::Status::default()), shards })
    }
}
