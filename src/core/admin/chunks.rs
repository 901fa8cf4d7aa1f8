//! Streams a snapshot as messages. A blocking thread writes the chunks, and a bounded channel carries them to the
//! caller. So neither side holds more than a few of them in memory.

use std::io::{self, Write};
use std::mem;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::Status;

use super::Error;
use crate::limits;
use std::time::Duration;

/// A reader of a snapshot that accepts nothing for this long is abandoned, so that the pinned view is released.
const SNAPSHOT_READER_IDLE_MAX: Duration = Duration::from_secs(60);

/// Cuts the written bytes into messages.
pub struct Chunks<T> {
    messages: mpsc::Sender<Result<T, Status>>,
    message: Box<dyn Fn(Vec<u8>) -> T + Send>,
    runtime: Handle,
    filling: Vec<u8>,
}

/// Streams the bytes that `write` writes. Each chunk becomes a message through `message`. The permit is held until the
/// end.
pub fn stream<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    message: impl Fn(Vec<u8>) -> T + Send + 'static,
    write: impl FnOnce(&mut Chunks<T>) -> io::Result<()> + Send + 'static,
) -> mpsc::Receiver<Result<T, Status>> {
    let (messages, received) = mpsc::channel(limits::ADMIN_STREAM_BUFFER + 1);
    // An error must fit into a full channel, or the stream would end like a complete one.
    let for_error = messages.clone().try_reserve_owned();
    let runtime = Handle::current();
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let mut chunks = Chunks { messages, message: Box::new(message), runtime, filling: Vec::new() };
        if let Err(error) = write(&mut chunks).and_then(|()| chunks.flush()) {
            tracing::warn!(%error, "snapshot save failed");
            let status = Error::Failed(format!("cannot read the snapshot: {error}")).into();
            // A caller that is gone needs no reason.
            let _ = for_error.map(|room| room.send(Err(status)));
        }
    });
    received
}

impl<T> Chunks<T> {
    /// Sends a separate message, after everything that was flushed.
    pub fn send(&self, message: T) -> io::Result<()> {
        let sending = self.messages.send_timeout(Ok(message), SNAPSHOT_READER_IDLE_MAX);
        self.runtime.block_on(sending).map_err(|_| io::Error::other("the caller stopped reading"))
    }
}

impl<T> Write for Chunks<T> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let room = limits::SNAPSHOT_CHUNK_BYTES.saturating_sub(self.filling.len());
        let (taken, _) = data.split_at_checked(room).unwrap_or((data, &[]));
        self.filling.extend_from_slice(taken);
        if self.filling.len() >= limits::SNAPSHOT_CHUNK_BYTES {
            self.flush()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let filled = mem::take(&mut self.filling);
        if filled.is_empty() { Ok(()) } else { self.send((self.message)(filled)) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn an_error_does_not_wait_for_the_reader() {
        let permits = Arc::new(Semaphore::new(1));
        let write = |chunks: &mut Chunks<()>| {
            (0..limits::ADMIN_STREAM_BUFFER).try_for_each(|_| chunks.send(()))?;
            Err(io::Error::other("given up"))
        };
        let mut received = stream(permits.clone().try_acquire_owned().unwrap(), drop, write);
        drop(permits.acquire().await);
        let last = std::iter::from_fn(|| received.try_recv().ok()).last();
        assert!(last.unwrap().unwrap_err().message().contains("given up"));
    }
}
