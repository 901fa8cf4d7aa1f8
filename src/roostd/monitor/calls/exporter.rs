//! Exports spans to a collector in batches, using OTLP over gRPC or HTTP. Spans are dropped if their batch fails or the
//! queue is full.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prost::Message;
use roost_cluster::rpc::fields::{self, FRAME_HEADER_LEN};
use roost_config::{PemFile, TraceConfig, TraceProtocol};
use roost_platform::process::file_pool::{CONFIG_FILES, FILE_TIMEOUT};
use roost_platform::tls::{CaBundle, ConnectService, Connector, open_socket};
use roost_state_machine::pb::otlp::{
    AnyValue, ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse, InstrumentationScope,
    KeyValue, Resource, ResourceSpans, ScopeSpans, Span, any_value,
};
use tokio::sync::mpsc;
use tower::BoxError;

const QUEUED_CALLS_MAX: usize = 4096;
/// Keeps a batch below the collectors' 4 MiB limit, even if every call has the maximum number of spans.
const BATCH_CALLS_MAX: usize = 512;
/// The delay after a partial batch, which lets more spans accumulate.
const BATCH_DELAY: Duration = Duration::from_millis(200);
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 64 << 10;

const GRPC_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
const HTTP_PATH: &str = "/v1/traces";
const CA_SETTING: &str = "trace.authority";

type Client = legacy::Client<ConnectService, Full<Bytes>>;

/// Spans waiting to be exported.
pub(super) struct SpanQueue {
    sender: mpsc::Sender<Vec<Span>>,
    /// [`SpanQueue::export`] takes it.
    receiver: Mutex<Option<mpsc::Receiver<Vec<Span>>>>,
    pub exported: Counter,
    pub dropped: Counter,
}

impl Default for SpanQueue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(QUEUED_CALLS_MAX);
        SpanQueue {
            sender,
            receiver: Mutex::new(Some(receiver)),
            exported: Counter::default(),
            dropped: Counter::default(),
        }
    }
}

impl SpanQueue {
    /// Never blocks. Calls `spans` only if the queue has capacity, and otherwise counts `count` spans as dropped.
    pub fn try_push(&self, count: usize, spans: impl FnOnce() -> Vec<Span>) {
        match self.sender.try_reserve() {
            Ok(permit) => permit.send(spans()),
            Err(_) => _ = self.dropped.inc_by(count as u64),
        }
    }

    /// Exports spans until cancelled. A collector outage is logged only once.
    pub async fn export(&self, settings: TraceConfig, node: u64) {
        let Some(mut receiver) = self.receiver.lock().take() else { return };
        let address = settings.address().unwrap_or_default();
        let mut collector = Collector { address: address.clone(), settings, client: None };
        let mut calls = Vec::new();
        let mut is_failing = false;
        let mut has_rejected = false;
        while receiver.recv_many(&mut calls, BATCH_CALLS_MAX).await > 0 {
            let is_full = calls.len() == BATCH_CALLS_MAX;
            let spans: Vec<Span> = calls.drain(..).flatten().collect();
            let count = spans.len() as u64;
            let result = tokio::time::timeout(EXPORT_TIMEOUT, collector.send(encode_batch(spans, node))).await;
            let response = match result.unwrap_or_else(|_| Err("no answer in time".into())) {
                Ok(response) => response,
                Err(error) => {
                    self.dropped.inc_by(count);
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(
                            address,
                            error = error_chain(error.as_ref()),
                            "cannot export traces; dropping spans"
                        );
                    }
                    tokio::time::sleep(FAILURE_BACKOFF).await;
                    continue;
                }
            };
            if std::mem::take(&mut is_failing) {
                tracing::info!(address, "exporting traces again");
            }
            let rejected = u64::try_from(response.rejected_spans).unwrap_or(0).min(count);
            self.dropped.inc_by(rejected);
            self.exported.inc_by(count - rejected);
            if rejected > 0 && !std::mem::replace(&mut has_rejected, true) {
                tracing::warn!(address, error = response.error_message, "the collector rejects spans");
            }
            if !is_full {
                tokio::time::sleep(BATCH_DELAY).await;
            }
        }
    }
}

