//! Sends spans to a collector in batches, by OTLP over gRPC or HTTP. A batch that fails is dropped, and so are the
//! spans for which the queue has no room.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use roost_core::config::{PemFile, Trace, TraceProtocol};
use roost_core::pb::otlp::{
    AnyValue, ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse, InstrumentationScope,
    KeyValue, Resource, ResourceSpans, ScopeSpans, Span, any_value,
};
use roost_core::tls::{Authorities, ConnectService, Connector, open_socket};
use tokio::sync::mpsc;
use tower::BoxError;

const QUEUED_CALLS_MAX: usize = 4096;
/// With the most spans that a call can have, a batch stays below the 4 MiB that collectors accept.
const BATCH_CALLS_MAX: usize = 512;
/// The pause after a batch that was not full, and after one that failed.
const GATHER: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const EXPORT_WAIT: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 64 << 10;

const GRPC_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
const GRPC_PREFIX_BYTES: usize = 5;
const HTTP_PATH: &str = "/v1/traces";
const AUTHORITY_SETTING: &str = "trace.authority";

type Client = legacy::Client<ConnectService, Full<Bytes>>;

/// The spans that wait for their export.
pub(super) struct Queue {
    sender: mpsc::Sender<Vec<Span>>,
    /// [`Queue::export`] takes it.
    receiver: Mutex<Option<mpsc::Receiver<Vec<Span>>>>,
    pub exported: Counter,
    pub dropped: Counter,
}

impl Default for Queue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUED_CALLS_MAX);
        Queue {
            sender,
            receiver: Mutex::new(Some(receiver)),
            exported: Counter::default(),
            dropped: Counter::default(),
        }
    }
}

impl Queue {
    /// Never waits. `spans` makes `count` spans.
    pub fn offer(&self, count: usize, spans: impl FnOnce() -> Vec<Span>) {
        match self.sender.try_reserve() {
            Ok(room) => room.send(spans()),
            Err(_) => _ = self.dropped.inc_by(count as u64),
        }
    }

    /// Runs until it is dropped. An outage of the collector is logged once.
    pub async fn export(&self, settings: Trace, node: u64) {
        let Some(mut receiver) = self.receiver.lock().take() else { return };
        let address = settings.address().unwrap_or_default();
        let mut collector = Collector { address: address.clone(), settings, client: None };
        let (mut calls, mut is_failing) = (Vec::new(), false);
        let mut has_rejected = false;
        while receiver.recv_many(&mut calls, BATCH_CALLS_MAX).await > 0 {
            let is_full = calls.len() == BATCH_CALLS_MAX;
            let spans: Vec<Span> = calls.drain(..).flatten().collect();
            let count = spans.len() as u64;
            let sent = tokio::time::timeout(EXPORT_WAIT, collector.send(batch(spans, node))).await;
            let answer = match sent.unwrap_or_else(|_| Err("no answer in time".into())) {
                Ok(answer) => answer,
                Err(error) => {
                    self.dropped.inc_by(count);
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(address, error = causes(error.as_ref()), "cannot export traces; dropping spans");
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            if std::mem::take(&mut is_failing) {
                tracing::info!(address, "exporting traces again");
            }
            let rejected = u64::try_from(answer.rejected_spans).unwrap_or(0).min(count);
            self.dropped.inc_by(rejected);
            self.exported.inc_by(count - rejected);
            if rejected > 0 && !std::mem::replace(&mut has_rejected, true) {
                tracing::warn!(address, error = answer.error_message, "the collector rejects spans");
            }
            if !is_full {
                tokio::time::sleep(GATHER).await;
            }
        }
    }
}

pub(super) fn attribute(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value) }
}

fn batch(spans: Vec<Span>, node: u64) -> Vec<u8> {
    let (name, version) = ("roost", env!("CARGO_PKG_VERSION"));
    let attributes = vec![
        attribute("service.name", name),
        attribute("service.version", version),
        attribute("service.instance.id", &node.to_string()),
    ];
    let scope = Some(InstrumentationScope { name: name.to_owned(), version: version.to_owned() });
    let own = ResourceSpans { resource: Some(Resource { attributes }), scope_spans: vec![ScopeSpans { scope, spans }] };
    ExportTraceServiceRequest { resource_spans: vec![own] }.encode_to_vec()
}

/// Some collectors answer a success with a body of their own, which counts as a full one.
fn partial_success(body: &[u8], protocol: TraceProtocol) -> Option<ExportTracePartialSuccess> {
    let message = if protocol == TraceProtocol::Grpc { body.get(GRPC_PREFIX_BYTES..)? } else { body };
    ExportTraceServiceResponse::decode(message).ok()?.partial_success
}

/// hyper names the cause only in the sources of its errors.
fn causes(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

struct Collector {
    address: String,
    settings: Trace,
    /// `None` after a failure. The next client reads the authorities again, and does not share a hung connection.
    client: Option<Client>,
}

impl Collector {
    async fn send(&mut self, message: Vec<u8>) -> Result<ExportTracePartialSuccess, BoxError> {
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                let settings = self.settings.clone();
                tokio::task::spawn_blocking(move || connect(&settings)).await??
            }
        };
        let (parts, body) = client.request(self.request(message)?).await?.into_parts();
        if !parts.status.is_success() {
            return Err(format!("HTTP status {}", parts.status).into());
        }
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?;
        if self.settings.protocol == TraceProtocol::Grpc {
            let status = body.trailers().into_iter().chain([&parts.headers]).find_map(tonic::Status::from_header_map);
            let status = status.ok_or("the answer has no status of gRPC")?;
            if status.code() != tonic::Code::Ok {
                return Err(format!("{:?}: {}", status.code(), status.message()).into());
            }
        }
        self.client = Some(client);
        Ok(partial_success(&body.to_bytes(), self.settings.protocol).unwrap_or_default())
    }

    fn request(&self, message: Vec<u8>) -> Result<Request<Full<Bytes>>, BoxError> {
        let mut headers = self.settings.header_map();
        let (path, content_type, body) = match self.settings.protocol {
            TraceProtocol::Grpc => {
                headers.insert(header::TE, HeaderValue::from_static("trailers"));
                let length = u32::try_from(message.len())?.to_be_bytes();
                (GRPC_PATH, "application/grpc", [&[0][..], &length, &message].concat())
            }
            TraceProtocol::Http => (HTTP_PATH, "application/x-protobuf", message),
        };
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        let scheme = if self.settings.tls { "https" } else { "http" };
        let mut request = Request::post(format!("{scheme}://{}{path}", self.address)).body(Full::from(body))?;
        *request.headers_mut() = headers;
        Ok(request)
    }
}

/// Blocks, because it reads the authorities. The client connects on first use.
fn connect(settings: &Trace) -> Result<Client, BoxError> {
    let mut connector = Connector::default();
    if settings.tls {
        connector = Connector::trusting(match settings.authority.clone() {
            Some(path) => Authorities::of_file(PemFile { path, setting: AUTHORITY_SETTING.to_owned() })?,
            None => Authorities::of_system(AUTHORITY_SETTING),
        });
    }
    let is_grpc = settings.protocol == TraceProtocol::Grpc;
    let connector = if is_grpc { connector } else { connector.for_http1() };
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    Ok(builder.http2_only(is_grpc).build(connector.service(EXPORT_WAIT, open_socket)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_spans_without_making_them() {
        let queue = Queue::default();
        (0..QUEUED_CALLS_MAX).for_each(|_| queue.offer(1, Vec::new));
        queue.offer(3, || panic!("there is no room"));
        assert_eq!(queue.dropped.get(), 3);
    }
}
