//! Tells operators whether the leader reaches the object store. Without it no file is ever deleted, and no call of a
//! client would show that.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::{LeaderTask, LeaderTerm};
use roost_core::config::ObjectStorage;
use roost_core::pb::store::{GarbageRun, GarbageRunState};
use roost_core::state::garbage::GarbageView;
use tokio::sync::watch;

use super::Store;
use crate::DataCoord;

/// The folder whose first page is listed.
const FOLDER: &str = "insert_log";
/// A store may start after Roost, and Milvus' nodes create the bucket. The pause doubles up to its maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Credentials can expire long before garbage collection needs them.
const REPEAT: Duration = Duration::from_secs(10 * 60);
/// How long a check of health waits for the first listing.
const FIRST_WAIT: Duration = Duration::from_secs(2);

/// The leader task that lists the store.
pub(crate) struct StoreProbe {
    settings: Arc<ObjectStorage>,
    /// The result of this term's last listing.
    listed: watch::Sender<Option<Result<(), String>>>,
}

impl StoreProbe {
    pub(crate) fn new(settings: Arc<ObjectStorage>) -> Arc<Self> {
        Arc::new(StoreProbe { settings, listed: watch::Sender::new(None) })
    }

    async fn list(&self) -> Result<(), String> {
        let store = Store::connect(&self.settings).await?;
        match store.list(FOLDER).next().await {
            Some(Err(error)) => Err(store.explain(&error)),
            _ => Ok(()),
        }
    }

    async fn problem(&self) -> Option<String> {
        if !self.settings.is_configured() {
            return None;
        }
        let mut listed = self.listed.subscribe();
        _ = tokio::time::timeout(FIRST_WAIT, listed.wait_for(Option::is_some)).await;
        let last = listed.borrow().clone();
        let why = last.unwrap_or_else(|| Err("it has not answered yet".to_owned())).err()?;
        Some(format!("the object store cannot be listed: {why}"))
    }
}

#[tonic::async_trait]
impl LeaderTask for StoreProbe {
    fn name(&self) -> &'static str {
        "object store"
    }

    async fn run(&self, _: LeaderTerm) {
        // The default address may belong to any other program.
        if !self.settings.is_configured() {
            return std::future::pending().await;
        }
        self.listed.send_replace(None);
        let mut retry = RETRY_MIN;
        loop {
            let listed = self.list().await;
            if let (Err(why), RETRY_MIN) = (&listed, retry) {
                tracing::warn!(why, "the object store cannot be listed, so no file will be deleted");
            }
            let pause = if listed.is_ok() { REPEAT } else { retry };
            retry = if listed.is_ok() { RETRY_MIN } else { RETRY_MAX.min(2 * retry) };
            self.listed.send_replace(Some(listed));
            tokio::time::sleep(pause).await;
        }
    }
}

impl DataCoord {
    /// Returns why files are not deleted. Must run on the leader.
    pub async fn store_problems(&self) -> Result<Vec<String>, CallError> {
        let runs = GarbageView::new(self.metastore.now()?.as_ref()).runs()?;
        Ok(self.probe.problem().await.into_iter().chain(failure(&runs)).collect())
    }
}

/// Describes the last run if it has failed. A dry run deletes nothing, so its success does not hide an earlier failure.
fn failure(newest_first: &[GarbageRun]) -> Option<String> {
    let mut ended = newest_first.iter().filter(|run| run.ended_ms > 0);
    let last = [ended.clone().next(), ended.find(|run| !run.dry)];
    let failed = last.into_iter().flatten().find(|run| run.state() == GarbageRunState::PartiallyFailed)?;
    let why = failed.errors.first().map(String::as_str).unwrap_or_default();
    Some(format!("run {} of garbage collection has failed: {why}", failed.id))
}

#[cfg(test)]
mod tests {
    use GarbageRunState::{Completed, PartiallyFailed, Running};

    use super::*;

    #[test]
    fn a_failed_run_is_shown_until_a_real_one_succeeds() {
        let run = |id, state: GarbageRunState, dry| GarbageRun {
            id,
            state: state.into(),
            dry,
            ended_ms: u64::from(state != Running),
            errors: vec!["denied".into()],
            ..GarbageRun::default()
        };
        let failed = run(1, PartiallyFailed, false);
        let shown = Some("run 1 of garbage collection has failed: denied".to_owned());
        assert_eq!(failure(&[run(3, Running, false), run(2, Completed, true), failed.clone()]), shown);
        assert_eq!(failure(&[run(2, Completed, false), failed]), None);
        assert_eq!(failure(&[run(1, PartiallyFailed, true)]), shown);
        assert_eq!(failure(&[run(2, Completed, true), run(1, PartiallyFailed, true)]), None);
    }
}
