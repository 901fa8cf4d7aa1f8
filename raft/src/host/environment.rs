//! The disk, network and clocks that a host runs on. A simulation substitutes its own.

use std::sync::Arc;

use super::clock::{self, ClockOffsets};
use super::config::HostConfig;
use crate::network::Dialer;
use crate::storage::engine::Engine;
use crate::storage::rocks::RocksEngine;
use crate::storage::wal::SyncMode;

/// Disk, network and clocks of one node. Tokio provides the time; files outside the engine are in the configured
/// directory.
#[derive(Clone)]
pub struct HostEnvironment {
    pub engine: Arc<dyn Engine>,
    pub sync_mode: SyncMode,
    /// Connects to peers.
    pub dial: Dialer,
    /// Reads the [`ClockOffsets`].
    pub offsets: fn() -> ClockOffsets,
}

impl HostEnvironment {
    /// Returns the environment of this machine: RocksDB in the configured directory and the kernel's clocks.
    pub(super) fn system(config: &HostConfig, dial: Dialer) -> std::io::Result<Self> {
        let engine = Arc::new(RocksEngine::open(&config.db_dir(), config.budget)?);
        Ok(HostEnvironment { engine, sync_mode: SyncMode::Thread, dial, offsets: clock::offsets })
    }
}
