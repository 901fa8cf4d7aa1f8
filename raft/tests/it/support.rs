//! Shared by the tests: a small key-value machine, commands for it, and stores in temporary directories.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream;
use openraft::storage::{EntryResponder, RaftStateMachine};
use roost_raft::apply::{AppliedPosition, StateHash, StateStore};
use roost_raft::kv::{KeyRange, Read, Space, Txn};
use roost_raft::log::LogStore;
use roost_raft::machine::{ApplyContext, Machine};
use roost_raft::storage::engine::Engine;
use roost_raft::storage::log_files::LOG_DIR;
use roost_raft::storage::rocks::{RocksBudget, RocksEngine};
use roost_raft::storage::wal::WalSyncer;
use roost_raft::types::{CommandKind, CommittedLeaderId, LogCommand, LogEntry, LogId, Payload, TypeConfig};

/// Stores keys with values. As in the real machine, a rejected command writes first and is then rolled back.
#[derive(Clone, Copy, Debug, Default)]
pub struct TestMachine;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    /// Writes the key, then rolls back.
    Reject(Vec<u8>),
    /// Copies the value of the first key to the second: a short command that may write a lot.
    Copy(Vec<u8>, Vec<u8>),
    /// Blocks until [`GATE`] is open.
    Wait,
}

/// While it is locked, every node that executes [`Op::Wait`] is blocked.
pub static GATE: Mutex<()> = Mutex::new(());

impl Op {
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Op::Put(key.as_ref().to_vec(), value.as_ref().to_vec())
    }

    pub fn encode(&self) -> Bytes {
        let (tag, key, value): (u8, &[u8], &[u8]) = match self {
            Op::Put(key, value) => (b'p', key, value),
            Op::Delete(key) => (b'd', key, &[]),
            Op::Reject(key) => (b'r', key, &[]),
            Op::Copy(from, to) => (b'c', from, to),
            Op::Wait => (b'w', &[], &[]),
        };
        [&[tag, u8::try_from(key.len()).unwrap()], key, value].concat().into()
    }

    fn decode(command: &[u8]) -> Option<Self> {
        let (tag, rest) = command.split_first()?;
        let (len, rest) = rest.split_first()?;
        let (key, value) = rest.split_at_checked(usize::from(*len))?;
        match tag {
            b'p' => Some(Op::put(key, value)),
            b'd' => Some(Op::Delete(key.to_vec())),
            b'r' => Some(Op::Reject(key.to_vec())),
            b'c' => Some(Op::Copy(key.to_vec(), value.to_vec())),
            b'w' => Some(Op::Wait),
            _ => None,
        }
    }
}

impl Machine for TestMachine {
    type Event = ();

    const APPLY_VERSION: u32 = 1;

    fn apply(
        &self,
        _context: &ApplyContext,
        command: &[u8],
        txn: &mut Txn<'_>,
        events: &mut Vec<()>,
    ) -> io::Result<Vec<u8>> {
        let op = Op::decode(command).ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
        let key = match &op {
            Op::Put(key, _) | Op::Delete(key) | Op::Reject(key) | Op::Copy(_, key) => key.clone(),
            Op::Wait => {
                drop(GATE.lock());
                return Ok(Vec::new());
            }
        };
        let old = txn.get(Space::STATE, &key)?.unwrap_or_default();
        match op {
            Op::Put(key, value) => txn.put(Space::STATE, key, value),
            Op::Delete(key) => txn.delete(Space::STATE, key),
            Op::Copy(from, to) => {
                let value = txn.get(Space::STATE, &from)?.unwrap_or_default();
                txn.put(Space::STATE, to, value);
            }
            Op::Wait => {}
            Op::Reject(key) => {
                let mark = txn.savepoint();
                txn.put(Space::STATE, key, *b"never seen");
                txn.rollback(mark);
                return Ok(old);
            }
        }
        events.push(());
        Ok(old)
    }

    fn is_slow(&self, command: &[u8]) -> bool {
        Op::decode(command) == Some(Op::Wait)
    }

    fn describe(&self, command: &[u8]) -> String {
        format!("{:?}", Op::decode(command))
    }

    fn on_restore(&self, _view: &dyn Read) -> io::Result<()> {
        Ok(())
    }
}

