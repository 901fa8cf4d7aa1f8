//! Transfers snapshots. The sender encodes a snapshot while sending it, through a bounded channel. The receiver writes
//! it to a file and verifies it. Neither side holds more than a few chunks in memory.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use openraft::errors::RPCError;
use openraft::raft::SnapshotResponse;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::client::{PeerClient, decode, encode, rpc_error};
use super::proto::SnapshotChunk;
use crate::offload::{self, blocking};
use crate::record;
use crate::snapshot::{SnapshotData, SnapshotFile, TemporaryFile};
use crate::types::{TypeConfig, Vote};

/// Size of one message.
const CHUNK_BYTES: usize = 512 << 10;
/// Chunks that may wait for the network.
const CHUNKS_QUEUED: usize = 4;
/// The transfer is aborted if the sender sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Verifying and installing take time in proportion to the state. Nothing else waits for the reply.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(1800);

/// Prefix of the names of files that are being received.
const PARTIAL_PREFIX: &str = "receiving-";

/// Removes the files of interrupted transfers. Must be called before anything is received.
pub fn remove_partial_snapshots(dir: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PARTIAL_PREFIX) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Streams a snapshot file's bytes. Encoding runs on a blocking thread and waits for the receiver.
pub fn stream_snapshot(data: SnapshotData) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(CHUNKS_QUEUED);
    if !offload::is_multi_threaded() {
        tokio::spawn(send_inline(data, sender));
        return receiver;
    }
    tokio::task::spawn_blocking(move || {
        let mut out = ChunkWriter { sender: sender.clone(), chunk: Vec::with_capacity(CHUNK_BYTES) };
        if let Err(error) = data.write_to(&mut out).and_then(|_| out.flush()) {
            // The receiver may be gone, and then does not need the error.
            let _ = sender.blocking_send(Err(error));
        }
    });
    receiver
}

/// Encodes the whole snapshot up front, because a single-threaded runtime cannot block on the receiver.
async fn send_inline(data: SnapshotData, sender: mpsc::Sender<io::Result<Bytes>>) {
    let mut file = Vec::new();
    let chunks = match data.write_to(&mut file) {
        Ok(_) => file.chunks(CHUNK_BYTES).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect(),
        Err(error) => vec![Err(error)],
    };
    for chunk in chunks {
        if sender.send(chunk).await.is_err() {
            return;
        }
    }
}

struct ChunkWriter {
    sender: mpsc::Sender<io::Result<Bytes>>,
    chunk: Vec<u8>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK_BYTES));
        let closed = |_| io::Error::new(io::ErrorKind::BrokenPipe, "the receiver of the snapshot is gone");
        self.sender.blocking_send(Ok(chunk.into())).map_err(closed)
    }
}

impl PeerClient {
    /// Sends a snapshot and waits until the peer has installed it.
    pub(super) async fn send_snapshot(
        &self,
        vote: Vote,
        data: SnapshotData,
    ) -> Result<SnapshotResponse<TypeConfig>, RPCError<TypeConfig>> {
        let head = SnapshotChunk { record: encode(&vote)?, data: Bytes::new() };
        let chunks = ReceiverStream::new(stream_snapshot(data)).take_while(|chunk| std::future::ready(chunk.is_ok()));
        let body = chunks.filter_map(|chunk| std::future::ready(chunk.ok()));
        let messages =
            futures::stream::iter([head]).chain(body.map(|data| SnapshotChunk { record: Bytes::new(), data }));
        let mut request = self.sign(messages);
        request.set_timeout(INSTALL_TIMEOUT);
        let mut rpc = self.rpc().map_err(rpc_error)?;
        decode(rpc.install_snapshot(request).await.map_err(rpc_error)?.into_inner())
    }
}

/// Receives a snapshot into `dir`. An incomplete or damaged one is removed.
pub async fn receive_snapshot(mut input: Streaming<SnapshotChunk>, dir: &Path) -> Result<(Vote, SnapshotFile), Status> {
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
    let partial = TemporaryFile(dir.join(format!("{PARTIAL_PREFIX}{number}.snapshot")));
    let head = next_chunk(&mut input).await?.ok_or_else(|| Status::invalid_argument("an empty snapshot stream"))?;
    let vote: Vote = record::decode(&head.record).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let result = write_file(&mut input, &partial.0).await;
    result?;
    let path = partial.0.clone();
    let file = blocking(move || SnapshotFile::verify(&path)).await;
    let file = file.map_err(|error| Status::data_loss(format!("the received snapshot is invalid: {error}")))?;
    Ok((vote, SnapshotFile { temporary: Some(Arc::new(partial)), ..file }))
}

async fn next_chunk(input: &mut Streaming<SnapshotChunk>) -> Result<Option<SnapshotChunk>, Status> {
    let message = tokio::time::timeout(IDLE_TIMEOUT, input.message()).await;
    message.map_err(|_| Status::deadline_exceeded("the sender of the snapshot timed out"))?
}

async fn write_file(input: &mut Streaming<SnapshotChunk>, path: &Path) -> Result<(), Status> {
    let to_status = |error: io::Error| Status::internal(format!("cannot store the snapshot: {error}"));
    let path = path.to_path_buf();
    let create = move || {
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        std::fs::File::create(path)
    };
    let mut file = blocking(create).await.map_err(to_status)?;
    while let Some(chunk) = next_chunk(input).await? {
        let write = move || file.write_all(&chunk.data).map(|()| file);
        file = blocking(write).await.map_err(to_status)?;
    }
    Ok(())
}
