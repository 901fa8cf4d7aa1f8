//! The WALs that the simulated nodes share, one per pchannel, as Milvus nodes share a message queue. A WAL is fenced by
//! term: once a node has opened it under a term, appends under older terms fail. Appends are counted per epoch (term
//! and node), so that checkers can verify the fencing independently.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};
use roost_state_machine::pb::common::ImmutableMessage;
use roost_state_machine::pb::messages::{Message, MessageType};
use roost_state_machine::pb::sim;
use roost_state_machine::pb::streaming::StreamingCode;
use tokio::sync::watch;

use super::broadcast_history::BroadcastHistory;
use super::message;
use super::replay::RecoveryCheckpoint;
use super::shards::Shards;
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

/// All WALs of the process, and the clock that assigns their time ticks.
#[derive(Debug)]
pub struct Wals {
    by_name: Mutex<BTreeMap<String, Arc<Wal>>>,
    shared: Arc<Shared>,
}

/// The state that all WALs share.
#[derive(Debug)]
struct Shared {
    last_tick: Mutex<u64>,
    violations: Mutex<Vec<String>>,
    /// If false, appends under stale terms are accepted, as in Kafka and Pulsar.
    fenced: bool,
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
    pub offset: u64,
    pub time_tick: u64,
    pub message: Arc<ImmutableMessage>,
}

