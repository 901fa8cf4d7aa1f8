//! Times forwarded calls on the leader. The forwarding node counts each call and logs it if it is slow.

use std::sync::Arc;
use std::time::Instant;

use http::{HeaderMap, HeaderName};
use roost_platform::trace::{self, Timeline};

use super::outcome::RecordedResult;
use super::recorder::{CallRecorder, FinishedCall, RecorderContext};
use super::spans::CallTrace;

/// The response header that carries the leader's phase timings.
const PHASES_HEADER: HeaderName = HeaderName::from_static("roost-phases");
/// Calls faster than this do not report their phases.
const REPORTED_US_MIN: u32 = 1000;

/// A forwarded call on the leader.
pub struct ForwardedRecord {
    ctx: Arc<RecorderContext>,
    method: usize,
    trace: CallTrace,
    /// `None` until the call is answered.
    result: Option<RecordedResult>,
}

impl ForwardedRecord {
    /// Starts timing a forwarded call. See [`CallRecorder::begin`].
    pub fn begin(recorder: &CallRecorder, method: usize, headers: &mut HeaderMap) -> (Self, Timeline) {
        let (trace, timeline) = recorder.ctx.tracer.begin(headers, false);
        (ForwardedRecord { ctx: recorder.ctx.clone(), method, trace, result: None }, timeline)
    }

    /// Adds the phase timings to the response headers. The forwarding node classifies the outcome.
    pub fn finish(mut self, headers: &mut HeaderMap) {
        self.result = Some(RecordedResult::OK);
        let report = |timeline: &mut Timeline| {
            (timeline.advance(Instant::now()) >= REPORTED_US_MIN).then(|| timeline.report().try_into().ok()).flatten()
        };
        if let Some(report) = trace::with_timeline(report).flatten() {
            headers.insert(PHASES_HEADER, report);
        }
    }

    /// Moves the phases from the headers of the leader's reply to the current call.
    pub fn take_phases(headers: &mut HeaderMap) {
        if let Some(report) = headers.remove(PHASES_HEADER) {
            trace::with_timeline(|timeline| timeline.merge_report(report.to_str().unwrap_or_default()));
        }
    }
}

impl Drop for ForwardedRecord {
    fn drop(&mut self) {
        let is_answered = self.result.is_some();
        let Some(mut timeline) = trace::take_timeline().filter(|_| !is_answered || self.trace.is_sampled()) else {
            return;
        };
        let took_us = timeline.advance(Instant::now());
        let RecorderContext { catalog, slow, tracer, .. } = self.ctx.as_ref();
        let info = &catalog.methods[self.method];
        let result = &self.result.take().unwrap_or_else(|| RecordedResult::cancelled(info.is_long_poll));
        let call =
            FinishedCall { info, user: "", source: None, result, took_us, timeline: &timeline, trace: &self.trace };
        tracer.end(&call);
        // Without a response, the forwarding node never sees these timings, so log them here.
        if !is_answered && !info.is_long_poll && !info.is_housekeeping && slow.is_slow(took_us) {
            slow.log(self.method, &call, "slow forwarded call was cut off");
        }
    }
}
