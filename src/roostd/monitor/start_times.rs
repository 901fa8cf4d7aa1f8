//! Remembers when each problem began, for as long as it lasts.

use std::collections::BTreeMap;

use roost_state_machine::pb::monitor::Problem;

/// Problem start times, keyed by kind and subject.
#[derive(Debug, Default)]
pub(super) struct StartTimes(BTreeMap<(String, String), u64>);

fn key(problem: &Problem) -> (String, String) {
    (problem.kind.clone(), problem.subject.clone())
}

impl StartTimes {
    /// Sets each problem's `since_ms` to its recorded start time. A new problem without `since_ms` starts now.
    pub fn assign(&mut self, problems: &mut [Problem], now_ms: u64, is_partial: bool) {
        for problem in problems.iter_mut() {
            let initial = if problem.since_ms == 0 { now_ms } else { problem.since_ms.min(now_ms) };
            problem.since_ms = self.0.get(&key(problem)).copied().unwrap_or(initial);
        }
        self.record(problems, is_partial);
    }

    /// Records the start times of these problems. Drops all others as resolved, unless the list is partial.
    pub fn record(&mut self, problems: &[Problem], is_partial: bool) {
        /// Bounds memory during a long run of partial lists.
        const ENTRIES_MAX: usize = 4096;
        if !is_partial || self.0.len() > ENTRIES_MAX {
            self.0.clear();
        }
        self.0.extend(problems.iter().map(|problem| (key(problem), problem.since_ms)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_time(start_times: &mut StartTimes, cause: &str, since_ms: u64, now_ms: u64) -> u64 {
        let mut problems = [Problem { kind: "k".into(), cause: cause.into(), since_ms, ..Problem::default() }];
        start_times.assign(&mut problems, now_ms, false);
        problems[0].since_ms
    }

    #[test]
    fn a_problem_keeps_its_time_until_a_complete_list_lacks_it() {
        let mut start_times = StartTimes::default();
        assert_eq!(start_time(&mut start_times, "refused", 70, 100), 70);
        assert_eq!(start_time(&mut start_times, "no answer", 150, 200), 70);
        start_times.assign(&mut [], 300, true);
        assert_eq!(start_time(&mut start_times, "refused", 0, 400), 70);
        start_times.assign(&mut [], 500, false);
        assert_eq!(start_time(&mut start_times, "refused", 0, 600), 600);
    }
}
