//! Opens a node's storage at startup, and refuses a disk that is damaged or incomplete.

use std::io;
use std::sync::Arc;

use super::config::HostConfig;
use super::row_check::{CheckStatus, RowCheck};
use crate::apply::{AppliedPosition, StateStore};
use crate::error::HostStartError;
use crate::injected_bug;
use crate::kv::{Batch, Space};
use crate::log::{LogOpenError, LogStore};
use crate::machine::Machine;
use crate::network::remove_partial_snapshots;
use crate::storage::damage::damage_error;
use crate::storage::engine::Engine;
use crate::storage::fence;
use crate::storage::marker::{self, DiskError, DiskMarker};
use crate::storage::wal::{SyncMode, WalSyncer, has_mark};

const INHERITED_PURGED_KEY: &[u8] = b"inherited-purged";

pub(super) struct OpenedDisk<M: Machine> {
    /// The disk's identity: the node and cluster that it belongs to.
    pub marker: DiskMarker,
    pub wal: WalSyncer,
    pub log: LogStore,
    pub store: StateStore<M>,
    /// The scrub that verifies all rows against the state hash. It begins at startup and continues in the background.
    pub row_check: RowCheck,
}

impl<M: Machine> OpenedDisk<M> {
    pub fn open(
        config: &HostConfig,
        engine: &Arc<dyn Engine>,
        sync_mode: &SyncMode,
        machine: M,
    ) -> Result<Self, HostStartError> {
        // A node that was superseded, or whose history conflicts with its cluster's, has left a file that blocks
        // restarts.
        fence::check(&config.data_dir)?;
        let mut marker = DiskMarker::open(engine.as_ref(), config.node_id)?;
        // A restored or joined disk already has a cluster id, so the configured initial members no longer matter.
        if let (None, Some(cluster_id)) = (marker.cluster_id, config.cluster_id()) {
            marker.join(engine.as_ref(), cluster_id)?;
        }
        let watermark_path = config.data_dir.join("synced.mark");
        // Checked before the syncer writes a new mark, which the next start would trust.
        if !has_mark(&watermark_path)? && !LogStore::is_empty(engine.as_ref())? {
            if injected_bug::is_active("unread-mark-is-missing") {
                drop(std::fs::remove_file(&watermark_path));
            }
            return Err(LogOpenError::NoMark.into());
        }
        let wal = WalSyncer::start_with(sync_mode, engine.clone(), &watermark_path)?;
        let log = LogStore::open(engine.clone(), wal.clone(), &config.db_dir())?;
        remove_partial_snapshots(&config.snapshot_dir())?;
        let store = StateStore::open(engine.clone(), config.snapshot_dir(), machine)?;
        if AppliedPosition::read(engine.as_ref())?.applied < log.purged() {
            return Err(damage_error("the state is older than the start of the Raft log".to_owned()).into());
        }
        let mut row_check = RowCheck::new(store.shared().view(), &log);
        if let CheckStatus::Damaged(reason) = row_check.run_at_startup()? {
            marker::mark_unusable(engine.as_ref(), reason)?;
            return Err(DiskError::Unusable(reason.clone()).into());
        }
        purge_inherited_log(engine.as_ref(), &log)?;
        Ok(OpenedDisk { marker, wal, log, store, row_check })
    }
}

/// Purges the applied entries, once for each disk. An older release may have applied entries that this one cannot
/// replay, so a node that lacks them must get a snapshot.
fn purge_inherited_log(engine: &dyn Engine, log: &LogStore) -> io::Result<()> {
    if engine.get(Space::META, INHERITED_PURGED_KEY)?.is_some() {
        return Ok(());
    }
    if let Some(applied) = AppliedPosition::read(engine)?.applied {
        log.purge_to(applied)?;
        // Otherwise these files would stay until the log has grown to its full size again.
        log.reclaim()?;
    }
    let mut batch = Batch::default();
    batch.put(Space::META, INHERITED_PURGED_KEY, Vec::new());
    engine.write(batch)
}

/// Converts a Raft startup failure. It consults the storage, because Raft's error hides whether the disk is damaged.
pub(super) fn start_error(log: &LogStore, error: &dyn std::error::Error) -> HostStartError {
    log.damage().map_or_else(|| HostStartError::Raft(error.to_string()), |damage| damage_error(damage).into())
}
