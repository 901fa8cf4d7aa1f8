//! Sends a request to a proxy, and to another one if that is safe.

use std::error::Error;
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
use roost_core::error::Rejection;
use roost_core::rpc::body::held;
use roost_core::tls::{ConnectService, Connector, open_socket};
use roost_core::trace::{self, Phase};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;

use super::proxies::{Answers, Busy, Proxies};
use crate::budget::body::no_room;
use crate::budget::{Account, Charge, OpenChange};
use crate::limits;

/// How long a proxy may take to connect, or to answer a probe, before another proxy is tried.
pub(super) const PROXY_CONNECT_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of calls through this node that proxies have not fully answered.
const ROWS_CALLS_MAX: usize = 4096;
/// The same limit for the REST API, where each call needs a connection, and thus a file descriptor, of its own.
const ROWS_REST_CALLS_MAX: usize = 512;
/// The same limit for large requests, whose senders may be slow. They must not use up the places of searches.
const ROWS_BULK_CALLS_MAX: usize = 512;
/// How many bytes a proxy may send before the client has read them: for one answer, and for all together.
const ROWS_WINDOW_BYTES: u32 = 256 << 10;
const ROWS_CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// What hyper holds of a request that is passed on while it arrives: its buffer, and a piece that waits for it.
const STREAMED_BYTES: usize = 768 << 10;
/// What a call holds beside the bytes that were read. While a request arrives, that includes its connection's window.
const CALL_BYTES_MAX: usize = 32 << 10;
const STREAMED_CALL_BYTES_MAX: usize = 2 << 20;
/// Connections to each proxy for large requests. On one connection they would share a window, and delay searches.
const BULK_CONNECTIONS: usize = 4;
const BULK_BYTES_MIN: usize = 1 << 20;

/// Header of every request that a Roost node passes on. A request that arrives with it went in a circle.
pub const RELAYED: HeaderName = HeaderName::from_static("relayed-by-roost");
/// Headers that belong to one connection and not to the call.
const OF_CONNECTIONS: [HeaderName; 7] = [
    header::CONNECTION,
    header::HOST,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
];
/// A call that needs no privileges, and an empty message for it.
const PROBE: &str = "/milvus.proto.milvus.MilvusService/GetVersion";
const EMPTY_MESSAGE: &[u8] = &[0; 5];
const PROBE_ANSWER_BYTES_MAX: usize = 64 << 10;

pub(super) type Client = legacy::Client<ConnectService, Body>;

/// The protocol of a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    /// The REST API over HTTP/1.1.
    Rest,
}

/// A request in flight to a proxy.
pub struct ForwardedRequest<'p> {
    pub protocol: Protocol,
    pub parts: &'p Parts,
    /// The part of the body that was already read.
    pub begun: Bytes,
    /// The part of the body that is still to come.
    pub rest: Option<Body>,
    /// Whether the request may be sent again if its outcome is unknown.
    pub repeatable: bool,
    /// Whether only a proxy that authenticates its callers may receive the request.
    pub for_users: bool,
}

/// The path from the client listener to the proxies.
pub struct DataPlane {
    proxies: Arc<Proxies>,
    calls: Client,
    /// A large request holds a reference to its client while it is sent.
    bulk: [Arc<Client>; BULK_CONNECTIONS],
    rest: Client,
    /// Each call holds a permit until its answer is complete.
    calls_places: Arc<Semaphore>,
    bulk_places: Arc<Semaphore>,
    rest_places: Arc<Semaphore>,
}

impl DataPlane {
    /// `rest_port` is where the proxies serve the REST API, if not at their client port.
    pub fn new(proxies: Arc<Proxies>, tls: &Connector, rest_port: Option<u16>) -> Arc<Self> {
        let places = |most| Arc::new(Semaphore::new(most));
        Arc::new(DataPlane {
            proxies,
            calls: grpc_client(tls),
            bulk: std::array::from_fn(|_| Arc::new(grpc_client(tls))),
            rest: rest_client(tls, rest_port),
            calls_places: places(ROWS_CALLS_MAX),
            bulk_places: places(ROWS_BULK_CALLS_MAX),
            rest_places: places(ROWS_REST_CALLS_MAX),
        })
    }

    pub fn proxies(&self) -> &Arc<Proxies> {
        &self.proxies
    }

