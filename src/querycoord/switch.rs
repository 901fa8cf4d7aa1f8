//! Waits until searches see the latest segments of a collection: after a truncation, and for a refresh.

use std::time::Instant;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica;
use roost_core::error::Rejection;
use roost_core::limits;

use super::QueryCoord;
use super::release::until;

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
            CallError::Rejected(_) => failure,
            // Not `NotLeader`, which would tell the caller that nothing was done.
            other => CallError::Retry(replica::Error::Unknown(other.to_string())),
        })
    }

    async fn switch_all(&self, call: &Call, collection: i64) -> Result<(), CallError> {
        let term = self.serving.ask(|state| state.term()).await?;
        let Some(version) = self.new_target(call, collection).await? else { return Ok(()) };
        let board = &self.serving.board;
        // A silent delegator counts too, because proxies may still reach it.
        let lagging = || {
            let held = board.target(collection).map(|_| board.of(collection))?;
            held.delegators.iter().find(|one| one.shard.target < version).map(|one| one.node)
        };
        board.wait(until(call, None), || lagging().is_none()).await;
        if let Some(node) = lagging() {
            let detail = format!("the rows are deleted, but searches may find them until node {node} has heard of it");
            return Err(Rejection::OutcomeUnknown { detail }.into());
        }
        // The end of a term clears the reports too.
        if self.serving.ask(|state| state.term()).await? != term {
            return Err(replica::Error::NotLeader.into());
        }
        Ok(())
    }

    /// Returns the version of a target that is read after this call began, or `None` if nothing is searched.
    async fn new_target(&self, call: &Call, collection: i64) -> Result<Option<i64>, CallError> {
        loop {
            let read = self.serving.ask(move |state| state.has_seen_all.then(|| state.read_target(collection)));
            if let Some(version) = read.await? {
                return Ok(version?);
            }
            if Instant::now() > until(call, None) {
                return Err(replica::Error::NotLeader.into());
            }
            tokio::time::sleep(limits::HELD_INTERVAL_AWAITED).await;
        }
    }
}