pub fn entry(term: u64, index: u64, op: &Op) -> LogEntry {
    let command = LogCommand { kind: CommandKind::App, term, proposer: 1, data: op.encode() };
    LogEntry { log_id: log_id(term, index), payload: Payload::Normal(command) }
}

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

/// The storage of one node, without Raft.
pub struct Stores {
    pub engine: Arc<dyn Engine>,
    pub log: LogStore,
    pub state: StateStore<TestMachine>,
}

impl Stores {
    /// Opens log and state on `engine`, with the other files in `dir`.
    pub fn open(engine: Arc<dyn Engine>, dir: &Path) -> Result<Self, String> {
        Self::open_unconverted(engine, dir).inspect(|stores| stores.log.use_files())
    }

    /// Like [`Self::open`], but a log that has no files yet keeps its entries as rows.
    pub fn open_unconverted(engine: Arc<dyn Engine>, dir: &Path) -> Result<Self, String> {
        let wal = WalSyncer::start(engine.clone(), &dir.join("synced.mark")).map_err(|e| e.to_string())?;
        let log = LogStore::open(engine.clone(), wal, &dir.join("db")).map_err(|e| e.to_string())?;
        let state = StateStore::open(engine.clone(), dir.join("snapshots"), TestMachine);
        Ok(Stores { engine, log, state: state.map_err(|e| e.to_string())? })
    }

    /// Opens real RocksDB in `dir`.
    pub fn rocks(dir: &Path) -> Result<Self, String> {
        Self::open(rocks(dir)?, dir)
    }

    pub async fn apply(&mut self, entries: Vec<LogEntry>) -> io::Result<()> {
        apply(&mut self.state, entries).await
    }
}

/// Opens RocksDB in `dir`. An earlier owner in this process may not have released it yet.
pub fn rocks(dir: &Path) -> Result<Arc<dyn Engine>, String> {
    rocks_with_budget(dir, small_budget())
}

pub fn rocks_with_budget(dir: &Path, budget: RocksBudget) -> Result<Arc<dyn Engine>, String> {
    std::fs::create_dir_all(dir).unwrap();
    let give_up = Instant::now() + Duration::from_secs(20);
    loop {
        match RocksEngine::open(&dir.join("db"), budget) {
            Ok(engine) => return Ok(Arc::new(engine)),
            Err(error) if error.to_string().contains("/LOCK") && Instant::now() < give_up => {
                std::thread::sleep(Duration::from_millis(10));
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

pub fn small_budget() -> RocksBudget {
    RocksBudget { block_cache_bytes: 8 << 20, write_buffer_bytes: 16 << 20 }
}

/// Applies `entries` like a single call of openraft.
pub async fn apply(state: &mut StateStore<TestMachine>, entries: Vec<LogEntry>) -> io::Result<()> {
    let items = entries.into_iter().map(|entry| -> io::Result<EntryResponder<TypeConfig>> { Ok((entry, None)) });
    RaftStateMachine::apply(state, stream::iter(items)).await
}

pub fn rows(view: &dyn Read, space: Space) -> Vec<Pair> {
    scan_rows(view, space, KeyRange::ALL, false, usize::MAX)
}

/// A row: key and value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// Collects at most `limit` rows of a scan.
pub fn scan_rows(read: &dyn Read, space: Space, range: KeyRange<'_>, reverse: bool, limit: usize) -> Vec<Pair> {
    let mut found = Vec::new();
    if limit == 0 {
        return found;
    }
    read.scan(space, range, reverse, &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        Ok(if found.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })
    .unwrap();
    found
}

/// Returns the state hash, recomputed from all rows.
pub fn full_hash(view: &dyn Read) -> StateHash {
    let mut hash = StateHash::default();
    for space in Space::REPLICATED {
        for (key, value) in rows(view, space).iter() {
            hash.add(space, key, value);
        }
    }
    hash
}

pub fn position(view: &dyn Read) -> AppliedPosition {
    AppliedPosition::read(view).unwrap()
}

pub fn block_on<T>(task: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(task)
}

/// Returns the files of the Raft log of the node in `dir`, oldest first.
pub fn segments(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir.join("db").join(LOG_DIR)).into_iter().flatten();
    let mut paths: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    paths.sort();
    paths
}

pub fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}
