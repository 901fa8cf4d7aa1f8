//! Holds the latest report of a leader, and carries the times of its problems from one leader to the next.

use std::time::{Duration, Instant};

use roost_core::pb::monitor::LeaderReport;

use super::onsets::Onsets;

/// A report outlasts an election, or a slow round.
const AGE_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Reports {
    /// With the time at which it came.
    latest: Option<(Instant, LeaderReport)>,
    onsets: Onsets,
}

/// The term comes first, because the clocks of two leaders may differ.
fn order(report: &LeaderReport) -> (u64, u64) {
    (report.term, report.checked_ms)
}

impl Reports {
    pub fn recent(&self, now: Instant) -> Option<&LeaderReport> {
        let (came, report) = self.latest.as_ref()?;
        (now.duration_since(*came) < AGE_MAX).then_some(report)
    }

    /// Keeps this node's own report. Known problems get their earlier times.
    pub fn write(&mut self, mut report: LeaderReport, now: Instant) {
        self.onsets.date(&mut report.problems, report.checked_ms, report.partial);
        self.latest = Some((now, report));
    }

    /// Takes the reports of other nodes, unless the one here is newer and has not expired.
    pub fn receive(&mut self, mut reports: Vec<LeaderReport>, now: Instant) {
        // The newest may be partial, so the times in the others count too.
        reports.sort_by_key(order);
        for report in reports {
            if self.is_replaced_by(&report, now) {
                self.onsets.adopt(&report.problems, report.partial);
                self.latest = Some((now, report));
            }
        }
    }

    fn is_replaced_by(&self, report: &LeaderReport, now: Instant) -> bool {
        let Some((_, known)) = &self.latest else { return true };
        match self.recent(now) {
            Some(_) => order(report) > order(known),
            // The leader's clock may have been set back.
            None => order(report) != order(known),
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_core::pb::monitor::Problem;

    use super::*;

    /// Has a problem if `since_ms` is given.
    fn report(term: u64, checked_ms: u64, since_ms: Option<u64>) -> LeaderReport {
        let problem = since_ms.map(|since_ms| Problem { kind: "k".into(), since_ms, ..Problem::default() });
        LeaderReport { term, checked_ms, problems: Vec::from_iter(problem), ..LeaderReport::default() }
    }

    /// Returns the time of the problem under a later leader that has received these reports.
    fn onset_after(received: Vec<LeaderReport>) -> u64 {
        let (mut reports, now) = (Reports::default(), Instant::now());
        reports.receive(received, now);
        reports.write(report(9, 900, Some(0)), now);
        reports.recent(now).unwrap().problems[0].since_ms
    }

    #[test]
    fn a_new_leader_takes_a_time_unless_a_later_complete_report_lacks_the_problem() {
        let found = report(1, 200, Some(150));
        assert_eq!(onset_after(vec![found.clone(), report(1, 100, None)]), 150);
        assert_eq!(onset_after(vec![LeaderReport { partial: true, ..report(2, 300, None) }, found.clone()]), 150);
        assert_eq!(onset_after(vec![report(2, 300, None), found]), 900);
    }

    #[test]
    fn an_older_report_does_not_replace_a_newer_one() {
        let (mut reports, now) = (Reports::default(), Instant::now());
        let steps = [((1, 200), (1, 200)), ((1, 100), (1, 200)), ((2, 50), (2, 50)), ((1, 300), (2, 50))];
        for ((term, checked_ms), kept) in steps {
            reports.receive(vec![report(term, checked_ms, None)], now);
            assert_eq!(reports.recent(now).map(order), Some(kept));
        }
    }

    #[test]
    fn an_expired_report_is_replaced_by_any_but_itself() {
        let (mut reports, now) = (Reports::default(), Instant::now());
        reports.receive(vec![report(1, 200, None)], now);
        let later = now + AGE_MAX;
        reports.receive(vec![report(1, 200, None)], later);
        assert_eq!(reports.recent(later), None);
        reports.receive(vec![report(1, 100, None)], later);
        assert_eq!(reports.recent(later).map(order), Some((1, 100)));
    }
}
