//! The peer's side of an append connection: passes requests to Raft as they arrive, and answers them in order.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::{BoxFuture, MaybeDone, maybe_done};
use tokio::task::unconstrained;

use super::{Answer, Request, request};
use crate::codec;
use crate::host::HostCore;
use crate::machine::Machine;
use crate::network::demux::Accepted;
use crate::network::frames::Frames;
use crate::network::handshake::{GREETING_BYTES_MAX, be_greeted};
use crate::network::service::admit;
use crate::record::Recorded;

/// How long a new connection may take for its handshake.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay of a refusal, because the leader sends the same entries again at once. It waits at least a second.
const REFUSAL_PAUSE: Duration = Duration::from_millis(800);
/// Requests of one connection that Raft has not answered. At this limit no more are read.
const REQUESTS_MAX: usize = 64;
/// Bytes of answers that the leader has not read. At this limit no more requests are read.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Serves one append connection until it ends.
pub type AppendService = Arc<dyn Fn(Accepted) -> BoxFuture<'static, ()> + Send + Sync>;

/// Returns the service for leaders that append to `host`.
pub fn append_service<M: Machine>(host: Arc<HostCore<M>>) -> AppendService {
    Arc::new(move |arrival| {
        let host = host.clone();
        Box::pin(async move {
            match serve(host, arrival).await {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    tracing::warn!(%error, "invalid data from a peer; closing its connection");
                }
                Err(error) => tracing::debug!(%error, "connection of a leader failed"),
                Ok(()) => {}
            }
        })
    })
}

async fn serve<M: Machine>(host: Arc<HostCore<M>>, mut arrival: Accepted) -> io::Result<()> {
    let on_admission = arrival.on_admission.take();
    let mut frames = arrival.frames(GREETING_BYTES_MAX);
    let greeted = be_greeted(&mut frames, |claims| admit(&host, claims, true).map(|_| ()));
    if tokio::time::timeout(GREETING_TIMEOUT, greeted).await?? {
        if let Some(notify) = on_admission {
            notify();
        }
        answer(frames, |request| append(host.clone(), request)).await?;
    }
    Ok(())
}

async fn append<M: Machine>(host: Arc<HostCore<M>>, request: Request) -> Answer {
    // Heartbeats have no entries, so a paused node still knows its leader and grants the lease.
    if !request.entries.is_empty() && host.is_paused() {
        tokio::time::sleep(REFUSAL_PAUSE).await;
        return Err("this node is short of disk space and appends no entries".to_owned());
    }
    let prev = request.prev_log_id;
    host.check_history(&request.vote, prev.into_iter().chain(request.entries.iter().map(|entry| entry.log_id)))?;
    let result = host.raft.append_entries(request).await.map_err(|fatal| fatal.to_string())?;
    // The protocol has no place for the hint of a conflict.
    Ok(result.map_err(Into::into))
}

/// Answers requests with the results of `append` until the other side closes the connection. Returns an error if the
/// connection fails or contains an invalid request.
pub async fn answer<F>(frames: Frames, append: impl Fn(Request) -> F) -> io::Result<()>
where
    F: Future<Output = Answer>,
{
    let mut serving = Serving { frames, append, requested: VecDeque::new() };
    poll_fn(|context| serving.poll(context)).await
}

type Requested<F> = Pin<Box<MaybeDone<tokio::task::Unconstrained<F>>>>;

struct Serving<A, F: Future> {
    frames: Frames,
    append: A,
    /// The requests that Raft has not answered, in order.
    requested: VecDeque<Requested<F>>,
}

impl<A: Fn(Request) -> F, F: Future<Output = Answer>> Serving<A, F> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            self.put_answers(context)?;
            let sent = self.frames.is_flushed() || self.frames.poll_send(context)?.is_ready();
            if self.requested.len() >= REQUESTS_MAX || self.frames.unsent() >= ANSWER_BYTES_MAX {
                // An answer of Raft, or room for answers, wakes this task.
                if !sent || !self.next_is_answered(context) {
                    return Poll::Pending;
                }
                continue;
            }
            let Some(frame) = ready!(self.frames.poll_frame(context))? else { return Poll::Ready(Ok(())) };
            // A request enters Raft's queue when its future is first polled. Requests stay in order while the queue has
            // room for 65,536 messages; beyond that Raft may report a conflict, and the leader resends. The future must
            // be unconstrained: without any of tokio's budget left, it would do nothing yet, and the next request could
            // overtake it.
            let mut asking = Box::pin(maybe_done(unconstrained((self.append)(request(frame)?))));
            let _ = asking.as_mut().poll(context);
            self.requested.push_back(asking);
        }
    }

    fn next_is_answered(&mut self, context: &mut Context<'_>) -> bool {
        self.requested.front_mut().is_some_and(|requested| requested.as_mut().poll(context).is_ready())
    }

    /// Queues Raft's answers for sending, in order, as long as the leader reads them.
    fn put_answers(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while self.frames.unsent() < ANSWER_BYTES_MAX && self.next_is_answered(context) {
            let answer = self.requested.pop_front().and_then(|mut requested| requested.as_mut().take_output());
            let Some(answer) = answer else { continue };
            self.frames.put(|out| codec::encode_into(&answer.to_record(), out))?;
        }
        Ok(())
    }
}
