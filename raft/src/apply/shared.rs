//! State that apply shares with the host's readers: consistent views, decoded system facts, events, recent hashes.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::{broadcast, watch};

use super::hash::StateHash;
use super::position::Position;
use crate::failpoint;
use crate::kv::{Batch, KeyRange, Read, Space, Visit};
use crate::machine::Machine;
use crate::mutation;
use crate::snapshot::{SnapshotData, SnapshotHeader};
use crate::storage::engine::Engine;
use crate::storage::wal::Wal;
use crate::system::{self, Alarm};
use crate::types::{LogId, TypeConfig};

/// Event batches that a slow subscriber may lag behind before it must resynchronise.
const EVENTS_MAX: usize = 4096;
/// Positions whose hash is kept, so that nodes can be compared at a common index while they apply.
const RECENT_HASHES: usize = 1024;
/// Positions before system entries whose hash is kept. There is one a minute, and a few at each change of the cluster.
const BOUNDARIES: usize = 64;

/// The events of one applied entry; `index` is their revision. An empty list means that a snapshot of that index
/// replaced the state.
#[derive(Debug)]
pub struct AppliedEvents<E> {
    pub index: u64,
    pub events: Vec<E>,
}

pub(super) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// The state that apply shares with the host's readers.
pub(crate) struct StateShared<M: Machine> {
    pub engine: Arc<dyn Engine>,
    pub machine: M,
    pub applied: watch::Sender<Option<LogId>>,
    /// Receives entries with at least one event that is not common (see [`Machine::is_common`]).
    pub events: broadcast::Sender<Arc<AppliedEvents<M::Event>>>,
    pub all_events: broadcast::Sender<Arc<AppliedEvents<M::Event>>>,
    /// See [`StateShared::shown`].
    shown: AtomicU64,
    wal: Wal,
    pub(super) snapshot_dir: PathBuf,
    /// The previous rows while a snapshot replaces them. Readers neither see a half-installed state nor wait for it.
    replaced: RwLock<Option<Arc<dyn Read>>>,
    /// The number of snapshots that have replaced the rows. It changes only under the lock of `replaced`.
    installs: AtomicU64,
    pub(super) newest: Mutex<Option<Snapshot>>,
    /// Decoded system rows. They are replaced before the index that changed them is published.
    pub(super) system: RwLock<Arc<SystemFacts>>,
    recent: Mutex<VecDeque<(u64, StateHash)>>,
    boundaries: Mutex<VecDeque<(u64, StateHash)>>,
    differs: Mutex<Option<u64>>,
    is_doubted: AtomicBool,
    /// The time for executing and writing each batch of entries.
    pub apply_seconds: Histogram,
}

/// The host's own replicated facts that every proposal checks.
#[derive(Debug)]
pub(crate) struct SystemFacts {
    pub apply_version: u32,
    pub alarms: Vec<Alarm>,
}

impl SystemFacts {
    pub(super) fn read(rows: &dyn Read) -> io::Result<Arc<Self>> {
        Ok(Arc::new(SystemFacts { apply_version: system::apply_version(rows)?, alarms: system::alarms(rows)? }))
    }
}

/// A consistent view of the state.
pub struct StateView {
    rows: Arc<dyn Read>,
}

impl StateView {
    /// Reads the log position of this view. Most readers do not need it.
    pub fn position(&self) -> io::Result<Position> {
        Position::read(self)
    }

    pub fn into_rows(self) -> Arc<dyn Read> {
        self.rows
    }

    pub(crate) fn rows(&self) -> Arc<dyn Read> {
        self.rows.clone()
    }
}

impl Read for StateView {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.rows.get(space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visit<'_>) -> io::Result<()> {
        self.rows.scan(space, range, reverse, visit)
    }

    fn scan_uncached(&self, space: Space, range: KeyRange<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        self.rows.scan_uncached(space, range, visit)
    }
}

impl<M: Machine> StateShared<M> {
    pub(super) fn new(
        engine: Arc<dyn Engine>,
        wal: Wal,
        snapshot_dir: PathBuf,
        machine: M,
        position: &Position,
    ) -> io::Result<Self> {
        let system = SystemFacts::read(engine.as_ref())?;
        let shared = StateShared {
            engine,
            machine,
            applied: watch::Sender::new(position.applied),
            events: broadcast::Sender::new(EVENTS_MAX),
            all_events: broadcast::Sender::new(EVENTS_MAX),
            shown: AtomicU64::new(position.index()),
            wal,
            snapshot_dir,
            replaced: RwLock::new(None),
            installs: AtomicU64::new(0),
            newest: Mutex::new(None),
            system: RwLock::new(system),
            recent: Mutex::new(VecDeque::with_capacity(RECENT_HASHES)),
            boundaries: Mutex::new(VecDeque::with_capacity(BOUNDARIES)),
            differs: Mutex::new(None),
            is_doubted: AtomicBool::new(false),
            apply_seconds: Histogram::new(exponential_buckets(125e-7, 2.0, 20)),
        };
        shared.remember(position);
        Ok(shared)
    }

    /// Returns a consistent view of everything applied so far. During a snapshot installation it is the previous state.
    pub fn view(&self) -> StateView {
        // The lock is held during the pin, so that no installation begins between the check and the pin.
        let replaced = self.replaced.read();
        StateView { rows: replaced.clone().unwrap_or_else(|| self.engine.pin()) }
    }

