//! State that apply shares with the host's readers: consistent views, decoded system rows, events and recent hashes.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::sync::{broadcast, watch};

use super::StateHash;
use super::position::AppliedPosition;
use crate::failpoint;
use crate::kv::{Batch, KeyRange, Read, Space, Visitor};
use crate::machine::Machine;
use crate::offload::blocking;
use crate::snapshot::{SnapshotData, SnapshotHeader};
use crate::storage::engine::Engine;
use crate::system::{self, Alarm};
use crate::types::{LogId, TypeConfig};

/// How many event batches a slow subscriber may fall behind before it must resynchronize.
const EVENTS_MAX: usize = 4096;
/// How many recent hashes are kept, so that nodes can be compared at a common index while they keep applying.
const RECENT_HASHES_MAX: usize = 1024;
/// How many hash checkpoints are kept. A checkpoint is the index just before one of the host's own (system) entries,
/// where every node ends a batch. There is one per minute, plus a few for each cluster change.
const CHECKPOINTS_MAX: usize = 64;

/// The events of one applied entry; `index` is their revision. An empty list means that a snapshot of that index
/// replaced the state.
#[derive(Debug)]
pub struct AppliedEvents<E> {
    pub index: u64,
    pub events: Vec<E>,
}

pub(super) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

pub(crate) struct SharedState<M: Machine> {
    pub engine: Arc<dyn Engine>,
    pub machine: M,
    pub applied: watch::Sender<Option<LogId>>,
    /// Receives the entries that have at least one non-routine event (see [`Machine::is_routine`]).
    pub events: broadcast::Sender<Arc<AppliedEvents<M::Event>>>,
    pub all_events: broadcast::Sender<Arc<AppliedEvents<M::Event>>>,
    /// See [`SharedState::visible_index`].
    visible_index: AtomicU64,
    pub(super) snapshot_dir: PathBuf,
    /// The previous rows while a snapshot replaces them. Readers neither see a half-installed state nor wait for it.
    old_rows: RwLock<Option<Arc<dyn Read>>>,
    /// The number of snapshots installed so far. It changes only while `old_rows` is locked.
    generation: AtomicU64,
    /// Whether this process has built or installed a snapshot. At its start Raft must get none: it would take the
    /// entries up to it for flushed.
    pub(super) has_snapshot: AtomicBool,
    /// Decoded system rows. They are replaced before the index that changed them is published.
    pub(super) system: RwLock<Arc<SystemState>>,
    recent_hashes: Mutex<VecDeque<(u64, StateHash)>>,
    checkpoints: Mutex<VecDeque<(u64, StateHash)>>,
    mismatch_index: Mutex<Option<u64>>,
    is_suspect: AtomicBool,
    /// The time spent on entries since the last [`SharedState::flush`].
    replay_time: Mutex<Duration>,
    /// The time for executing and writing each batch of entries.
    pub apply_seconds: Histogram,
}

/// The host's own replicated state, which every proposal is checked against.
#[derive(Debug)]
pub(crate) struct SystemState {
    pub apply_version: u32,
    pub alarms: Vec<Alarm>,
}

impl SystemState {
    pub(super) fn read(rows: &dyn Read) -> io::Result<Arc<Self>> {
        Ok(Arc::new(SystemState { apply_version: system::apply_version(rows)?, alarms: system::alarms(rows)? }))
    }
}

/// A consistent view of the state.
pub struct StateView {
    rows: Arc<dyn Read>,
}

impl StateView {
    /// Reads the log position of this view. Most readers do not need it.
    pub fn position(&self) -> io::Result<AppliedPosition> {
        AppliedPosition::read(self)
    }

    pub fn into_rows(self) -> Arc<dyn Read> {
        self.rows
    }
}

impl Read for StateView {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.rows.get(space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.rows.scan(space, range, reverse, visit)
    }

