//! The leader's side of an append connection.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::StreamAppendResult;
use tokio::time::{Instant, Sleep};

use super::{AppendReply, Request, put_request};
use crate::network::frames::FramedIo;
use crate::record;
use crate::types::TypeConfig;

type RpcError = RPCError<TypeConfig>;
type AppendOutcome = Result<StreamAppendResult<TypeConfig>, RpcError>;
pub type ConnectFuture = BoxFuture<'static, Result<FramedIo, RpcError>>;
/// The random id of the peer's disk, if the cluster has recorded one. It changes when the disk is wiped.
type Incarnation = Option<u64>;

/// The connection to one peer. Successive streams of requests reuse it, because every heartbeat is a stream.
#[derive(Default)]
pub enum AppendConnection {
    #[default]
    Closed,
    /// The connection attempt is kept for the next stream if its caller is cancelled.
    Connecting(Incarnation, ConnectFuture),
    Open(OpenConnection),
}

impl AppendConnection {
    /// Connects with `connect`, unless already connected. Reconnects if the peer has not replied for `stall_timeout`,
    /// or if the cluster has since recorded a different `disk`, because the peer must then prove its identity again.
    pub async fn open(
        &mut self,
        disk: Incarnation,
        stall_timeout: Duration,
        connect: impl FnOnce() -> ConnectFuture,
    ) -> Result<(), RpcError> {
        if let AppendConnection::Open(open) = self
            && (open.disk != disk || !poll_fn(|context| Poll::Ready(open.is_usable(context, stall_timeout))).await)
        {
            *self = AppendConnection::Closed;
        }
        if let AppendConnection::Closed = self {
            *self = AppendConnection::Connecting(disk, connect());
        }
        if let AppendConnection::Connecting(disk, future) = self {
            let disk = *disk;
            let result = future.await;
            *self = AppendConnection::Closed;
            *self = AppendConnection::Open(OpenConnection::new(disk, result?, stall_timeout));
        }
        Ok(())
    }
}

pub struct OpenConnection {
    /// The disk on record when the connection was opened.
    disk: Incarnation,
    frames: FramedIo,
    /// The number of requests that await a reply, including those of earlier streams.
    in_flight: u64,
    /// When the last reply arrived, or when a request was sent on an idle connection.
    last_progress: Instant,
    /// Triggers the next timeout check. It is reset only when it fires, not on every reply.
    timer: Pin<Box<Sleep>>,
}

impl OpenConnection {
    fn new(disk: Incarnation, frames: FramedIo, stall_timeout: Duration) -> Self {
        let last_progress = Instant::now();
        let timer = Box::pin(tokio::time::sleep(stall_timeout));
        OpenConnection { disk, frames, in_flight: 0, last_progress, timer }
    }

    /// Drains the replies that arrived since the last stream. Returns whether the connection can still be used.
    fn is_usable(&mut self, context: &mut Context<'_>, stall_timeout: Duration) -> bool {
        while let Poll::Ready(reply) = self.frames.poll_frame(context) {
            if self.on_reply(reply).is_err() {
                return false;
            }
        }
        self.in_flight == 0 || self.last_progress.elapsed() < stall_timeout
    }

    /// Decodes a reply and marks its request as complete.
    fn on_reply(&mut self, frame: io::Result<Option<Bytes>>) -> Result<AppendReply, RpcError> {
        let frame = frame.map_err(io_error)?.ok_or_else(|| network_error("the peer closed the connection"))?;
        let reply = record::decode(&frame).map_err(io_error)?;
        let in_flight = self.in_flight.checked_sub(1);
        self.in_flight = in_flight.ok_or_else(|| network_error("the peer sent an answer without a request"))?;
        self.last_progress = Instant::now();
        Ok(reply)
    }

    fn enqueue(&mut self, request: &Request) -> Result<(), RpcError> {
        put_request(&mut self.frames, request).map_err(io_error)?;
        if self.in_flight == 0 {
            self.last_progress = Instant::now();
        }
        self.in_flight += 1;
        Ok(())
    }

