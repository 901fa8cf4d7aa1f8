//! The metrics of garbage collection. They are 0 on all nodes but the leader.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use roost_core::cluster::replica::Replica;
use roost_core::config::ObjectStorage;
use roost_core::pb::store::{GarbageRun, GarbageRunState};
use roost_core::state::garbage::GarbageView;
use roost_raft::kv::Read;

use super::health::collects;

const PAUSE: Duration = Duration::from_secs(1);

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(super) struct Metrics {
    held: Gauge,
    unreachable: Gauge,
    failed_runs: Gauge,
    completed: Gauge,
    missing_files: Gauge,
    foreign_files: Gauge,
}

/// Clears the metrics when the term ends.
struct Leading<'m>(&'m Metrics);

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        self.0.all().into_iter().for_each(|(_, _, gauge)| set(gauge, 0));
    }
}

fn set(gauge: &Gauge, value: u64) {
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
}

impl Metrics {
    fn all(&self) -> [(&'static str, &'static str, &Gauge); 6] {
        [
            ("held", "1 while deletions wait for an operator's release", &self.held),
            ("store_unreachable", "1 while the object store cannot be listed", &self.unreachable),
            ("failed_runs", "Runs that have failed since the last complete one", &self.failed_runs),
            ("last_complete_timestamp_seconds", "Unix time at which the last complete run ended", &self.completed),
            ("missing_files", "Recorded files that the last scan did not find", &self.missing_files),
            ("foreign_files", "Files of other clusters that the last scan has found", &self.foreign_files),
        ]
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("gc");
        self.all().into_iter().for_each(|(name, help, gauge)| registry.register(name, help, gauge.clone()));
    }

    pub(super) fn set_unreachable(&self, is_unreachable: bool) {
        set(&self.unreachable, is_unreachable.into());
    }

    /// Updates the metrics from the state until the future is dropped.
    pub(super) async fn follow(&self, replica: &Arc<dyn Replica>, settings: &ObjectStorage) {
        let _leading = Leading(self);
        loop {
            let updated = collects(replica.as_ref(), settings)
                .and_then(|collects| self.update(replica.view()?.as_ref(), collects));
            if let Err(error) = updated {
                tracing::debug!(%error, "could not read the state of garbage collection");
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn update(&self, read: &dyn Read, collects: bool) -> io::Result<()> {
        let garbage = GarbageView::new(read);
        let (status, findings, runs) = (garbage.status()?, garbage.findings()?, garbage.runs()?);
        let real = runs.iter().filter(|run| !run.dry && run.ended_ms > 0);
        let is_complete = |run: &&GarbageRun| run.state() == GarbageRunState::Completed;
        let failed = real.clone().take_while(|run| !is_complete(run)).count();
        // Older apply versions have only the rows of the latest runs.
        let completed_ms = real.filter(is_complete).map(|run| run.ended_ms).fold(status.completed_ms, u64::max);
        set(&self.held, (collects && !status.held.is_empty()).into());
        set(&self.failed_runs, if collects { failed as u64 } else { 0 });
        set(&self.completed, completed_ms / 1000);
        set(&self.missing_files, findings.missing_files);
        set(&self.foreign_files, findings.foreign_files);
        Ok(())
    }
}
