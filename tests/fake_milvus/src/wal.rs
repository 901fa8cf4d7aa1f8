//! The WALs that the simulated nodes share, one per pchannel, as Milvus nodes share a message queue. A WAL is fenced by
//! term: once a node has opened it under a term, appends under older terms fail. Appends are counted per epoch (term
//! and node), so that checkers can verify the fencing independently.
//!
//! A pchannel's WALs of all kinds share one list of records, and a reader sees only those of its kind.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use roost_state_machine::pb::common::{ImmutableMessage, WalName};
use roost_state_machine::pb::messages::{Message, MessageType};
use roost_state_machine::pb::sim;
use roost_state_machine::pb::streaming::StreamingCode;
use tokio::sync::watch;

use super::broadcast_history::{BroadcastHistory, UnfinishedBroadcasts};
use super::message;
use super::replay::{RESTORE_TERM_GAP, RecoveryCheckpoint};
use super::shards::Shards;
use super::ticks::Ticks;
use crate::limits;

/// The number of messages that a WAL without rows retains, within `WAL_BYTES_MAX`. The last is always retained.
const WAL_MESSAGES_MAX: usize = 1024;
/// The number of messages that a WAL with rows retains. It is larger because nodes replay from their checkpoints.
const WAL_ROWS_MAX: usize = 262_144;
const WAL_BYTES_MAX: usize = 1 << 20;
/// The maximum number of epochs recorded per WAL.
const EPOCHS_MAX: usize = 4096;

pub use roost_cluster::leader::tso::LOGICAL_BITS;

/// A failure to open or append to a WAL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct WalError {
    pub code: StreamingCode,
    pub cause: String,
}

impl WalError {
    pub fn new(code: StreamingCode, cause: impl Into<String>) -> Self {
        WalError { code, cause: cause.into() }
    }
}

/// All WALs of the process, and their time ticks.
#[derive(Debug)]
pub struct Wals {
    by_name: Mutex<BTreeMap<String, Arc<Wal>>>,
    shared: Arc<Shared>,
}

/// The state that all WALs share.
#[derive(Debug, Default)]
struct Shared {
    ticks: Ticks,
    unfinished: Mutex<UnfinishedBroadcasts>,
    violations: Mutex<Vec<String>>,
    /// The kind that the nodes' settings name.
    default_kind: WalName,
}

/// The WAL of one pchannel.
#[derive(Debug)]
pub struct Wal {
    name: String,
    /// Lock order: `shards` before `state`.
    shards: Mutex<Shards>,
    state: Mutex<State>,
    checkpoint: Mutex<RecoveryCheckpoint>,
    /// The offset after the last message.
    end_offset: watch::Sender<u64>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct State {
    /// Only Woodpecker refuses appends under stale terms.
    kind: WalName,
    /// No append under this term or an earlier one reaches the WAL: it was ended, or is of another kind now.
    ended_term: i64,
    epochs: VecDeque<sim::Epoch>,
    epochs_evicted: u64,
    records: VecDeque<WalRecord>,
    bytes: usize,
    /// Whether a segment was ever created, in which case nodes need the WAL for recovery.
    has_rows: bool,
    broadcasts: BroadcastHistory,
}

/// An appended message.
#[derive(Clone, Debug)]
pub struct WalRecord {
    pub kind: WalName,
    pub offset: u64,
    pub time_tick: u64,
    pub message: Arc<ImmutableMessage>,
}

impl Wals {
    pub fn new(fenced: bool) -> Self {
        let default_kind = if fenced { WalName::WoodPecker } else { WalName::Pulsar };
        let shared = Shared { default_kind, ..Shared::default() };
        Wals { by_name: Mutex::default(), shared: Arc::new(shared) }
    }

    /// Returns a WAL without fencing any writer. Creates it if necessary.
    pub fn get(&self, name: &str) -> Result<Arc<Wal>, WalError> {
        let mut by_name = self.by_name.lock();
        if let Some(wal) = by_name.get(name) {
            return Ok(wal.clone());
        }
        if name.is_empty() || name.len() > limits::NAME_BYTES_MAX {
            return Err(WalError::new(StreamingCode::InvaildArgument, "not a pchannel's name"));
        }
        if by_name.len() >= limits::WALS_MAX {
            return Err(WalError::new(StreamingCode::ResourceAcquired, "the simulation has too many pchannels"));
        }
        let shards = Mutex::default();
        let state = Mutex::new(State { kind: self.default_kind(), ..State::default() });
        let end_offset = watch::Sender::new(0);
        let checkpoint = Mutex::default();
        let shared = self.shared.clone();
        let wal = Arc::new(Wal { name: name.to_owned(), shards, state, checkpoint, end_offset, shared });
        by_name.insert(name.to_owned(), wal.clone());
        Ok(wal)
    }

