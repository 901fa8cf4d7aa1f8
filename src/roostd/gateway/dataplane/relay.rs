//! Forwards a request to a Milvus proxy, and fails over to another proxy when a retry is safe.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use roost_cluster::rpc::body::with_guard;
use roost_platform::tls::{ConnectService, Connector, open_socket};
use roost_platform::trace::{self, CallPhase};
use roost_state_machine::error::Rejection;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;

use super::import_key;
use super::proxies::{ProxyGuard, ProxyPool, ProxyState};
use crate::budget::body::over_budget;
use crate::budget::{MemoryAccount, MemoryCharge, WriteGuard};
use crate::limits;
use crate::monitor::calls::error_chain;

/// How long a proxy may take to connect, or to answer a probe, before another proxy is tried.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of in-flight gRPC calls from this node to proxies.
const GRPC_CALLS_MAX: usize = 4096;
/// The same limit for the REST API, where each call needs a connection, and thus a file descriptor, of its own.
const REST_CALLS_MAX: usize = 512;
/// A separate limit for large requests, so that slow senders cannot use up the permits that searches need.
const BULK_CALLS_MAX: usize = 512;
/// HTTP/2 flow control windows: how far a proxy may send ahead of the client, per response and per connection.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// Memory that hyper uses for a streamed request: its buffer and one pending chunk.
const STREAMED_BYTES: usize = 768 << 10;
/// Per-call overhead on top of the buffered prefix. For a streamed request it includes the connection window.
const CALL_BYTES_MAX: usize = 32 << 10;
const STREAMED_CALL_BYTES_MAX: usize = 2 << 20;
/// Connections to each proxy for large requests. On one connection they would share a window, and delay searches.
const BULK_CONNECTIONS: usize = 4;
const BULK_BYTES_MIN: usize = 1 << 20;

/// Set on every request that Roost forwards to a proxy. Receiving it indicates a forwarding loop.
pub const RELAYED_HEADER: HeaderName = HeaderName::from_static("relayed-by-roost");
const HOP_BY_HOP_HEADERS: [HeaderName; 7] = [
    header::CONNECTION,
    header::HOST,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
];
/// A call that needs no privileges, and an empty message for it.
const PROBE_PATH: &str = "/milvus.proto.milvus.MilvusService/GetVersion";
const EMPTY_MESSAGE: &[u8] = &[0; 5];
const PROBE_REPLY_BYTES_MAX: usize = 64 << 10;

pub(super) type Client = legacy::Client<ConnectService, Body>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyProtocol {
    Grpc,
    /// The REST API over HTTP/1.1.
    Rest,
}

/// A request in flight to a proxy.
pub struct ForwardedRequest<'p> {
    pub protocol: ProxyProtocol,
    pub parts: &'p Parts,
    /// The part of the body that was already read.
    pub prefix: Bytes,
    /// The part of the body that is still to come.
    pub tail: Option<Body>,
    /// Whether the request may be retried if its outcome is unknown.
    pub idempotent: bool,
    /// Whether only a proxy that authenticates its callers may receive the request.
    pub require_auth: bool,
}

/// Forwards requests from the client listener to the proxies.
pub struct DataPlane {
    proxies: Arc<ProxyPool>,
    grpc: Client,
    /// Clients for large requests. Each request in flight holds a clone, so the reference count measures the load.
    bulk: [Arc<Client>; BULK_CONNECTIONS],
    rest: Client,
    /// Each call holds a permit until its response is complete.
    grpc_permits: Arc<Semaphore>,
    bulk_permits: Arc<Semaphore>,
    rest_permits: Arc<Semaphore>,
}

impl DataPlane {
    /// `rest_port` is where the proxies serve the REST API, if not at their client port.
    pub fn new(proxies: Arc<ProxyPool>, tls: &Connector, rest_port: Option<u16>) -> Arc<Self> {
        let permits = |limit| Arc::new(Semaphore::new(limit));
        Arc::new(DataPlane {
            proxies,
            grpc: grpc_client(tls),
            bulk: std::array::from_fn(|_| Arc::new(grpc_client(tls))),
            rest: rest_client(tls, rest_port),
            grpc_permits: permits(GRPC_CALLS_MAX),
            bulk_permits: permits(BULK_CALLS_MAX),
            rest_permits: permits(REST_CALLS_MAX),
        })
    }

    pub fn proxies(&self) -> &Arc<ProxyPool> {
        &self.proxies
    }

