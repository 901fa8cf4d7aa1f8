//! Looks for the files of an imported cluster until a scan has done so. No scan is scheduled while garbage collection
//! is held back, so a wrong store would go unnoticed. Nothing is deleted either, so a missing file is no race.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::leader::{Leader, LeaderTask};
use roost_core::config::LiveConfig;
use roost_core::objects::sample::{self, Sample};
use roost_core::state::{View, migration};
use tokio::sync::watch;

use super::StoreFault;
use super::promised::{for_each_segment, live_files};
use crate::Finding;

/// How long the store may take for a whole sample.
const STORE_WAIT: Duration = Duration::from_secs(60);
/// How long a check of health waits for the first look.
const FIRST_WAIT: Duration = Duration::from_secs(1);
/// The pause between looks doubles between these.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(crate) struct ImportedFiles {
    config: LiveConfig,
    /// The result of the last look.
    looked: watch::Sender<Option<Result<(), Finding>>>,
}

fn is_unchecked(view: &View<'_>) -> io::Result<bool> {
    let garbage = view.garbage();
    Ok(migration::is_imported(view.as_ref())? && !garbage.status()?.held.is_empty() && garbage.findings()?.run == 0)
}

/// Samples the segments of an earlier sample as they are now, or all segments if none of those is left.
fn take_sample(view: &View<'_>, earlier: &[i64]) -> io::Result<Sample> {
    let mut sample = Sample::default();
    for id in earlier {
        let Some(segment) = view.segments().get(*id)? else { continue };
        sample.add(*id, live_files(view.as_ref(), &segment)?);
    }
    if sample.segments().next().is_none() {
        for_each_segment(view.as_ref(), |segment| {
            if sample.wants(segment.id) {
                sample.add(segment.id, live_files(view.as_ref(), segment)?);
            }
            Ok(())
        })?;
    }
    Ok(sample)
}

impl ImportedFiles {
    pub(crate) fn new(config: LiveConfig) -> Arc<Self> {
        Arc::new(ImportedFiles { config, looked: watch::Sender::new(None) })
    }

    /// Returns what the last look has found wrong, unless a scan knows better.
    pub(super) async fn finding(&self, view: &View<'_>) -> io::Result<Option<Finding>> {
        if !is_unchecked(view)? {
            return Ok(None);
        }
        let mut looked = self.looked.subscribe();
        _ = tokio::time::timeout(FIRST_WAIT, looked.wait_for(Option::is_some)).await;
        Ok(self.looked.borrow().clone().and_then(Result::err))
    }

    /// Returns whether no further look is needed.
    async fn look(&self, leader: &Leader, segments: &mut Vec<i64>) -> Result<bool, CallError> {
        if !is_unchecked(&leader.view()?)? {
            return Ok(true);
        }
        let earlier = segments.clone();
        let sample = leader.read(move |view| take_sample(view, &earlier)).await?;
        *segments = sample.segments().collect();
        let result = self.compare(sample.files()).await;
        let is_whole = result.is_ok();
        self.looked.send_replace(Some(result));
        Ok(is_whole)
    }

    async fn compare(&self, files: Vec<String>) -> Result<(), Finding> {
        let (config, checked) = (self.config.get(), files.len());
        let missing = sample::missing(&config.object_storage, files, STORE_WAIT).await;
        let missing = missing.map_err(|error| Finding::Store(StoreFault::Unreachable(error)))?;
        let Some(first) = missing.first() else { return Ok(()) };
        Err(Finding::FilesMissing(format!("{} of a sample of {checked}, such as {first}", missing.len())))
    }
}

#[tonic::async_trait]
impl LeaderTask for ImportedFiles {
    fn name(&self) -> &'static str {
        "imported files"
    }

    /// The leader's tasks begin anew when an import ends.
    async fn run(&self, leader: &Leader) {
        self.looked.send_replace(None);
        let (mut segments, mut pause) = (Vec::new(), PAUSE_MIN);
        loop {
            match self.look(leader, &mut segments).await {
                Ok(true) => return std::future::pending().await,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "could not look for the imported files"),
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }
}
