//! Data that is deleted in the background: by the leader, in steps of limited size. The tables hold the remaining work,
//! so a new leader continues where the previous one stopped.

use std::time::Duration;

use super::{Leader, LeaderTask};
use crate::cluster::call_error::CallError;

/// One kind of such data. Every cleanup is a leader task.
#[tonic::async_trait]
pub trait Cleanup: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    /// The interval between checks for remaining work. No caller waits for a cleanup.
    fn interval(&self) -> Duration {
        Duration::from_secs(1)
    }

    /// Commits commands under this term until no work is left.
    async fn clean(&self, leader: &Leader) -> Result<(), CallError>;
}

#[tonic::async_trait]
impl<T: Cleanup> LeaderTask for T {
    fn name(&self) -> &'static str {
        Cleanup::name(self)
    }

    async fn run(&self, leader: &Leader) {
        loop {
            if let Err(error) = self.clean(leader).await {
                tracing::warn!(task = Cleanup::name(self), term = leader.term(), %error, "cleanup failed; retrying");
            }
            tokio::time::sleep(self.interval()).await;
        }
    }
}