    pub async fn forward(&self, mut call: ForwardedRequest<'_>) -> Result<Response<Body>, Rejection> {
        let _phase = trace::enter(CallPhase::Proxy);
        let ForwardedRequest { protocol, parts, idempotent, require_auth, .. } = call;
        // A streamed body cannot be replayed.
        let is_buffered = call.tail.is_none();
        let is_bulk = protocol == ProxyProtocol::Grpc && (!is_buffered || call.prefix.len() >= BULK_BYTES_MIN);
        let bulk = self.bulk.iter().filter(|_| is_bulk).min_by_key(|client| Arc::strong_count(client)).cloned();
        let (client, permits) = match (bulk.as_deref(), protocol) {
            (Some(bulk), _) => (bulk, &self.bulk_permits),
            (None, ProxyProtocol::Grpc) => (&self.grpc, &self.grpc_permits),
            (None, ProxyProtocol::Rest) => (&self.rest, &self.rest_permits),
        };
        let overloaded = |_| Rejection::RateLimited { detail: "too many data plane calls are in progress".into() };
        let permit = permits.clone().try_acquire_owned().map_err(overloaded)?;
        let account = MemoryAccount::for_request(&parts.extensions);
        let charge = MemoryCharge::new(account, 0);
        if !is_buffered && !charge.try_set(STREAMED_BYTES) {
            return Err(over_budget());
        }
        let bytes_max = call.prefix.len() + if is_buffered { CALL_BYTES_MAX } else { STREAMED_CALL_BYTES_MAX };
        let write = (!idempotent).then(|| WriteGuard::admit(account, bytes_max).ok_or_else(over_budget)).transpose()?;
        let mut headers = forwarded_headers(protocol, &parts.headers);
        import_key::copy_to_options(&mut call, &mut headers)?;
        let mut tried = Vec::new();
        let mut last_error = None;
        while let Some(proxy) = self.proxies.choose(require_auth, &tried) {
            let address = &proxy.0.address;
            let request = proxy_request(&mut call, address, headers.clone())?;
            let (unsent, reason) = tokio::select! {
                result = client.request(request) => match result {
                    Ok(reply) => {
                        return Ok(wrap_reply(reply, protocol, MemoryCharge::new(account, 0), (proxy, permit, write)));
                    }
                    Err(error) => (error.is_connect(), error_chain(&error)),
                },
                () = proxy.0.wait_until_hung() => (false, "it does not answer any more".to_owned()),
            };
            tracing::debug!(address, %reason, "proxy did not answer");
            // Blame the proxy unless the client's upload may have failed, or only the separate REST port.
            if (unsent || is_buffered) && protocol == ProxyProtocol::Grpc {
                self.proxies.mark_unreachable(&proxy.0);
            }
            if !unsent && !idempotent {
                let detail = format!("the proxy at {address} went away; the request may or may not take effect");
                return Err(Rejection::OutcomeUnknown { detail });
            }
            last_error = Some(format!("{address}: {reason}"));
            tried.push(proxy.0.clone());
            if !is_buffered {
                break;
            }
        }
        let reason = last_error.unwrap_or_else(|| "none answers".to_owned());
        Err(Rejection::Unavailable { detail: format!("no proxy of Milvus took the request ({reason})") })
    }
}

/// Builds the request for one attempt. Takes the rest of a streamed body.
fn proxy_request(
    call: &mut ForwardedRequest<'_>,
    address: &str,
    headers: HeaderMap,
) -> Result<Request<Body>, Rejection> {
    let path = call.parts.uri.path_and_query().map_or("/", |path| path.as_str());
    let uri = Uri::builder().scheme("http").authority(address).path_and_query(path).build();
    let uri = uri.map_err(|error| Rejection::Internal { detail: format!("proxy at {address}: {error}") })?;
    let mut request = Request::new(match call.tail.take() {
        Some(tail) => chain_body(call.prefix.clone(), tail),
        None => Body::new(Full::new(call.prefix.clone())),
    });
    *request.method_mut() = call.parts.method.clone();
    *request.uri_mut() = uri;
    *request.headers_mut() = headers;
    Ok(request)
}

pub(super) fn grpc_client(tls: &Connector) -> Client {
    builder()
        .http2_only(true)
        // Limits buffering for a slow reader, so that it does not block other responses.
        .http2_initial_stream_window_size(STREAM_WINDOW_BYTES)
        .http2_initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(limits::HEADER_BYTES_MAX)
        .http2_keep_alive_interval(limits::KEEPALIVE_INTERVAL)
        .http2_keep_alive_timeout(limits::KEEPALIVE_TIMEOUT)
        .build(tls.service(CONNECT_TIMEOUT, open_socket))
}

