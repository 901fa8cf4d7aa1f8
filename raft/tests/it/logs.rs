//! Compares the log store with a model: appends, truncations, purges and restarts, from memory and from disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use futures::StreamExt;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use proptest::prelude::*;
use roost_raft::codec;
use roost_raft::kv::{Batch, Space};
use roost_raft::log::LogStore;
use roost_raft::storage::engine::Engine;
use roost_raft::storage::mem::MemEngine;
use roost_raft::storage::rocks::RocksBudget;
use roost_raft::storage::wal::{WalSyncer, create_mark};
use roost_raft::types::{LogEntry, LogId};

use crate::support::{Op, Stores, block_on, entry, log_id, rocks_with_budget, segments, small_budget};

#[derive(Clone, Debug)]
enum Step {
    Append(u8),
    /// Keeps this share (out of 255) of the entries.
    Truncate(u8),
    Purge(u8),
    Reclaim,
    /// Purges beyond the last entry, as after a snapshot's installation.
    Skip(u8),
    UseFiles,
    Reopen,
    /// Loses unsynced data, but nothing that was acknowledged.
    PowerLoss,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1u8..9).prop_map(Step::Append),
        2 => any::<u8>().prop_map(Step::Truncate),
        1 => any::<u8>().prop_map(Step::Purge),
        1 => Just(Step::Reclaim),
        1 => (0u8..3).prop_map(Step::Skip),
        1 => Just(Step::UseFiles),
        2 => Just(Step::Reopen),
        1 => Just(Step::PowerLoss),
    ]
}

fn test_entry(id: LogId) -> LogEntry {
    entry(*id.leader_id, id.index, &Op::put(format!("{}", id.index), vec![*id.leader_id as u8; 40]))
}

#[derive(Default)]
struct Model {
    entries: BTreeMap<u64, LogId>,
    purged: Option<LogId>,
}

impl Model {
    fn last(&self) -> Option<LogId> {
        self.entries.values().next_back().copied().max(self.purged)
    }

    fn pick(&self, share: u8) -> Option<LogId> {
        let at = self.entries.len() * usize::from(share) / 256;
        self.entries.values().nth(at).copied()
    }
}

