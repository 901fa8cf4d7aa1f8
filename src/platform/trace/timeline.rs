//! Records how long one call spends in each phase. Each moment belongs to exactly one phase, so they sum to the total.

use std::time::Instant;

use super::TraceContext;

/// Maximum number of intervals kept for a sampled call. A call that is retried during an outage has many more.
const INTERVALS_MAX: usize = 64;

/// What a call is waiting for. If several phases are open, the last declared one counts, so inner phases come later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallPhase {
    /// All time outside the other phases.
    Handler,
    Authentication,
    /// Reading the request body.
    Request,
    Authorization,
    Queue,
    LeaderWait,
    Forwarding,
    Proxy,
    QueryNodes,
    Wal,
    ProxyCaches,
    Timestamp,
    Commit,
    ReadBarrier,
    Reply,
}

/// The phase names, in the order of the enum.
const PHASES: [(CallPhase, &str); 15] = [
    (CallPhase::Handler, "handler"),
    (CallPhase::Authentication, "authentication"),
    (CallPhase::Request, "request"),
    (CallPhase::Authorization, "authorization"),
    (CallPhase::Queue, "queue"),
    (CallPhase::LeaderWait, "leader_wait"),
    (CallPhase::Forwarding, "forwarding"),
    (CallPhase::Proxy, "proxy"),
    (CallPhase::QueryNodes, "query_nodes"),
    (CallPhase::Wal, "wal"),
    (CallPhase::ProxyCaches, "proxy_caches"),
    (CallPhase::Timestamp, "timestamp"),
    (CallPhase::Commit, "commit"),
    (CallPhase::ReadBarrier, "read_barrier"),
    (CallPhase::Reply, "reply"),
];

impl CallPhase {
    pub fn name(self) -> &'static str {
        PHASES[self as usize].1
    }
}

/// A time span spent in one phase, in microseconds from the start of the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PhaseInterval {
    pub phase: CallPhase,
    pub from_us: u32,
    pub to_us: u32,
}

/// The phase times of one call, in microseconds. They saturate at 71 minutes, which only long-polling calls reach.
#[derive(Debug)]
pub struct Timeline {
    started: Instant,
    /// The time since `started` that has already been attributed to phases.
    counted_us: u32,
    /// The number of active entries into each phase. The futures of one call may run concurrently.
    open: [u16; PHASES.len()],
    current: CallPhase,
    spent_us: [u32; PHASES.len()],
    /// The leader's breakdown of the forwarding time.
    leader_us: [u32; PHASES.len()],
    /// The trace context that is propagated to outgoing calls.
    pub context: Option<TraceContext>,
    /// `None` unless the call is sampled.
    intervals: Option<Vec<PhaseInterval>>,
}

impl Timeline {
    pub fn new(started: Instant, context: Option<TraceContext>, keeps_intervals: bool) -> Self {
        Timeline {
            started,
            counted_us: 0,
            open: [0; PHASES.len()],
            current: CallPhase::Handler,
            spent_us: [0; PHASES.len()],
            leader_us: [0; PHASES.len()],
            context,
            intervals: keeps_intervals.then(Vec::new),
        }
    }

    pub fn enter(&mut self, phase: CallPhase, now: Instant) {
        self.advance(now);
        self.open[phase as usize] = self.open[phase as usize].saturating_add(1);
        if phase as usize > self.current as usize {
            self.current = phase;
        }
    }

    pub fn leave(&mut self, phase: CallPhase, now: Instant) {
        self.advance(now);
        self.open[phase as usize] = self.open[phase as usize].saturating_sub(1);
        self.current = PHASES[self.open.iter().rposition(|open| *open > 0).unwrap_or(0)].0;
    }

    /// Attributes the time up to `now` to the current phase, and returns the call's total time.
    pub fn advance(&mut self, now: Instant) -> u32 {
        let since_start = now.saturating_duration_since(self.started).as_micros();
        let from_us = self.counted_us;
        let to_us = u32::try_from(since_start).unwrap_or(u32::MAX).max(self.counted_us);
        self.spent_us[self.current as usize] += to_us - from_us;
        self.counted_us = to_us;
        if let Some(intervals) =
            self.intervals.as_mut().filter(|_| self.current != CallPhase::Handler && to_us > from_us)
        {
            let has_capacity = intervals.len() < INTERVALS_MAX;
            match intervals.last_mut() {
                Some(last) if last.phase == self.current && last.to_us == from_us => last.to_us = to_us,
                _ if has_capacity => intervals.push(PhaseInterval { phase: self.current, from_us, to_us }),
                _ => {}
            }
        }
        to_us
    }

    /// The intervals of a sampled call, without those of the handler.
    pub fn intervals(&self) -> &[PhaseInterval] {
        self.intervals.as_deref().unwrap_or_default()
    }

