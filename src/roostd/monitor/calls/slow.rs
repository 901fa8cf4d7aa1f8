//! Calls that take longer than `log.slow_request_ms`: a line of the target `slow` each, and a list of the newest.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_core::pb::calls::{Phase, SlowCall};
use roost_core::process::throttle::Throttle;
use roost_core::trace::Timeline;

use super::history::Key;
use super::ms;
use super::recorder::Ended;

pub(super) const KEPT_MAX: usize = 100;
/// Lines in each period: for one method, and for all.
const PERIOD: Duration = Duration::from_secs(10);
const LINES_PER_METHOD: u32 = 3;
const LINES_MAX: u32 = 10;

pub(super) struct SlowLog {
    threshold_us: AtomicU64,
    lines: Throttle<usize>,
    /// Oldest first. Housekeeping has the second list, so that it displaces no other call.
    kept: [Mutex<VecDeque<(Key, SlowCall)>>; 2],
}

impl Default for SlowLog {
    fn default() -> Self {
        let lines = Throttle::new(PERIOD, LINES_PER_METHOD, LINES_MAX);
        SlowLog { threshold_us: AtomicU64::new(u64::MAX), lines, kept: Default::default() }
    }
}

impl SlowLog {
    /// With 0, no call is slow.
    pub fn set_threshold(&self, ms: u64) {
        self.threshold_us.store(if ms == 0 { u64::MAX } else { ms.saturating_mul(1000) }, Ordering::Relaxed);
    }

    pub fn is_slow(&self, took_us: u32) -> bool {
        u64::from(took_us) >= self.threshold_us.load(Ordering::Relaxed)
    }

    pub fn record(&self, key: Key, ended: &Ended<'_>) {
        // During an outage, a watching console would fill the log.
        if !key.is_housekeeping {
            self.log(key.method, ended, "slow call");
        }
        let call = SlowCall {
            time_ms: super::now_ms(),
            node: 0,
            method: ended.kind.name.clone(),
            user: ended.user.to_owned(),
            source: ended.source.map(|source| source.to_string()).unwrap_or_default(),
            outcome: ended.verdict.outcome.name().to_owned(),
            took_ms: ms(ended.took_us),
            phases: ended.timeline.phases().into_iter().map(|(name, us)| Phase { name, ms: ms(us) }).collect(),
            trace_id: ended.traced.id.map(|id| id.to_string()),
        };
        let mut kept = self.kept[usize::from(key.is_housekeeping)].lock();
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back((key, call));
    }

    /// The line is no warning, because every election makes some calls slow.
    pub fn log(&self, method: usize, ended: &Ended<'_>, message: &str) {
        let Some(omitted) = self.lines.allow(method, Instant::now()) else { return };
        tracing::info!(
            target: "slow",
            method = ended.kind.full_name().as_str(),
            user = ended.user,
            source = ended.source.map(tracing::field::display),
            outcome = ended.verdict.outcome.name(),
            took_ms = ms(ended.took_us),
            phases = phases_text(ended.timeline).as_str(),
            trace_id = ended.traced.id.map(tracing::field::display),
            request_id = ended.traced.request_id(),
            omitted,
            "{message}"
        );
    }

    pub fn calls(&self, is_wanted: impl Fn(&Key) -> bool) -> Vec<SlowCall> {
        let mut calls = Vec::new();
        for kept in &self.kept {
            calls.extend(kept.lock().iter().filter(|(key, _)| is_wanted(key)).map(|(_, call)| call.clone()));
        }
        calls
    }
}

/// Returns milliseconds, the longest first: `commit=1203.4 handler=0.21`.
pub(super) fn phases_text(timeline: &Timeline) -> String {
    timeline.phases().iter().map(|(name, us)| format!("{name}={}", ms(*us))).collect::<Vec<_>>().join(" ")
}
