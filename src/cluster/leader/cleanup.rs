//! Background cleanup tasks, in which the leader deletes data in bounded batches. The remaining work is stored in the
//! tables, so a new leader continues where the previous one stopped.

use std::time::Duration;

use super::{Leader, LeaderTask};
use crate::call_error::CallError;

/// A leader task that periodically deletes one kind of obsolete data.
#[tonic::async_trait]
pub trait CleanupTask: Send + Sync + 'static {
    fn name(&self) -> &'static str;

    /// The interval between checks for remaining work. No caller waits for a cleanup.
    fn interval(&self) -> Duration {
        Duration::from_secs(1)
    }

    /// Commits commands under this term until no work is left.
    async fn clean(&self, leader: &Leader) -> Result<(), CallError>;
}

#[tonic::async_trait]
impl<T: CleanupTask> LeaderTask for T {
    fn name(&self) -> &'static str {
        CleanupTask::name(self)
    }

    async fn run(&self, ctx: &Leader) {
        loop {
            if let Err(error) = self.clean(ctx).await {
                tracing::warn!(task = CleanupTask::name(self), term = ctx.term(), %error, "cleanup failed; retrying");
            }
            tokio::time::sleep(self.interval()).await;
        }
    }
}