pub(super) fn attribute(key: &str, value: &str) -> KeyValue {
    let value = AnyValue { value: Some(any_value::Value::StringValue(value.to_owned())) };
    KeyValue { key: key.to_owned(), value: Some(value) }
}

fn encode_batch(spans: Vec<Span>, node: u64) -> Vec<u8> {
    let name = "roost";
    let version = env!("CARGO_PKG_VERSION");
    let attributes = vec![
        attribute("service.name", name),
        attribute("service.version", version),
        attribute("service.instance.id", &node.to_string()),
    ];
    let scope = Some(InstrumentationScope { name: name.to_owned(), version: version.to_owned() });
    let entry =
        ResourceSpans { resource: Some(Resource { attributes }), scope_spans: vec![ScopeSpans { scope, spans }] };
    ExportTraceServiceRequest { resource_spans: vec![entry] }.encode_to_vec()
}

/// Some collectors return a nonstandard body on success. An undecodable body therefore counts as full success.
fn partial_success(body: &[u8], protocol: TraceProtocol) -> Option<ExportTracePartialSuccess> {
    let message = if protocol == TraceProtocol::Grpc { body.get(FRAME_HEADER_LEN..)? } else { body };
    ExportTraceServiceResponse::decode(message).ok()?.partial_success
}

/// Formats an error with its sources, because hyper reports the cause only there.
pub(crate) fn error_chain(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

struct Collector {
    address: String,
    settings: TraceConfig,
    /// Reset after a failure, so that the next client reloads the CA certificates and avoids a hung connection.
    client: Option<Client>,
}

impl Collector {
    async fn send(&mut self, message: Vec<u8>) -> Result<ExportTracePartialSuccess, BoxError> {
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                let settings = self.settings.clone();
                CONFIG_FILES.run(FILE_TIMEOUT, move || connect(&settings)).await??
            }
        };
        let (parts, body) = client.request(self.request(message)?).await?.into_parts();
        if !parts.status.is_success() {
            return Err(format!("HTTP status {}", parts.status).into());
        }
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await?;
        if self.settings.protocol == TraceProtocol::Grpc {
            let status = body.trailers().into_iter().chain([&parts.headers]).find_map(tonic::Status::from_header_map);
            let status = status.ok_or("the response has no gRPC status")?;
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
                (GRPC_PATH, "application/grpc", fields::frame(&message))
            }
            TraceProtocol::Http => (HTTP_PATH, "application/x-protobuf", message.into()),
        };
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        let scheme = if self.settings.tls { "https" } else { "http" };
        let mut request = Request::post(format!("{scheme}://{}{path}", self.address)).body(Full::new(body))?;
        *request.headers_mut() = headers;
        Ok(request)
    }
}

/// Blocks while reading the CA certificates. The client connects on first use.
fn connect(settings: &TraceConfig) -> Result<Client, BoxError> {
    let mut connector = Connector::default();
    if settings.tls {
        connector = Connector::trusting(match settings.authority.clone() {
            Some(path) => CaBundle::from_file(PemFile { path, setting: CA_SETTING.to_owned() })?,
            None => CaBundle::from_system(CA_SETTING),
        });
    }
    let is_grpc = settings.protocol == TraceProtocol::Grpc;
    let connector = if is_grpc { connector } else { connector.for_http1() };
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    Ok(builder.http2_only(is_grpc).build(connector.service(EXPORT_TIMEOUT, open_socket)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_spans_without_making_them() {
        let queue = SpanQueue::default();
        for _ in 0..QUEUED_CALLS_MAX {
            queue.try_push(1, Vec::new);
        }
        queue.try_push(3, || panic!("there is no room"));
        assert_eq!(queue.dropped.get(), 3);
    }
}