    /// Keeps the current rows visible while a snapshot replaces them, until [`Self::show_replaced`] is called.
    pub(super) fn keep_showing(&self) {
        *self.replaced.write() = Some(self.engine.pin());
    }

    pub(super) fn show_replaced(&self) {
        let mut replaced = self.replaced.write();
        self.installs.fetch_add(1, Ordering::SeqCst);
        *replaced = None;
    }

    /// Returns the number of snapshots that have replaced the rows.
    pub fn installs(&self) -> u64 {
        self.installs.load(Ordering::SeqCst)
    }

    /// Writes a sweeper's deletions. Returns `false` instead if the rows are no longer those after `installs`
    /// snapshots: among the rows of another node, the same deletions could uncover a dead one.
    pub fn delete_dead(&self, batch: Batch, installs: u64) -> io::Result<bool> {
        let is_sweepable = |space: &Space| Space::REPLICATED.contains(space) && !space.hashed();
        let is_allowed = batch.cleared.iter().all(|(space, ..)| is_sweepable(space))
            && batch.ops.iter().all(|(space, _, row)| is_sweepable(space) && row.is_none());
        if !is_allowed {
            return Err(io::Error::other("a sweeper may only delete replicated rows outside the state hash"));
        }
        // The lock is held during the write, so that no installation begins after the check.
        let replaced = self.replaced.read();
        if replaced.is_some() || self.installs() != installs {
            return Ok(false);
        }
        self.engine.write(batch)?;
        Ok(true)
    }

    /// Returns the last index whose rows a view may show. An index counts as applied only after its rows were written.
    pub fn shown(&self) -> u64 {
        self.shown.load(Ordering::SeqCst)
    }

    /// Must be called before rows are written that bring the state to this position.
    pub(super) fn will_show(&self, applied: Option<LogId>) {
        self.shown.fetch_max(applied.map_or(0, |id| id.index()), Ordering::SeqCst);
    }

    /// Returns a snapshot of the current state. Entries applied between the sync and the pin are committed, so they are
    /// on a quorum's disks.
    pub async fn snapshot(&self) -> io::Result<Snapshot> {
        self.wal.barrier().await?;
        let view = self.view();
        let mut header = SnapshotHeader::of(&view)?;
        if mutation::active("snapshot-late-metadata") {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            header.last_log_id = self.view().position()?.applied;
        }
        let meta = header.meta();
        failpoint::point("snapshot.built");
        Ok(Snapshot { meta, snapshot: SnapshotData::Pinned { rows: view.rows(), header: Arc::new(header) } })
    }

    /// Returns the apply version and alarms in force.
    pub fn system(&self) -> Arc<SystemFacts> {
        self.system.read().clone()
    }

    /// Returns the hashes after recent batches, newest first.
    pub fn recent_hashes(&self) -> Vec<(u64, StateHash)> {
        self.recent.lock().iter().rev().copied().collect()
    }

    /// Returns the last index at which this node's state differed from the leader's. One of the two is wrong.
    pub fn differs_at(&self) -> Option<u64> {
        *self.differs.lock()
    }

    /// Clears the difference: the other node was wrong, or this node no longer has a hash at that index.
    pub fn no_longer_differs(&self) {
        *self.differs.lock() = None;
    }

    /// Records that a command has found rows that contradict each other.
    pub(super) fn doubt(&self) {
        self.is_doubted.store(true, Ordering::Relaxed);
    }

    /// Returns whether that has happened since the last call.
    pub fn take_doubt(&self) -> bool {
        self.is_doubted.swap(false, Ordering::Relaxed)
    }

    /// Records a difference in memory only: replicated rows must not depend on the hashes that this node still has.
    pub(super) fn compare_hash(&self, at: u64, theirs: StateHash) {
        if let Some(ours) = self.boundary(at)
            && ours != theirs
        {
            tracing::warn!(at, %ours, %theirs, "state differs from the leader's; comparing with all voters");
            // Keep the newest such index: voters that restarted since an older one have lost their hash there.
            *self.differs.lock() = Some(at);
        }
    }

    /// Returns the hash at this index, if every node ended a batch there recently.
    pub fn boundary(&self, at: u64) -> Option<StateHash> {
        self.boundaries.lock().iter().find(|(index, _)| *index == at).map(|(_, hash)| *hash)
    }

    /// Returns the newest index at which every node ended a batch, with its hash.
    pub fn newest_boundary(&self) -> Option<(u64, StateHash)> {
        self.boundaries.lock().back().copied()
    }

    pub(super) fn mark_boundary(&self, index: u64, hash: StateHash) {
        let mut boundaries = self.boundaries.lock();
        if boundaries.len() == BOUNDARIES {
            boundaries.pop_front();
        }
        boundaries.push_back((index, hash));
    }

    pub(super) fn remember(&self, position: &Position) {
        let mut recent = self.recent.lock();
        if recent.len() == RECENT_HASHES {
            recent.pop_front();
        }
        recent.push_back((position.index(), position.hash));
    }

    pub(super) fn publish(&self, applied: Option<LogId>, events: Vec<AppliedEvents<M::Event>>) {
        for batch in events {
            let common = !batch.events.is_empty() && batch.events.iter().all(M::is_common);
            let batch = Arc::new(batch);
            // Sending fails without subscribers, which is fine.
            let _ = self.all_events.send(batch.clone());
            if !common {
                let _ = self.events.send(batch);
            }
        }
        self.applied.send_replace(applied);
    }
}