fn compare(log: &mut LogStore, model: &Model) -> Result<(), TestCaseError> {
    let state = block_on(log.get_log_state()).unwrap();
    prop_assert_eq!(state.last_log_id, model.last());
    prop_assert_eq!(state.last_purged_log_id, model.purged);
    let expected: Vec<LogEntry> = model.entries.values().map(|id| test_entry(*id)).collect();
    prop_assert_eq!(block_on(log.try_get_log_entries(..)).unwrap(), expected.clone());
    let Some(first) = model.entries.keys().next() else { return Ok(()) };
    if let Some(purged) = model.purged {
        // The replication task of a deposed leader may still ask for purged entries.
        prop_assert_eq!(block_on(log.limited_get_log_entries(purged.index, first + 1)).unwrap(), []);
    }
    for skip in [0, expected.len() / 2] {
        let limited =
            block_on(log.limited_get_log_entries(first + skip as u64, first + expected.len() as u64)).unwrap();
        prop_assert_eq!(&limited, &expected[skip..]);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_log_matches_the_model(steps in proptest::collection::vec(step(), 1..40)) {
        let dir = tempfile::tempdir().unwrap();
        let engine = MemEngine::default();
        let open = || {
            let wal = WalSyncer::start(Arc::new(engine.clone()), &dir.path().join("synced.mark")).unwrap();
            LogStore::open(Arc::new(engine.clone()), wal, dir.path()).unwrap()
        };
        let mut log = open();
        let mut model = Model::default();
        let mut term = 1;
        for step in steps {
            match step {
                Step::Append(count) => {
                    let next = model.last().map_or(0, |id| id.index + 1);
                    let ids: Vec<LogId> = (next..next + u64::from(count)).map(|index| log_id(term, index)).collect();
                    model.entries.extend(ids.iter().map(|id| (id.index, *id)));
                    block_on(log.blocking_append(ids.into_iter().map(test_entry))).unwrap();
                }
                Step::Truncate(share) => {
                    let Some(keep) = model.pick(share) else { continue };
                    block_on(log.truncate_after(Some(keep))).unwrap();
                    model.entries.split_off(&(keep.index + 1));
                    term += 1;
                }
                Step::Purge(share) => {
                    let Some(upto) = model.pick(share) else { continue };
                    block_on(log.purge(upto)).unwrap();
                    model.entries = model.entries.split_off(&(upto.index + 1));
                    model.purged = Some(upto);
                }
                Step::Reclaim => log.reclaim().unwrap(),
                Step::Skip(count) => {
                    let upto = log_id(term, model.last().map_or(0, |id| id.index) + u64::from(count));
                    block_on(log.purge(upto)).unwrap();
                    model = Model { purged: Some(upto), ..Model::default() };
                }
                Step::UseFiles => log.use_files(),
                Step::Reopen => log = open(),
                Step::PowerLoss => {
                    // The model knows only the last purge, which is durable once its space is reclaimed.
                    log.reclaim().unwrap();
                    engine.lose_unsynced();
                    log = open();
                }
            }
            compare(&mut log, &model)?;
        }
    }
}

#[test]
fn one_read_is_bounded_in_bytes_and_never_empty() {
    let dir = tempfile::tempdir().unwrap();
    let mut stores = Stores::rocks(dir.path()).unwrap();
    let large = |index| entry(1, index, &Op::put("k", vec![b'x'; 700 << 10]));
    block_on(stores.log.blocking_append((0..20).map(large))).unwrap();
    let count = |log: &mut LogStore| block_on(log.limited_get_log_entries(3, 20)).unwrap().len();
    assert_eq!(count(&mut stores.log), 2, "from memory");
    drop(stores);
    let mut stores = Stores::rocks(dir.path()).unwrap();
    assert_eq!(count(&mut stores.log), 2, "from disk");
    block_on(stores.log.blocking_append([entry(1, 20, &Op::put("k", vec![b'x'; 5 << 20]))])).unwrap();
    assert_eq!(block_on(stores.log.limited_get_log_entries(20, 21)).unwrap().len(), 1, "one that is too large alone");
    assert_eq!(block_on(stores.log.try_get_log_entries(0..21)).unwrap().len(), 21, "memory and disk together");
}

#[test]
fn a_gap_in_the_log_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let engine = MemEngine::default();
    let mut batch = Batch::default();
    for index in [1u64, 2, 4] {
        batch.put(Space::LOG, codec::log_key(index), codec::encode_entry(&test_entry(log_id(1, index))).unwrap());
    }
    engine.write(batch).unwrap();
    create_mark(&dir.path().join("synced.mark")).unwrap();
    let mut stores = Stores::open(Arc::new(engine), dir.path()).unwrap();
    let error = block_on(stores.log.try_get_log_entries(1..5)).unwrap_err();
    assert!(error.to_string().contains("are missing"), "{error}");
    // Apply gets the entries from the first one on, or an error. This also holds at the boundary between two reads.
    for (range, held) in [(1..5, 0), (0..3, 0), (3..5, 0), (1..3, 2)] {
        let read = block_on(async { stores.log.entries_stream(range.clone()).await.collect::<Vec<_>>().await });
        assert_eq!(read.iter().filter(|entry| entry.is_ok()).count(), held, "{range:?}");
        assert_eq!(read.last().unwrap().is_err(), held == 0, "{range:?}");
    }
}

