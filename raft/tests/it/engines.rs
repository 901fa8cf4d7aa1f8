//! RocksDB and the in-memory engine return the same results for the same batches, also through pinned views.

use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use roost_raft::kv::{Batch, KeyRange, Read, Space, prefix_end};
use roost_raft::storage::engine::Engine;
use roost_raft::storage::mem::MemEngine;
use roost_raft::storage::rocks::RocksBudget;

use crate::support::{rocks, rocks_with_budget, rows, scan_rows, small_budget};
use crate::txn::{bound, key, range, space};

#[derive(Clone, Debug)]
struct Change {
    cleared: Vec<(Space, Vec<u8>, Option<Vec<u8>>)>,
    ops: Vec<(Space, Vec<u8>, Option<Vec<u8>>)>,
}

impl From<Change> for Batch {
    fn from(change: Change) -> Self {
        Batch { ops: change.ops, range_deletes: change.cleared }
    }
}

fn change() -> impl Strategy<Value = Change> {
    let value = proptest::option::weighted(0.7, proptest::collection::vec(any::<u8>(), 0..3));
    let cleared = proptest::collection::vec((space(), key(), proptest::option::weighted(0.8, key())), 0..2);
    let ops = proptest::collection::vec((space(), key(), value), 0..6);
    (cleared, ops).prop_map(|(cleared, ops)| {
        // An inverted range is not valid.
        let cleared = cleared.into_iter().filter(|(_, from, to)| to.as_ref().is_none_or(|to| from <= to)).collect();
        Change { cleared, ops }
    })
}

fn all_rows(view: &dyn Read) -> Vec<Vec<(Vec<u8>, Vec<u8>)>> {
    Space::ALL.iter().map(|space| rows(view, *space)).collect()
}

#[test]
fn both_engines_return_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let real = rocks(dir.path()).unwrap();
    let config = ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() };
    let looks = proptest::collection::vec((space(), key(), bound(), bound(), any::<bool>(), 0usize..6), 1..6);
    proptest!(config, |(changes in proptest::collection::vec(change(), 1..8), looks in looks)| {
        for space in Space::ALL {
            let mut wipe = Batch::default();
            for (key, _) in rows(real.as_ref(), space) { wipe.delete(space, key); }
            real.write(wipe).unwrap();
        }
        let model = MemEngine::default();
        let mut pinned: Vec<(Arc<dyn Read>, Arc<dyn Read>)> = Vec::new();
        for change in changes {
            real.write(change.clone().into()).unwrap();
            model.write(change.into()).unwrap();
            pinned.push((real.pin(), model.pin()));
        }
        for (real, model) in &pinned {
            prop_assert_eq!(all_rows(real.as_ref()), all_rows(model.as_ref()));
        }
        for (space, key, from, to, reverse, limit) in looks {
            prop_assert_eq!(real.get(space, &key).unwrap(), model.get(space, &key).unwrap());
            let range = range(&from, &to);
            let found = scan_rows(real.as_ref(), space, range, reverse, limit);
            prop_assert_eq!(found, scan_rows(&model, space, range, reverse, limit));
        }
    });
}

/// A table is copied only after many reads, and older views must not use a newer copy.
#[test]
fn copies_of_small_tables_change_no_result() {
    let dir = tempfile::tempdir().unwrap();
    let real = rocks(dir.path()).unwrap();
    let model = MemEngine::default();
    let config = ProptestConfig { cases: 30, failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(changes in proptest::collection::vec(change(), 1..4), (key, suffix) in (key(), key()))| {
        let mut pinned: Vec<(Arc<dyn Read>, Arc<dyn Read>)> = vec![(real.clone(), Arc::new(model.clone()))];
        let from = Bound::Included(key.clone());
        let to = prefix_end(&[&key[..key.len().min(1)], &suffix].concat()).map_or(Bound::Unbounded, Bound::Excluded);
        for change in changes {
            real.write_unlogged(change.clone().into()).unwrap();
            model.write_unlogged(change.into()).unwrap();
            pinned.push((real.pin(), model.pin()));
            for (real, model) in pinned.iter().cycle().take(100) {
                let results = |view: &dyn Read| {
                    let scan = |reverse| scan_rows(view, Space::STATE, range(&from, &to), reverse, 3);
                    (view.get(Space::STATE, &key).unwrap(), scan(false), scan(true))
                };
                prop_assert_eq!(results(real.as_ref()), results(model.as_ref()));
            }
        }
    });
}

#[test]
fn no_key_is_beyond_the_end_of_a_space() {
    let dir = tempfile::tempdir().unwrap();
    let engine = rocks(dir.path()).unwrap();
    let far = vec![0xff; 1 << 20];
    let mut batch = Batch::default();
    batch.put(Space::KEYS, far.clone(), *b"v");
    batch.put(Space::KEYS, Vec::new(), *b"v");
    engine.write(batch).unwrap();
    assert!(engine.size(Space::KEYS) >= 1 << 20);
    let mut batch = Batch::default();
    batch.clear_all(Space::KEYS);
    batch.clear_all(Space::STATE);
    batch.put(Space::KEYS, *b"k", *b"new");
    engine.write(batch).unwrap();
    assert_eq!(rows(engine.as_ref(), Space::KEYS), [(b"k".to_vec(), b"new".to_vec())]);
    assert_eq!(engine.get(Space::KEYS, &far).unwrap(), None);
}

