//! Writes one backup: its row, its pieces, its verification, and its manifest.

use std::io::{self, Write};

use prost::Message;
use roost_core::admin::SnapshotSource;
use roost_core::cluster::leader::Leader;
use roost_core::pb::store::Backup;
use roost_core::state::View;
use roost_core::state::backup::{self, BACKUPS, BackupCommand, BackupReply};
use roost_core::vault::{Vault, blocking, piece_file, restored};
use tokio::sync::mpsc;

use super::Shared;
use super::task::Halt;

/// A piece is one request, which must fit into object_storage.request_timeout_ms.
const PIECE_BYTES: usize = 4 << 20;

impl Shared {
    /// Writes a backup, and records that it is kept or has failed.
    pub(super) async fn back_up(&self, leader: &Leader) -> Result<(), Halt> {
        match self.write(leader).await {
            Ok(backup) => {
                self.propose(leader, BackupCommand::Keep(backup.encode_to_vec())).await?;
                tracing::info!(name = backup.name, bytes = backup.bytes, index = backup.index, "a backup is kept");
                Ok(())
            }
            Err(Halt::Failed(reason)) => self.fail(leader, reason).await,
            Err(halt) => Err(halt),
        }
    }

    pub(super) async fn fail(&self, leader: &Leader, reason: String) -> Result<(), Halt> {
        tracing::warn!(reason, "a backup has failed");
        self.propose(leader, BackupCommand::Fail { reason }).await.map(drop)
    }

    async fn write(&self, leader: &Leader) -> Result<Backup, Halt> {
        let vault = self.vault_for_writes().await?;
        // An inherited backup that is still unknown when this one counts would stay so.
        self.adopt(leader, &vault).await?;
        let row = self.begin(leader).await?;
        self.mark(leader).await?;
        let node = self.node.get().ok_or_else(|| "this node cannot take snapshots".to_owned())?;
        let source = node.pin_snapshot().await.map_err(|error| error.to_string())?;
        if source.begin.may_be_stale {
            return Err(Halt::Failed("no quorum confirmed that the snapshot has all writes".to_owned()));
        }
        let (cluster_id, index) = (source.begin.cluster_id.clone(), source.begin.index);
        // Read after the snapshot was taken, so they are upper bounds.
        let (ended_ms, next_id) = self.read(|read| Ok((View::new(read).clock_ms()?, View::new(read).next_id()?)))?;
        let node_id = self.replica.node_id();
        let url = self.config.backup.full_url(&self.config.object_storage).unwrap_or_default();
        let row = Backup { cluster_id, node_id, url, ended_ms, index, next_id, ..row };
        let row = upload(&vault, row, source).await?;
        let open_ids = restored(&self.config, &vault, &row, self.scratch().await?, backup::open_ids).await?;
        vault.publish(&row).await?;
        if vault.backup(&row.name).await? != row {
            return Err(Halt::Failed(format!("the manifest of {} differs from what was written", row.name)));
        }
        Ok(Backup { lists_open_ids: open_ids.is_some(), open_ids: open_ids.unwrap_or_default(), ..row })
    }

    async fn begin(&self, leader: &Leader) -> Result<Backup, Halt> {
        let row = match self.propose(leader, BackupCommand::Begin { series: rand::random() }).await? {
            BackupReply::Begun { name } => self.read(|read| BACKUPS.get(read, &name))?,
            _ => None,
        };
        Ok(row.ok_or_else(|| "the backup was given up as it began".to_owned())?)
    }
}

/// Streams the snapshot into the pieces of a backup. Returns the row with their size and checksum.
pub(super) async fn upload(vault: &Vault, mut row: Backup, source: SnapshotSource) -> Result<Backup, String> {
    let (sender, mut pieces) = mpsc::channel(1);
    let writing = blocking(move || {
        let mut out = Pieces { sender, piece: Vec::new() };
        (source.write)(&mut out)?;
        out.send()
    });
    let uploading = async move {
        let mut hasher = blake3::Hasher::new();
        while let Some(piece) = pieces.recv().await {
            hasher.update(&piece);
            row.bytes += piece.len() as u64;
            vault.write(&piece_file(&row.name, row.pieces), piece).await?;
            row.pieces += 1;
        }
        Ok::<_, String>(Backup { blake3: hasher.finalize().to_hex().to_string(), ..row })
    };
    // A failed upload also ends the writer, whose error then says nothing.
    let (uploaded, written) = tokio::join!(uploading, writing);
    let row = uploaded?;
    written.map(|()| row).map_err(|why| format!("cannot read the snapshot: {why}"))
}

/// Cuts what is written into pieces.
struct Pieces {
    sender: mpsc::Sender<Vec<u8>>,
    piece: Vec<u8>,
}

impl Pieces {
    fn send(&mut self) -> io::Result<()> {
        self.sender.blocking_send(std::mem::take(&mut self.piece)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Pieces {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.piece.len() >= PIECE_BYTES {
            self.send()?;
        }
        let taken = data.get(..PIECE_BYTES - self.piece.len()).unwrap_or(data);
        self.piece.extend_from_slice(taken);
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