    fn scan_uncached(&self, space: Space, range: KeyRange<'_>, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.rows.scan_uncached(space, range, visit)
    }
}

impl<M: Machine> SharedState<M> {
    pub(super) fn new(
        engine: Arc<dyn Engine>,
        snapshot_dir: PathBuf,
        machine: M,
        position: &AppliedPosition,
    ) -> io::Result<Self> {
        let system = SystemState::read(engine.as_ref())?;
        let shared = SharedState {
            engine,
            machine,
            applied: watch::Sender::new(position.applied),
            events: broadcast::Sender::new(EVENTS_MAX),
            all_events: broadcast::Sender::new(EVENTS_MAX),
            visible_index: AtomicU64::new(position.index()),
            snapshot_dir,
            old_rows: RwLock::new(None),
            generation: AtomicU64::new(0),
            has_snapshot: AtomicBool::new(false),
            system: RwLock::new(system),
            recent_hashes: Mutex::new(VecDeque::with_capacity(RECENT_HASHES_MAX)),
            checkpoints: Mutex::new(VecDeque::with_capacity(CHECKPOINTS_MAX)),
            mismatch_index: Mutex::new(None),
            is_suspect: AtomicBool::new(false),
            replay_time: Mutex::default(),
            apply_seconds: Histogram::new(exponential_buckets(125e-7, 2.0, 20)),
        };
        shared.record_hash(position);
        Ok(shared)
    }

    /// Returns a consistent view of everything applied so far. During a snapshot installation it is the previous state.
    pub fn view(&self) -> StateView {
        // The lock is held during the pin, so that no installation begins between the check and the pin.
        let old_rows = self.old_rows.read();
        StateView { rows: old_rows.clone().unwrap_or_else(|| self.engine.pin()) }
    }

    /// Keeps the current rows visible while a snapshot replaces them, until [`Self::finish_install`] is called.
    pub(super) fn begin_install(&self) {
        *self.old_rows.write() = Some(self.engine.pin());
    }

    pub(super) fn finish_install(&self) {
        let mut old_rows = self.old_rows.write();
        self.generation.fetch_add(1, Ordering::SeqCst);
        *old_rows = None;
    }

    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    /// Writes the deletions of a `RowSweeper` (local garbage collection), or returns `false` if a snapshot install has
    /// begun since `generation`: in the snapshot's rows, the same deletions could expose an obsolete row.
    pub fn delete_dead_rows(&self, batch: Batch, generation: u64) -> io::Result<bool> {
        let is_sweepable = |space: &Space| Space::REPLICATED.contains(space) && !space.is_hashed();
        let is_allowed = batch.range_deletes.iter().all(|(space, ..)| is_sweepable(space))
            && batch.ops.iter().all(|(space, _, row)| is_sweepable(space) && row.is_none());
        if !is_allowed {
            return Err(io::Error::other("a sweeper may only delete replicated rows outside the state hash"));
        }
        // The lock is held during the write, so that no installation begins after the check.
        let old_rows = self.old_rows.read();
        if old_rows.is_some() || self.generation() != generation {
            return Ok(false);
        }
        self.engine.write_unlogged(batch)?;
        Ok(true)
    }

    /// Returns the highest index that a view may reflect. It advances before a write, and the applied index after it.
    pub fn visible_index(&self) -> u64 {
        self.visible_index.load(Ordering::SeqCst)
    }

    /// Must be called before writing the rows that advance the state to `applied`.
    pub(super) fn advance_visible_index(&self, applied: Option<LogId>) {
        self.visible_index.fetch_max(applied.map_or(0, |id| id.index()), Ordering::SeqCst);
    }

    /// Flushes the state, so that a restart need not execute the entries so far again.
    pub async fn flush(&self) -> io::Result<()> {
        *self.replay_time.lock() = Duration::ZERO;
        let engine = self.engine.clone();
        blocking(move || engine.flush()).await
    }

