//! Waits until searches see the latest segments of a collection: after a truncation, and for a refresh.

use std::time::Instant;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica;
use roost_core::error::Rejection;
use roost_core::trace::{self, Phase};

use super::QueryCoord;
use super::release::until;
use crate::limits;

impl QueryCoord {
    /// Makes a new target. Its progress is shown as that of the refresh.
    pub(super) async fn refresh(&self, call: &Call, collection: i64) -> Result<(), CallError> {
        if let Some(version) = self.new_target(call, collection).await? {
            self.serving.board.refresh(collection, version);
        }
        Ok(())
    }

    /// Waits until no delegator searches a segment that is dropped by now. Must run on the leader, after it has applied
    /// the change.
    pub async fn wait_for_truncation(&self, call: &Call, collection: i64) -> Result<(), CallError> {
        self.switch_all(call, collection).await.map_err(|failure| match failure {
            CallError::Rejected(_) | CallError::Committed(Rejection::Unfinished { .. }) => failure,
            // Not `NotLeader`, which would tell the caller that nothing was done.
            other => CallError::Retry(replica::Error::Unknown(other.to_string())),
        })
    }

    async fn switch_all(&self, call: &Call, collection: i64) -> Result<(), CallError> {
        let term = self.serving.ask(|state| state.term()).await?;
        let Some(version) = self.new_target(call, collection).await? else { return Ok(()) };
        if let Some(node) = self.wait_for_delegators(call, collection, version).await? {
            let detail = format!("the rows are deleted, but searches may find them until node {node} has heard of it");
            return Err(CallError::unfinished(detail, node));
        }
        // The end of a term clears the reports too.
        if self.serving.ask(|state| state.term()).await? != term {
            return Err(replica::Error::NotLeader.into());
        }
        Ok(())
    }

    /// Returns a delegator that may still search an older target at the end of the call's time. A silent one counts
    /// too, because proxies may still reach it.
    async fn wait_for_delegators(&self, call: &Call, collection: i64, version: i64) -> Result<Option<i64>, CallError> {
        let _phase = trace::enter(Phase::QueryNodes);
        while let Some(node) = self.serving.ask(move |state| state.unheard_delegator(collection)).await? {
            if Instant::now() > until(call, None) {
                return Ok(Some(node));
            }
            tokio::time::sleep(limits::DISTRIBUTION_INTERVAL_AWAITED).await;
        }
        let board = &self.serving.board;
        let lagging = || {
            let distribution = board.target(collection).map(|_| board.of(collection))?;
            // One that was started with this target reports the version before it, and may never get to search.
            let lags = |target: i64, is_serviceable: bool| target < version - i64::from(!is_serviceable);
            distribution.delegators.iter().find(|one| lags(one.shard.target, one.shard.serviceable)).map(|one| one.node)
        };
        board.wait(until(call, None), || lagging().is_none()).await;
        Ok(lagging())
    }

    /// Returns the version of a target that is read after this call began, or `None` if nothing is searched.
    async fn new_target(&self, call: &Call, collection: i64) -> Result<Option<i64>, CallError> {
        loop {
            self.wait_for_first_round(call).await?;
            // The term may have changed meanwhile.
            let read = self.serving.ask(move |state| state.has_seen_all.then(|| state.read_target(collection)));
            if let Some(version) = read.await? {
                return Ok(version?);
            }
        }
    }

    /// Waits until a new leader has asked all query nodes and has checked all collections.
    pub(super) async fn wait_for_first_round(&self, call: &Call) -> Result<(), CallError> {
        let _phase = trace::enter(Phase::QueryNodes);
        loop {
            if self.serving.ask(|state| state.has_seen_all).await? {
                return Ok(());
            }
            if Instant::now() > until(call, None) {
                return Err(replica::Error::NotLeader.into());
            }
            tokio::time::sleep(limits::DISTRIBUTION_INTERVAL_AWAITED).await;
        }
    }
}