    /// Passes a request on to a proxy.
    pub async fn pass(&self, mut passing: ForwardedRequest<'_>) -> Result<Response<Body>, Rejection> {
        let _phase = trace::enter(Phase::Proxy);
        let ForwardedRequest { protocol, parts, repeatable, for_users, .. } = passing;
        // A body that is passed on while it arrives cannot be sent twice.
        let whole = passing.rest.is_none();
        let is_bulk = protocol == Protocol::Grpc && (!whole || passing.begun.len() >= BULK_BYTES_MIN);
        let bulk = self.bulk.iter().filter(|_| is_bulk).min_by_key(|client| Arc::strong_count(client)).cloned();
        let (client, places) = match (bulk.as_deref(), protocol) {
            (Some(bulk), _) => (bulk, &self.bulk_places),
            (None, Protocol::Grpc) => (&self.calls, &self.calls_places),
            (None, Protocol::Rest) => (&self.rest, &self.rest_places),
        };
        let crowded = |_| Rejection::RateLimited { detail: "too many calls about rows are in progress".into() };
        let place = places.clone().try_acquire_owned().map_err(crowded)?;
        let account = Account::of(&parts.extensions);
        let sending = Charge::new(account, 0);
        if !whole && !sending.try_set(STREAMED_BYTES) {
            return Err(no_room());
        }
        let bytes_max = passing.begun.len() + if whole { CALL_BYTES_MAX } else { STREAMED_CALL_BYTES_MAX };
        let change = (!repeatable).then(|| OpenChange::admit(account, bytes_max).ok_or_else(no_room)).transpose()?;
        let headers = passed_on(protocol, &parts.headers);
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let (mut tried, mut failed) = (Vec::new(), None);
        while let Some(busy) = self.proxies.choose(for_users, &tried) {
            let address = &busy.0.address;
            let uri = Uri::builder().scheme("http").authority(address.as_str()).path_and_query(path).build();
            let uri = uri.map_err(|error| Rejection::Internal { detail: format!("proxy at {address}: {error}") })?;
            let mut request = Request::new(match passing.rest.take() {
                Some(rest) => joined(passing.begun.clone(), rest),
                None => Body::new(Full::new(passing.begun.clone())),
            });
            (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) =
                (parts.method.clone(), uri, headers.clone());
            let (unsent, why) = tokio::select! {
                answer = client.request(request) => match answer {
                    Ok(response) => {
                        return Ok(answered(response, protocol, Charge::new(account, 0), (busy, place, change)));
                    }
                    Err(error) => (error.is_connect(), causes(&error)),
                },
                () = busy.0.hung() => (false, "it does not answer any more".to_owned()),
            };
            tracing::debug!(address, %why, "proxy did not answer");
            // If the body was still arriving, the client may have caused the failure. REST may have its own port.
            if (unsent || whole) && protocol == Protocol::Grpc {
                self.proxies.lost(&busy.0);
            }
            if !unsent && !repeatable {
                let detail = format!("the proxy at {address} went away; the request may or may not take effect");
                return Err(Rejection::OutcomeUnknown { detail });
            }
            failed = Some(format!("{address}: {why}"));
            tried.push(busy.0.clone());
            if !whole {
                break;
            }
        }
        let why = failed.unwrap_or_else(|| "none answers".to_owned());
        Err(Rejection::Unavailable { detail: format!("no proxy of Milvus took the request ({why})") })
    }
}

