//! Opens the parts of a node's disk, and refuses one that is not whole.

use std::sync::Arc;

use super::config::HostConfig;
use super::row_check::{RowCheck, RowVerdict};
use crate::apply::StateStore;
use crate::error::StartError;
use crate::log::{LogStore, OpenError};
use crate::machine::Machine;
use crate::network::remove_partial_snapshots;
use crate::storage::damage::damaged;
use crate::storage::engine::Engine;
use crate::storage::fence;
use crate::storage::marker::{self, Marker, Refused};
use crate::storage::wal::{Syncing, Wal};

pub(super) struct OpenedDisk<M: Machine> {
    pub marker: Marker,
    pub wal: Wal,
    pub log: LogStore,
    pub store: StateStore<M>,
    /// It has had its head start.
    pub rows: RowCheck,
}

impl<M: Machine> OpenedDisk<M> {
    pub fn open(
        config: &HostConfig,
        engine: &Arc<dyn Engine>,
        syncing: &Syncing,
        machine: M,
    ) -> Result<Self, StartError> {
        fence::check(&config.data_dir)?;
        let mut marker = Marker::open(engine.as_ref(), config.node_id)?;
        // A restored or joined disk already has a cluster id, and the configured first members no longer matter.
        if let (None, Some(cluster_id)) = (marker.cluster_id, config.cluster_id()) {
            marker.join(engine.as_ref(), cluster_id)?;
        }
        let mark = config.data_dir.join("synced.mark");
        let wal = Wal::start_as(syncing, engine.clone(), &mark)?;
        let log = LogStore::open(engine.clone(), wal.clone());
        if matches!(log, Err(OpenError::NoMark)) {
            // The next start would trust the mark that this one has just made.
            std::fs::remove_file(&mark)?;
        }
        let log = log?;
        remove_partial_snapshots(&config.snapshot_dir())?;
        let store = StateStore::open(engine.clone(), wal.clone(), config.snapshot_dir(), machine)?;
        let mut rows = RowCheck::new(store.shared().view(), &log);
        if let RowVerdict::Damaged(found) = rows.head_start()? {
            marker::condemn(engine.as_ref(), found)?;
            return Err(Refused::Condemned(found.clone()).into());
        }
        Ok(OpenedDisk { marker, wal, log, store, rows })
    }
}

/// Returns why Raft did not start. Its own error no longer shows whether the disk is damaged.
pub(super) fn cause(engine: &dyn Engine, error: &dyn std::error::Error) -> StartError {
    engine.damage().map_or_else(|| StartError::Raft(error.to_string()), |damage| damaged(damage).into())
}
