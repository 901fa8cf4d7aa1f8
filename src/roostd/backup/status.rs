//! Tells operators whether backups work: in `roostctl health`, and in metrics.

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica::Replica;
use roost_core::config::BackupSchedule;
use roost_core::pb::store::BackupBook;
use roost_core::process::series::Series;
use roost_core::state::View;
use roost_core::state::backup;

use super::Backups;
use super::retention::Catalog;

/// A backup may take until the next one is due, and this time longer.
const GRACE_MS: u64 = 60_000;
/// For so long a backup on request stands in for a schedule. That leaves room for a weekly job.
const REQUESTED_COUNTS_MS: u64 = 8 * 24 * 3_600_000;

/// Returns for how many minutes a backup has been due, if that is too long.
pub(super) fn overdue_minutes(book: &BackupBook, schedule: &BackupSchedule, now_ms: u64) -> Option<u64> {
    let due_ms = match (book.success_ms, book.first_ms) {
        (0, 0) => return None,
        (0, first_ms) => first_ms,
        (success_ms, _) => schedule.next_ms(success_ms),
    };
    (now_ms > schedule.next_ms(due_ms).saturating_add(GRACE_MS)).then(|| (now_ms - due_ms) / 60_000)
}

/// What is wrong with the backups.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BackupFinding {
    #[error("{kept} backups keep files, but backup.url is not set: set it, or use `roostctl backup remove`")]
    NoUrl { kept: usize },
    #[error("the last backup has failed: {0}")]
    Failed(String),
    #[error("a backup is overdue by {minutes} minutes")]
    Overdue { minutes: u64 },
    #[error("backups begin when all nodes run this version")]
    WaitsForUpgrade,
    #[error("old backups cannot be removed: {0}")]
    NotRemoved(String),
    #[error(
        "backup {name}, which node {node} wrote, is not at {url}: it was deleted, or the nodes do not share the folder"
    )]
    Missing { name: String, node: u64, url: String },
}

impl Backups {
    /// Whether nothing saves this cluster's state. Backups on request count, because a job of the operator may ask.
    pub fn are_lacking(&self) -> Result<bool, CallError> {
        let shared = &self.shared;
        let (book, now_ms) = shared.read(|read| Ok((backup::book(read)?, View::new(read).clock_ms()?)))?;
        let is_recent = book.count > 0 && now_ms.saturating_sub(book.success_ms) < REQUESTED_COUNTS_MS;
        let are_requested = shared.config.backup.url().is_some() && is_recent;
        let are_declined = shared.live.get().backup.external || shared.config.dev;
        Ok(shared.schedule.is_none() && !are_requested && !are_declined)
    }

    /// Returns the problems, and what to say if there are none. Returns `None` in a cluster without backups. Must run
    /// on the leader.
    pub fn health(&self) -> Result<Option<(Vec<BackupFinding>, String)>, CallError> {
        let shared = &self.shared;
        let (catalog, now_ms) = shared.read(|read| Ok((Catalog::read(read)?, View::new(read).clock_ms()?)))?;
        let Catalog { book, kept, .. } = &catalog;
        let Some(url) = shared.config.backup.full_url(&shared.config.object_storage) else {
            let problem = BackupFinding::NoUrl { kept: kept.len() };
            return Ok((!kept.is_empty()).then(|| (vec![problem], String::new())));
        };
        let (mut problems, findings) = (Vec::new(), shared.findings.lock());
        if !book.failure.is_empty() {
            problems.push(BackupFinding::Failed(book.failure.clone()));
        }
        if let Some(minutes) = shared.schedule.as_ref().and_then(|schedule| overdue_minutes(book, schedule, now_ms)) {
            problems.push(BackupFinding::Overdue { minutes });
        }
        if findings.waits_for_upgrade && shared.schedule.is_some() {
            problems.push(BackupFinding::WaitsForUpgrade);
        }
        problems.extend(findings.trouble.iter().cloned().map(BackupFinding::NotRemoved));
        // The old cluster may have removed an inherited one, and one at an earlier URL is not expected here.
        let mut expected = kept.iter().filter(|backup| catalog.is_own(&backup.name) && backup.url == url);
        if let Some(lost) = expected.find(|backup| findings.missing.contains(&backup.name)) {
            problems.push(BackupFinding::Missing { name: lost.name.clone(), node: lost.node_id, url: url.clone() });
        }
        let newest = kept.first().map_or("none", |backup| backup.name.as_str());
        Ok(Some((problems, format!("{} are kept, the newest is {newest}", kept.len()))))
    }
}

/// The metrics are read from the state, so all nodes have the same.
pub(super) fn series(replica: &dyn Replica) -> Vec<Series> {
    // A node that cannot read its tables stops, and the other metrics say more about that.
    let Ok(book) = replica.view().and_then(|view| backup::book(view.as_ref())) else { return Vec::new() };
    let success = (book.success_ms / 1000) as f64;
    vec![
        Series::gauge("backup_last_success_timestamp_seconds", "When the last kept backup began; 0: never", success),
        Series::gauge("backup_failures", "Backups of this cluster that have failed", book.failures as f64).counter(),
    ]
}
