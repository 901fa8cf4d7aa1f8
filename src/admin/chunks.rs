//! Streams a snapshot as gRPC messages. A blocking thread writes the chunks, and a bounded channel carries them to the
//! caller, so neither side holds more than a few chunks in memory.

use std::io::{self, Write};
use std::mem;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::Status;

use super::AdminError;
use crate::limits;
use std::time::Duration;

/// The stream is aborted if its reader accepts nothing for this long, which releases the storage snapshot.
const READER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A writer that splits its input into chunks, and sends each chunk as one message.
pub struct ChunkWriter<T> {
    tx: mpsc::Sender<Result<T, Status>>,
    to_message: Box<dyn Fn(Vec<u8>) -> T + Send>,
    runtime: Handle,
    buffer: Vec<u8>,
}

/// Streams the output of `write`, wrapping each chunk with `to_message`. Holds the permit until `write` has finished.
pub fn stream<T: Send + 'static>(
    permit: OwnedSemaphorePermit,
    to_message: impl Fn(Vec<u8>) -> T + Send + 'static,
    write: impl FnOnce(&mut ChunkWriter<T>) -> io::Result<()> + Send + 'static,
) -> mpsc::Receiver<Result<T, Status>> {
    let (tx, rx) = mpsc::channel(limits::ADMIN_STREAM_BUFFER + 1);
    // Reserve a slot for an error. If a full channel dropped it, a truncated stream would look complete.
    let error_slot = tx.clone().try_reserve_owned();
    let runtime = Handle::current();
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let mut chunks = ChunkWriter { tx, to_message: Box::new(to_message), runtime, buffer: Vec::new() };
        if let Err(error) = write(&mut chunks).and_then(|()| chunks.flush()) {
            tracing::warn!(%error, "snapshot save failed");
            let status = AdminError::Failed(format!("cannot read the snapshot: {error}")).into();
            // A caller that has disconnected does not need the error.
            let _ = error_slot.map(|slot| slot.send(Err(status)));
        }
    });
    rx
}

impl<T> ChunkWriter<T> {
    /// Sends a message directly. It follows the flushed chunks, but precedes any bytes that are still buffered.
    pub fn send(&self, message: T) -> io::Result<()> {
        let send = self.tx.send_timeout(Ok(message), READER_IDLE_TIMEOUT);
        self.runtime.block_on(send).map_err(|_| io::Error::other("the caller stopped reading"))
    }
}

impl<T> Write for ChunkWriter<T> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let capacity = limits::SNAPSHOT_CHUNK_BYTES.saturating_sub(self.buffer.len());
        let (accepted, _) = data.split_at_checked(capacity).unwrap_or((data, &[]));
        self.buffer.extend_from_slice(accepted);
        if self.buffer.len() >= limits::SNAPSHOT_CHUNK_BYTES {
            self.flush()?;
        }
        Ok(accepted.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = mem::take(&mut self.buffer);
        if chunk.is_empty() { Ok(()) } else { self.send((self.to_message)(chunk)) }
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
        let write = |chunks: &mut ChunkWriter<()>| {
            (0..limits::ADMIN_STREAM_BUFFER).try_for_each(|_| chunks.send(()))?;
            Err(io::Error::other("given up"))
        };
        let mut rx = stream(permits.clone().try_acquire_owned().unwrap(), drop, write);
        drop(permits.acquire().await);
        let last = std::iter::from_fn(|| rx.try_recv().ok()).last();
        assert!(last.unwrap().unwrap_err().message().contains("given up"));
    }
}
