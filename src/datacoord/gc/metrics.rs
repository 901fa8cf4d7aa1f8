//! The metrics of garbage collection. They are 0 on all nodes but the leader.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use roost_cluster::raft_node::RaftNode;
use roost_config::ObjectStoreConfig;
use roost_raft::kv::Read;
use roost_state_machine::pb::store::{GarbageRun, GarbageRunState};
use roost_state_machine::state::data::garbage::GarbageView;

use super::health::is_gc_applicable;

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(super) struct GcMetrics {
    held: Gauge,
    unreachable: Gauge,
    failed_runs: Gauge,
    last_completed: Gauge,
    missing_files: Gauge,
    foreign_files: Gauge,
}

fn set(gauge: &Gauge, value: u64) {
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
}

impl GcMetrics {
    fn gauges(&self) -> [(&'static str, &'static str, &Gauge); 6] {
        [
            ("held", "1 while deletions wait for an operator's release", &self.held),
            ("store_unreachable", "1 while the object store cannot be listed", &self.unreachable),
            ("failed_runs", "Runs that have failed since the last complete one", &self.failed_runs),
            ("last_complete_timestamp_seconds", "Unix time at which the last complete run ended", &self.last_completed),
            ("missing_files", "Recorded files that the last scan did not find", &self.missing_files),
            ("foreign_files", "Files of other clusters that the last scan has found", &self.foreign_files),
        ]
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("gc");
        for (name, help, gauge) in self.gauges() {
            registry.register(name, help, gauge.clone());
        }
    }

    pub(super) fn set_unreachable(&self, is_unreachable: bool) {
        set(&self.unreachable, is_unreachable.into());
    }

    /// Updates the metrics from the state until the future is dropped.
    pub(super) async fn update_loop(&self, raft: &Arc<dyn RaftNode>, settings: &ObjectStoreConfig) {
        // Clears the metrics when the term ends.
        scopeguard::defer! {
            for (_, _, gauge) in self.gauges() {
                set(gauge, 0);
            }
        }
        loop {
            let result = is_gc_applicable(raft.as_ref(), settings)
                .and_then(|is_applicable| self.update(raft.view()?.as_ref(), is_applicable));
            if let Err(error) = result {
                tracing::debug!(%error, "could not read the state of garbage collection");
            }
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
    }

    fn update(&self, read: &dyn Read, is_applicable: bool) -> io::Result<()> {
        let garbage = GarbageView::new(read);
        let status = garbage.status()?;
        let findings = garbage.findings()?;
        let runs = garbage.runs()?;
        let real_runs = runs.iter().filter(|run| !run.dry && run.ended_ms > 0);
        let is_complete = |run: &&GarbageRun| run.state() == GarbageRunState::Completed;
        let failed = real_runs.clone().take_while(|run| !is_complete(run)).count();
        // `completed_ms` lacks the runs of apply version 9, so also consult the recent ones.
        let completed_ms = real_runs.filter(is_complete).map(|run| run.ended_ms).fold(status.completed_ms, u64::max);
        set(&self.held, (is_applicable && !status.held.is_empty()).into());
        set(&self.failed_runs, if is_applicable { failed as u64 } else { 0 });
        set(&self.last_completed, completed_ms / 1000);
        set(&self.missing_files, findings.missing_files);
        set(&self.foreign_files, findings.foreign_files);
        Ok(())
    }
}
