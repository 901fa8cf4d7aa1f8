//! The slow log. Calls that exceed `log.slow_request_ms` are logged to target `slow`, and the latest stay in memory.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use roost_platform::process::throttle::LogThrottle;
use roost_platform::trace::Timeline;
use roost_state_machine::pb::calls::{Phase, SlowCall};

use super::history::CallKey;
use super::recorder::FinishedCall;
use super::us_to_ms;

pub(super) const SLOW_CALLS_MAX: usize = 100;
/// The rate limit on log lines per period, for each method and in total.
const PERIOD: Duration = Duration::from_secs(10);
const LINES_PER_METHOD: u32 = 3;
const LINES_MAX: u32 = 10;

pub(super) struct SlowLog {
    threshold_us: AtomicU64,
    throttle: LogThrottle<usize>,
    /// Oldest first. The second list holds housekeeping calls (probes and polls), so that they evict no other calls.
    recent: [Mutex<VecDeque<(CallKey, SlowCall)>>; 2],
}

impl Default for SlowLog {
    fn default() -> Self {
        let throttle = LogThrottle::new(PERIOD, LINES_PER_METHOD, LINES_MAX);
        SlowLog { threshold_us: AtomicU64::new(u64::MAX), throttle, recent: Default::default() }
    }
}

impl SlowLog {
    /// A threshold of 0 disables the slow log.
    pub fn set_threshold(&self, ms: u64) {
        self.threshold_us.store(if ms == 0 { u64::MAX } else { ms.saturating_mul(1000) }, Ordering::Relaxed);
    }

    pub fn is_slow(&self, took_us: u32) -> bool {
        u64::from(took_us) >= self.threshold_us.load(Ordering::Relaxed)
    }

    pub fn record(&self, key: CallKey, finished: &FinishedCall<'_>) {
        // Skip housekeeping, or a polling web console would flood the log during an outage.
        if !key.is_housekeeping {
            self.log(key.method, finished, "slow call");
        }
        let call = SlowCall {
            time_ms: super::now_ms(),
            node: 0,
            method: finished.info.name.clone(),
            user: finished.user.to_owned(),
            source: finished.source.map(|source| source.to_string()).unwrap_or_default(),
            outcome: finished.result.outcome.name().to_owned(),
            took_ms: us_to_ms(finished.took_us),
            phases: finished.timeline.phases().into_iter().map(|(name, us)| Phase { name, ms: us_to_ms(us) }).collect(),
            trace_id: finished.trace.id.map(|id| id.to_string()),
        };
        let mut recent = self.recent[usize::from(key.is_housekeeping)].lock();
        if recent.len() == SLOW_CALLS_MAX {
            recent.pop_front();
        }
        recent.push_back((key, call));
    }

    /// Logs at info level, because every election makes some calls slow.
    pub fn log(&self, method: usize, finished: &FinishedCall<'_>, message: &str) {
        let Some(omitted) = self.throttle.allow(method, Instant::now()) else { return };
        tracing::info!(
            target: "slow",
            method = finished.info.full_name().as_str(),
            user = finished.user,
            source = finished.source.map(tracing::field::display),
            outcome = finished.result.outcome.name(),
            took_ms = us_to_ms(finished.took_us),
            phases = format_phases(finished.timeline).as_str(),
            trace_id = finished.trace.id.map(tracing::field::display),
            request_id = finished.trace.request_id(),
            omitted,
            "{message}"
        );
    }

    pub fn calls(&self, filter: impl Fn(&CallKey) -> bool) -> Vec<SlowCall> {
        let mut calls = Vec::new();
        for recent in &self.recent {
            calls.extend(recent.lock().iter().filter(|(key, _)| filter(key)).map(|(_, call)| call.clone()));
        }
        calls
    }
}

/// Formats the phase durations in milliseconds, longest first: `commit=1203.4 handler=0.21`.
pub(super) fn format_phases(timeline: &Timeline) -> String {
    timeline.phases().iter().map(|(name, us)| format!("{name}={}", us_to_ms(*us))).collect::<Vec<_>>().join(" ")
}