pub(super) fn grpc_client(tls: &Connector) -> Client {
    builder()
        .http2_only(true)
        // Limits the buffered part of a slowly read answer, so that other answers can overtake it.
        .http2_initial_stream_window_size(ROWS_WINDOW_BYTES)
        .http2_initial_connection_window_size(ROWS_CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(limits::HEADER_BYTES_MAX)
        .http2_keep_alive_interval(limits::KEEPALIVE_INTERVAL)
        .http2_keep_alive_timeout(limits::KEEPALIVE_TIMEOUT)
        .build(tls.service(PROXY_CONNECT_WAIT, open_socket))
}

fn rest_client(tls: &Connector, port: Option<u16>) -> Client {
    builder()
        .http1_max_buf_size(ROWS_WINDOW_BYTES as usize)
        .build(tls.for_http1().service(PROXY_CONNECT_WAIT, move |address| open_rest_socket(address, port)))
}

fn builder() -> legacy::Builder {
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    builder.timer(TokioTimer::new()).pool_timer(TokioTimer::new());
    builder
}

/// A proxy that has not restarted with the port yet still serves the REST API at its client port.
async fn open_rest_socket(address: String, port: Option<u16>) -> io::Result<TcpStream> {
    if let Some(((host, _), port)) = address.rsplit_once(':').zip(port)
        && let Ok(Ok(socket)) =
            tokio::time::timeout(PROXY_CONNECT_WAIT / 2, open_socket(format!("{host}:{port}"))).await
    {
        return Ok(socket);
    }
    open_socket(address).await
}

/// Returns which callers the Milvus proxy at `address` answers, or why no proxy answers there.
pub(super) async fn probe(client: &Client, address: &str) -> Result<Answers, String> {
    let request = Request::post(format!("http://{address}{PROBE}"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(RELAYED, "probe")
        .body(Body::new(Full::new(Bytes::from_static(EMPTY_MESSAGE))))
        .map_err(|error| error.to_string())?;
    let status = tokio::time::timeout(PROXY_CONNECT_WAIT, status_of(client, request)).await;
    let status = status.map_err(|_| "no answer in time".to_owned())??;
    match status.code() {
        tonic::Code::Ok => Ok(Answers::EveryCaller),
        tonic::Code::Unauthenticated => Ok(Answers::Users),
        code => Err(format!("{code:?}: {}", status.message())),
    }
}

/// Returns gRPC's status of a call. A proxy that shares its port with the REST API sends even an error in trailers.
async fn status_of(client: &Client, request: Request<Body>) -> Result<tonic::Status, String> {
    let (parts, body) = client.request(request).await.map_err(|error| causes(&error))?.into_parts();
    if parts.status != StatusCode::OK {
        return Err(format!("HTTP status {}", parts.status));
    }
    let body = Limited::new(body, PROBE_ANSWER_BYTES_MAX).collect().await.map_err(|error| causes(error.as_ref()))?;
    let status = body.trailers().into_iter().chain([&parts.headers]).find_map(tonic::Status::from_header_map);
    status.ok_or_else(|| "the answer has no status of gRPC".to_owned())
}

fn passed_on(protocol: Protocol, headers: &HeaderMap) -> HeaderMap {
    let mut headers = headers.clone();
    OF_CONNECTIONS.iter().for_each(|name| drop(headers.remove(name)));
    if protocol == Protocol::Grpc {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    headers.insert(RELAYED, HeaderValue::from_static("1"));
    headers
}

fn joined(begun: Bytes, rest: Body) -> Body {
    // Clients may end with an empty frame. Here it would not be the last one, and servers count those as a flood.
    let rest = rest.into_data_stream().try_filter(|data| std::future::ready(!data.is_empty()));
    Body::new(StreamBody::new(futures::stream::iter([Ok(begun)]).chain(rest).map_ok(http_body::Frame::data)))
}

/// Keeps the proxy counted as busy until the last byte was sent, and charges what it may send ahead of the caller.
fn answered<B>(
    response: Response<B>,
    protocol: Protocol,
    ahead: Charge,
    place: (Busy, OwnedSemaphorePermit, Option<OpenChange>),
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<tonic::codegen::StdError>,
{
    let (mut parts, body) = response.into_parts();
    OF_CONNECTIONS.iter().for_each(|name| drop(parts.headers.remove(name)));
    let length = body.size_hint().upper();
    let body = body.map_frame(move |frame| {
        if let Some(begun) = frame.data_ref().filter(|_| ahead.bytes() == 0) {
            let length = if protocol == Protocol::Grpc { announced_length(begun).map(u64::from) } else { length };
            ahead.set(length.unwrap_or(u64::MAX).clamp(1, ROWS_WINDOW_BYTES.into()) as usize);
        }
        frame
    });
    Response::from_parts(parts, held(Body::new(body), place))
}

/// Returns the length of the gRPC message that begins with these bytes. It follows the first one.
pub fn announced_length(begun: &[u8]) -> Option<u32> {
    begun.get(1..)?.first_chunk().copied().map(u32::from_be_bytes)
}

/// Joins an error with its sources, because hyper names the cause only there.
fn causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}
