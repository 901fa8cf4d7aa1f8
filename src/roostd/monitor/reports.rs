//! Caches the latest leader report, and preserves problem start times across leader changes.

use std::time::{Duration, Instant};

use roost_state_machine::pb::monitor::LeaderReport;

use super::start_times::StartTimes;

/// Long enough for a report to outlast an election or a slow check round.
const AGE_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct ReportCache {
    /// The latest report and when it was received.
    latest: Option<(Instant, LeaderReport)>,
    start_times: StartTimes,
}

/// The term comes first, because the clocks of two leaders may differ.
fn sort_key(report: &LeaderReport) -> (u64, u64) {
    (report.term, report.checked_ms)
}

impl ReportCache {
    pub fn recent(&self, now: Instant) -> Option<&LeaderReport> {
        let (received, report) = self.latest.as_ref()?;
        (now.duration_since(*received) < AGE_MAX).then_some(report)
    }

    /// Stores this node's own report. Known problems keep their original start times.
    pub fn publish(&mut self, mut report: LeaderReport, now: Instant) {
        self.start_times.assign(&mut report.problems, report.checked_ms, report.partial);
        self.latest = Some((now, report));
    }

    /// Stores reports from other nodes, unless the cached report is newer and has not expired.
    pub fn receive(&mut self, mut reports: Vec<LeaderReport>, now: Instant) {
        // Apply all reports in order: the newest may be partial and lack start times that older ones have.
        reports.sort_by_key(sort_key);
        for report in reports {
            if self.is_replaced_by(&report, now) {
                self.start_times.record(&report.problems, report.partial);
                self.latest = Some((now, report));
            }
        }
    }

    fn is_replaced_by(&self, report: &LeaderReport, now: Instant) -> bool {
        let Some((_, cached)) = &self.latest else { return true };
        match self.recent(now) {
            Some(_) => sort_key(report) > sort_key(cached),
            // The leader's clock may have been set back.
            None => sort_key(report) != sort_key(cached),
        }
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::monitor::Problem;

    use super::*;

    /// Builds a report, which contains one problem if `since_ms` is set.
    fn report(term: u64, checked_ms: u64, since_ms: Option<u64>) -> LeaderReport {
        let problem = since_ms.map(|since_ms| Problem { kind: "k".into(), since_ms, ..Problem::default() });
        LeaderReport { term, checked_ms, problems: Vec::from_iter(problem), ..LeaderReport::default() }
    }

    /// Returns the problem's start time as published by a later leader that has received these reports.
    fn start_time_after(received: Vec<LeaderReport>) -> u64 {
        let mut reports = ReportCache::default();
        let now = Instant::now();
        reports.receive(received, now);
        reports.publish(report(9, 900, Some(0)), now);
        reports.recent(now).unwrap().problems[0].since_ms
    }

    #[test]
    fn a_new_leader_takes_a_time_unless_a_later_complete_report_lacks_the_problem() {
        let found = report(1, 200, Some(150));
        assert_eq!(start_time_after(vec![found.clone(), report(1, 100, None)]), 150);
        assert_eq!(start_time_after(vec![LeaderReport { partial: true, ..report(2, 300, None) }, found.clone()]), 150);
        assert_eq!(start_time_after(vec![report(2, 300, None), found]), 900);
    }

    #[test]
    fn an_older_report_does_not_replace_a_newer_one() {
        let mut reports = ReportCache::default();
        let now = Instant::now();
        let steps = [((1, 200), (1, 200)), ((1, 100), (1, 200)), ((2, 50), (2, 50)), ((1, 300), (2, 50))];
        for ((term, checked_ms), expected) in steps {
            reports.receive(vec![report(term, checked_ms, None)], now);
            assert_eq!(reports.recent(now).map(sort_key), Some(expected));
        }
    }

    #[test]
    fn an_expired_report_is_replaced_by_any_but_itself() {
        let mut reports = ReportCache::default();
        let now = Instant::now();
        reports.receive(vec![report(1, 200, None)], now);
        let later = now + AGE_MAX;
        reports.receive(vec![report(1, 200, None)], later);
        assert_eq!(reports.recent(later), None);
        reports.receive(vec![report(1, 100, None)], later);
        assert_eq!(reports.recent(later).map(sort_key), Some((1, 100)));
    }
}