    /// Fails if a request is in flight and no reply has arrived for `stall_timeout`.
    fn check_timeout(&mut self, context: &mut Context<'_>, stall_timeout: Duration) -> Result<(), RpcError> {
        if self.in_flight == 0 {
            return Ok(());
        }
        while self.timer.as_mut().poll(context).is_ready() {
            let deadline = self.last_progress + stall_timeout;
            if Instant::now() >= deadline {
                return Err(network_error("the peer did not answer an append in time"));
            }
            self.timer.as_mut().reset(deadline);
        }
        Ok(())
    }
}

/// Sends `requests` and yields Raft's replies. The stream ends after its last request or after the first rejection.
/// Both leave the connection open; only an error closes it.
///
/// A request is created only after the previous reply has arrived. openraft treats a reply as acknowledging all
/// requests up to its log id, including a later commit-only request that the peer may not have seen. The lease would
/// then wrongly be counted from the creation of that later request.
pub struct AppendStream<'l, S> {
    conn: &'l mut AppendConnection,
    /// `None` after the last request.
    requests: Option<S>,
    /// The number of outstanding replies to earlier streams. They arrive before this stream's replies.
    stale: u64,
    /// Set after a rejection.
    finished: bool,
    stall_timeout: Duration,
}

impl<'l, S: Stream<Item = Request> + Unpin> AppendStream<'l, S> {
    /// The connection must be open.
    pub fn new(conn: &'l mut AppendConnection, requests: S, stall_timeout: Duration) -> Self {
        let stale = if let AppendConnection::Open(open) = conn { open.in_flight } else { 0 };
        AppendStream { conn, requests: Some(requests), stale, finished: false, stall_timeout }
    }

    fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Option<AppendOutcome>> {
        let AppendConnection::Open(open) = &mut *self.conn else { return Poll::Ready(None) };
        if let Some(reply) = receive(open, context, &mut self.stale)? {
            return Poll::Ready(Some(Ok(reply)));
        }
        send(open, context, &mut self.requests, self.stale)?;
        open.check_timeout(context, self.stall_timeout)?;
        if self.requests.is_none() && open.in_flight <= self.stale { Poll::Ready(None) } else { Poll::Pending }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for AppendStream<'_, S> {
    type Item = AppendOutcome;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<AppendOutcome>> {
        let this = &mut *self;
        if this.finished {
            return Poll::Ready(None);
        }
        let reply = this.poll_reply(context);
        match &reply {
            Poll::Ready(Some(Err(_))) => *this.conn = AppendConnection::Closed,
            Poll::Ready(Some(Ok(Err(_)))) => this.finished = true,
            _ => {}
        }
        reply
    }
}

/// Drains the replies that have arrived. A success covers all earlier requests, so only the last reply is returned.
fn receive(
    open: &mut OpenConnection,
    context: &mut Context<'_>,
    stale: &mut u64,
) -> Result<Option<StreamAppendResult<TypeConfig>>, RpcError> {
    let mut last = None;
    while let Poll::Ready(frame) = open.frames.poll_frame(context) {
        if last.is_some() && !matches!(frame, Ok(Some(_))) {
            // Return the reply first. The next call sees the same error or EOF again.
            break;
        }
        let reply = open.on_reply(frame)?.map_err(Unreachable::from_string)?;
        if *stale > 0 {
            *stale -= 1;
            continue;
        }
        let failed = reply.is_err();
        last = Some(reply);
        if failed {
            break;
        }
    }
    Ok(last)
}

/// Creates the next request if none is in flight, and sends as much as the connection accepts.
fn send<S: Stream<Item = Request> + Unpin>(
    open: &mut OpenConnection,
    context: &mut Context<'_>,
    requests: &mut Option<S>,
    stale: u64,
) -> Result<(), RpcError> {
    if let Some(stream) = requests
        && open.in_flight <= stale
    {
        match Pin::new(stream).poll_next(context) {
            Poll::Ready(Some(request)) => open.enqueue(&request)?,
            Poll::Ready(None) => *requests = None,
            Poll::Pending => {}
        }
    }
    match open.frames.poll_send(context) {
        Poll::Ready(sent) => sent.map_err(io_error),
        Poll::Pending => Ok(()),
    }
}

fn io_error(error: io::Error) -> RpcError {
    NetworkError::new(&error).into()
}

fn network_error(reason: &str) -> RpcError {
    NetworkError::from_string(reason).into()
}
