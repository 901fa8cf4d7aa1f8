//! Health checks that tell operators why GC is not deleting files, which no client call would reveal.

use std::io;

use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNode;
use roost_config::ObjectStoreConfig;
use roost_state_machine::pb::store::{GarbageRun, GarbageRunState};
use roost_state_machine::state::data::garbage::GarbageView;

use super::has_another_coordinator;
use crate::{DataCoord, DataCoordFinding};

impl DataCoord {
    /// Returns the object store faults, missing files, GC hold and failed GC run, if any. Must run on the leader.
    pub async fn store_problems(&self) -> Result<Vec<DataCoordFinding>, CallError> {
        let mut problems = Vec::from_iter(self.probe.fault().await.map(DataCoordFinding::Store));
        if is_gc_applicable(self.metastore.raft().as_ref(), &self.storage)? {
            let view = self.metastore.local_view()?;
            // Do not report an object store fault twice.
            let sampled = self.migrated_files.finding(&view).await?;
            let sampled =
                sampled.filter(|finding| problems.is_empty() || !matches!(finding, DataCoordFinding::Store(_)));
            let garbage = view.garbage();
            problems.extend(sampled.or(missing_files_finding(garbage)?));
            let damaged = garbage.status()?.damaged_manifests.into_iter();
            problems.extend(damaged.map(|(segment, reason)| DataCoordFinding::DamagedManifest { segment, reason }));
            // A hold suspends all but dry runs until an operator releases it, so omit failed runs that cannot be
            // retried.
            let hold = hold_finding(garbage)?;
            let mut runs = garbage.runs()?;
            runs.retain(|run| run.dry || hold.is_none());
            problems.extend(hold.into_iter().chain(failed_run_finding(&runs)));
        }
        Ok(problems)
    }
}

/// Whether the cluster owns any files. It does not if it serves only as a catalog, or as etcd for a Milvus.
pub(super) fn is_gc_applicable(raft: &dyn RaftNode, settings: &ObjectStoreConfig) -> io::Result<bool> {
    let has_store = settings.is_configured() || raft.view()?.garbage().has_segments()?;
    Ok(has_store && !has_another_coordinator(raft)?)
}

fn missing_files_finding(garbage: GarbageView<'_>) -> io::Result<Option<DataCoordFinding>> {
    let findings = garbage.findings()?;
    let detail =
        format!("{} in the last scan, of {}", findings.missing_files, findings.incomplete_collections.join(", "));
    Ok((findings.missing_files > 0).then_some(DataCoordFinding::FilesMissing(detail)))
}

fn hold_finding(garbage: GarbageView<'_>) -> io::Result<Option<DataCoordFinding>> {
    let status = garbage.status()?;
    if status.held.is_empty() {
        return Ok(None);
    }
    let blocker = garbage.release_blocker()?;
    Ok(Some(DataCoordFinding::GcHeld { reason: status.held, blocker, is_reviewed: status.reviewed }))
}

/// Describes the last run if it has failed. A dry run deletes nothing, so its success does not hide an earlier failure.
fn failed_run_finding(newest_first: &[GarbageRun]) -> Option<DataCoordFinding> {
    let mut ended = newest_first.iter().filter(|run| run.ended_ms > 0);
    let last = [ended.clone().next(), ended.find(|run| !run.dry)];
    let failed = last.into_iter().flatten().find(|run| run.state() == GarbageRunState::PartiallyFailed)?;
    let error = failed.errors.first().cloned().unwrap_or_default();
    Some(DataCoordFinding::GcRunFailed { run: failed.id, error, ended_ms: failed.ended_ms })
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
        let failed_run_finding = |runs: &[GarbageRun]| failed_run_finding(runs).map(|finding| finding.to_string());
        let failed = run(1, PartiallyFailed, false);
        let expected =
            Some("run 1 of garbage collection has failed: denied (`roostctl gc run` tries again)".to_owned());
        assert_eq!(failed_run_finding(&[run(3, Running, false), run(2, Completed, true), failed.clone()]), expected);
        assert_eq!(failed_run_finding(&[run(2, Completed, false), failed]), None);
        assert_eq!(failed_run_finding(&[run(1, PartiallyFailed, true)]), expected);
        assert_eq!(failed_run_finding(&[run(2, Completed, true), run(1, PartiallyFailed, true)]), None);
    }
}