    /// Records that the leader spent part of the forwarding time in this phase.
    pub fn add_leader_time(&mut self, phase: CallPhase, us: u32) {
        self.leader_us[phase as usize] = self.leader_us[phase as usize].saturating_add(us);
    }

    /// Returns the times that a leader reports to the node that forwarded the call: `handler=12,commit=3400`.
    pub fn report(&self) -> String {
        let spent = PHASES.iter().zip(self.spent_us).filter(|(_, us)| *us > 0);
        spent.map(|((_, name), us)| format!("{name}={us}")).collect::<Vec<_>>().join(",")
    }

    /// Merges a leader's [`Timeline::report`]. Unknown phases from a newer version remain counted as forwarding.
    pub fn merge_report(&mut self, report: &str) {
        for (name, us) in report.split(',').filter_map(|item| item.split_once('=')) {
            if let (Some((phase, _)), Ok(us)) = (PHASES.iter().find(|(_, label)| *label == name), us.parse()) {
                self.add_leader_time(*phase, us);
            }
        }
    }

    /// Returns the phases that took time, longest first. The leader's phases have the prefix `leader.`.
    pub fn phases(&self) -> Vec<(String, u32)> {
        let mut local_us = self.spent_us;
        let mut phases = Vec::new();
        for ((_, name), reported) in PHASES.iter().zip(self.leader_us) {
            // The leader's clock may run faster.
            let us = reported.min(local_us[CallPhase::Forwarding as usize]);
            local_us[CallPhase::Forwarding as usize] -= us;
            phases.extend((us > 0).then(|| (format!("leader.{name}"), us)));
        }
        let local = PHASES.iter().zip(local_us).filter(|(_, us)| *us > 0);
        phases.extend(local.map(|((_, name), us)| ((*name).to_owned(), us)));
        phases.sort_by_key(|(_, us)| std::cmp::Reverse(*us));
        phases
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn text(timeline: &Timeline) -> String {
        timeline.phases().iter().map(|(name, us)| format!("{name}={us}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_table_has_the_order_of_the_phases() {
        assert!(PHASES.iter().enumerate().all(|(index, (phase, _))| index == *phase as usize));
        assert_eq!(PHASES.len(), CallPhase::Reply as usize + 1);
    }

    #[test]
    fn an_inner_phase_interrupts_the_outer_one_in_whatever_order_they_end() {
        let start = Instant::now();
        let at = |us| start + Duration::from_micros(us);
        let mut timeline = Timeline::new(start, None, true);
        timeline.enter(CallPhase::Wal, at(1));
        timeline.enter(CallPhase::ReadBarrier, at(21));
        timeline.leave(CallPhase::Wal, at(121));
        timeline.leave(CallPhase::ReadBarrier, at(321));
        assert_eq!(timeline.advance(at(325)), 325);
        assert_eq!(text(&timeline), "read_barrier=300 wal=20 handler=5");
        let intervals: Vec<_> = timeline.intervals().iter().map(|i| (i.phase, i.from_us, i.to_us)).collect();
        assert_eq!(intervals, [(CallPhase::Wal, 1, 21), (CallPhase::ReadBarrier, 21, 321)]);
    }

    #[test]
    fn the_phases_of_the_leader_are_taken_out_of_the_forwarding() {
        let start = Instant::now();
        let at = |us| start + Duration::from_micros(us);
        let mut leader = Timeline::new(start, None, false);
        let mut follower = Timeline::new(start, None, false);
        leader.enter(CallPhase::Commit, at(30));
        leader.advance(at(730));
        follower.enter(CallPhase::Forwarding, at(0));
        follower.merge_report(&format!("{},later=50,wal=x,,=", leader.report()));
        follower.advance(at(900));
        assert_eq!(text(&follower), "leader.commit=700 forwarding=170 leader.handler=30");
    }

    proptest! {
        #[test]
        fn the_phases_add_up_to_the_whole(
            steps in proptest::collection::vec((0..3, 0..PHASES.len(), 0..60_000_000_000u64), 0..300),
        ) {
            let mut now = Instant::now();
            let mut timeline = Timeline::new(now, None, true);
            for (action, phase, ns) in steps {
                now += Duration::from_nanos(ns);
                match action {
                    0 => timeline.enter(PHASES[phase].0, now),
                    1 => timeline.leave(PHASES[phase].0, now),
                    _ => timeline.add_leader_time(PHASES[phase].0, ns as u32),
                }
            }
            let total_us = timeline.advance(now);
            prop_assert_eq!(timeline.phases().iter().map(|(_, us)| us).sum::<u32>(), total_us);
            prop_assert!(timeline.intervals().len() <= INTERVALS_MAX);
            prop_assert!(timeline.intervals().windows(2).all(|pair| pair[0].to_us <= pair[1].from_us));
        }
    }
}
