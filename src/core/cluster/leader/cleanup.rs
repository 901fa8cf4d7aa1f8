//! Data that is deleted in the background: by the leader, in steps of limited size. The tables hold the remaining work,
//! so a new leader continues where the previous one stopped.

use std::time::Duration;

use super::{LeaderTask, LeaderTerm};
use crate::cluster::call_error::CallError;
use crate::cluster::proposer::Proposer;

/// One kind of such data. Every cleanup is a leader task.
#[tonic::async_trait]
pub trait Cleanup: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    fn proposer(&self) -> &Proposer;

    /// The interval between checks for remaining work. No caller waits for a cleanup.
    fn interval(&self) -> Duration {
        Duration::from_secs(1)
    }

    /// Commits commands under this term until no work is left.
    async fn clean(&self, leading: LeaderTerm) -> Result<(), CallError>;
}

#[tonic::async_trait]
impl<T: Cleanup> LeaderTask for T {
    fn name(&self) -> &'static str {
        Cleanup::name(self)
    }

    async fn run(&self, leading: LeaderTerm) {
        self.proposer().clock_settled(leading.term).await;
        loop {
            if let Err(error) = self.clean(leading).await {
                tracing::warn!(task = Cleanup::name(self), term = leading.term, %error, "cleanup failed; retrying");
            }
            tokio::time::sleep(self.interval()).await;
        }
    }
}
