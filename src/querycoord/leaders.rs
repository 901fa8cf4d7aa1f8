//! GetShardLeaders: lists the delegators of each vchannel, to which proxies route searches. It reads only replicated
//! state, so a new leader returns the same response. The call also shows that a collection is in use, and wakes it.

use std::time::Duration;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::raft_node::RaftNodeError;
use roost_core::error::Rejection;
use roost_core::pb::common;
use roost_core::pb::query::{GetShardLeadersRequest, GetShardLeadersResponse, ShardLeadersList};
use roost_core::pb::store::Residency;
use roost_core::rpc::handler::CallContext;

use super::{LoadProgress, QueryCoord};

const SLOW_WAKE: Duration = Duration::from_secs(3);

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
            let (collection, detail) = (collection.to_string(), String::new());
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
            return Err(self.not_resident(collection).into());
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

    /// Wakes an idle collection, and waits for it while there is time and hope. Local reads are current afterwards.
    async fn wait_until_resident(&self, call: &Call, collection: i64) -> Result<(), CallError> {
        if self.metastore.view(call).await?.serving(collection)?.residency() == Residency::Resident {
            return Ok(());
        }
        let is_slow = self.wake(collection).await? > SLOW_WAKE;
        let Ok(_permit) = self.serving.held_searches.try_acquire() else {
            // Retries occupy the proxy's workers, which all collections share.
            let detail = "too many searches wait for idle collections".to_owned();
            let overloaded = Rejection::CollectionNotLoaded { collection: collection.to_string(), detail };
            return if is_slow { Err(overloaded.into()) } else { Ok(()) };
        };
        let cache = &self.serving.cache;
        let is_pending = || -> Result<bool, CallError> {
            Ok(self.metastore.local_view()?.serving(collection)?.residency() != Residency::Resident)
        };
        let is_over =
            || !self.serving.is_leader() || cache.shortage(collection).is_some() || !is_pending().unwrap_or(false);
        cache.wait(call.reply_deadline(), is_over).await;
        if self.serving.is_leader() { Ok(()) } else { Err(RaftNodeError::NotLeader.into()) }
    }

    /// Returns how long the collection has been waking.
    pub(super) async fn wake(&self, collection: i64) -> Result<Duration, CallError> {
        self.serving.cache.record_search(collection);
        self.serving.with_state(move |state| state.wake(collection)).await
    }

    /// A proxy calls again after any error but "not loaded".
    fn not_resident(&self, collection: i64) -> Rejection {
        match self.serving.cache.shortage(collection) {
            Some(detail) => Rejection::CollectionNotLoaded { collection: collection.to_string(), detail },
            None => Rejection::CollectionRecovering { collection },
        }
    }
}
