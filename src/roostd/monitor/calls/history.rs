//! The calls of the last 15 minutes in steps, and those since the start for the metrics.

use std::collections::BTreeMap;

use super::tally::Tally;
use super::user_name::UserName;

/// Steps begin at multiples of this, so those of all nodes match.
pub(super) const STEP_MS: u64 = 5000;
pub(super) const MINUTES_MAX: u32 = 15;
const STEPS_MAX: u64 = MINUTES_MAX as u64 * 60_000 / STEP_MS;
/// Without authorization, callers choose their names freely. Further users are folded into one.
const USERS_MAX: usize = 64;
/// The same for the pairs of a method and a user in one step.
const STEP_KEYS_MAX: usize = 256;

/// What tells calls apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// The place in the catalogue.
    pub method: usize,
    pub is_housekeeping: bool,
    pub user: UserName,
}

#[derive(Default)]
pub(super) struct History {
    /// By the number of the step since 1970.
    pub steps: BTreeMap<u64, BTreeMap<Key, Tally>>,
    /// By method.
    pub totals: BTreeMap<usize, Tally>,
    /// The step in which calls count now.
    current: u64,
    /// The last step of each user who is kept by name.
    users: BTreeMap<UserName, u64>,
}

impl History {
    pub fn add(&mut self, mut key: Key, tally: &Tally) {
        self.totals.entry(key.method).or_default().add(tally);
        let step = self.steps.entry(self.current).or_default();
        if key.user != UserName::NONE {
            let has_name = self.users.len() < USERS_MAX || self.users.contains_key(&key.user);
            match has_name && (step.len() < STEP_KEYS_MAX || step.contains_key(&key)) {
                true => _ = self.users.insert(key.user, self.current),
                false => key.user = UserName::other(),
            }
        }
        step.entry(key).or_default().add(tally);
    }

    /// Lets calls count at this time from now on. If the clock was set back, the steps ahead of it are dropped too.
    pub fn advance(&mut self, now_ms: u64) {
        let current = now_ms / STEP_MS;
        if std::mem::replace(&mut self.current, current) != current {
            let kept = current.saturating_sub(STEPS_MAX - 1)..=current + 1;
            self.steps.retain(|step, _| kept.contains(step));
            self.users.retain(|_, step| kept.contains(step));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    fn call(history: &mut History, method: usize, user: &str) {
        let mut tally = Tally::default();
        tally.count(&Verdict::OK, Some(100));
        history.add(Key { method, is_housekeeping: false, user: UserName::new(user) }, &tally);
    }

    fn calls_of(history: &History, user: &str) -> u64 {
        let tallies = history.steps.values().flatten().filter(|(key, _)| key.user.as_str() == user);
        tallies.map(|(_, tally)| tally.calls()).sum()
    }

    #[test]
    fn users_beyond_the_limit_are_folded_until_older_ones_have_left() {
        let mut history = History::default();
        (0..100).for_each(|user| call(&mut history, 0, &format!("u{user}")));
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
        let mut history = History::default();
        for method in 0..20 {
            (0..50).for_each(|user| call(&mut history, method, &format!("u{user}")));
        }
        assert!(history.steps[&0].len() <= STEP_KEYS_MAX + 20);
        assert_eq!(history.steps[&0].values().map(Tally::calls).sum::<u64>(), 1000);
        for step in (0..1000).chain((0..1000).rev()) {
            history.advance(step * STEP_MS);
            call(&mut history, 0, "");
            assert!(history.steps.len() as u64 <= STEPS_MAX + 1);
        }
    }
}
