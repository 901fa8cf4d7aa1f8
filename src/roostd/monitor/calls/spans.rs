//! Samples calls for tracing and builds their spans: one for the call, and a child for each interval spent in a phase.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, UNIX_EPOCH};

use http::{HeaderMap, HeaderName, HeaderValue};
use roost_config::Config;
use roost_platform::trace::{TRACEPARENT, Timeline, TraceContext, TraceId};
use roost_state_machine::pb::otlp::span::SpanKind;
use roost_state_machine::pb::otlp::status::StatusCode;
use roost_state_machine::pb::otlp::{Span, Status};

use super::exporter::{SpanQueue, attribute};
use super::outcome::CallOutcome;
use super::recorder::FinishedCall;
use super::slow::format_phases;

/// Headers that carry a client's request ID. Milvus' processes send the first, and pymilvus the second.
static REQUEST_IDS: [HeaderName; 2] =
    [HeaderName::from_static("client_request_id"), HeaderName::from_static("client-request-id")];
const REQUEST_ID_BYTES_MAX: usize = 128;

pub(super) struct Tracer {
    /// `None` if the export is off.
    pub queue: Option<SpanQueue>,
    /// `trace.sample_fraction`, stored as `f64::to_bits`.
    fraction: AtomicU64,
}

pub(super) struct CallTrace {
    /// Set even for unsampled calls, for correlation with Milvus' logs.
    pub id: Option<TraceId>,
    request_id: Option<HeaderValue>,
    sampled: Option<SampledSpan>,
}

#[derive(Clone, Copy)]
struct SampledSpan {
    ctx: TraceContext,
    parent: Option<u64>,
    start_ns: u64,
}

impl CallTrace {
    pub fn is_sampled(&self) -> bool {
        self.sampled.is_some()
    }

    pub fn request_id(&self) -> Option<&str> {
        self.request_id.as_ref()?.to_str().ok()
    }
}

impl Tracer {
    pub fn new(config: &Config) -> Self {
        Tracer { queue: config.trace.address().map(|_| SpanQueue::default()), fraction: AtomicU64::new(0) }
    }

    pub fn set_fraction(&self, fraction: f64) {
        self.fraction.store(fraction.to_bits(), Ordering::Relaxed);
    }

    /// A call inherits its parent's sampling decision. If it is sampled, `headers` are updated to refer to its span.
    pub fn begin(&self, headers: &mut HeaderMap, may_begin_trace: bool) -> (CallTrace, Timeline) {
        let parent = headers.get(TRACEPARENT).and_then(|header| TraceContext::parse(header.as_bytes()));
        let is_usable = |id: &&HeaderValue| (1..=REQUEST_ID_BYTES_MAX).contains(&id.len());
        let request_id = REQUEST_IDS.iter().find_map(|key| headers.get(key).filter(is_usable)).cloned();
        // As in Milvus' logs, a request ID that parses as a trace ID is used as the trace ID.
        let trace_id = parent.map(|parent| parent.trace).or_else(|| TraceId::parse(request_id.as_ref()?.as_bytes()));
        let is_sampled = self.queue.is_some()
            && parent.map_or_else(|| may_begin_trace && self.should_sample(), |parent| parent.is_sampled);
        if !is_sampled {
            return (
                CallTrace { id: trace_id, request_id, sampled: None },
                Timeline::new(Instant::now(), parent, false),
            );
        }
        let ctx = TraceContext { trace: trace_id.unwrap_or_else(TraceId::random), span: span_id(), is_sampled };
        if let Some(header) = ctx.to_header() {
            headers.insert(TRACEPARENT, header);
        }
        let start_ns = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()).unwrap_or_default();
        let sampled = Some(SampledSpan { ctx, parent: parent.map(|parent| parent.span), start_ns });
        (CallTrace { id: Some(ctx.trace), request_id, sampled }, Timeline::new(Instant::now(), Some(ctx), true))
    }

    fn should_sample(&self) -> bool {
        let fraction = f64::from_bits(self.fraction.load(Ordering::Relaxed));
        fraction > 0.0 && rand::random::<f64>() < fraction
    }

    pub fn end(&self, finished: &FinishedCall<'_>) {
        if let (Some(queue), Some(sampled)) = (&self.queue, finished.trace.sampled) {
            queue.try_push(1 + finished.timeline.intervals().len(), || sampled.spans(finished));
        }
    }
}

