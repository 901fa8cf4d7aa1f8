//! Charges request bodies to the memory budget while services read them. A unary call is charged for all received bytes
//! until it completes, and a stream for its largest message, whose buffer tonic retains.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use roost_cluster::rpc::fields::FRAME_HEADER_LEN;
use tonic::Status;
use tonic::body::Body;

use crate::budget::MemoryCharge;

enum ChargeMode {
    /// All bytes received so far.
    All(usize),
    /// The bytes of the largest message.
    Largest(Framing),
}

/// The position of a stream in gRPC's framing.
#[derive(Default)]
struct Framing {
    header: [u8; FRAME_HEADER_LEN],
    header_len: usize,
    /// The bytes of the current message that have yet to arrive, once its header is complete.
    remaining: usize,
    received: usize,
    largest: usize,
}

impl Framing {
    /// Returns how many bytes of the largest message have arrived, including this data.
    fn feed(&mut self, mut data: &[u8]) -> usize {
        while let Some((byte, rest)) = data.split_first() {
            if let Some(slot) = self.header.get_mut(self.header_len) {
                *slot = *byte;
                self.header_len += 1;
                data = rest;
                if self.header_len == FRAME_HEADER_LEN {
                    let [_, length @ ..] = self.header;
                    self.remaining = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                }
            } else {
                let len = self.remaining.min(data.len());
                data = data.get(len..).unwrap_or_default();
                self.remaining -= len;
                self.received += len;
            }
            self.largest = self.largest.max(self.received + self.header_len);
            if self.header_len == FRAME_HEADER_LEN && self.remaining == 0 {
                self.header_len = 0;
                self.received = 0;
            }
        }
        self.largest
    }
}

/// A body that is charged as it arrives, and fails with `error` when the budget is exhausted.
pub(super) struct MeteredBody {
    body: Body,
    charge: Arc<MemoryCharge>,
    mode: ChargeMode,
    error: fn() -> Status,
}

impl MeteredBody {
    /// Counts all bytes until every clone of `charge` is dropped.
    pub(super) fn unary(body: Body, charge: &Arc<MemoryCharge>, error: fn() -> Status) -> Body {
        Self::wrap(body, charge, ChargeMode::All(0), error)
    }

    /// Counts the largest message until the stream ends.
    pub(super) fn stream(body: Body, charge: &Arc<MemoryCharge>, error: fn() -> Status) -> Body {
        Self::wrap(body, charge, ChargeMode::Largest(Framing::default()), error)
    }

    fn wrap(body: Body, charge: &Arc<MemoryCharge>, mode: ChargeMode, error: fn() -> Status) -> Body {
        Body::new(MeteredBody { body, charge: charge.clone(), mode, error })
    }
}

impl HttpBody for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(data) = frame.data_ref()
        {
            let total = match &mut self.mode {
                ChargeMode::All(bytes) => {
                    *bytes += data.len();
                    *bytes
                }
                ChargeMode::Largest(framing) => framing.feed(data),
            };
            if !self.charge.try_set(total) {
                return Poll::Ready(Some(Err((self.error)())));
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
    use crate::budget::{CallerGroup, MemoryBudget};

    fn over_budget() -> Status {
        Status::resource_exhausted("full")
    }

    fn chunked_body(chunks: &[&'static [u8]]) -> Body {
        let frames: Vec<_> =
            chunks.iter().map(|chunk| Ok::<_, Status>(Frame::data(Bytes::from_static(chunk)))).collect();
        Body::new(StreamBody::new(futures::stream::iter(frames)))
    }

    /// Clients may use 16 of the budget's 32 shares.
    fn charge(clients_bytes: usize) -> Arc<MemoryCharge> {
        Arc::new(MemoryCharge::new(
            &MemoryBudget::new(2 * clients_bytes, u64::MAX).open_account(CallerGroup::Clients, None),
            0,
        ))
    }

    #[tokio::test]
    async fn a_call_counts_until_it_ends_even_if_its_body_is_dropped() {
        let charge = charge(1 << 20);
        let read = MeteredBody::unary(chunked_body(&[b"1234", b"567"]), &charge, over_budget).collect().await.unwrap();
        assert_eq!((read.to_bytes(), charge.bytes()), (Bytes::from_static(b"1234567"), 7));
        let large = Body::new(Full::new(Bytes::from(vec![0; 1 << 20])));
        assert_eq!(MeteredBody::unary(large, &charge, over_budget).collect().await.unwrap_err().message(), "full");
    }

    #[tokio::test]
    async fn a_stream_counts_its_largest_message() {
        let charge = charge(1 << 20);
        let mut body = MeteredBody::stream(
            chunked_body(&[
                &[0, 0, 0],
                &[0, 3, 1, 2],
                &[3],
                &[0, 0, 0, 0, 0],
                &[0, 0, 0, 0, 1, 9, 0, 0, 0, 0, 4, 1],
                &[2, 3, 4, 0],
                &[0, 0, 0, 50, 1, 2, 3],
            ]),
            &charge,
            over_budget,
        );
        for counted in [3, 7, 8, 8, 8, 9, 9] {
            assert!(body.frame().await.unwrap().is_ok());
            assert_eq!(charge.bytes(), counted);
        }
    }
}