    /// Opens the WAL for appends by `server_id` under `term`, which fences all older terms.
    pub fn open(&self, name: &str, term: i64, server_id: i64) -> Result<Arc<Wal>, WalError> {
        let wal = self.get(name)?;
        let mut state = wal.state.lock();
        if let Some(other) = state.epochs.iter().find(|epoch| epoch.term == term && epoch.server_id != server_id) {
            let other = other.server_id;
            self.record_violation(format!("{name}: term {term} was given to node {server_id}, node {other} has it"));
        }
        if let Some(last) = state.epochs.back().copied() {
            if state.kind == WalName::WoodPecker
                && (last.term > term || last.term == term && last.server_id != server_id)
            {
                return Err(wal.fenced_error(&last, term));
            }
            if term - last.term > RESTORE_TERM_GAP {
                state.broadcasts.forget_order();
            }
        }
        wal.begin_epoch(&mut state, term, server_id);
        drop(state);
        Ok(wal)
    }

    /// Returns the sorted names of all WALs.
    pub fn names(&self) -> Vec<String> {
        self.by_name.lock().keys().cloned().collect()
    }

    /// Describes one WAL, or all by name if `pchannel` is empty. Lists only the broadcasts after `after_broadcast`.
    pub fn describe(&self, pchannel: &str, after_broadcast: u64) -> Vec<sim::Wal> {
        let by_name = self.by_name.lock();
        let selected = by_name.values().filter(|wal| pchannel.is_empty() || wal.name == pchannel);
        selected.map(|wal| wal.describe(after_broadcast)).collect()
    }

    pub fn violations(&self) -> Vec<String> {
        self.shared.violations.lock().clone()
    }

    pub fn record_violation(&self, violation: String) {
        self.shared.record_violation(violation);
    }

    /// Returns the ids of the broadcasts that some of their vchannels lack.
    pub fn unfinished_broadcasts(&self) -> Vec<u64> {
        self.shared.unfinished.lock().ids()
    }

    pub fn default_kind(&self) -> WalName {
        self.shared.default_kind
    }

    /// Whether every WAL refuses appends under stale terms.
    pub fn is_fenced(&self) -> bool {
        self.default_kind() == WalName::WoodPecker && self.by_name.lock().values().all(|wal| wal.is_fenced())
    }

    pub fn ticks(&self) -> &Ticks {
        &self.shared.ticks
    }

    /// Returns the time tick of the last append to any WAL.
    pub fn tick(&self) -> u64 {
        self.ticks().last_taken()
    }
}

impl Shared {
    fn record_violation(&self, violation: String) {
        tracing::error!(violation, "an invariant was violated");
        let mut violations = self.violations.lock();
        if violations.len() < limits::VIOLATIONS_MAX {
            violations.push(violation);
        }
    }
}

impl Wal {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn ticks(&self) -> &Ticks {
        &self.shared.ticks
    }

    pub fn kind(&self) -> WalName {
        self.state.lock().kind
    }

    pub fn is_fenced(&self) -> bool {
        self.kind() == WalName::WoodPecker
    }

    /// Lets this term and later ones use another kind, whose messages begin after `time_tick`.
    pub fn select_kind(&self, kind: WalName, term: i64, time_tick: u64) {
        let mut shards = self.shards();
        let mut state = self.state.lock();
        if state.epochs.back().is_some_and(|last| term - last.term > RESTORE_TERM_GAP) {
            shards.rewind(kind, time_tick);
        }
        if state.kind == kind || state.epochs.back().is_some_and(|last| last.term > term) {
            return;
        }
        shards.switch_kind(state.kind, kind);
        state.kind = kind;
        state.ended_term = term - 1;
        self.checkpoint().restart(time_tick);
        self.end_offset.send_modify(|_| {});
    }

    pub fn last_epoch(&self) -> Option<sim::Epoch> {
        self.state.lock().epochs.back().copied()
    }

    pub fn shards(&self) -> MutexGuard<'_, Shards> {
        self.shards.lock()
    }

