//! Request bodies that are counted in the budget while their services read them. A unary call counts with
//! everything received until it is answered, and a stream with its largest message, whose buffer tonic keeps.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use roost_core::rpc::fields::FRAME_HEADER;
use tonic::Status;
use tonic::body::Body;

use crate::budget::Charge;

/// The bytes that count.
enum Counting {
    /// All bytes received so far.
    All(usize),
    /// The bytes of the largest message.
    Largest(Framing),
}

/// The position of a stream in gRPC's framing.
#[derive(Default)]
struct Framing {
    header: [u8; FRAME_HEADER],
    had: usize,
    /// The bytes that the message still lacks, once its header is complete.
    lacks: usize,
    open: usize,
    largest: usize,
}

impl Framing {
    /// Returns how many bytes of the largest message have arrived, including this data.
    fn after(&mut self, mut data: &[u8]) -> usize {
        while let Some((byte, rest)) = data.split_first() {
            if let Some(slot) = self.header.get_mut(self.had) {
                *slot = *byte;
                (self.had, data) = (self.had + 1, rest);
                if self.had == FRAME_HEADER {
                    let [_, length @ ..] = self.header;
                    self.lacks = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                }
            } else {
                let taken = self.lacks.min(data.len());
                data = data.get(taken..).unwrap_or_default();
                self.lacks -= taken;
                self.open += taken;
            }
            self.largest = self.largest.max(self.open + self.had);
            if self.had == FRAME_HEADER && self.lacks == 0 {
                (self.had, self.open) = (0, 0);
            }
        }
        self.largest
    }
}

/// A body whose bytes are counted as they arrive. If the budget has no room, the body ends with `refusal`.
pub(super) struct Metered {
    body: Body,
    charge: Arc<Charge>,
    counting: Counting,
    refusal: fn() -> Status,
}

impl Metered {
    /// Counts all bytes until every clone of `charge` is dropped.
    pub(super) fn call(body: Body, charge: &Arc<Charge>, refusal: fn() -> Status) -> Body {
        Self::counting(body, charge, Counting::All(0), refusal)
    }

    /// Counts the largest message until the stream ends.
    pub(super) fn stream(body: Body, charge: &Arc<Charge>, refusal: fn() -> Status) -> Body {
        Self::counting(body, charge, Counting::Largest(Framing::default()), refusal)
    }

    fn counting(body: Body, charge: &Arc<Charge>, counting: Counting, refusal: fn() -> Status) -> Body {
        Body::new(Metered { body, charge: charge.clone(), counting, refusal })
    }
}

impl HttpBody for Metered {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
        {
            let counts = match &mut self.counting {
                Counting::All(bytes) => {
                    *bytes += data.len();
                    *bytes
                }
                Counting::Largest(framing) => framing.after(data),
            };
            if !self.charge.try_set(counts) {
                return Poll::Ready(Some(Err((self.refusal)())));
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full, StreamBody};

    use super::*;
    use crate::budget::{Budget, Group};

    fn full() -> Status {
        Status::resource_exhausted("full")
    }

    fn pieces(of: &[&'static [u8]]) -> Body {
        let frames: Vec<_> = of.iter().map(|piece| Ok::<_, Status>(Frame::data(Bytes::from_static(piece)))).collect();
        Body::new(StreamBody::new(futures::stream::iter(frames)))
    }

    /// A group of clients has 16 of its 32 parts.
    fn charge(clients_bytes: usize) -> Arc<Charge> {
        Arc::new(Charge::new(&Budget::new(2 * clients_bytes, u64::MAX).open(Group::Clients, None), 0))
    }

    #[tokio::test]
    async fn a_call_counts_until_it_ends_even_if_its_body_is_dropped() {
        let charge = charge(1 << 20);
        let read = Metered::call(pieces(&[b"1234", b"567"]), &charge, full).collect().await.unwrap();
        assert_eq!((read.to_bytes(), charge.bytes()), (Bytes::from_static(b"1234567"), 7));
        let large = Body::new(Full::new(Bytes::from(vec![0; 1 << 20])));
        assert_eq!(Metered::call(large, &charge, full).collect().await.unwrap_err().message(), "full");
    }

    #[tokio::test]
    async fn a_stream_counts_its_largest_message() {
        let charge = charge(1 << 20);
        let mut body = Metered::stream(
            pieces(&[
                &[0, 0, 0],
                &[0, 3, 1, 2],
                &[3],
                &[0, 0, 0, 0, 0],
                &[0, 0, 0, 0, 1, 9, 0, 0, 0, 0, 4, 1],
                &[2, 3, 4, 0],
                &[0, 0, 0, 50, 1, 2, 3],
            ]),
            &charge,
            full,
        );
        for counted in [3, 7, 8, 8, 8, 9, 9] {
            assert!(body.frame().await.unwrap().is_ok());
            assert_eq!(charge.bytes(), counted);
        }
    }
}
