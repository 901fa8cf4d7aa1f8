//! The scenarios that the child process runs until it crashes. It prints each operation before attempting it, and again
//! once it is acknowledged.

use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use roost_raft::kv::{Batch, KeyRange, Read, Space, Visitor};
use roost_raft::snapshot::{SnapshotData, SnapshotFile};
use roost_raft::storage::engine::Engine;
use roost_raft::storage::marker::DiskMarker;
use roost_raft::storage::rocks::RocksBudget;
use roost_raft::types::{LogEntry, TypeConfig, Vote};

use crate::support::{Op, Stores, block_on, entry, log_id, rocks_with_budget, small_budget};

/// The snapshot that the `install` scenario receives: its term and its last index.
pub const SNAPSHOT: (u64, u64) = (2, 100);
/// The last index of that scenario's state before the installation.
pub const INDEX_BEFORE_INSTALL: u64 = 30;

/// Returns the deterministic entry for `term` and `index`.
pub fn test_entry(term: u64, index: u64) -> LogEntry {
    let key = format!("key{}", index % 17);
    let op = match index % 9 {
        4 => Op::Delete(key.into_bytes()),
        7 => Op::Reject(key.into_bytes()),
        _ => Op::put(key, vec![(index * 31 + term) as u8; 50 + (index as usize * 97) % 2000]),
    };
    entry(term, index, &op)
}

/// Returns the entries of the installed snapshot. Their rows are large, so that the snapshot has several chunks.
pub fn snapshot_entries() -> Vec<LogEntry> {
    let row = |index: u64| entry(SNAPSHOT.0, index, &Op::put(format!("row{index}"), vec![index as u8; 12_000]));
    (1..=SNAPSHOT.1).map(row).collect()
}

/// The child's part of every crash test. Does nothing when it is run by itself.
#[test]
fn scenario() {
    let Ok(scenario) = std::env::var("ROOST_CRASH_SCENARIO") else { return };
    let data = PathBuf::from(std::env::var("ROOST_CRASH_DATA").unwrap());
    // Tiny tables and segments, so that they are constantly flushed, compacted and dropped.
    let write_buffer_bytes = if scenario == "padded" { 1 << 20 } else { 64 << 10 };
    let mut engine = rocks_with_budget(&data, RocksBudget { write_buffer_bytes, ..small_budget() }).unwrap();
    if std::env::var("ROOST_CRASH_LIE").is_ok() {
        engine = Arc::new(NoSyncEngine(engine));
    }
    DiskMarker::open(engine.as_ref(), 1).unwrap();
    let stores = Stores::open_unconverted(engine, &data).unwrap();
    match scenario.as_str() {
        "rows" => block_on(log(stores, &data, 16, None)),
        "log" => block_on(log(stores, &data, 16, Some(2))),
        "convert" => block_on(log(stores, &data, 8, Some(5))),
        "flush" => block_on(log(stores, &data, 240, Some(40))),
        "padded" => block_on(small_appends(stores)),
        "install" => block_on(install(stores, &data)),
        "reopen" => {}
        other => panic!("no scenario {other}"),
    }
    report("done");
    // Nothing is closed: an orderly exit would run RocksDB's destructors while its threads are still running.
    std::process::abort();
}

fn report(what: impl std::fmt::Display) {
    // The first line break ends the text that the test runner printed.
    let mut out = io::stdout().lock();
    write!(out, "\n@{what}\n").unwrap();
    out.flush().unwrap();
}

async fn vote(stores: &mut Stores, term: u64) {
    stores.log.save_vote(&Vote::new(term, 1)).await.unwrap();
    report(format!("vote {term}"));
}

/// Appends two batches without a pause, as openraft does, and waits for both.
async fn append(stores: &mut Stores, term: u64, indexes: RangeInclusive<u64>) {
    let first = *indexes.start();
    let last = *indexes.end();
    report(format!("append {term} {first} {last}"));
    let entries: Vec<LogEntry> = indexes.map(|index| test_entry(term, index)).collect();
    let mut waiting = Vec::new();
    for half in entries.chunks(entries.len().div_ceil(2)) {
        let (done, wait) = TypeConfig::oneshot();
        stores.log.append(half.to_vec(), IOFlushed::signal(done)).await.unwrap();
        waiting.push((half.last().unwrap().log_id.index, wait));
    }
    for (index, wait) in waiting {
        wait.await.unwrap().unwrap();
        report(format!("ack {term} {index}"));
    }
}

async fn apply(stores: &mut Stores, term: u64, indexes: RangeInclusive<u64>) {
    report(format!("apply {term} {} {}", indexes.start(), indexes.end()));
    stores.log.save_committed(Some(log_id(term, *indexes.end()))).await.unwrap();
    stores.apply(indexes.map(|index| test_entry(term, index)).collect()).await.unwrap();
}

