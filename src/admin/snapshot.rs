//! Handlers for the `SnapshotSave`, `SnapshotStatus` and `SnapshotTrigger` admin RPCs.

use std::io::{self, Write};

use roost_state_machine::pb::admin::snapshot_save_chunk::Part;
use roost_state_machine::pb::admin::{
    NodeStatus, SnapshotEnd, SnapshotSaveChunk, SnapshotStatusResponse, SnapshotTriggerResponse,
};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::Status;

use super::node::SnapshotSource;
use super::{AdminError, AdminNode, chunks};

/// Starts to stream the snapshot that `source` pins. The permit is held as long as the pin.
pub fn save(source: SnapshotSource, permit: OwnedSemaphorePermit) -> mpsc::Receiver<Result<SnapshotSaveChunk, Status>> {
    let part = |part| SnapshotSaveChunk { part: Some(part) };
    chunks::stream(
        permit,
        move |data| part(Part::Data(data)),
        move |chunks| {
            chunks.send(part(Part::Begin(source.begin)))?;
            let mut out = HashingWriter { out: chunks, hasher: blake3::Hasher::new() };
            (source.write)(&mut out)?;
            let HashingWriter { out: chunks, hasher } = out;
            chunks.flush()?;
            chunks.send(part(Part::End(SnapshotEnd {
                bytes: hasher.count(),
                blake3: hasher.finalize().as_bytes().to_vec(),
            })))
        },
    )
}

/// Hashes and counts the bytes that are written.
struct HashingWriter<'a, W> {
    out: &'a mut W,
    hasher: blake3::Hasher,
}

impl<W: Write> Write for HashingWriter<'_, W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = self.out.write(data)?;
        let (accepted, _) = data.split_at_checked(written).unwrap_or((data, &[]));
        self.hasher.update(accepted);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

pub fn status(status: &NodeStatus) -> SnapshotStatusResponse {
    SnapshotStatusResponse {
        node_id: status.node_id,
        index: status.snapshot_index,
        term: status.snapshot_term,
        first_log_index: status.first_log_index,
        last_log_index: status.last_log_index,
        applied_index: status.applied_index,
    }
}

pub async fn trigger(node: &dyn AdminNode) -> Result<SnapshotTriggerResponse, AdminError> {
    let index = node.build_snapshot().await?;
    Ok(SnapshotTriggerResponse { node_id: node.status()?.node_id, index })
}