fn rest_client(tls: &Connector, port: Option<u16>) -> Client {
    builder()
        .http1_max_buf_size(STREAM_WINDOW_BYTES as usize)
        .build(tls.for_http1().service(CONNECT_TIMEOUT, move |address| open_rest_socket(address, port)))
}

fn builder() -> legacy::Builder {
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    builder.timer(TokioTimer::new()).pool_timer(TokioTimer::new());
    builder
}

/// Falls back to the client port, where a proxy serves REST until it is restarted with the new `port`.
async fn open_rest_socket(address: String, port: Option<u16>) -> io::Result<TcpStream> {
    if let Some(((host, _), port)) = address.rsplit_once(':').zip(port)
        && let Ok(Ok(socket)) = tokio::time::timeout(CONNECT_TIMEOUT / 2, open_socket(format!("{host}:{port}"))).await
    {
        return Ok(socket);
    }
    open_socket(address).await
}

/// Returns the authentication mode of the Milvus proxy at `address`, or the reason why it is unreachable.
pub(super) async fn probe(client: &Client, address: &str) -> Result<ProxyState, String> {
    let request = Request::post(format!("http://{address}{PROBE_PATH}"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(RELAYED_HEADER, "probe")
        .body(Body::new(Full::new(Bytes::from_static(EMPTY_MESSAGE))))
        .map_err(|error| error.to_string())?;
    let status = tokio::time::timeout(CONNECT_TIMEOUT, call_for_status(client, request)).await;
    let status = status.map_err(|_| "no answer in time".to_owned())??;
    match status.code() {
        tonic::Code::Ok => Ok(ProxyState::NoAuth),
        tonic::Code::Unauthenticated => Ok(ProxyState::AuthRequired),
        code => Err(format!("{code:?}: {}", status.message())),
    }
}

/// Returns gRPC's status of a call. A proxy that shares its port with the REST API sends even an error in trailers.
async fn call_for_status(client: &Client, request: Request<Body>) -> Result<tonic::Status, String> {
    let (parts, body) = client.request(request).await.map_err(|error| error_chain(&error))?.into_parts();
    if parts.status != StatusCode::OK {
        return Err(format!("HTTP status {}", parts.status));
    }
    let body =
        Limited::new(body, PROBE_REPLY_BYTES_MAX).collect().await.map_err(|error| error_chain(error.as_ref()))?;
    let status = body.trailers().into_iter().chain([&parts.headers]).find_map(tonic::Status::from_header_map);
    status.ok_or_else(|| "the response has no gRPC status".to_owned())
}

fn forwarded_headers(protocol: ProxyProtocol, headers: &HeaderMap) -> HeaderMap {
    let mut headers = headers.clone();
    for name in HOP_BY_HOP_HEADERS {
        headers.remove(name);
    }
    if protocol == ProxyProtocol::Grpc {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    headers.insert(RELAYED_HEADER, HeaderValue::from_static("1"));
    headers
}

fn chain_body(prefix: Bytes, tail: Body) -> Body {
    // Drop empty frames. A client's final empty frame would not be final here, which servers treat as a flood.
    let tail = tail.into_data_stream().try_filter(|data| std::future::ready(!data.is_empty()));
    Body::new(StreamBody::new(futures::stream::iter([Ok(prefix)]).chain(tail).map_ok(http_body::Frame::data)))
}

/// Holds `guards` until the response body ends, and charges the bytes that the proxy may send ahead of the caller.
fn wrap_reply<B>(
    response: Response<B>,
    protocol: ProxyProtocol,
    read_ahead: MemoryCharge,
    guards: (ProxyGuard, OwnedSemaphorePermit, Option<WriteGuard>),
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<tonic::codegen::StdError>,
{
    let (mut parts, body) = response.into_parts();
    for name in HOP_BY_HOP_HEADERS {
        parts.headers.remove(name);
    }
    let length = body.size_hint().upper();
    let body = body.map_frame(move |frame| {
        if let Some(prefix) = frame.data_ref().filter(|_| read_ahead.bytes() == 0) {
            let length = if protocol == ProxyProtocol::Grpc { declared_length(prefix).map(u64::from) } else { length };
            read_ahead.set(length.unwrap_or(u64::MAX).clamp(1, STREAM_WINDOW_BYTES.into()) as usize);
        }
        frame
    });
    Response::from_parts(parts, with_guard(Body::new(body), guards))
}

/// Reads the message length from a gRPC frame header, where it follows the compression flag.
pub fn declared_length(prefix: &[u8]) -> Option<u32> {
    prefix.get(1..)?.first_chunk().copied().map(u32::from_be_bytes)
}
