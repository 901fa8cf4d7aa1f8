//! Waits until searches see the latest segments of a collection: after a truncation, and for a refresh.

use std::io;
use std::time::Instant;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNodeError;
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;

use super::QueryCoord;
use super::release::wait_deadline;
use super::serving::ControlLoop;
use crate::limits;

impl QueryCoord {
    /// Reads a new target. The refresh progress then reports whether the delegators have switched to it.
    pub(super) async fn refresh(&self, call: &Call, collection: i64) -> Result<(), CallError> {
        if let Some(version) = self.new_target(call, move |state| state.read_target(collection)).await? {
            self.serving.cache.start_refresh(collection, version);
        }
        Ok(())
    }

    /// Waits until no delegator searches a truncated segment. Must run on the leader, after the truncation is applied.
    pub async fn wait_for_truncation(&self, call: &Call, collection: i64) -> Result<(), CallError> {
        self.switch_delegators(call, collection).await.map_err(|failure| match failure {
            CallError::Rejected(_) | CallError::Committed(Rejection::Unfinished { .. }) => failure,
            // Not `NotLeader`, which would tell the caller that nothing was done.
            other => CallError::Retry(RaftNodeError::Unknown(other.to_string())),
        })
    }

    /// A release ends the wait for the delegators, but a proxy may have missed it. Must run on the leader.
    pub async fn wait_for_stale_proxies(&self, call: &Call) -> Result<(), CallError> {
        self.proxies.wait_for_stale(call).await
    }

    async fn switch_delegators(&self, call: &Call, collection: i64) -> Result<(), CallError> {
        let term = self.serving.with_state(|state| state.term()).await?;
        let version = self.new_target(call, move |state| state.read_truncated_target(collection)).await?;
        let Some(version) = version else { return Ok(()) };
        if let Some(node) = self.wait_for_delegators(call, collection, version).await? {
            let detail = format!("the rows are deleted, but searches may find them until node {node} has heard of it");
            return Err(CallError::unfinished(detail, node));
        }
        // Losing leadership clears the cached distribution, which also ends the wait, so recheck the term.
        if self.serving.with_state(|state| state.term()).await? != term {
            return Err(RaftNodeError::NotLeader.into());
        }
        Ok(())
    }

    /// Waits for all delegators to reach `version`. On timeout, returns one that may still serve an older target.
    /// Unresponsive delegators count too, because proxies may still reach them.
    async fn wait_for_delegators(&self, call: &Call, collection: i64, version: i64) -> Result<Option<i64>, CallError> {
        let _phase = trace::enter(CallPhase::QueryNodes);
        while let Some(node) = self.serving.with_state(move |state| state.unreported_delegator(collection)).await? {
            if Instant::now() > wait_deadline(call, None) {
                return Ok(Some(node));
            }
            tokio::time::sleep(limits::FAST_POLL_INTERVAL).await;
        }
        let cache = &self.serving.cache;
        let lagging = || {
            let dist = cache.target(collection).map(|_| cache.dist(collection))?;
            // A delegator started with this target reports `version - 1`, and may never become serviceable.
            let is_behind = |target: i64, is_serviceable: bool| target < version - i64::from(!is_serviceable);
            dist.delegators.iter().find(|d| is_behind(d.shard.target, d.shard.serviceable)).map(|d| d.node)
        };
        cache.wait(wait_deadline(call, None), || lagging().is_none()).await;
        Ok(lagging())
    }

    /// Reads a fresh target and returns its version, or `None` if the collection has no target.
    async fn new_target(
        &self,
        call: &Call,
        read: impl Fn(&mut ControlLoop<'_>) -> io::Result<Option<i64>> + Copy + Send + 'static,
    ) -> Result<Option<i64>, CallError> {
        loop {
            self.wait_for_first_round(call).await?;
            // The term may have changed meanwhile.
            let version = self.serving.with_state(move |state| state.first_round_done.then(|| read(state)));
            if let Some(version) = version.await? {
                return Ok(version?);
            }
        }
    }

    /// Waits until a new leader has polled all query nodes and checked all collections.
    pub(super) async fn wait_for_first_round(&self, call: &Call) -> Result<(), CallError> {
        let _phase = trace::enter(CallPhase::QueryNodes);
        loop {
            if self.serving.with_state(|state| state.first_round_done).await? {
                return Ok(());
            }
            if Instant::now() > wait_deadline(call, None) {
                return Err(RaftNodeError::NotLeader.into());
            }
            tokio::time::sleep(limits::FAST_POLL_INTERVAL).await;
        }
    }
}
