//! Batches the items to be sent on a stream. All items queued since the last poll are sent as one message, so a single
//! item is not delayed, while many items share one frame, one wake-up and one system call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures::Stream;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;

/// Limits of one relay message, in items and bytes. The item that reaches the byte limit closes the message. The limits
/// are small, so that the leader can start on one message while the next is still in flight.
const RELAY_BATCH_MAX: usize = 1024;
const RELAY_BATCH_BYTES: usize = 1 << 20;

/// A queue of items, ordered by id. It is unbounded, so callers must limit what they push.
pub(super) struct Batcher<T> {
    state: Mutex<State<T>>,
    dequeued: Notify,
}

struct State<T> {
    items: BTreeMap<u64, (usize, T)>,
    bytes: usize,
    waker: Option<Waker>,
    closed: bool,
}

impl<T: Message + 'static> Batcher<T> {
    pub fn new() -> Arc<Self> {
        let state = State { items: BTreeMap::new(), bytes: 0, waker: None, closed: false };
        Arc::new(Batcher { state: Mutex::new(state), dequeued: Notify::new() })
    }

    /// Adds items; a closed batcher drops them.
    pub fn push(&self, items: impl IntoIterator<Item = (u64, T)>) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        for (id, item) in items {
            let bytes = item.encoded_len();
            state.bytes += bytes;
            if let Some((replaced, _)) = state.items.insert(id, (bytes, item)) {
                state.bytes -= replaced;
            }
        }
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Removes a queued item. Returns false if the item has already been sent.
    pub fn remove(&self, id: u64) -> bool {
        let mut state = self.state.lock();
        let removed = state.items.remove(&id);
        if let Some((bytes, _)) = &removed {
            state.bytes -= bytes;
        }
        removed.is_some()
    }

    /// Ends the stream and drops the queued items.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.items.clear();
        state.bytes = 0;
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
    }

    /// Returns the number of queued items and their size in bytes.
    pub fn backlog(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.items.len(), state.bytes)
    }

    /// Waits until a batch is dequeued. Returns at once if that has happened since the last wait.
    pub async fn wait_dequeued(&self) {
        self.dequeued.notified().await;
    }

    /// Returns the stream of messages, which ends after [`Batcher::close`].
    pub fn messages(self: &Arc<Self>) -> impl Stream<Item = Vec<T>> + Send + use<T> {
        let batcher = self.clone();
        futures::stream::poll_fn(move |cx| batcher.poll_batch(cx))
    }

    fn poll_batch(&self, cx: &mut Context<'_>) -> Poll<Option<Vec<T>>> {
        let mut state = self.state.lock();
        if state.closed {
            return Poll::Ready(None);
        }
        if state.items.is_empty() {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let mut batch = Vec::with_capacity(state.items.len().min(RELAY_BATCH_MAX));
        let mut bytes = 0;
        while batch.len() < RELAY_BATCH_MAX && bytes < RELAY_BATCH_BYTES {
            let Some((_, (size, item))) = state.items.pop_first() else { break };
            bytes += size;
            batch.push(item);
        }
        state.bytes -= bytes;
        drop(state);
        self.dequeued.notify_one();
        Poll::Ready(Some(batch))
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};
    use roost_state_machine::pb::relay::{Response, response};

    use super::*;

    fn sized_response(id: u64, bytes: usize) -> (u64, Response) {
        (id, Response { id, kind: Some(response::Kind::Reply(vec![0; bytes].into())), commit_us: 0 })
    }

    #[tokio::test]
    async fn waiting_items_leave_together_within_the_limits() {
        let batcher = Batcher::new();
        let mut messages = Box::pin(batcher.messages());
        assert!(messages.next().now_or_never().is_none());
        batcher.push([sized_response(1, 10)]);
        assert_eq!(messages.next().await.unwrap().len(), 1);
        batcher.push((2..10).map(|id| sized_response(id, 10)));
        assert!(batcher.remove(5) && !batcher.remove(1));
        let ids: Vec<u64> = messages.next().await.unwrap().iter().map(|response| response.id).collect();
        assert_eq!(ids, [2, 3, 4, 6, 7, 8, 9]);
        assert_eq!(batcher.backlog(), (0, 0));
        batcher.push((0..3).map(|id| sized_response(id, RELAY_BATCH_BYTES * 2 / 3)));
        assert_eq!(messages.next().await.unwrap().len(), 2, "the second one reaches the limit");
        assert_eq!(messages.next().await.unwrap().len(), 1);
        let many = RELAY_BATCH_MAX as u64 + 1;
        batcher.push((0..many).map(|id| sized_response(id, 0)));
        assert_eq!(messages.next().await.unwrap().len(), RELAY_BATCH_MAX);
        batcher.close();
        assert!(messages.next().await.is_none());
        batcher.push([sized_response(1, 10)]);
        assert_eq!(batcher.backlog(), (0, 0));
    }
}
