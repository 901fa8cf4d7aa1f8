//! Counts successful flushes, imports, compactions, GC deletions and backups, so that a run cannot pass vacuously.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::history::{Checker, Violation};
use crate::verify::POLL_INTERVAL;
use crate::workload::{Workload, lock};

/// How long a run continues without faults, waiting for a kind of work that has not succeeded yet.
const SUCCESS_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkKind {
    Flushes,
    Imports,
    Compactions,
    DeletedFiles,
    Backups,
    VerifiedBackups,
}

impl WorkKind {
    pub const ALL: [WorkKind; 6] = [
        WorkKind::Flushes,
        WorkKind::Imports,
        WorkKind::Compactions,
        WorkKind::DeletedFiles,
        WorkKind::Backups,
        WorkKind::VerifiedBackups,
    ];

    fn name(self) -> &'static str {
        match self {
            WorkKind::Flushes => "flushes",
            WorkKind::Imports => "imports",
            WorkKind::Compactions => "compactions",
            WorkKind::DeletedFiles => "files collected",
            WorkKind::Backups => "backups requested",
            WorkKind::VerifiedBackups => "backups verified",
        }
    }
}

/// The success count and the last failure of each kind of work.
#[derive(Clone, Debug, Default)]
pub struct WorkStats {
    counts: BTreeMap<WorkKind, u64>,
    failures: BTreeMap<WorkKind, String>,
}

impl WorkStats {
    pub fn record(&mut self, work: WorkKind, outcome: Result<u64, String>) {
        match outcome {
            Ok(count) => *self.counts.entry(work).or_default() += count,
            Err(reason) => _ = self.failures.insert(work, reason),
        }
    }

    fn count(&self, work: WorkKind) -> u64 {
        self.counts.get(&work).copied().unwrap_or(0)
    }

    /// Returns a violation for each of these kinds that has never succeeded.
    pub fn check_required(&self, required: &[WorkKind]) -> Vec<Violation> {
        let describe = |work: &WorkKind| format!("0 {}; the last failure: {:?}", work.name(), self.failures.get(work));
        required
            .iter()
            .filter(|work| self.count(**work) == 0)
            .map(|work| Checker::Work.violation(describe(work)))
            .collect()
    }
}

impl fmt::Display for WorkStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&WorkKind::ALL.map(|work| format!("{} {}", self.count(work), work.name())).join(", "))
    }
}

/// Waits until each of these kinds has succeeded.
pub async fn wait_for_success(workload: &Workload, required: &[WorkKind]) -> Vec<Violation> {
    let started = Instant::now();
    loop {
        let violations = lock(&workload.ctx.work_stats).check_required(required);
        if violations.is_empty() || started.elapsed() > SUCCESS_TIMEOUT {
            return violations;
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_never_succeeded_is_a_violation_with_its_last_failure() {
        let mut done = WorkStats::default();
        done.record(WorkKind::Flushes, Ok(2));
        done.record(WorkKind::Imports, Err("no data node".into()));
        done.record(WorkKind::Compactions, Ok(0));
        let check_required = done.check_required(&[WorkKind::Flushes, WorkKind::Imports, WorkKind::Compactions]);
        assert!(check_required.len() == 2 && check_required[0].message.contains("no data node"), "{check_required:?}");
        assert!(done.to_string().starts_with("2 flushes, 0 imports"));
    }
}
