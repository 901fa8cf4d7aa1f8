//! Spot-checks the files of a cluster migrated from Milvus. Its GC is on hold until an operator releases it, so no scan
//! would reveal a misconfigured store. Nothing is deleted during the hold, so a missing file is not a race.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_cluster::leader::{Leader, LeaderTask};
use roost_config::LiveConfig;
use roost_platform::objects::sample::{self, FileSample};
use roost_platform::process::backoff::Backoff;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::migration;
use tokio::sync::watch;

use super::StoreFault;
use super::referenced::{for_each_segment, live_files};
use crate::DataCoordFinding;

/// How long the store may take for a whole sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a health check waits for the first result.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds of the exponential backoff between checks.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(crate) struct MigratedFilesCheck {
    config: LiveConfig,
    last_result: watch::Sender<Option<Result<(), DataCoordFinding>>>,
}

fn is_unchecked(view: &View<'_>) -> io::Result<bool> {
    let garbage = view.garbage();
    Ok(migration::is_imported(view.as_ref())? && !garbage.status()?.held.is_empty() && garbage.findings()?.run == 0)
}

/// Re-reads the segments of the previous sample, or samples all segments if none of them is left.
fn take_sample(view: &View<'_>, previous: &[i64]) -> io::Result<FileSample> {
    let mut sample = FileSample::default();
    for id in previous {
        let Some(segment) = view.segments().get(*id)? else { continue };
        sample.add(*id, live_files(view.as_ref(), &segment)?);
    }
    if sample.segments().next().is_none() {
        for_each_segment(view.as_ref(), |segment| {
            if sample.would_include(segment.id) {
                sample.add(segment.id, live_files(view.as_ref(), segment)?);
            }
            Ok(())
        })?;
    }
    Ok(sample)
}

impl MigratedFilesCheck {
    pub(crate) fn new(config: LiveConfig) -> Arc<Self> {
        Arc::new(MigratedFilesCheck { config, last_result: watch::Sender::new(None) })
    }

    /// Returns the finding of the last check, unless a scan has superseded it.
    pub(super) async fn finding(&self, view: &View<'_>) -> io::Result<Option<DataCoordFinding>> {
        if !is_unchecked(view)? {
            return Ok(None);
        }
        let mut last_result = self.last_result.subscribe();
        _ = tokio::time::timeout(FIRST_CHECK_TIMEOUT, last_result.wait_for(Option::is_some)).await;
        Ok(self.last_result.borrow().clone().and_then(Result::err))
    }

    /// Returns true if no further check is needed.
    async fn check(&self, leader: &Leader, segments: &mut Vec<i64>) -> Result<bool, CallError> {
        if !is_unchecked(&leader.view()?)? {
            return Ok(true);
        }
        let previous = segments.clone();
        let sample = leader.read(move |view| take_sample(view, &previous)).await?;
        *segments = sample.segments().collect();
        let result = self.check_files(sample.files()).await;
        let is_complete = result.is_ok();
        self.last_result.send_replace(Some(result));
        Ok(is_complete)
    }

    async fn check_files(&self, files: Vec<String>) -> Result<(), DataCoordFinding> {
        let config = self.config.get();
        let sample_size = files.len();
        let missing = sample::find_missing(&config.object_storage, files, SAMPLE_TIMEOUT).await;
        let missing = missing.map_err(|error| DataCoordFinding::Store(StoreFault::Unreachable(error)))?;
        let Some(first) = missing.first() else { return Ok(()) };
        Err(DataCoordFinding::FilesMissing(format!("{} of a sample of {sample_size}, such as {first}", missing.len())))
    }
}

#[tonic::async_trait]
impl LeaderTask for MigratedFilesCheck {
    fn name(&self) -> &'static str {
        "imported files"
    }

    /// Leader tasks restart once a migration has imported Milvus' metadata, which triggers this check.
    async fn run(&self, leader: &Leader) {
        self.last_result.send_replace(None);
        let mut segments = Vec::new();
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            match self.check(leader, &mut segments).await {
                Ok(true) => return std::future::pending().await,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "could not look for the imported files"),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}
