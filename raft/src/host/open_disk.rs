//! Opens a node's marker, WAL, Raft log and state, and refuses a disk that is damaged or incomplete.

use std::sync::Arc;

use super::config::HostConfig;
use super::row_check::{CheckStatus, RowCheck};
use crate::apply::StateStore;
use crate::error::HostStartError;
use crate::log::{LogOpenError, LogStore};
use crate::machine::Machine;
use crate::network::remove_partial_snapshots;
use crate::storage::damage::damage_error;
use crate::storage::engine::Engine;
use crate::storage::fence;
use crate::storage::marker::{self, DiskError, DiskMarker};
use crate::storage::wal::{SyncMode, WalSyncer};

pub(super) struct OpenedDisk<M: Machine> {
    pub marker: DiskMarker,
    pub wal: WalSyncer,
    pub log: LogStore,
    pub store: StateStore<M>,
    /// The first row check, whose startup phase has already run.
    pub row_check: RowCheck,
}

impl<M: Machine> OpenedDisk<M> {
    pub fn open(
        config: &HostConfig,
        engine: &Arc<dyn Engine>,
        sync_mode: &SyncMode,
        machine: M,
    ) -> Result<Self, HostStartError> {
        fence::check(&config.data_dir)?;
        let mut marker = DiskMarker::open(engine.as_ref(), config.node_id)?;
        // A restored or joined disk already has a cluster id, so the configured initial members no longer matter.
        if let (None, Some(cluster_id)) = (marker.cluster_id, config.cluster_id()) {
            marker.join(engine.as_ref(), cluster_id)?;
        }
        let mark_path = config.data_dir.join("synced.mark");
        let wal = WalSyncer::start_with(sync_mode, engine.clone(), &mark_path)?;
        let log = LogStore::open(engine.clone(), wal.clone());
        if matches!(log, Err(LogOpenError::NoMark)) {
            // Remove the mark that was just created, or the next start would trust it.
            std::fs::remove_file(&mark_path)?;
        }
        let log = log?;
        remove_partial_snapshots(&config.snapshot_dir())?;
        let store = StateStore::open(engine.clone(), wal.clone(), config.snapshot_dir(), machine)?;
        let mut row_check = RowCheck::new(store.shared().view(), &log);
        if let CheckStatus::Damaged(reason) = row_check.run_at_startup()? {
            marker::mark_unusable(engine.as_ref(), reason)?;
            return Err(DiskError::Unusable(reason.clone()).into());
        }
        Ok(OpenedDisk { marker, wal, log, store, row_check })
    }
}

/// Converts a Raft startup failure. It consults the engine, because Raft's error hides whether the disk is damaged.
pub(super) fn start_error(engine: &dyn Engine, error: &dyn std::error::Error) -> HostStartError {
    engine.damage().map_or_else(|| HostStartError::Raft(error.to_string()), |damage| damage_error(damage).into())
}
