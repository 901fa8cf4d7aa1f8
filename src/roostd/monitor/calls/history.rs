//! Call statistics: the last 15 minutes in fixed time steps, and totals since startup for the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::databases::{DatabaseTotals, OTHER_DATABASES};
use super::stats::CallStats;
use super::user_name::UserName;

/// Steps start at multiples of this interval, so that they align across nodes.
pub(super) const STEP_MS: u64 = 5000;
pub(super) const MINUTES_MAX: u32 = 15;
const STEPS_MAX: u64 = MINUTES_MAX as u64 * 60_000 / STEP_MS;
/// With authorization off, callers can use any user name. Users beyond this limit are grouped as "(other)".
const USERS_MAX: usize = 64;
/// Maximum number of keys in one step, beyond which users are grouped in the same way.
const STEP_KEYS_MAX: usize = 256;
/// Beyond this number, databases are grouped too.
const STEP_DATABASE_KEYS_MAX: usize = 1024;

/// The key by which calls are aggregated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallKey {
    /// The index in the method catalog.
    pub method: usize,
    pub is_housekeeping: bool,
    pub user: UserName,
    pub database: Option<Arc<str>>,
}

#[derive(Default)]
pub(super) struct CallHistory {
    /// Keyed by step number since the Unix epoch.
    pub steps: BTreeMap<u64, BTreeMap<CallKey, CallStats>>,
    /// Keyed by method index.
    pub totals: BTreeMap<usize, CallStats>,
    pub databases: DatabaseTotals,
    /// The step to which calls are currently added.
    current: u64,
    /// The last active step of each individually tracked user.
    users: BTreeMap<UserName, u64>,
}

impl CallHistory {
    pub fn add(&mut self, mut key: CallKey, stats: &CallStats) {
        self.totals.entry(key.method).or_default().add(stats);
        let step = self.steps.entry(self.current).or_default();
        if key.user != UserName::NONE {
            let can_track = self.users.len() < USERS_MAX || self.users.contains_key(&key.user);
            if can_track && (step.len() < STEP_KEYS_MAX || step.contains_key(&key)) {
                _ = self.users.insert(key.user, self.current);
            } else {
                key.user = UserName::other();
            }
        }
        if key.database.is_some() && step.len() >= STEP_DATABASE_KEYS_MAX && !step.contains_key(&key) {
            key.database = Some(OTHER_DATABASES.clone());
        }
        step.entry(key).or_default().add(stats);
    }

    /// Moves to the step of `now_ms` and drops expired steps. If the clock was set back, also drops future steps.
    pub fn advance(&mut self, now_ms: u64) {
        let current = now_ms / STEP_MS;
        if std::mem::replace(&mut self.current, current) != current {
            let window = current.saturating_sub(STEPS_MAX - 1)..=current + 1;
            self.steps.retain(|step, _| window.contains(step));
            self.users.retain(|_, step| window.contains(step));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::RecordedResult;
    use super::*;

    fn call(history: &mut CallHistory, method: usize, user: &str) {
        let mut stats = CallStats::default();
        stats.record(&RecordedResult::OK, Some(100));
        history.add(CallKey { method, is_housekeeping: false, user: UserName::new(user), database: None }, &stats);
    }

    fn calls_of(history: &CallHistory, user: &str) -> u64 {
        let entries = history.steps.values().flatten().filter(|(key, _)| key.user.as_str() == user);
        entries.map(|(_, stats)| stats.calls()).sum()
    }

    #[test]
    fn users_beyond_the_limit_are_folded_until_older_ones_have_left() {
        let mut history = CallHistory::default();
        for user in 0..100 {
            call(&mut history, 0, &format!("u{user}"));
        }
        call(&mut history, 0, "");
        history.advance(STEP_MS * (STEPS_MAX - 1));
        call(&mut history, 0, "u1");
        assert_eq!(["u1", "u99", "(other)", ""].map(|user| calls_of(&history, user)), [2, 0, 36, 1]);
        history.advance(STEP_MS * STEPS_MAX);
        call(&mut history, 0, "u99");
        assert_eq!(["u1", "u99", "(other)", ""].map(|user| calls_of(&history, user)), [1, 1, 0, 0]);
        assert_eq!(history.totals[&0].calls(), 103);
    }

    #[test]
    fn the_memory_is_bounded_whatever_callers_and_the_clock_do() {
        let mut history = CallHistory::default();
        for method in 0..20 {
            for user in 0..50 {
                call(&mut history, method, &format!("u{user}"));
            }
        }
        assert!(history.steps[&0].len() <= STEP_KEYS_MAX + 20);
        assert_eq!(history.steps[&0].values().map(CallStats::calls).sum::<u64>(), 1000);
        for step in (0..1000).chain((0..1000).rev()) {
            history.advance(step * STEP_MS);
            call(&mut history, 0, "");
            assert!(history.steps.len() as u64 <= STEPS_MAX + 1);
        }
    }
}
