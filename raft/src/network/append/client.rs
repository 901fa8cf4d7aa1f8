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

use super::{Answer, Request, put_request};
use crate::network::frames::Frames;
use crate::record;
use crate::types::TypeConfig;

type Failure = RPCError<TypeConfig>;
type Answered = Result<StreamAppendResult<TypeConfig>, Failure>;
pub type Opening = BoxFuture<'static, Result<Frames, Failure>>;
/// The disk that the cluster has on record for the peer, if any.
type Disk = Option<u64>;

/// The connection to one peer. Successive streams of requests reuse it, because every heartbeat is a stream.
#[derive(Default)]
pub enum Line {
    #[default]
    Closed,
    /// The opening continues even if its caller gives up.
    Opening(Disk, Opening),
    Open(Open),
}

impl Line {
    /// Opens the line with `connect`, unless it is open. An open line is replaced if the peer has answered nothing for
    /// `no_progress`. It is also replaced if the cluster now has another `disk` on record, because the peer must then
    /// prove its identity again.
    pub async fn open(
        &mut self,
        disk: Disk,
        no_progress: Duration,
        connect: impl FnOnce() -> Opening,
    ) -> Result<(), Failure> {
        if let Line::Open(open) = self
            && (open.disk != disk || !poll_fn(|context| Poll::Ready(open.is_usable(context, no_progress))).await)
        {
            *self = Line::Closed;
        }
        if let Line::Closed = self {
            *self = Line::Opening(disk, connect());
        }
        if let Line::Opening(disk, opening) = self {
            let (disk, opened) = (*disk, opening.await);
            *self = Line::Closed;
            *self = Line::Open(Open::new(disk, opened?, no_progress));
        }
        Ok(())
    }
}

/// An open connection.
pub struct Open {
    /// The disk on record when the connection was opened.
    disk: Disk,
    frames: Frames,
    /// Requests without an answer, including those of earlier streams.
    unanswered: u64,
    /// When the last answer arrived, or when a request was sent after all others had been answered.
    heard: Instant,
    /// When to check next whether the peer has been silent for too long. Reset when it fires, not for each answer.
    alarm: Pin<Box<Sleep>>,
}

impl Open {
    fn new(disk: Disk, frames: Frames, no_progress: Duration) -> Self {
        let (heard, alarm) = (Instant::now(), Box::pin(tokio::time::sleep(no_progress)));
        Open { disk, frames, unanswered: 0, heard, alarm }
    }

    /// Processes the answers that arrived since the last stream. Returns whether the connection can still be used.
    fn is_usable(&mut self, context: &mut Context<'_>, no_progress: Duration) -> bool {
        while let Poll::Ready(answer) = self.frames.poll_frame(context) {
            if self.answered(answer).is_err() {
                return false;
            }
        }
        self.unanswered == 0 || self.heard.elapsed() < no_progress
    }

    /// Decodes and counts an answer.
    fn answered(&mut self, frame: io::Result<Option<Bytes>>) -> Result<Answer, Failure> {
        let frame = frame.map_err(broken)?.ok_or_else(|| failure("the peer closed the connection"))?;
        let answer = record::decode(&frame).map_err(broken)?;
        let unanswered = self.unanswered.checked_sub(1);
        self.unanswered = unanswered.ok_or_else(|| failure("the peer sent an answer without a request"))?;
        self.heard = Instant::now();
        Ok(answer)
    }

    fn put(&mut self, request: &Request) -> Result<(), Failure> {
        put_request(&mut self.frames, request).map_err(broken)?;
        if self.unanswered == 0 {
            self.heard = Instant::now();
        }
        self.unanswered += 1;
        Ok(())
    }

    /// Fails if a request is unanswered and no answer at all arrived for `no_progress`.
    fn watch(&mut self, context: &mut Context<'_>, no_progress: Duration) -> Result<(), Failure> {
        if self.unanswered == 0 {
            return Ok(());
        }
        while self.alarm.as_mut().poll(context).is_ready() {
            let due = self.heard + no_progress;
            if Instant::now() >= due {
                return Err(failure("the peer did not answer an append in time"));
            }
            self.alarm.as_mut().reset(due);
        }
        Ok(())
    }
}