impl Wals {
    pub fn new(fenced: bool) -> Self {
        let shared = Shared { last_tick: Mutex::default(), violations: Mutex::default(), fenced };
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
        let state = Mutex::default();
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
        if let Some(last) = state.epochs.back().filter(|_| self.shared.fenced) {
            if last.term > term {
                return Err(wal.fenced_error(last, term));
            }
            if last.term == term && last.server_id != server_id {
                let other = last.server_id;
                self.shared.record_violation(format!(
                    "{name}: term {term} was given to node {server_id}, node {other} has it"
                ));
                return Err(wal.fenced_error(last, term));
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

    /// Allocates a new time tick.
    pub fn tick(&self) -> u64 {
        self.shared.tick(0)
    }
}

impl Shared {
    /// Jumps ahead to `barrier` if necessary: a real node gets its ticks from the TSO, which may be ahead of the clock.
    fn tick(&self, barrier: u64) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
        let now = u64::try_from(now).unwrap_or(0) << LOGICAL_BITS;
        let mut last = self.last_tick.lock();
        *last = now.max(*last + 1).max(barrier);
        *last
    }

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
        self.append_locked(&mut self.state.lock(), term, server_id, message)
    }

    /// Appends two messages which readers see at the same time. Returns the record of the second one.
    pub fn append_pair(&self, term: i64, server_id: i64, pair: [Message; 2]) -> Result<WalRecord, WalError> {
        let mut state = self.state.lock();
        let [first, second] = pair;
        self.append_locked(&mut state, term, server_id, first)?;
        self.append_locked(&mut state, term, server_id, second)
    }

    fn append_locked(
        &self,
        state: &mut State,
        term: i64,
        server_id: i64,
        message: Message,
    ) -> Result<WalRecord, WalError> {
        let current = state.epochs.back();
        if current.is_none_or(|last| last.term != term || last.server_id != server_id) {
            if let Some(last) = current.filter(|_| self.shared.fenced) {
                return Err(self.fenced_error(last, term));
            }
            self.begin_epoch(state, term, server_id);
        }
        // Allocate the tick under the lock, so that ticks are in offset order.
        let offset = *self.end_offset.borrow();
        let time_tick = self.shared.tick(message::barrier(&message.properties));
        let message = Arc::new(message::into_immutable(message, offset, time_tick, term));
        let record = WalRecord { offset, time_tick, message };
        if let Some(epoch) = state.epochs.back_mut() {
            epoch.accepted += 1;
        }
        state.broadcasts.record(&self.name, &record);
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
        Ok(record)
    }

    /// Returns at most `count` messages, starting at offset `from`. Evicted messages are skipped.
    pub fn records(&self, from: u64, count: usize) -> Vec<WalRecord> {
        let state = self.state.lock();
        let start = state.records.partition_point(|record| record.offset < from);
        state.records.range(start..).take(count).cloned().collect()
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
mod tests {
    use super::*;

    fn message() -> Message {
        Message { payload: b"row".to_vec(), ..Message::default() }
    }

    fn epochs(wals: &Wals) -> Vec<(i64, i64, u64, u64)> {
        let epochs = wals.describe("", 0).into_iter().flat_map(|wal| wal.epochs);
        epochs.map(|epoch| (epoch.term, epoch.server_id, epoch.first_offset, epoch.accepted)).collect()
    }

    #[test]
    fn a_tick_reaches_a_barrier_ahead_of_the_clock() {
        let barrier = "zzzzzzzzzzzz";
        let flush = Message { properties: [("_btt".to_owned(), barrier.to_owned())].into(), ..message() };
        let record = Wals::new(true).open("dml_0", 2, 7).unwrap().append(2, 7, flush).unwrap();
        assert!(record.time_tick >= u64::from_str_radix(barrier, 36).unwrap());
    }

    #[test]
    fn a_newer_term_ends_the_older_ones() {
        let wals = Wals::new(true);
        let old = wals.open("dml_0", 2, 7).unwrap();
        assert_eq!(old.append(2, 7, message()).unwrap().offset, 0);
        assert_eq!(old.append(2, 7, message()).unwrap().offset, 1);
        let new = wals.open("dml_0", 3, 8).unwrap();
        assert_eq!(old.append(2, 7, message()).unwrap_err().code, StreamingCode::ChannelFenced);
        assert_eq!(new.append(3, 8, message()).unwrap().offset, 2);
        assert_eq!(wals.open("dml_0", 2, 7).unwrap_err().code, StreamingCode::ChannelFenced);
        assert_eq!(epochs(&wals), [(2, 7, 0, 2), (3, 8, 2, 1)]);
        assert!(wals.violations().is_empty(), "a late owner is nobody's fault");
    }

    #[test]
    fn one_term_has_one_owner() {
        let wals = Wals::new(true);
        wals.open("dml_0", 2, 7).unwrap();
        wals.open("dml_0", 2, 7).unwrap();
        assert_eq!(wals.open("dml_0", 2, 8).unwrap_err().code, StreamingCode::ChannelFenced);
        assert_eq!(wals.violations(), ["dml_0: term 2 was given to node 8, node 7 has it"]);
        assert_eq!(epochs(&wals), [(2, 7, 0, 0)]);
    }

    #[test]
    fn unfenced_wal_accepts_and_records_stale_terms() {
        let wals = Wals::new(false);
        let wal = wals.open("dml_0", 3, 8).unwrap();
        wal.append(3, 8, message()).unwrap();
        wal.append(2, 7, message()).unwrap();
        assert_eq!(epochs(&wals), [(3, 8, 0, 1), (2, 7, 1, 1)]);
    }

    #[test]
    fn time_ticks_increase_and_old_messages_are_evicted() {
        let wals = Wals::new(true);
        let wal = wals.open("dml_0", 1, 7).unwrap();
        let count = WAL_MESSAGES_MAX + 10;
        let ticks: Vec<u64> = (0..count).map(|_| wal.append(1, 7, message()).unwrap().time_tick).collect();
        assert!(ticks.is_sorted_by(|a, b| a < b));
        let read = wal.records(0, usize::MAX);
        assert_eq!((read.len(), read[0].offset), (WAL_MESSAGES_MAX, 10));
        let large = Message { payload: vec![0; WAL_BYTES_MAX + 1], ..Message::default() };
        wal.append(1, 7, large).unwrap();
        assert_eq!(wal.records(0, usize::MAX).len(), 1, "the last one is always kept");
        assert_eq!(wal.records(count as u64 + 1, 5).len(), 0);
    }

    #[test]
    fn names_and_their_number_are_bounded() {
        let wals = Wals::new(true);
        for name in [String::new(), "x".repeat(limits::NAME_BYTES_MAX + 1)] {
            assert_eq!(wals.open(&name, 1, 1).unwrap_err().code, StreamingCode::InvaildArgument);
        }
        for number in 0..limits::WALS_MAX {
            wals.get(&number.to_string()).unwrap();
        }
        assert_eq!(wals.get("one more").unwrap_err().code, StreamingCode::ResourceAcquired);
    }
}
