//! The leader's part of a call that another node has received. That node counts the call, and logs it if it is slow.

use std::sync::Arc;
use std::time::Instant;

use http::{HeaderMap, HeaderName};
use roost_core::trace::{self, Timeline};

use super::outcome::Verdict;
use super::recorder::{Ended, Recorder, Shared};
use super::spans::Traced;

/// The header of a reply with the leader's phases.
const PHASES: HeaderName = HeaderName::from_static("roost-phases");
/// A faster call is not worth the header.
const REPORTED_US_MIN: u32 = 1000;

/// A forwarded call on the leader.
pub struct ForwardedRecord {
    shared: Arc<Shared>,
    method: usize,
    traced: Traced,
    /// `None` until the call is answered.
    verdict: Option<Verdict>,
}

impl ForwardedRecord {
    /// Like [`Recorder::begin`].
    pub fn begin(recorder: &Recorder, method: usize, headers: &mut HeaderMap) -> (Self, Timeline) {
        let (traced, timeline) = recorder.shared.tracer.begin(headers, false);
        (ForwardedRecord { shared: recorder.shared.clone(), method, traced, verdict: None }, timeline)
    }

    /// Adds the phases to the headers of the reply. The other node judges the reply.
    pub fn answer(mut self, headers: &mut HeaderMap) {
        self.verdict = Some(Verdict::OK);
        let report = |timeline: &mut Timeline| {
            (timeline.count(Instant::now()) >= REPORTED_US_MIN).then(|| timeline.report().try_into().ok()).flatten()
        };
        if let Some(report) = trace::with(report).flatten() {
            headers.insert(PHASES, report);
        }
    }

    /// Moves the phases from the headers of the leader's reply to the current call.
    pub fn take_phases(headers: &mut HeaderMap) {
        if let Some(report) = headers.remove(PHASES) {
            trace::with(|timeline| timeline.take_report(report.to_str().unwrap_or_default()));
        }
    }
}

impl Drop for ForwardedRecord {
    fn drop(&mut self) {
        let is_answered = self.verdict.is_some();
        let Some(mut timeline) = trace::take().filter(|_| !is_answered || self.traced.is_sampled()) else { return };
        let took_us = timeline.count(Instant::now());
        let Shared { catalog, slow, tracer } = self.shared.as_ref();
        let kind = &catalog.kinds[self.method];
        let verdict = &self.verdict.take().unwrap_or_else(|| Verdict::unanswered(kind.waits));
        let ended = Ended { kind, user: "", source: None, verdict, took_us, timeline: &timeline, traced: &self.traced };
        tracer.end(&ended);
        // Without an answer, the other node never learns these phases.
        if !is_answered && !kind.waits && !kind.is_housekeeping && slow.is_slow(took_us) {
            slow.log(self.method, &ended, "slow forwarded call was cut off");
        }
    }
}
