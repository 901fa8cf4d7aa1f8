//! Remembers when each problem began, for as long as it lasts.

use std::collections::BTreeMap;

use roost_core::pb::monitor::Problem;

/// By kind and subject.
#[derive(Debug, Default)]
pub(super) struct Onsets(BTreeMap<(String, String), u64>);

fn key(problem: &Problem) -> (String, String) {
    (problem.kind.clone(), problem.subject.clone())
}

impl Onsets {
    /// Gives each problem the time that it had before. A new one keeps its own time, or else begins now.
    pub fn date(&mut self, problems: &mut [Problem], now_ms: u64, is_partial: bool) {
        for problem in problems.iter_mut() {
            let own = if problem.since_ms == 0 { now_ms } else { problem.since_ms.min(now_ms) };
            problem.since_ms = self.0.get(&key(problem)).copied().unwrap_or(own);
        }
        self.adopt(problems, is_partial);
    }

    /// Takes the times of these problems. The others have ended, unless the list is partial.
    pub fn adopt(&mut self, problems: &[Problem], is_partial: bool) {
        /// Partial lists may go on for long.
        const KEPT_MAX: usize = 4096;
        if !is_partial || self.0.len() > KEPT_MAX {
            self.0.clear();
        }
        self.0.extend(problems.iter().map(|problem| (key(problem), problem.since_ms)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dated(onsets: &mut Onsets, cause: &str, since_ms: u64, now_ms: u64) -> u64 {
        let mut problems = [Problem { kind: "k".into(), cause: cause.into(), since_ms, ..Problem::default() }];
        onsets.date(&mut problems, now_ms, false);
        problems[0].since_ms
    }

    #[test]
    fn a_problem_keeps_its_time_until_a_complete_list_lacks_it() {
        let mut onsets = Onsets::default();
        assert_eq!(dated(&mut onsets, "refused", 70, 100), 70);
        assert_eq!(dated(&mut onsets, "no answer", 150, 200), 70);
        onsets.date(&mut [], 300, true);
        assert_eq!(dated(&mut onsets, "refused", 0, 400), 70);
        onsets.date(&mut [], 500, false);
        assert_eq!(dated(&mut onsets, "refused", 0, 600), 600);
    }
}
