//! Terminates endless streams on shutdown, because a stopping listener waits for its open calls. After the frames that
//! are ready, a reply ends with a status that makes the caller fail over. A forwarded request simply ends.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::HeaderMap;
use http_body::{Body as HttpBody, Frame};
use roost_platform::process::shutdown::Shutdown;
use tonic::Status;
use tonic::body::Body;

/// A body that ends on shutdown or, with `reply_until`, on any other event.
pub(super) struct UntilShutdown {
    body: Body,
    stop: BoxFuture<'static, ()>,
    /// `None` for requests.
    status: Option<fn() -> Status>,
    /// Whether ready frames are sent before ending. A busy stream would then never end.
    should_drain: bool,
    is_done: bool,
}

impl UntilShutdown {
    /// Wraps a reply, which then ends when `stop` is requested.
    pub(super) fn reply(stop: &Shutdown, body: Body, status: fn() -> Status) -> Body {
        Self::until(stop, body, Some(status))
    }

    /// Wraps a request, which then ends when `stop` is requested.
    pub(super) fn request(stop: &Shutdown, body: Body) -> Body {
        Self::until(stop, body, None)
    }

    /// Wraps a reply, which then ends as soon as `event` completes, without draining.
    pub(super) fn reply_until(event: BoxFuture<'static, ()>, body: Body, status: fn() -> Status) -> Body {
        Body::new(UntilShutdown { body, stop: event, status: Some(status), should_drain: false, is_done: false })
    }

    fn until(stop: &Shutdown, body: Body, status: Option<fn() -> Status>) -> Body {
        let stop = stop.clone();
        let stop = Box::pin(async move {
            stop.requested().await;
        });
        Body::new(UntilShutdown { body, stop, status, should_drain: true, is_done: false })
    }
}

impl HttpBody for UntilShutdown {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_done {
            return Poll::Ready(None);
        }
        if self.should_drain
            && let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context)
        {
            return Poll::Ready(frame);
        }
        if self.stop.as_mut().poll(context).is_pending() {
            return if self.should_drain { Poll::Pending } else { Pin::new(&mut self.body).poll_frame(context) };
        }
        self.is_done = true;
        let Some(status) = self.status else { return Poll::Ready(None) };
        let mut trailers = HeaderMap::new();
        status().add_header(&mut trailers)?;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_done || self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};
    use http_body_util::{BodyExt, StreamBody};
    use roost_platform::process::shutdown;

    use super::*;

    fn stopped() -> Status {
        Status::unavailable("stopped")
    }

    #[tokio::test]
    async fn ready_frames_are_sent_before_the_end() {
        let (trigger, stop) = shutdown::channel();
        let ready = [b"a", b"b"].map(|data| Ok::<_, Status>(Frame::data(Bytes::from_static(data))));
        let frames = futures::stream::iter(ready).chain(futures::stream::pending());
        let mut body = UntilShutdown::reply(&stop, Body::new(StreamBody::new(frames)), stopped);
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "a");
        trigger.fire("test");
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "b");
        let trailers = body.frame().await.unwrap().unwrap().into_trailers().unwrap();
        assert_eq!(
            (&trailers["grpc-status"], &trailers["grpc-message"]),
            (&"14".parse().unwrap(), &"stopped".parse().unwrap())
        );
        assert!(body.frame().await.is_none() && body.is_end_stream());
    }

    #[tokio::test]
    async fn another_event_ends_a_busy_stream_at_once() {
        let frames = futures::stream::repeat_with(|| Ok::<_, Status>(Frame::data(Bytes::from_static(b"a"))));
        let mut body = UntilShutdown::reply_until(Box::pin(async {}), Body::new(StreamBody::new(frames)), stopped);
        assert!(body.frame().await.unwrap().unwrap().is_trailers());
    }

    #[tokio::test]
    async fn a_waiting_body_is_woken() {
        let (trigger, stop) = shutdown::channel();
        let never = StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, Status>>());
        let mut body = UntilShutdown::reply(&stop, Body::new(never), stopped);
        assert!(body.frame().now_or_never().is_none());
        let never = StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, Status>>());
        let mut request = UntilShutdown::request(&stop, Body::new(never));
        assert!(request.frame().now_or_never().is_none());
        let waiting = tokio::spawn(async move { body.frame().await.unwrap().unwrap().is_trailers() });
        tokio::task::yield_now().await;
        trigger.fire("test");
        assert!(waiting.await.unwrap());
        assert!(request.frame().await.is_none(), "a request has no status");
    }
}
