//! The follower's side of an append connection: passes requests to Raft as they arrive, and replies in order.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::{BoxFuture, MaybeDone, maybe_done};
use tokio::task::unconstrained;

use super::{AppendReply, Request, decode_request};
use crate::codec;
use crate::host::{DiskMonitor, RaftNode};
use crate::machine::Machine;
use crate::network::demux::PeerConnection;
use crate::network::frames::FramedIo;
use crate::network::handshake::{HANDSHAKE_BYTES_MAX, accept_handshake};
use crate::network::service::authenticate;
use crate::record::StableFormat;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delays a rejection, because the leader resends the entries immediately. The leader's timeout is at least a second.
const REJECT_DELAY: Duration = Duration::from_millis(800);
/// Maximum number of pending requests per connection. Reading stops at this limit.
const REQUESTS_MAX: usize = 64;
/// Maximum size of the unsent replies. Reading stops at this limit.
const REPLY_BYTES_MAX: usize = 64 << 10;

/// Serves one append connection until it ends.
pub type AppendService = Arc<dyn Fn(PeerConnection) -> BoxFuture<'static, ()> + Send + Sync>;

/// Returns the service for leaders that append to `node`.
pub(crate) fn append_service<M: Machine>(node: Arc<RaftNode<M>>, disk: DiskMonitor<M>) -> AppendService {
    Arc::new(move |conn| {
        let node = node.clone();
        let disk = disk.clone();
        Box::pin(async move {
            match serve(&node, &disk, conn).await {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    tracing::warn!(%error, "invalid data from a peer; closing its connection");
                }
                Err(error) => tracing::debug!(%error, "connection of a leader failed"),
                Ok(()) => {}
            }
        })
    })
}

async fn serve<M: Machine>(node: &RaftNode<M>, disk: &DiskMonitor<M>, mut conn: PeerConnection) -> io::Result<()> {
    let on_authenticated = conn.on_authenticated.take();
    let mut frames = conn.into_frames(HANDSHAKE_BYTES_MAX);
    let handshake = accept_handshake(&mut frames, |claims| authenticate(node, claims, true).map(|_| ()));
    if tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await?? {
        if let Some(notify) = on_authenticated {
            notify();
        }
        serve_requests(frames, |request| append(node, disk, request)).await?;
    }
    Ok(())
}

async fn append<M: Machine>(node: &RaftNode<M>, disk: &DiskMonitor<M>, request: Request) -> AppendReply {
    // Heartbeats have no entries, so a node paused for low disk space still knows its leader and grants the lease.
    if !request.entries.is_empty() && disk.is_paused() {
        tokio::time::sleep(REJECT_DELAY).await;
        return Err("this node is short of disk space and appends no entries".to_owned());
    }
    let prev = request.prev_log_id;
    node.check_history(&request.vote, prev.into_iter().chain(request.entries.iter().map(|entry| entry.log_id)))?;
    let result = node.raft.append_entries(request).await.map_err(|fatal| fatal.to_string())?;
    // The wire format has no field for the conflict hint.
    Ok(result.map_err(Into::into))
}

/// Answers requests with the results of `append` until the other side closes the connection. Returns an error if the
/// connection fails or contains an invalid request.
pub async fn serve_requests<F>(frames: FramedIo, append: impl Fn(Request) -> F) -> io::Result<()>
where
    F: Future<Output = AppendReply>,
{
    let mut server = AppendServer { frames, append, pending: VecDeque::new() };
    poll_fn(|context| server.poll(context)).await
}

type PendingAppend<F> = Pin<Box<MaybeDone<tokio::task::Unconstrained<F>>>>;

struct AppendServer<A, F: Future> {
    frames: FramedIo,
    append: A,
    /// The requests that Raft has not completed yet, in order.
    pending: VecDeque<PendingAppend<F>>,
}

impl<A: Fn(Request) -> F, F: Future<Output = AppendReply>> AppendServer<A, F> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            self.queue_replies(context)?;
            let sent = self.frames.is_flushed() || self.frames.poll_send(context)?.is_ready();
            if self.pending.len() >= REQUESTS_MAX || self.frames.unsent_bytes() >= REPLY_BYTES_MAX {
                // This task is woken when Raft completes a request or the socket becomes writable.
                if !sent || !self.is_next_ready(context) {
                    return Poll::Pending;
                }
                continue;
            }
            let Some(frame) = ready!(self.frames.poll_frame(context))? else { return Poll::Ready(Ok(())) };
            // A request enters Raft's queue when its future is first polled. Requests stay in order while the queue has
            // room for 65,536 messages; beyond that Raft may report a conflict, and the leader resends. The future must
            // be unconstrained: without any of tokio's budget left, it would do nothing yet, and the next request could
            // overtake it.
            let mut future = Box::pin(maybe_done(unconstrained((self.append)(decode_request(frame)?))));
            let _ = future.as_mut().poll(context);
            self.pending.push_back(future);
        }
    }

    fn is_next_ready(&mut self, context: &mut Context<'_>) -> bool {
        self.pending.front_mut().is_some_and(|pending| pending.as_mut().poll(context).is_ready())
    }

    /// Queues Raft's replies for sending, in order, until the send buffer is full.
    fn queue_replies(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while self.frames.unsent_bytes() < REPLY_BYTES_MAX && self.is_next_ready(context) {
            let reply = self.pending.pop_front().and_then(|mut pending| pending.as_mut().take_output());
            let Some(reply) = reply else { continue };
            self.frames.put(|out| codec::encode_into(&reply.to_record(), out))?;
        }
        Ok(())
    }
}