#[test]
fn apply_gets_an_error_if_the_last_entry_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let engine = MemEngine::default();
    let mut batch = Batch::default();
    for index in [1u64, 2, 3] {
        batch.put(Space::LOG, codec::log_key(index), codec::encode_entry(&test_entry(log_id(1, index))).unwrap());
    }
    engine.write(batch).unwrap();
    create_mark(&dir.path().join("synced.mark")).unwrap();
    let mut stores = Stores::open(Arc::new(engine.clone()), dir.path()).unwrap();
    let mut lost = Batch::default();
    lost.delete(Space::LOG, codec::log_key(3));
    engine.write(lost).unwrap();
    let read = block_on(async { stores.log.entries_stream(1..4).await.collect::<Vec<_>>().await });
    assert!(matches!(read.as_slice(), [Ok(_), Ok(_), Err(_)]), "{read:?}");
}

#[test]
fn a_purge_frees_whole_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut stores = Stores::open(Arc::new(MemEngine::default()), dir.path()).unwrap();
    let large = |index| entry(1, index, &Op::put("key", vec![7; 2000]));
    for index in 0..10 {
        block_on(stores.log.blocking_append([large(index)])).unwrap();
    }
    let all = segments(dir.path());
    block_on(stores.log.purge(log_id(1, 3))).unwrap();
    stores.log.reclaim().unwrap();
    assert_eq!((all.len(), &segments(dir.path())[..]), (10, &all[4..]));
    assert_eq!(stores.log.entries(0, u64::MAX).unwrap(), (4..10).map(large).collect::<Vec<_>>());
}

#[test]
fn small_appends_seldom_grow_their_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut stores = Stores::rocks(dir.path()).unwrap();
    let mut sizes = Vec::new();
    for index in 0..50 {
        block_on(stores.log.blocking_append([test_entry(log_id(1, index))])).unwrap();
        sizes.push(segments(dir.path())[0].metadata().unwrap().len());
    }
    sizes.dedup();
    assert!(sizes.len() < 10, "{sizes:?}");
}

/// Returns the bytes that RocksDB's compactions wrote, according to its info log in `dir`.
fn compacted_bytes(dir: &Path) -> u64 {
    let log = std::fs::read_to_string(dir.join("db/LOG")).unwrap();
    let size = |event: &str| -> Option<u64> {
        let (_, size) = event.split_once("\"total_output_size\": ")?;
        size.split([',', '}']).next()?.trim().parse().ok()
    };
    assert!(log.contains("\"flush_finished\""), "the log contains events");
    let events = log.lines().filter(|line| line.contains("\"compaction_finished\""));
    events.map(|event| size(event).unwrap_or_else(|| panic!("{event}"))).sum()
}

#[test]
fn purging_rows_rewrites_nothing_of_what_is_kept() {
    const RETAINED: u64 = 2_000;
    let dir = tempfile::tempdir().unwrap();
    let budget = RocksBudget { write_buffer_bytes: 1 << 20, ..small_budget() };
    let mut stores = Stores::open_unconverted(rocks_with_budget(dir.path(), budget).unwrap(), dir.path()).unwrap();
    let noise = |index: u64| (0..4_000u64).map(|at| (index * 31 + at * at * 7 + (at >> 3)) as u8).collect::<Vec<u8>>();
    for first in (1..=10_000u64).step_by(100) {
        let entries = (first..first + 100).map(|index| entry(1, index, &Op::put("key", noise(index))));
        block_on(stores.log.blocking_append(entries)).unwrap();
        if let Some(upto) = first.checked_sub(RETAINED) {
            block_on(stores.log.purge(log_id(1, upto))).unwrap();
            stores.log.reclaim().unwrap();
        }
    }
    let held = stores.log.entries(0, u64::MAX).unwrap();
    assert_eq!(held.first().unwrap().log_id.index, 10_000 - 100 + 1 - RETAINED + 1, "purged entries are not there");
    let size = stores.engine.size(Space::LOG);
    assert!(size < 2 * RETAINED * 4_000, "{size} bytes are held");
    drop(stores);
    let merged = compacted_bytes(dir.path());
    assert!(merged < 4_000_000, "{merged} bytes were merged for 40 MB of log");
}
