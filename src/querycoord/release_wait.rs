//! Waits for a release to take effect: proxies have evicted their cached delegators, no delegator searches the data,
//! and query nodes have freed its memory.

use std::collections::BTreeSet;
use std::io;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNodeError;
use roost_state_machine::state::View;

use super::QueryCoord;
use super::release::wait_deadline;
use super::serving::ServingCache;
use crate::limits;

/// The data that a call has released.
struct ReleasedData {
    collection: i64,
    /// Empty: the whole collection.
    partitions: Vec<i64>,
    /// The segments of these partitions that query nodes had.
    segments: BTreeSet<i64>,
}

impl ReleasedData {
    fn read(view: &View<'_>, cache: &ServingCache, collection: i64, partitions: Vec<i64>) -> io::Result<Self> {
        let mut segments = BTreeSet::new();
        for copy in cache.dist(collection).copies.iter().filter(|_| !partitions.is_empty()) {
            if view.segments().get(copy.segment)?.is_some_and(|row| partitions.contains(&row.partition_id)) {
                segments.insert(copy.segment);
            }
        }
        Ok(ReleasedData { collection, partitions, segments })
    }

    /// Returns how many delegators and segments remain, or 0 if a later call has loaded the data again.
    fn remaining(&self, view: &View<'_>, cache: &ServingCache) -> io::Result<usize> {
        let dist = cache.dist(self.collection);
        Ok(match view.load(self.collection)? {
            None => {
                let reported = dist.copies.len() + dist.delegators.len();
                // Nodes do not report in-flight loads, so count at least 1 until the control loop has no work left.
                reported.max(usize::from(!cache.is_settled(self.collection)))
            }
            Some(load) if self.partitions.is_empty() || self.partitions.iter().any(|id| load.includes(*id)) => 0,
            Some(_) => {
                let copies = dist.copies.iter().filter(|copy| self.segments.contains(&copy.segment));
                copies.count() + cache.count_searchers(self.collection, &self.partitions)
            }
        })
    }
}

impl QueryCoord {
    /// Must run on the leader, after the release has been applied. Empty `partitions` means the whole collection.
    pub(super) async fn wait_for_release(
        &self,
        call: &Call,
        collection: i64,
        partitions: Vec<i64>,
    ) -> Result<(), CallError> {
        if let Some(proxy) = self.proxies.wait_and_find_lagging(call.reply_deadline()).await {
            return Err(CallError::unfinished(format!("proxy {proxy} has not confirmed the release"), proxy));
        }
        if !self.metastore.local_view()?.streaming()?.ever_enabled {
            return Ok(());
        }
        match self.wait_for_unload(call, collection, partitions).await {
            Ok(None) => Ok(()),
            Ok(Some((reason, remaining))) => {
                Err(CallError::unfinished(format!("the release continues, but {reason}"), remaining))
            }
            // Not `NotLeader`, which would tell the caller that nothing was done.
            Err(failure) => Err(CallError::Retry(RaftNodeError::Unknown(failure.to_string()))),
        }
    }

    /// Waits as long as the release makes progress. If it stalls, returns the reason and the remaining count.
    async fn wait_for_unload(
        &self,
        call: &Call,
        collection: i64,
        partitions: Vec<i64>,
    ) -> Result<Option<(String, i64)>, CallError> {
        let term = self.serving.with_state(|state| state.term()).await?;
        self.wait_for_first_round(call).await?;
        let cache = self.serving.cache.clone();
        let read = move |view: &View<'_>| Ok(ReleasedData::read(view, &cache, collection, partitions)?);
        let released = self.metastore.list(call, read).await?;
        let cache = &self.serving.cache;
        let count = || -> Result<usize, CallError> { Ok(released.remaining(&self.metastore.local_view()?, cache)?) };
        let mut remaining = count()?;
        if remaining > 0 {
            self.serving.with_state(move |state| state.await_target(collection)).await?;
        }
        while remaining > 0 {
            let has_advanced = || !count().is_ok_and(|current| current >= remaining);
            if !cache.wait(wait_deadline(call, Some(limits::SERVING_CHANGE_TIMEOUT)), has_advanced).await {
                let reason = cache.stall_reason(collection).map(|reason| format!(": {reason}")).unwrap_or_default();
                let reason = format!("query nodes still have {remaining} of its segments and channels{reason}");
                return Ok(Some((reason, i64::try_from(remaining).unwrap_or(i64::MAX))));
            }
            remaining = count()?;
        }
        // Losing leadership clears the cached distribution, which also ends the wait, so recheck the term.
        let (current, unreported) =
            self.serving.with_state(move |state| (state.term(), state.unreported_delegator(collection))).await?;
        if current != term {
            return Err(RaftNodeError::NotLeader.into());
        }
        Ok(unreported.map(|node| (format!("node {node} has not reported what it searches"), 0)))
    }
}
