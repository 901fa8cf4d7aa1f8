//! Reports backup status to `roostctl health` and as metrics.

use roost_cluster::call_error::CallError;
use roost_cluster::raft_node::RaftNode;
use roost_config::BackupSchedule;
use roost_platform::process::series::Series;
use roost_state_machine::pb::store::BackupBook;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::backup;

use super::BackupService;
use super::retention::BackupCatalog;

/// A backup is overdue once the following one has also been due for this long.
const GRACE_MS: u64 = 60_000;
/// How long an on-demand backup substitutes for a schedule. Long enough for a weekly external job.
const ON_DEMAND_MAX_AGE_MS: u64 = 8 * 24 * 3_600_000;

/// Returns how many minutes late the backup is, or `None` if it is not overdue.
pub(super) fn overdue_minutes(state: &BackupBook, schedule: &BackupSchedule, now_ms: u64) -> Option<u64> {
    let due_ms = match (state.success_ms, state.first_ms) {
        (0, 0) => return None,
        (0, first_ms) => first_ms,
        (success_ms, _) => schedule.next_ms(success_ms),
    };
    (now_ms > schedule.next_ms(due_ms).saturating_add(GRACE_MS)).then(|| (now_ms - due_ms) / 60_000)
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum BackupProblem {
    #[error("{kept} backups keep files, but backup.url is not set: set it, or use `roostctl backup remove`")]
    NoUrl { kept: usize },
    #[error("the last backup has failed: {0}")]
    Failed(String),
    #[error("a backup is overdue by {minutes} minutes")]
    Overdue { minutes: u64 },
    #[error("old backups cannot be removed: {0}")]
    NotRemoved(String),
    #[error(
        "backup {name}, which node {node} wrote, is not at {url}: it was deleted, or the nodes do not share the folder"
    )]
    Missing { name: String, node: u64, url: String },
    #[error("backup {name} has failed its verification: {fault}")]
    Faulty { name: String, fault: String },
    #[error("the last backup is incomplete: {0}")]
    Incomplete(String),
    #[error("the latest removals of access are not recorded beside the backups: {0}")]
    RemovalsNotRecorded(String),
}

impl BackupService {
    /// Whether the cluster is not being backed up. Recent on-demand backups count, since an external job may run them.
    pub fn lacks_backups(&self) -> Result<bool, CallError> {
        let ctx = &self.ctx;
        let (state, now_ms) = ctx.read(|read| Ok((backup::registry(read)?, View::new(read).clock_ms()?)))?;
        let is_recent = state.count > 0 && now_ms.saturating_sub(state.success_ms) < ON_DEMAND_MAX_AGE_MS;
        let has_on_demand = ctx.config.backup.url().is_some() && is_recent;
        let is_opted_out = ctx.live_config.get().backup.external || ctx.config.dev;
        Ok(ctx.schedule.is_none() && !has_on_demand && !is_opted_out)
    }

    /// Returns the problems and a summary to show if there are none, or `None` if the cluster does not use backups.
    /// Must run on the leader.
    pub fn health(&self) -> Result<Option<(Vec<BackupProblem>, String)>, CallError> {
        let ctx = &self.ctx;
        let (catalog, now_ms) = ctx.read(|read| Ok((BackupCatalog::read(read)?, View::new(read).clock_ms()?)))?;
        let BackupCatalog { state, retained, .. } = &catalog;
        let Some(url) = ctx.config.backup.full_url(&ctx.config.object_storage) else {
            let problem = BackupProblem::NoUrl { kept: retained.len() };
            return Ok((!retained.is_empty()).then(|| (vec![problem], String::new())));
        };
        let mut problems = Vec::new();
        let status = ctx.status.lock();
        if !state.failure.is_empty() {
            problems.push(BackupProblem::Failed(state.failure.clone()));
        }
        if let Some(minutes) = ctx.schedule.as_ref().and_then(|schedule| overdue_minutes(state, schedule, now_ms)) {
            problems.push(BackupProblem::Overdue { minutes });
        }
        problems.extend(status.cleanup_error.iter().cloned().map(BackupProblem::NotRemoved));
        // Skip inherited backups, which the old cluster may have removed, and backups at a previous URL.
        let mut expected = retained.iter().filter(|backup| catalog.is_own(&backup.name) && backup.url == url);
        if let Some(lost) = expected.find(|backup| status.missing.contains(&backup.name)) {
            problems.push(BackupProblem::Missing { name: lost.name.clone(), node: lost.node_id, url: url.clone() });
        }
        if let Some(backup) = retained.iter().find(|row| !row.fault.is_empty() && !status.missing.contains(&row.name)) {
            problems.push(BackupProblem::Faulty { name: backup.name.clone(), fault: backup.fault.clone() });
        }
        let incomplete =
            retained.iter().find(|backup| catalog.is_own(&backup.name)).filter(|backup| !backup.unflushed.is_empty());
        problems.extend(incomplete.map(|backup| BackupProblem::Incomplete(backup.unflushed.clone())));
        problems.extend(status.removals_error.clone().map(BackupProblem::RemovalsNotRecorded));
        let newest = retained.first().map_or("none", |backup| backup.name.as_str());
        Ok(Some((problems, format!("{} are kept, the newest is {newest}", retained.len()))))
    }
}

/// The metrics come from the replicated state, so all nodes report the same values.
pub(super) fn metrics(raft: &dyn RaftNode) -> Vec<Series> {
    // A storage read error stops the node anyway, so it needs no handling here.
    let Ok(state) = raft.view().and_then(|view| backup::registry(view.as_ref())) else { return Vec::new() };
    let success = (state.success_ms / 1000) as f64;
    vec![
        Series::gauge("backup_last_success_timestamp_seconds", "When the last kept backup began; 0: never", success),
        Series::gauge("backup_failures", "Backups of this cluster that have failed", state.failures as f64).counter(),
    ]
}