    /// Returns an upper bound of the time for which a restart would execute entries again.
    pub fn replay_time(&self) -> Duration {
        *self.replay_time.lock()
    }

    pub(super) fn record_apply(&self, elapsed: Duration) {
        self.apply_seconds.observe(elapsed.as_secs_f64());
        *self.replay_time.lock() += elapsed;
    }

    /// Pins a Raft snapshot of the current state. Its entries are committed, and so durable on a quorum.
    pub fn snapshot(&self) -> io::Result<Snapshot> {
        let view = self.view();
        let header = SnapshotHeader::from_view(&view)?;
        let meta = header.meta();
        failpoint::point("snapshot.built");
        Ok(Snapshot { meta, snapshot: SnapshotData::Pinned { rows: view.into_rows(), header: Arc::new(header) } })
    }

    pub fn system(&self) -> Arc<SystemState> {
        self.system.read().clone()
    }

    /// Returns the hashes after recent batches, newest first.
    pub fn recent_hashes(&self) -> Vec<(u64, StateHash)> {
        self.recent_hashes.lock().iter().rev().copied().collect()
    }

    /// Returns the last index at which this node's state differed from the leader's. One of the two is wrong.
    pub fn mismatch_index(&self) -> Option<u64> {
        *self.mismatch_index.lock()
    }

    /// Clears the mismatch: either the other node was wrong, or this node no longer has a hash at that index.
    pub fn clear_mismatch(&self) {
        *self.mismatch_index.lock() = None;
    }

    /// Records that a command has found inconsistent rows.
    pub(super) fn mark_suspect(&self) {
        self.is_suspect.store(true, Ordering::Relaxed);
    }

    /// Returns whether a command has found inconsistent rows since the last call.
    pub fn take_suspect(&self) -> bool {
        self.is_suspect.swap(false, Ordering::Relaxed)
    }

    /// Records a mismatch in memory only, because replicated rows must not depend on which hashes this node still has.
    pub(super) fn compare_hash(&self, at: u64, theirs: StateHash) {
        if let Some(ours) = self.checkpoint_hash(at)
            && ours != theirs
        {
            tracing::warn!(at, %ours, %theirs, "state differs from the leader's; comparing with all voters");
            // Keep the latest mismatch, because voters that have restarted no longer have their older hashes.
            *self.mismatch_index.lock() = Some(at);
        }
    }

    /// Returns the hash at this index, if the index is a recent checkpoint.
    pub fn checkpoint_hash(&self, at: u64) -> Option<StateHash> {
        self.checkpoints.lock().iter().find(|(index, _)| *index == at).map(|(_, hash)| *hash)
    }

    /// Returns the index and hash of the latest checkpoint.
    pub fn last_checkpoint(&self) -> Option<(u64, StateHash)> {
        self.checkpoints.lock().back().copied()
    }

    pub(super) fn add_checkpoint(&self, index: u64, hash: StateHash) {
        let mut checkpoints = self.checkpoints.lock();
        if checkpoints.len() == CHECKPOINTS_MAX {
            checkpoints.pop_front();
        }
        checkpoints.push_back((index, hash));
    }

    pub(super) fn record_hash(&self, position: &AppliedPosition) {
        let mut recent = self.recent_hashes.lock();
        if recent.len() == RECENT_HASHES_MAX {
            recent.pop_front();
        }
        recent.push_back((position.index(), position.hash));
    }

    pub(super) fn publish(&self, applied: Option<LogId>, events: Vec<AppliedEvents<M::Event>>) {
        for batch in events {
            let is_routine = !batch.events.is_empty() && batch.events.iter().all(M::is_routine);
            let batch = Arc::new(batch);
            // Sending fails without subscribers, which is fine.
            let _ = self.all_events.send(batch.clone());
            if !is_routine {
                let _ = self.events.send(batch);
            }
        }
        self.applied.send_replace(applied);
    }
}
