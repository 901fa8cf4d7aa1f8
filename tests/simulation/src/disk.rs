//! An in-memory disk whose power can fail: immediately, or at the n-th write or sync from now on. Unsynced data then
//! survives up to a point that the seed determines.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use roost_raft::kv::{Batch, KeyRange, Read, Space, Visitor};
use roost_raft::storage::engine::Engine;
use roost_raft::storage::mem::MemEngine;

use crate::trace::Trace;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Power {
    On,
    /// The power fails after this many further writes and syncs.
    FailsAfter(u64),
    Off,
}

pub struct Disk {
    engine: MemEngine,
    power: Mutex<Power>,
    name: String,
    trace: Trace,
}

impl Disk {
    pub fn new(name: &str, trace: Trace) -> Self {
        Disk { engine: MemEngine::default(), power: Mutex::new(Power::On), name: name.to_owned(), trace }
    }

    /// Lets this many more writes and syncs succeed, and cuts the power at the next.
    pub fn fail_after(&self, operations: u64) {
        *self.power.lock() = Power::FailsAfter(operations);
    }

    pub fn has_power(&self) -> bool {
        *self.power.lock() != Power::Off
    }

    /// Simulates a power loss: a prefix of the unsynced batches is kept.
    pub fn lose_power(&self, rng: &mut SmallRng) {
        let unsynced = self.engine.unsynced();
        let kept = rng.random_range(0..=unsynced);
        self.trace.record(format_args!("{} keeps {kept} of {unsynced} unsynced batches", self.name));
        self.engine.lose_after(kept);
    }

    pub fn restore_power(&self) {
        *self.power.lock() = Power::On;
    }

    /// Counts one write or sync, and fails if the power is off.
    fn count_operation(&self) -> io::Result<()> {
        let mut power = self.power.lock();
        *power = match *power {
            Power::On => return Ok(()),
            Power::FailsAfter(0) | Power::Off => Power::Off,
            Power::FailsAfter(remaining) => {
                *power = Power::FailsAfter(remaining - 1);
                return Ok(());
            }
        };
        Err(io::Error::other("the power has failed"))
    }
}

impl Read for Disk {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.engine.get(space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.engine.scan(space, range, reverse, visit)
    }
}

impl Engine for Disk {
    fn write(&self, batch: Batch) -> io::Result<()> {
        self.count_operation()?;
        let mut hasher = blake3::Hasher::new();
        for (space, key, value) in &batch.ops {
            hasher.update(&[space.0]).update(key).update(value.as_deref().unwrap_or_default());
        }
        let count = batch.ops.len();
        let hash = hasher.finalize().to_hex();
        self.trace.record(format_args!("{} writes {count} rows, {}", self.name, hash.get(..16).unwrap_or_default()));
        self.engine.write(batch)
    }

    fn sync(&self) -> io::Result<()> {
        self.count_operation()?;
        self.trace.record(format_args!("{} syncs {} batches", self.name, self.engine.unsynced()));
        self.engine.sync()
    }

    fn pin(&self) -> Arc<dyn Read> {
        self.engine.pin()
    }

    fn reclaim(&self, space: Space, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.engine.reclaim(space, from, to)
    }

    fn size(&self, space: Space) -> u64 {
        self.engine.size(space)
    }

    fn is_stalled(&self) -> bool {
        self.engine.is_stalled()
    }
}
