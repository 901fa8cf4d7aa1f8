//! Decides how long a call waits for a committed change to become usable. The normal call timeout covers finding a
//! leader and committing. Then the caller's deadline applies; a caller without one waits while there is progress.

use std::time::{Duration, Instant};

use roost_state_machine::limits;

/// Each round proposes the request again, and a shorter round is not worth the Raft log entry.
const ROUND_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct WaitPolicy {
    /// The caller's own deadline.
    deadline: Option<Instant>,
    /// The progress step that the last reply reported.
    last_step: Option<i64>,
    had_no_reply: bool,
}

impl WaitPolicy {
    pub(super) fn new(deadline: Option<Instant>) -> Self {
        WaitPolicy { deadline, last_step: None, had_no_reply: false }
    }

    /// Returns the next round's deadline, or `None` to stop. `step` is `None` if the last round got no reply.
    pub(super) fn next_round(&mut self, step: Option<i64>, now: Instant) -> Option<Instant> {
        let has_advanced = match step {
            Some(step) => self.last_step.replace(step) != Some(step),
            None => !self.had_no_reply,
        };
        self.had_no_reply = step.is_none();
        // A missing reply may mean that there is no leader, so keep the next round short.
        let end = now + if step.is_some() { limits::CALL_TIMEOUT_MAX } else { limits::CALL_TIMEOUT_DEFAULT };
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
        let mut policy = WaitPolicy::new(None);
        for step in 0..100 {
            assert_eq!(policy.next_round(Some(step), now), Some(now + limits::CALL_TIMEOUT_MAX));
        }
        assert_eq!(policy.next_round(None, now), Some(now + limits::CALL_TIMEOUT_DEFAULT));
        assert_eq!({ policy }.next_round(None, now), None, "no leader answers");
        assert_eq!(policy.next_round(Some(99), now), None, "the work stands still");
    }

    #[test]
    fn a_callers_own_deadline_counts_whatever_the_work_does() {
        let now = Instant::now();
        let deadline = now + Duration::from_secs(300);
        let mut policy = WaitPolicy::new(Some(deadline));
        assert_eq!(policy.next_round(Some(1), now), Some(now + limits::CALL_TIMEOUT_MAX));
        assert_eq!(policy.next_round(Some(1), deadline - Duration::from_secs(5)), Some(deadline));
        assert_eq!(policy.next_round(Some(2), deadline - Duration::from_millis(200)), None);
    }
}
