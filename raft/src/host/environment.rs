//! The machine as a host uses it. A simulation can provide another one.

use std::sync::Arc;

use super::clock::{self, Gaps};
use super::config::HostConfig;
use crate::network::Dial;
use crate::storage::engine::Engine;
use crate::storage::rocks::RocksEngine;
use crate::storage::wal::Syncing;

/// Disk, network and clocks of one node. Tokio provides the time; files outside the engine are in the configured
/// directory.
#[derive(Clone)]
pub struct Environment {
    pub engine: Arc<dyn Engine>,
    pub syncing: Syncing,
    /// Connects to peers.
    pub dial: Dial,
    /// How far clocks that continue during a suspension are ahead of the monotonic one: see [`Gaps`]. `None`: such a
    /// clock may be missing, so no lease is trusted.
    pub gaps: Option<fn() -> Gaps>,
}

impl Environment {
    /// Returns the environment of this machine: RocksDB in the configured directory and the kernel's clocks.
    pub(super) fn of_machine(config: &HostConfig, dial: Dial) -> std::io::Result<Self> {
        let engine = Arc::new(RocksEngine::open(&config.data_dir.join("db"), config.budget)?);
        let trusted = config.trust_clock.unwrap_or_else(clock::shows_pauses);
        if !trusted {
            tracing::info!("clocks may hide pauses of this machine; the leader confirms reads with a quorum");
        }
        let gaps = trusted.then_some(clock::gaps as fn() -> Gaps);
        Ok(Environment { engine, syncing: Syncing::Thread, dial, gaps })
    }
}