fn span_id() -> u64 {
    rand::random::<u64>().max(1)
}

impl SampledSpan {
    fn spans(&self, finished: &FinishedCall<'_>) -> Vec<Span> {
        let FinishedCall { info, result, timeline, .. } = finished;
        let has_failed = matches!(result.outcome, CallOutcome::Retry | CallOutcome::Error);
        let failure = || Status { message: result.reason.clone(), code: StatusCode::Error.into() };
        let source = finished.source.map(|source| source.ip().to_canonical().to_string());
        let attributes = [
            ("rpc.system", if info.is_grpc() { "grpc" } else { "http" }),
            ("rpc.service", &info.service),
            ("rpc.method", &info.name),
            ("client.address", source.as_deref().unwrap_or_default()),
            ("user.name", finished.user),
            ("client_request_id", finished.trace.request_id().unwrap_or_default()),
            ("roost.outcome", result.outcome.name()),
            ("roost.phases", &format_phases(timeline)),
        ];
        let non_empty = attributes.iter().filter(|(_, value)| !value.is_empty());
        let call = Span {
            kind: SpanKind::Server.into(),
            attributes: non_empty.map(|(key, value)| attribute(key, value)).collect(),
            status: has_failed.then(failure),
            ..self.span(info.full_name(), self.ctx.span, self.parent, [0, finished.took_us])
        };
        let phases = timeline.intervals().iter().map(|interval| {
            let name = interval.phase.name().to_owned();
            self.span(name, span_id(), Some(self.ctx.span), [interval.from_us, interval.to_us])
        });
        std::iter::once(call).chain(phases).collect()
    }

    fn span(&self, name: String, id: u64, parent: Option<u64>, times_us: [u32; 2]) -> Span {
        let [start, end] = times_us.map(|us| self.start_ns.saturating_add(u64::from(us) * 1000));
        Span {
            trace_id: self.ctx.trace.to_bytes().into(),
            span_id: id.to_be_bytes().into(),
            parent_span_id: parent.map(|parent| parent.to_be_bytes().into()).unwrap_or_default(),
            name,
            kind: SpanKind::Internal.into(),
            start_time_unix_nano: start,
            end_time_unix_nano: end,
            ..Span::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

    /// Returns whether the call is sampled, whether it is part of `TRACE`, and whether its headers have changed.
    fn begin(endpoint: &str, fraction: f64, key: &'static str, value: &str) -> [bool; 3] {
        let mut config = Config::default();
        config.trace.endpoint = endpoint.to_owned();
        let tracer = Tracer::new(&config);
        tracer.set_fraction(fraction);
        let sent = HeaderMap::from_iter([(HeaderName::from_static(key), value.parse().unwrap())]);
        let mut headers = sent.clone();
        let (traced, _) = tracer.begin(&mut headers, true);
        [traced.is_sampled(), traced.id.is_some_and(|id| id.to_string() == TRACE), headers != sent]
    }

    #[test]
    fn sampling_follows_the_parent_or_else_the_fraction() {
        let parent = |flags: &str| format!("00-{TRACE}-b7ad6b7169203331-{flags}");
        let on = "127.0.0.1:4317";
        assert_eq!(begin(on, 0.0, "traceparent", &parent("01")), [true, true, true]);
        assert_eq!(begin(on, 1.0, "traceparent", &parent("00")), [false, true, false]);
        assert_eq!(begin("", 1.0, "traceparent", &parent("01")), [false, true, false]);
        assert_eq!(begin(on, 0.0, "traceparent", &parent("1")), [false, false, false]);
        assert_eq!(begin(on, 1.0, "traceparent", &parent("1")), [true, false, true]);
        assert_eq!(begin(on, 1.0, "client-request-id", TRACE), [true, true, true]);
        assert_eq!(begin(on, 0.0, "client_request_id", TRACE), [false, true, false]);
    }
}