/// The log moves to files in the middle of the round `converted_in`.
async fn log(mut stores: Stores, data: &Path, rounds: u64, converted_in: Option<u64>) {
    let mut term = 1;
    let mut last = 0;
    vote(&mut stores, term).await;
    for round in 0..rounds {
        let next = last + 1 + round % 4;
        append(&mut stores, term, last + 1..=next).await;
        apply(&mut stores, term, last + 1..=next).await;
        last = next;
        if converted_in == Some(round) && round % 6 != 5 {
            stores.log.use_files();
        }
        if round % 4 == 3 {
            let built = stores.state.get_snapshot_builder().await.build_snapshot().await.unwrap();
            let mut file = std::fs::File::create(data.join("built.snapshot")).unwrap();
            built.snapshot.write_to(&mut file).unwrap();
            let upto = last - 2;
            report(format!("purge {upto}"));
            let purged = stores.log.entries(upto, upto + 1).unwrap()[0].log_id;
            stores.log.purge(purged).await.unwrap();
        }
        if round % 8 == 7 {
            stores.log.reclaim().unwrap();
        }
        if round % 6 == 5 {
            // The entries of a deposed leader are replaced by those of its successor.
            append(&mut stores, term, last + 1..=last + 2).await;
            if converted_in == Some(round) {
                stores.log.use_files();
            }
            append(&mut stores, term, last + 3..=last + 9).await;
            report(format!("truncate {last}"));
            let last_term = stores.log.entries(last, last + 1).unwrap()[0].log_id;
            stores.log.truncate_after(Some(last_term)).await.unwrap();
            report(format!("truncated {last}"));
            term += 1;
            vote(&mut stores, term).await;
        }
    }
}

/// So many small entries share a segment that the later ones replace its padding.
async fn small_appends(mut stores: Stores) {
    vote(&mut stores, 1).await;
    stores.log.use_files();
    for index in 1..=20 {
        append(&mut stores, 1, index..=index).await;
    }
}

async fn install(mut stores: Stores, data: &Path) {
    vote(&mut stores, 1).await;
    stores.log.use_files();
    append(&mut stores, 1, 1..=INDEX_BEFORE_INSTALL).await;
    apply(&mut stores, 1, 1..=INDEX_BEFORE_INSTALL).await;
    let dir = data.join("snapshots");
    let received = dir.join("receiving-0.snapshot");
    std::fs::create_dir_all(&dir).unwrap();
    // Write the file as if it had just arrived from a peer: complete, but not synced yet.
    std::fs::write(&received, snapshot_bytes()).unwrap();
    let file = SnapshotFile::verify(&received).unwrap();
    report("install");
    stores.state.install_snapshot(&file.header.meta(), SnapshotData::File(file.clone())).await.unwrap();
    report("installed");
    let (term, index) = SNAPSHOT;
    report(format!("purge {index}"));
    stores.log.purge(log_id(term, index)).await.unwrap();
    vote(&mut stores, term).await;
    append(&mut stores, term, index + 1..=index + 4).await;
    apply(&mut stores, term, index + 1..=index + 4).await;
}

/// Returns the bytes of the snapshot, built by a machine in memory.
fn snapshot_bytes() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let mut source = Stores::open(Arc::new(roost_raft::storage::mem::MemEngine::default()), dir.path()).unwrap();
    std::thread::scope(|scope| scope.spawn(|| block_on(source.apply(snapshot_entries()))).join().unwrap().unwrap());
    let view = source.engine.pin();
    let position = crate::support::position(view.as_ref());
    let header = roost_raft::snapshot::SnapshotHeader {
        cluster_id: None,
        node_id: 2,
        last_log_id: position.applied,
        membership: position.membership,
        hash: position.hash,
    };
    let mut bytes = Vec::new();
    roost_raft::snapshot::write_snapshot(view.as_ref(), &header, &mut bytes).unwrap();
    bytes
}

/// An engine whose sync does nothing.
struct NoSyncEngine(Arc<dyn Engine>);

impl Read for NoSyncEngine {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.0.get(space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.0.scan(space, range, reverse, visit)
    }
}

impl Engine for NoSyncEngine {
    fn write(&self, batch: Batch) -> io::Result<()> {
        self.0.write(batch)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn write_unlogged(&self, batch: Batch) -> io::Result<()> {
        self.0.write_unlogged(batch)
    }

    fn flush(&self) -> io::Result<()> {
        self.0.flush()
    }

    fn log_segment_bytes(&self) -> u64 {
        self.0.log_segment_bytes()
    }

    fn pin(&self) -> Arc<dyn Read> {
        self.0.pin()
    }

    fn reclaim(&self, space: Space, from: &[u8], to: &[u8]) -> io::Result<()> {
        self.0.reclaim(space, from, to)
    }

    fn size(&self, space: Space) -> u64 {
        self.0.size(space)
    }

    fn is_stalled(&self) -> bool {
        self.0.is_stalled()
    }
}
