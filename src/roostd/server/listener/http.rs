//! Serves HTTP/2 and HTTP/1 on one connection. tonic's server would hide the connection from its calls.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;
use roost_cluster::call::requested_timeout;
use roost_cluster::rpc::HttpService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Status, TimeoutExpired};

use super::ListenerPort;
use super::executor::ConnectionExecutor;
use super::meter::{ConnectionMeter, MeteredReply};
use crate::limits;

/// Maximum number of concurrent calls on one connection. HTTP/2 recommends at least 100, and load generators open few
/// connections.
pub(super) const STREAMS_MAX: u32 = 1024;
/// Bytes of requests that a caller may send before they are read.
pub(super) const WINDOW_BYTES: u32 = 1 << 20;
/// Maximum frame size for clients. Large frames save system calls on large inserts.
const FRAME_BYTES_MAX: u32 = 256 << 10;
/// The HTTP/1 buffer, which must fit a request's headers. Browsers send the cookies of all ports of a host.
const HTTP1_BUFFER_BYTES: usize = 64 << 10;

fn builder(port: ListenerPort, executor: ConnectionExecutor) -> Builder<ConnectionExecutor> {
    let mut builder = Builder::new(executor.clone());
    // Without `writev`, hyper would copy a reply, which would release its memory charge before it is sent.
    builder.http1().max_buf_size(HTTP1_BUFFER_BYTES).writev(true);
    // A header timeout would also close idle connections, which load balancers expect to stay open.
    builder.http1().header_read_timeout(None);
    let (interval, timeout) = match port {
        ListenerPort::Peer => (limits::PEER_KEEPALIVE_INTERVAL, limits::PEER_KEEPALIVE_TIMEOUT),
        _ => (limits::KEEPALIVE_INTERVAL, limits::KEEPALIVE_TIMEOUT),
    };
    builder
        .http2()
        .timer(executor)
        .keep_alive_interval(interval)
        .keep_alive_timeout(timeout)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_header_list_size(limits::HEADER_BYTES_MAX)
        .max_frame_size((port == ListenerPort::Client).then_some(FRAME_BYTES_MAX));
    match port {
        // The client listener needs HTTP/1 for Milvus' REST API and etcd's HTTP endpoints.
        ListenerPort::Client | ListenerPort::Http => builder,
        ListenerPort::Internal | ListenerPort::Peer => builder.http2_only(),
    }
}

/// After `stop`, the connection accepts no new calls and closes when the last one finishes.
pub(super) fn serve(
    port: ListenerPort,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    connect_info: Option<TcpConnectInfo>,
    service: impl HttpService,
    meter: Arc<ConnectionMeter>,
    executor: ConnectionExecutor,
    stop: watch::Receiver<()>,
) -> BoxFuture<'static, ()> {
    let service = RefCell::new(service);
    let handler = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (mut request, call) = meter.begin_call(request);
        if let Some(connect_info) = &connect_info {
            request.extensions_mut().insert(connect_info.clone());
        }
        let timeout = requested_timeout(request.headers());
        // Our services are always ready.
        let reply = service.borrow_mut().call(request);
        async move {
            let reply = match timeout {
                Some(timeout) => tokio::time::timeout(timeout, reply).await,
                None => Ok(reply.await),
            };
            let Ok(response) =
                reply.unwrap_or_else(|_| Ok(Status::cancelled(TimeoutExpired(()).to_string()).into_http()));
            Ok::<Response<MeteredReply>, Infallible>(call.wrap_response(response))
        }
    });
    let mut connection = Box::pin(builder(port, executor).serve_connection(TokioIo::new(stream), handler).into_owned());
    let mut stop_rx = stop.clone();
    let mut stopped = async move { drop(stop_rx.changed().await) }.boxed().fuse();
    Box::pin(poll_fn(move |context| {
        // The listener waits until its receivers are dropped.
        let _ = &stop;
        if stopped.poll_unpin(context).is_ready() {
            connection.as_mut().graceful_shutdown();
        }
        connection.poll_unpin(context).map(|result| {
            if let Err(error) = result {
                tracing::debug!(%error, "connection failed");
            }
        })
    }))
}
