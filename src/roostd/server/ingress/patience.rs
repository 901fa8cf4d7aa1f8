//! How long a committed change is awaited. The limits of a call bound the search for a leader and the commit. After
//! that the caller's own deadline counts, and a caller without one waits while the work advances.

use std::time::{Duration, Instant};

use roost_core::limits;

/// A shorter round is not worth another entry in the log.
const ROUND_MIN: Duration = Duration::from_secs(1);

/// Decides whether a call about an unfinished change gets another round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    /// The caller's own deadline.
    deadline: Option<Instant>,
    /// The step at which the last answered round ended.
    last_step: Option<i64>,
    was_unanswered: bool,
}

impl Patience {
    pub(super) fn until(deadline: Option<Instant>) -> Self {
        Patience { deadline, last_step: None, was_unanswered: false }
    }

    /// Returns the end of the next round, if there is one. `step` is `None` if the last round had no answer.
    pub(super) fn next_round(&mut self, step: Option<i64>, now: Instant) -> Option<Instant> {
        let has_advanced = match step {
            Some(step) => self.last_step.replace(step) != Some(step),
            None => !self.was_unanswered,
        };
        self.was_unanswered = step.is_none();
        // Without an answer there may be no leader, and the search for one stays short.
        let end = now + if step.is_some() { limits::CALL_TIME_MAX } else { limits::CALL_TIME_DEFAULT };
        match self.deadline {
            Some(deadline) => (now + ROUND_MIN <= deadline).then(|| end.min(deadline)),
            None => has_advanced.then_some(end),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_without_a_deadline_waits_while_the_work_advances() {
        let now = Instant::now();
        let mut patience = Patience::until(None);
        for step in 0..100 {
            assert_eq!(patience.next_round(Some(step), now), Some(now + limits::CALL_TIME_MAX));
        }
        assert_eq!(patience.next_round(None, now), Some(now + limits::CALL_TIME_DEFAULT));
        assert_eq!({ patience }.next_round(None, now), None, "no leader answers");
        assert_eq!(patience.next_round(Some(99), now), None, "the work stands still");
    }

    #[test]
    fn a_callers_own_deadline_counts_whatever_the_work_does() {
        let now = Instant::now();
        let deadline = now + Duration::from_secs(300);
        let mut patience = Patience::until(Some(deadline));
        assert_eq!(patience.next_round(Some(1), now), Some(now + limits::CALL_TIME_MAX));
        assert_eq!(patience.next_round(Some(1), deadline - Duration::from_secs(5)), Some(deadline));
        assert_eq!(patience.next_round(Some(2), deadline - Duration::from_millis(200)), None);
    }
}