#[test]
fn a_pinned_view_outlives_its_engine_handle_and_later_writes() {
    let dir = tempfile::tempdir().unwrap();
    let engine = rocks(dir.path()).unwrap();
    let mut batch = Batch::default();
    batch.put(Space::STATE, *b"k", *b"old");
    engine.write(batch).unwrap();
    let view = engine.pin();
    let mut batch = Batch::default();
    batch.put(Space::STATE, *b"k", *b"new");
    engine.write(batch).unwrap();
    drop(engine);
    assert_eq!(view.get(Space::STATE, b"k").unwrap().as_deref(), Some(&b"old"[..]));
    assert_eq!(scan_rows(view.as_ref(), Space::STATE, KeyRange::ALL, true, 9), [(b"k".to_vec(), b"old".to_vec())]);
}

#[test]
fn readers_share_a_view_until_the_next_write() {
    let dir = tempfile::tempdir().unwrap();
    let engine = rocks(dir.path()).unwrap();
    assert!(Arc::ptr_eq(&engine.pin(), &engine.pin()));
    let write_and_read = |key: u8| {
        for value in 0..=u8::MAX {
            let mut batch = Batch::default();
            batch.put(Space::STATE, [key], [value]);
            engine.write(batch).unwrap();
            assert_eq!(engine.pin().get(Space::STATE, &[key]).unwrap(), Some(vec![value]));
        }
    };
    std::thread::scope(|scope| (0..4).for_each(|key| _ = scope.spawn(move || write_and_read(key))));
}

/// The deletion of a file is not written to the write-ahead log.
#[test]
fn files_are_deleted_only_after_earlier_writes_are_durable() {
    const PURGED: &[u8] = b"entries up to here are not needed any more";
    let dir = tempfile::tempdir().unwrap();
    let engine = rocks(dir.path()).unwrap();
    let on_disk = || {
        let files = std::fs::read_dir(dir.path().join("db")).unwrap().map(|file| file.unwrap().path());
        let mut logs = files.filter(|file| file.extension().is_some_and(|extension| extension == "log"));
        let found = |file| std::fs::read(file).unwrap().windows(PURGED.len()).any(|bytes| bytes == PURGED);
        logs.any(found)
    };
    let mut batch = Batch::default();
    batch.put(Space::META, *b"purged", PURGED);
    engine.write(batch).unwrap();
    assert!(!on_disk(), "it waits for the next sync");
    engine.reclaim(Space::LOG, &[0], &[1]).unwrap();
    assert!(on_disk());
}

#[test]
fn a_rarely_written_space_does_not_keep_the_write_ahead_log() {
    let dir = tempfile::tempdir().unwrap();
    let budget = small_budget();
    let engine = rocks_with_budget(dir.path(), budget).unwrap();
    // Like apply: much data for one space, and a few bytes, the position, for another.
    let rounds = 8 * budget.write_buffer_bytes / (16 << 10);
    for round in 0..rounds {
        let mut batch = Batch::default();
        batch.put(Space::STATE, round.to_be_bytes().to_vec(), vec![7; 16 << 10]);
        batch.put(Space::META, b"position".to_vec(), round.to_be_bytes().to_vec());
        engine.write(batch).unwrap();
    }
    let logs = || -> u64 {
        let files = std::fs::read_dir(dir.path().join("db")).unwrap().map(Result::unwrap);
        // An obsolete log may be deleted before its length is read.
        let logs = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
        logs.filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum()
    };
    // The limit, plus the log that was being written when the limit was reached. Flushes run in the background.
    let limit = 3 * budget.write_buffer_bytes as u64;
    let give_up = Instant::now() + Duration::from_secs(60);
    while logs() > limit {
        assert!(Instant::now() < give_up, "{} bytes of write-ahead log, {limit} are enough", logs());
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(engine.get(Space::META, b"position").unwrap(), Some((rounds - 1).to_be_bytes().to_vec()));
}

#[test]
fn a_bulk_load_does_not_delay_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let engine = rocks_with_budget(dir.path(), RocksBudget { write_buffer_bytes: 2 << 20, ..small_budget() }).unwrap();
    let mut delayed = 0;
    let mut longest = Duration::ZERO;
    for round in 0..1500u64 {
        let mut batch = Batch::default();
        for row in 0..100u64 {
            // Spread over the space, so that each table overlaps all others.
            let key = (round * 100 + row).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
            batch.put(Space::STATE, key.to_vec(), key.repeat(125));
        }
        engine.write(batch).unwrap();
        delayed += u32::from(engine.is_stalled());
        let started = Instant::now();
        let mut append = Batch::default();
        append.put(Space::LOG, round.to_be_bytes().to_vec(), vec![1; 100]);
        engine.write(append).unwrap();
        engine.sync().unwrap();
        longest = longest.max(started.elapsed());
    }
    drop(engine);
    let log = std::fs::read_to_string(dir.path().join("db/LOG")).unwrap();
    let reason: Vec<&str> = log.lines().filter(|line| line.contains("ing writes because")).take(3).collect();
    // RocksDB's default limits delay about a hundred appends. Ours should delay none, unless the disk hangs.
    assert!(delayed <= 20, "{delayed} of 1500 appends; the longest took {longest:?}: {reason:#?}");
}