/// Sends `requests` and yields Raft's answers. The stream ends after its last request, or after the first answer that
/// is not a success. The line then stays open; an error closes it.
///
/// A request is created only after the previous one was answered. openraft takes an answer for all requests up to its
/// log id. This includes a request that only announces a commit for the same entry, even if the peer has not seen it.
/// The time at which *that* request was created would then count for the lease.
pub struct AppendStream<'l, S> {
    line: &'l mut Line,
    /// `None` after the last request.
    requests: Option<S>,
    /// Outstanding answers to requests of earlier streams. They arrive before ours.
    stale: u64,
    /// Set after an answer that is not a success.
    finished: bool,
    no_progress: Duration,
}

impl<'l, S: Stream<Item = Request> + Unpin> AppendStream<'l, S> {
    /// Must be called with an open line.
    pub fn new(line: &'l mut Line, requests: S, no_progress: Duration) -> Self {
        let stale = if let Line::Open(open) = line { open.unanswered } else { 0 };
        AppendStream { line, requests: Some(requests), stale, finished: false, no_progress }
    }

    fn poll_answer(&mut self, context: &mut Context<'_>) -> Poll<Option<Answered>> {
        let Line::Open(open) = &mut *self.line else { return Poll::Ready(None) };
        if let Some(answer) = receive(open, context, &mut self.stale)? {
            return Poll::Ready(Some(Ok(answer)));
        }
        send(open, context, &mut self.requests, self.stale)?;
        open.watch(context, self.no_progress)?;
        match self.requests.is_none() && open.unanswered <= self.stale {
            true => Poll::Ready(None),
            false => Poll::Pending,
        }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for AppendStream<'_, S> {
    type Item = Answered;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Answered>> {
        let this = &mut *self;
        if this.finished {
            return Poll::Ready(None);
        }
        let answer = this.poll_answer(context);
        match &answer {
            Poll::Ready(Some(Err(_))) => *this.line = Line::Closed,
            Poll::Ready(Some(Ok(Err(_)))) => this.finished = true,
            _ => {}
        }
        answer
    }
}

/// Processes the answers that have arrived. A success covers all requests before it, so only the last answer is
/// returned.
fn receive(
    open: &mut Open,
    context: &mut Context<'_>,
    stale: &mut u64,
) -> Result<Option<StreamAppendResult<TypeConfig>>, Failure> {
    let mut last = None;
    while let Poll::Ready(frame) = open.frames.poll_frame(context) {
        if last.is_some() && !matches!(frame, Ok(Some(_))) {
            // The next call gets the same result.
            break;
        }
        let answer = open.answered(frame)?.map_err(Unreachable::from_string)?;
        if *stale > 0 {
            *stale -= 1;
            continue;
        }
        let failed = answer.is_err();
        last = Some(answer);
        if failed {
            break;
        }
    }
    Ok(last)
}

/// Creates the next request if none is unanswered, and sends as much as the connection accepts.
fn send<S: Stream<Item = Request> + Unpin>(
    open: &mut Open,
    context: &mut Context<'_>,
    requests: &mut Option<S>,
    stale: u64,
) -> Result<(), Failure> {
    if let Some(more) = requests
        && open.unanswered <= stale
    {
        match Pin::new(more).poll_next(context) {
            Poll::Ready(Some(request)) => open.put(&request)?,
            Poll::Ready(None) => *requests = None,
            Poll::Pending => {}
        }
    }
    match open.frames.poll_send(context) {
        Poll::Ready(sent) => sent.map_err(broken),
        Poll::Pending => Ok(()),
    }
}

fn broken(error: io::Error) -> Failure {
    NetworkError::new(&error).into()
}

fn failure(why: &str) -> Failure {
    NetworkError::from_string(why).into()
}
