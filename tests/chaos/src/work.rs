//! Counts the work on rows and files. A run without one kind of it says nothing about that kind.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::history::{Checker, Violation};
use crate::load::{Load, lock};
use crate::verify::ASK_EVERY;

/// How long a run goes on without faults for a kind of work that has never succeeded.
const SUCCEEDS_IN: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Flushes,
    Imports,
    Compactions,
    DeletedFiles,
    Backups,
    VerifiedBackups,
}

impl Work {
    pub const ALL: [Work; 6] =
        [Work::Flushes, Work::Imports, Work::Compactions, Work::DeletedFiles, Work::Backups, Work::VerifiedBackups];

    fn name(self) -> &'static str {
        match self {
            Work::Flushes => "flushes",
            Work::Imports => "imports",
            Work::Compactions => "compactions",
            Work::DeletedFiles => "files collected",
            Work::Backups => "backups requested",
            Work::VerifiedBackups => "backups verified",
        }
    }
}

/// The successes of each kind, and its last failure.
#[derive(Clone, Debug, Default)]
pub struct Done {
    counts: BTreeMap<Work, u64>,
    failures: BTreeMap<Work, String>,
}

impl Done {
    pub fn record(&mut self, work: Work, outcome: Result<u64, String>) {
        match outcome {
            Ok(count) => *self.counts.entry(work).or_default() += count,
            Err(why) => _ = self.failures.insert(work, why),
        }
    }

    fn count(&self, work: Work) -> u64 {
        self.counts.get(&work).copied().unwrap_or(0)
    }

    /// Returns a violation for each of these kinds that has never succeeded.
    pub fn lacking(&self, required: &[Work]) -> Vec<Violation> {
        let text = |work: &Work| format!("0 {}; the last failure: {:?}", work.name(), self.failures.get(work));
        required.iter().filter(|work| self.count(**work) == 0).map(|work| Checker::Work.found(text(work))).collect()
    }
}

impl fmt::Display for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Work::ALL.map(|work| format!("{} {}", self.count(work), work.name())).join(", "))
    }
}

/// Waits until each of these kinds has succeeded.
pub async fn succeeded(load: &Load, required: &[Work]) -> Vec<Violation> {
    let began = Instant::now();
    loop {
        let lacking = lock(&load.shared.done).lacking(required);
        if lacking.is_empty() || began.elapsed() > SUCCEEDS_IN {
            return lacking;
        }
        sleep(ASK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_never_succeeded_is_a_violation_with_its_last_failure() {
        let mut done = Done::default();
        done.record(Work::Flushes, Ok(2));
        done.record(Work::Imports, Err("no data node".into()));
        done.record(Work::Compactions, Ok(0));
        let lacking = done.lacking(&[Work::Flushes, Work::Imports, Work::Compactions]);
        assert!(lacking.len() == 2 && lacking[0].what.contains("no data node"), "{lacking:?}");
        assert!(done.to_string().starts_with("2 flushes, 0 imports"));
    }
}
