//! Tests the offline replay of a stopped node's Raft log.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use openraft::storage::RaftLogStorageExt;
use roost_raft::log::LogStore;
use roost_raft::recover::{ReplayedState, replay};
use roost_raft::snapshot::SnapshotReader;
use roost_raft::storage::engine::Engine;
use roost_raft::storage::marker::{self, ClusterId, DiskMarker};
use roost_raft::storage::rocks::{RocksBudget, RocksEngine};
use roost_raft::storage::wal::WalSyncer;
use roost_raft::types::{LogEntry, Member, Payload, RaftMembership};

use crate::support::{Op, TestMachine, block_on, entry, log_id};

fn open(dir: &Path) -> Arc<dyn Engine> {
    Arc::new(RocksEngine::open(&dir.join("db"), RocksBudget::default()).unwrap())
}

/// Writes the disk of node 2, whose log is longer than one read. No entry is known to be committed.
fn write_disk(dir: &Path) {
    let engine = open(dir);
    DiskMarker::open(engine.as_ref(), 2).unwrap().join(engine.as_ref(), ClusterId(7)).unwrap();
    let members: BTreeMap<_, _> = (1..=3).map(|id| (id, Member::default())).collect();
    let membership = RaftMembership::new(vec![BTreeSet::from([1, 2, 3])], members).unwrap();
    let first = LogEntry { log_id: log_id(0, 0), payload: Payload::Membership(membership) };
    let puts = (1..=5).map(|index| entry(1, index, &Op::put(index.to_string(), vec![b'x'; 1 << 20])));
    let wal = WalSyncer::start(engine.clone(), &dir.join("synced.mark")).unwrap();
    let mut log = LogStore::open(engine, wal, &dir.join("db")).unwrap();
    block_on(log.blocking_append([first])).unwrap();
    log.use_files();
    block_on(log.blocking_append(puts)).unwrap();
}

fn try_replay(dir: &Path, attempt: &str, expected: Option<u64>) -> Result<ReplayedState, String> {
    replay(dir, &dir.join(attempt), expected, TestMachine).map_err(|error| error.to_string())
}

#[test]
fn entries_that_are_not_known_as_committed_are_executed_on_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    write_disk(dir.path());
    for attempt in ["first", "second"] {
        let done = try_replay(dir.path(), attempt, None).unwrap();
        assert_eq!((done.node_id, done.applied_index, done.last_log_index), (2, 0, 5), "{attempt}");
        let mut reader = SnapshotReader::open(File::open(done.file).unwrap()).unwrap();
        let mut keys = Vec::new();
        while let Some(rows) = reader.next_chunk().unwrap() {
            keys.extend(rows.into_iter().filter(|(_, _, value)| value.len() == 1 << 20).map(|(_, key, _)| key));
        }
        assert_eq!(keys.len(), 5);
    }
}

#[test]
fn a_disk_that_cannot_be_trusted_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    write_disk(dir.path());
    assert!(try_replay(dir.path(), "other", Some(3)).unwrap_err().contains("belongs to node 2"));
    std::fs::remove_file(dir.path().join("synced.mark")).unwrap();
    assert!(try_replay(dir.path(), "unmarked", None).unwrap_err().contains("may be incomplete"));
    marker::mark_unusable(open(dir.path()).as_ref(), "a bit flipped").unwrap();
    assert!(try_replay(dir.path(), "condemned", None).unwrap_err().contains("a bit flipped"));
}
