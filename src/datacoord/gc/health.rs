//! Tells operators why files are not deleted. No call of a client would show that.

use std::io;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica::Replica;
use roost_core::config::ObjectStorage;
use roost_core::pb::store::{GarbageRun, GarbageRunState};
use roost_core::state::garbage::GarbageView;

use super::has_another_coordinator;
use crate::{DataCoord, Finding};

impl DataCoord {
    /// Returns why files are not deleted. Must run on the leader.
    pub async fn store_problems(&self) -> Result<Vec<Finding>, CallError> {
        let mut problems = Vec::from_iter(self.probe.fault().await.map(Finding::Store));
        if collects(self.metastore.replica().as_ref(), &self.storage)? {
            let view = self.metastore.local_view()?;
            // A fault of the store is reported once.
            let sampled = self.imported_files.finding(&view).await?;
            let sampled = sampled.filter(|finding| problems.is_empty() || !matches!(finding, Finding::Store(_)));
            let garbage = view.garbage();
            problems.extend(sampled.or(loss(garbage)?));
            // During a hold only dry runs begin, so the failure of another run cannot be repaired.
            let (hold, mut runs) = (hold(garbage)?, garbage.runs()?);
            runs.retain(|run| run.dry || hold.is_none());
            problems.extend(hold.into_iter().chain(failure(&runs)));
        }
        Ok(problems)
    }
}

/// Whether the cluster has files to delete. One that is only a catalogue, or the etcd of a Milvus, has none.
pub(super) fn collects(replica: &dyn Replica, settings: &ObjectStorage) -> io::Result<bool> {
    let has_store = settings.is_configured() || replica.view()?.garbage().has_segments()?;
    Ok(has_store && !has_another_coordinator(replica)?)
}

fn loss(garbage: GarbageView<'_>) -> io::Result<Option<Finding>> {
    let found = garbage.findings()?;
    let which = format!("{} in the last scan, of {}", found.missing_files, found.incomplete_collections.join(", "));
    Ok((found.missing_files > 0).then_some(Finding::FilesMissing(which)))
}

fn hold(garbage: GarbageView<'_>) -> io::Result<Option<Finding>> {
    let status = garbage.status()?;
    if status.held.is_empty() {
        return Ok(None);
    }
    let objection = garbage.objection()?;
    Ok(Some(Finding::GarbageHeld { reason: status.held, objection, is_reviewed: status.reviewed }))
}

/// Describes the last run if it has failed. A dry run deletes nothing, so its success does not hide an earlier failure.
fn failure(newest_first: &[GarbageRun]) -> Option<Finding> {
    let mut ended = newest_first.iter().filter(|run| run.ended_ms > 0);
    let last = [ended.clone().next(), ended.find(|run| !run.dry)];
    let failed = last.into_iter().flatten().find(|run| run.state() == GarbageRunState::PartiallyFailed)?;
    let error = failed.errors.first().cloned().unwrap_or_default();
    Some(Finding::GarbageRunFailed { run: failed.id, error, ended_ms: failed.ended_ms })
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
        let failure = |runs: &[GarbageRun]| failure(runs).map(|finding| finding.to_string());
        let failed = run(1, PartiallyFailed, false);
        let shown = Some("run 1 of garbage collection has failed: denied (`roostctl gc run` tries again)".to_owned());
        assert_eq!(failure(&[run(3, Running, false), run(2, Completed, true), failed.clone()]), shown);
        assert_eq!(failure(&[run(2, Completed, false), failed]), None);
        assert_eq!(failure(&[run(1, PartiallyFailed, true)]), shown);
        assert_eq!(failure(&[run(2, Completed, true), run(1, PartiallyFailed, true)]), None);
    }
}
