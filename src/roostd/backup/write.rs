//! Creates one backup: records it, flushes, uploads a snapshot in parts, verifies it and publishes the manifest.

use std::io::{self, Write};

use prost::Message;
use roost_admin::{KeyHistory, SnapshotSource};
use roost_cluster::backup_store::{BackupStore, part_file, run_blocking, with_restored};
use roost_cluster::leader::Leader;
use roost_state_machine::pb::store::Backup;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::backup::{self, BACKUPS, BeginBackup, FailBackup, KeepBackup};
use tokio::sync::mpsc;

use super::BackupContext;
use super::task::BackupError;

/// Each part is uploaded in one request, which must finish within `object_storage.request_timeout_ms`.
const PART_BYTES: usize = 4 << 20;

impl BackupContext {
    /// Writes a backup and records its success or failure.
    pub(super) async fn back_up(&self, leader: &Leader) -> Result<(), BackupError> {
        match self.write(leader).await {
            Ok(backup) => {
                self.propose(leader, KeepBackup { backup: backup.encode_to_vec() }).await?;
                tracing::info!(name = backup.name, bytes = backup.bytes, index = backup.index, "a backup is kept");
                Ok(())
            }
            Err(BackupError::Failed(reason)) => self.record_failure(leader, reason).await,
            Err(error) => Err(error),
        }
    }

    pub(super) async fn record_failure(&self, leader: &Leader, reason: String) -> Result<(), BackupError> {
        tracing::warn!(reason, "a backup has failed");
        self.propose(leader, FailBackup { reason }).await.map(drop)
    }

    async fn write(&self, leader: &Leader) -> Result<Backup, BackupError> {
        let store = self.writable_store().await?;
        // Adopt inherited backups now, because adoption stops after this cluster's first successful backup.
        self.adopt_backups(leader, &store).await?;
        let row = self.begin(leader).await?;
        self.write_markers(leader).await?;
        let hold = match self.datacoord.get() {
            Some(datacoord) => Some(datacoord.hold_compactions().await),
            None => None,
        };
        let unflushed = self.flush_all(leader).await?;
        if !unflushed.is_empty() {
            tracing::warn!(name = row.name, reason = unflushed, "a backup is incomplete");
        }
        let node = self.node.get().ok_or_else(|| "this node cannot take snapshots".to_owned())?;
        let source = node.pin_snapshot(KeyHistory::Omitted).await.map_err(|error| error.to_string())?;
        drop(hold);
        if source.begin.may_be_stale {
            return Err(BackupError::Failed("no quorum confirmed that the snapshot has all writes".to_owned()));
        }
        let cluster_id = source.begin.cluster_id.clone();
        let index = source.begin.index;
        // The clock and the ID counter are read after the snapshot, so they are upper bounds on its contents.
        let (ended_ms, next_id) = self.read(|read| Ok((View::new(read).clock_ms()?, View::new(read).next_id()?)))?;
        let node_id = self.raft.node_id();
        let url = self.config.backup.full_url(&self.config.object_storage).unwrap_or_default();
        let row = Backup { cluster_id, node_id, url, ended_ms, index, next_id, unflushed, ..row };
        let row = upload(&store, row, source).await?;
        // A trial restore verifies the upload. `open_ids` are the segments and stats whose files may still be replaced.
        let open_ids =
            with_restored(&self.config, &store, &row, self.acquire_scratch_dir().await?, backup::open_ids).await?;
        store.publish(&row).await?;
        if store.backup(&row.name).await? != row {
            return Err(BackupError::Failed(format!("the manifest of {} differs from what was written", row.name)));
        }
        Ok(Backup { lists_open_ids: open_ids.is_some(), open_ids: open_ids.unwrap_or_default(), ..row })
    }

    async fn begin(&self, leader: &Leader) -> Result<Backup, BackupError> {
        let name = self.propose(leader, BeginBackup { series: rand::random() }).await?.name;
        let row = self.read(|read| BACKUPS.get(read, &name))?;
        Ok(row.ok_or_else(|| "the backup was aborted right after it started".to_owned())?)
    }
}

/// Uploads the snapshot in parts. Returns `row` with the size and checksum filled in.
pub(super) async fn upload(store: &BackupStore, mut row: Backup, source: SnapshotSource) -> Result<Backup, String> {
    let (sender, mut parts) = mpsc::channel(1);
    let writer = run_blocking(move || {
        let mut out = PartWriter { sender, part: Vec::new() };
        (source.write)(&mut out)?;
        out.send()
    });
    let uploader = async move {
        let mut hasher = blake3::Hasher::new();
        while let Some(part) = parts.recv().await {
            hasher.update(&part);
            row.bytes += part.len() as u64;
            store.write(&part_file(&row.name, row.pieces), part).await?;
            row.pieces += 1;
        }
        Ok::<_, String>(Backup { blake3: hasher.finalize().to_hex().to_string(), ..row })
    };
    // A failed upload also fails the writer with a broken pipe, so report the upload error first.
    let (uploaded, written) = tokio::join!(uploader, writer);
    let row = uploaded?;
    written.map(|()| row).map_err(|reason| format!("cannot read the snapshot: {reason}"))
}

/// Splits a byte stream into parts of `PART_BYTES`.
struct PartWriter {
    sender: mpsc::Sender<Vec<u8>>,
    part: Vec<u8>,
}

impl PartWriter {
    fn send(&mut self) -> io::Result<()> {
        self.sender.blocking_send(std::mem::take(&mut self.part)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for PartWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.part.len() >= PART_BYTES {
            self.send()?;
        }
        let chunk = data.get(..PART_BYTES - self.part.len()).unwrap_or(data);
        self.part.extend_from_slice(chunk);
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