    pub fn checkpoint(&self) -> MutexGuard<'_, RecoveryCheckpoint> {
        self.checkpoint.lock()
    }

    /// Appends a message under an open term, and returns the record that consumers will see.
    pub fn append(&self, term: i64, server_id: i64, message: Message) -> Result<WalRecord, WalError> {
        if let Some(reason) =
            message::broadcast(&message.properties).and_then(|_| message::version_mismatch(&message.properties))
        {
            self.shared.record_violation(format!("{}: {reason}", self.name));
        }
        let mut state = self.state.lock();
        self.admit(&mut state, term, server_id)?;
        // Ticks are taken under the lock, so that they are in offset order.
        let time_tick = self.ticks().take(1, message::barrier(&message.properties))?;
        Ok(self.push(&mut state, term, time_tick, message))
    }

    /// Appends two messages which readers see at the same time. Returns the record of the second one.
    pub fn append_pair(&self, term: i64, server_id: i64, pair: [Message; 2]) -> Result<WalRecord, WalError> {
        let mut state = self.state.lock();
        self.admit(&mut state, term, server_id)?;
        let time_tick = self.ticks().take(2, 0)?;
        let [first, second] = pair;
        self.push(&mut state, term, time_tick, first);
        Ok(self.push(&mut state, term, time_tick + 1, second))
    }

    /// Fails if the WAL is fenced against this writer.
    fn admit(&self, state: &mut State, term: i64, server_id: i64) -> Result<(), WalError> {
        let other = state.epochs.back().filter(|last| last.term != term || last.server_id != server_id);
        if let Some(last) = other.filter(|_| state.kind == WalName::WoodPecker) {
            return Err(self.fenced_error(last, term));
        }
        if term <= state.ended_term {
            let cause = format!("{}: the WAL of term {term} has ended", self.name);
            return Err(WalError::new(StreamingCode::ChannelFenced, cause));
        }
        self.begin_epoch(state, term, server_id);
        Ok(())
    }

    fn push(&self, state: &mut State, term: i64, time_tick: u64, message: Message) -> WalRecord {
        let offset = *self.end_offset.borrow();
        let kind = state.kind;
        if message::kind(&message.properties) == Some(MessageType::AlterWal) {
            state.ended_term = term;
        }
        let message = Arc::new(message::into_immutable(message, message::id(kind, offset), time_tick, term));
        let record = WalRecord { kind, offset, time_tick, message };
        if let Some(epoch) = state.epochs.back_mut() {
            epoch.accepted += 1;
        }
        if let Some(violation) = state.broadcasts.record(&self.name, &record, &self.shared.unfinished) {
            self.shared.record_violation(violation);
        }
        state.has_rows |= message::kind(&record.message.properties) == Some(MessageType::CreateSegment);
        state.bytes += record.bytes();
        state.records.push_back(record.clone());
        let too_many = |state: &State| {
            if state.has_rows {
                state.records.len() > WAL_ROWS_MAX
            } else {
                state.records.len() > WAL_MESSAGES_MAX || state.bytes > WAL_BYTES_MAX
            }
        };
        while state.records.len() > 1 && too_many(state) {
            let bytes = state.records.pop_front().map_or(0, |record| record.bytes());
            state.bytes -= bytes;
        }
        // Publish the offset under the lock too, or the next append could reuse it.
        self.end_offset.send_replace(offset + 1);
        record
    }

    /// Returns at most `count` messages, starting at offset `from`. Evicted messages are skipped.
    pub fn records(&self, from: u64, count: usize) -> Vec<WalRecord> {
        self.records_in(self.kind(), from, count)
    }

    pub fn records_in(&self, kind: WalName, from: u64, count: usize) -> Vec<WalRecord> {
        let state = self.state.lock();
        let start = state.records.partition_point(|record| record.offset < from);
        state.records.range(start..).filter(|record| record.kind == kind).take(count).cloned().collect()
    }

    /// Returns the latest broadcast in a vchannel.
    pub fn latest_broadcast(&self, vchannel: &str) -> Option<Message> {
        let state = self.state.lock();
        let is_match = |message: &&ImmutableMessage| {
            message::vchannel(&message.properties) == Some(vchannel)
                && message::broadcast(&message.properties).is_some()
        };
        let latest = state.records.iter().rev().map(|record| record.message.as_ref()).find(is_match)?;
        Some(Message { payload: latest.payload.clone(), properties: latest.properties.clone() })
    }

    /// Subscribes to the offset after the last message.
    pub fn end_offset(&self) -> watch::Receiver<u64> {
        self.end_offset.subscribe()
    }

    fn begin_epoch(&self, state: &mut State, term: i64, server_id: i64) {
        if state.epochs.back().is_some_and(|last| last.term == term && last.server_id == server_id) {
            return;
        }
        if state.epochs.len() >= EPOCHS_MAX {
            state.epochs.pop_front();
            state.epochs_evicted += 1;
        }
        state.epochs.push_back(sim::Epoch { term, server_id, first_offset: *self.end_offset.borrow(), accepted: 0 });
    }

    fn fenced_error(&self, last: &sim::Epoch, term: i64) -> WalError {
        let cause =
            format!("{}: term {term} is over, node {} has it under term {}", self.name, last.server_id, last.term);
        WalError::new(StreamingCode::ChannelFenced, cause)
    }

    fn describe(&self, after_broadcast: u64) -> sim::Wal {
        let state = self.state.lock();
        sim::Wal {
            pchannel: self.name.clone(),
            epochs: state.epochs.iter().copied().collect(),
            epochs_forgotten: state.epochs_evicted,
            broadcasts: state.broadcasts.after(after_broadcast),
            broadcasts_repeated: state.broadcasts.duplicates,
        }
    }
}

impl WalRecord {
    fn bytes(&self) -> usize {
        let properties = self.message.properties.iter().map(|(key, value)| key.len() + value.len());
        self.message.payload.len() + properties.sum::<usize>()
    }
}

#[cfg(test)]
mod tests;
