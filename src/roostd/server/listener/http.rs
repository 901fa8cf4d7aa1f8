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
use roost_core::cluster::call::time_asked;
use roost_core::rpc::HttpService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Status, TimeoutExpired};

use super::Port;
use super::meter::{Meter, MeteredReply};
use super::placement::Placement;
use crate::limits;

/// Maximum number of concurrent calls on one connection. HTTP/2 recommends at least 100, and load generators open few
/// connections.
pub(super) const STREAMS_MAX: u32 = 1024;
/// Bytes of requests that a caller may send before they are read.
pub(super) const WINDOW_BYTES: u32 = 1 << 20;
/// Maximum length of a frame from a client. Large inserts come in few pieces, each of which costs a system call.
const FRAME_BYTES_MAX: u32 = 256 << 10;
/// The buffer of HTTP/1, which the head of a request must fit. Browsers send the cookies of all ports of a host.
const HTTP1_BUFFER_BYTES: usize = 64 << 10;

fn builder(port: Port, placement: Placement) -> Builder<Placement> {
    let mut builder = Builder::new(placement.clone());
    // Without `writev`, hyper would copy a reply, and its charge would end before it is sent.
    builder.http1().max_buf_size(HTTP1_BUFFER_BYTES).writev(true);
    // It would also close idle connections, which load balancers expect to stay.
    builder.http1().header_read_timeout(None);
    let (interval, timeout) = match port {
        Port::Peer => (limits::PEER_KEEPALIVE_INTERVAL, limits::PEER_KEEPALIVE_TIMEOUT),
        _ => (limits::KEEPALIVE_INTERVAL, limits::KEEPALIVE_TIMEOUT),
    };
    builder
        .http2()
        .timer(placement)
        .keep_alive_interval(interval)
        .keep_alive_timeout(timeout)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_header_list_size(limits::HEADER_BYTES_MAX)
        .max_frame_size((port == Port::Client).then_some(FRAME_BYTES_MAX));
    match port {
        // At the client listener, HTTP/1 is for Milvus' REST API and for what etcd serves by it.
        Port::Client | Port::Http => builder,
        Port::Internal | Port::Peer => builder.http2_only(),
    }
}

/// After `stop`, the connection takes no new call and ends with its last one.
pub(super) fn serve(
    port: Port,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ends: Option<TcpConnectInfo>,
    service: impl HttpService,
    meter: Arc<Meter>,
    placement: Placement,
    stop: watch::Receiver<()>,
) -> BoxFuture<'static, ()> {
    let service = RefCell::new(service);
    let calls = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (mut request, call) = meter.begin_call(request);
        if let Some(ends) = &ends {
            request.extensions_mut().insert(ends.clone());
        }
        let time = time_asked(request.headers());
        // Our services are always ready.
        let answer = service.borrow_mut().call(request);
        async move {
            let answer = match time {
                Some(time) => tokio::time::timeout(time, answer).await,
                None => Ok(answer.await),
            };
            let Ok(response) =
                answer.unwrap_or_else(|_| Ok(Status::cancelled(TimeoutExpired(()).to_string()).into_http()));
            Ok::<Response<MeteredReply>, Infallible>(call.answer(response))
        }
    });
    let mut connection = Box::pin(builder(port, placement).serve_connection(TokioIo::new(stream), calls).into_owned());
    let mut own = stop.clone();
    let mut stopped = async move { drop(own.changed().await) }.boxed().fuse();
    Box::pin(poll_fn(move |context| {
        // The listener waits until its receivers are dropped.
        let _ = &stop;
        if stopped.poll_unpin(context).is_ready() {
            connection.as_mut().graceful_shutdown();
        }
        connection.poll_unpin(context).map(|ended| {
            if let Err(error) = ended {
                tracing::debug!(%error, "connection failed");
            }
        })
    }))
}
