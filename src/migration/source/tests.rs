//! Checks sorted files against a map, and tests reading real, synthetic and corrupted etcd snapshots.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::{Bound, ControlFlow};
use std::sync::LazyLock;

use proptest::prelude::*;
use prost::Message;
use roost_raft::apply::StateHash;
use roost_raft::kv::{Batch, KeyRange, MemTables, Space};
use roost_raft::snapshot::{SnapshotHeader, write_snapshot};
use roost_state_machine::pb::etcd::kv::KeyValue;

use super::*;
use crate::keys::{KvPair, KvSource};
use crate::testing::recorded;

const PAGE_SIZE: usize = 4096;

/// The file of `etcdctl snapshot save` for the recorded cluster.
static SNAPSHOT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let packed: &[u8] = include_bytes!("../../../tests/takeover/etcd.snapshot.gz");
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(packed).read_to_end(&mut bytes).unwrap();
    bytes
});

fn database() -> Vec<u8> {
    SNAPSHOT[..SNAPSHOT.len() - 32].to_vec()
}

fn pairs(keys: &dyn KvSource, prefix: &[u8]) -> Vec<KvPair> {
    keys.scan(prefix).map(Result::unwrap).collect()
}

fn read_with(bytes: &[u8], filter: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<EtcdSnapshot> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), bytes).unwrap();
    EtcdSnapshot::read(file.path(), filter)
}

fn read(bytes: &[u8]) -> io::Result<EtcdSnapshot> {
    read_with(bytes, &mut |_| true)
}

#[track_caller]
fn assert_refused(bytes: &[u8], cause: &str) {
    let error = read(bytes).err().expect("the file is refused").to_string();
    assert!(error.contains(cause), "{error}");
}

#[test]
fn a_saved_snapshot_and_its_database_give_the_recorded_keys() {
    for (bytes, has_checksum) in [(SNAPSHOT.clone(), true), (database(), false)] {
        let snapshot = read(&bytes).unwrap();
        assert_eq!(pairs(&snapshot.keys, b""), pairs(&recorded(), b""));
        assert_eq!(snapshot.has_checksum, has_checksum);
    }
    let prefix = b"by-dev/meta/session/";
    let sessions = read_with(&SNAPSHOT, &mut |key| key.starts_with(prefix)).unwrap();
    assert_eq!(pairs(&sessions.keys, b""), pairs(&recorded(), prefix));
}

#[test]
fn other_files_are_refused_with_the_cause() {
    assert_refused(b"", "it is empty");
    assert_refused(b"{\"key\": 1}", "not an etcd snapshot");
    assert_refused(b"ROOSTSN1 and more", "a snapshot of Roost");
    assert_refused(include_bytes!("../../../tests/takeover/etcd.snapshot.gz"), "gzip");
    assert_refused(&SNAPSHOT[..100], "truncated");
    assert_refused(&SNAPSHOT[..10 * PAGE_SIZE], "truncated: it has 40960 of");
    assert_refused(&SNAPSHOT[..SNAPSHOT.len() - 1], "whole checksum");
    for (position, cause) in [(40, "meta page"), (PAGE_SIZE + 40, "meta page"), (5 * PAGE_SIZE + 999, "SHA-256")] {
        let mut bytes = SNAPSHOT.clone();
        bytes[position] ^= 1;
        assert_refused(&bytes, cause);
    }
    let prefix = EtcdSnapshot::read(&std::env::temp_dir(), &mut |_| true).err().unwrap();
    assert!(prefix.to_string().contains("not a regular file"), "{prefix}");
}

fn header(id: u64, kind: u16, count: usize) -> Vec<u8> {
    [&id.to_le_bytes()[..], &kind.to_le_bytes(), &(count as u16).to_le_bytes(), &[0; 4]].concat()
}

fn leaf(id: u64, flags: u32, elements: &[KvPair]) -> Vec<u8> {
    let mut page = header(id, 2, elements.len());
    let mut data = Vec::new();
    for (index, (key, value)) in elements.iter().enumerate() {
        let distance = (elements.len() - index) * 16 + data.len();
        page.extend([flags, distance as u32, key.len() as u32, value.len() as u32].map(u32::to_le_bytes).concat());
        data.extend([&key[..], value].concat());
    }
    [page, data].concat()
}

fn branch(id: u64, children: &[u64]) -> Vec<u8> {
    let elements = children.iter().flat_map(|child| [0, *child].map(u64::to_le_bytes).concat());
    header(id, 1, children.len()).into_iter().chain(elements).collect()
}

/// Returns a database with one bucket. The ids of the extra pages start at 3.
fn with_bucket(name: &str, root: u64, inline: &[u8], extra_pages: &[Vec<u8>]) -> Vec<u8> {
    let mut meta = [0xed0c_daed, 2, PAGE_SIZE as u32, 0].map(u32::to_le_bytes).concat();
    meta.extend([2, 0, 0, 3 + extra_pages.len() as u64, 1].map(u64::to_le_bytes).concat());
    meta.extend(bolt::fnv1a(&meta).to_le_bytes());
    let bucket = [&root.to_le_bytes()[..], &[0; 8], inline].concat();
    let metas = [0, 1].map(|id| [header(id, 4, 0), meta.clone()].concat());
    let pages = [&metas[..], &[leaf(2, 1, &[(name.into(), bucket)])], extra_pages].concat();
    pages.into_iter().flat_map(|page| page.into_iter().chain(std::iter::repeat(0)).take(PAGE_SIZE)).collect()
}

fn change(revision: i64, key: &str, value: Option<&str>) -> KvPair {
    let mark = if value.is_some() { "" } else { "t" };
    let mod_revision = if value.is_some() { revision } else { 0 };
    let row = KeyValue { key: key.into(), value: value.unwrap_or("").into(), mod_revision, ..KeyValue::default() };
    ([&revision.to_be_bytes()[..], b"_", &[0; 8], mark.as_bytes()].concat(), row.encode_to_vec())
}

#[test]
fn the_last_change_to_a_key_wins() {
    let changes = [
        change(2, "again", Some("old")),
        change(3, "gone", Some("old")),
        change(4, "again", None),
        change(5, "empty", Some("old")),
        change(6, "again", Some("new")),
        change(7, "empty", Some("")),
        change(8, "gone", None),
    ];
    let tree = [branch(3, &[5, 4]), leaf(4, 0, &changes[3..]), leaf(5, 0, &changes[..3])];
    for bytes in [with_bucket("key", 0, &leaf(0, 0, &changes), &[]), with_bucket("key", 3, &[], &tree)] {
        let snapshot = read(&bytes).unwrap();
        assert_eq!(pairs(&snapshot.keys, b""), [("again".into(), "new".into()), ("empty".into(), Vec::new())]);
        assert_eq!(snapshot.revision, 8);
    }
}

#[test]
fn wrong_trees_are_refused() {
    let page = leaf(4, 0, &[change(2, "a", Some(""))]);
    assert_refused(&with_bucket("key", 3, &[], &[branch(3, &[3, 3])]), "cycle");
    assert_refused(&with_bucket("key", 3, &[], &[branch(3, &[4, 4]), page]), "out of order");
    assert_refused(&with_bucket("key", 3, &[], &[branch(3, &[u64::MAX])]), "refers to page");
    assert_refused(&with_bucket("key", 3, &[], &[leaf(9, 0, &[])]), "wrong header");
    assert_refused(&with_bucket("logs", 0, &leaf(0, 0, &[]), &[]), "not one of etcd");
}

#[test]
fn a_writer_refuses_keys_out_of_order() {
    let mut writer = SortedWriter::new().unwrap();
    writer.put(b"b", b"1").unwrap();
    assert!(writer.put(b"b", b"2").is_err());
    assert!(writer.put(b"a", b"3").is_err());
    let keys = writer.finish().unwrap();
    assert_eq!(keys.get(b"b").unwrap(), Some(b"1".to_vec()));
    assert_eq!(keys.get(b"").unwrap(), None);
}

#[test]
fn values_may_be_larger_than_any_buffer() {
    let expected: BTreeMap<_, _> = (0..4).map(|key| (vec![key], vec![key; usize::from(key % 2) << 20])).collect();
    let mut sorter = KeySorter::new().unwrap();
    for (key, value) in expected.iter().rev() {
        sorter.put(key, value).unwrap();
    }
    assert!(pairs(&sorter.finish().unwrap(), b"") == pairs(&expected, b""));
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(&[0, 1, 0xff][..]), 0..5)
}

/// Returns a page, a position in it and a mask. Half of the positions are in the header and the first elements.
fn flipped_bits() -> impl Strategy<Value = (prop::sample::Index, usize, u8)> {
    (any::<prop::sample::Index>(), prop_oneof![0..64_usize, 0..PAGE_SIZE], 1..=255_u8)
}

fn snapshot_of(rows: BTreeMap<(Space, Vec<u8>), usize>) -> (MemTables, Vec<u8>) {
    let mut batch = Batch::default();
    let mut hash = StateHash::default();
    for ((space, key), bytes) in rows {
        let value = vec![7; bytes];
        hash.add(space, &key, &value);
        batch.put(space, key, value);
    }
    let mut tables = MemTables::default();
    tables.write(&batch);
    let membership = Default::default();
    let header = SnapshotHeader { cluster_id: None, node_id: 1, last_log_id: None, membership, hash };
    let mut snapshot = Vec::new();
    write_snapshot(&tables, &header, &mut snapshot).unwrap();
    (tables, snapshot)
}

fn scan_rows(read: &dyn roost_raft::kv::Read, range: KeyRange<'_>, reverse: bool, limit: usize) -> Vec<KvPair> {
    let mut rows = Vec::new();
    read.scan(Space::STATE, range, reverse, &mut |key, value| {
        rows.push((key.to_vec(), value.to_vec()));
        Ok(if rows.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })
    .unwrap();
    rows
}

fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
    prop_oneof![Just(Bound::Unbounded), key().prop_map(Bound::Included), key().prop_map(Bound::Excluded)]
}

fn space() -> impl Strategy<Value = Space> {
    prop::sample::select(vec![Space::SYSTEM, Space::STATE, Space::KEYS])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_state_answers_like_its_tables(
        rows in prop::collection::btree_map((space(), key()), 0..2000_usize, 0..100),
        scans in prop::collection::vec((bound(), bound(), any::<bool>(), 1..40_usize), 16),
        key in key(),
    ) {
        use roost_raft::kv::Read;
        let (tables, snapshot) = snapshot_of(rows);
        let state = SnapshotState::read(&mut snapshot.as_slice()).unwrap();
        prop_assert_eq!(state.get(Space::STATE, &key).unwrap(), tables.get(Space::STATE, &key).unwrap());
        for (from, to, reverse, limit) in scans {
            let range = KeyRange { from: from.as_ref().map(Vec::as_slice), to: to.as_ref().map(Vec::as_slice) };
            prop_assert_eq!(scan_rows(&state, range, reverse, limit), scan_rows(&tables, range, reverse, limit));
        }
        prop_assert!(SnapshotState::read(&mut &snapshot[..snapshot.len() - 1]).is_err());
    }

    #[test]
    fn sorted_files_answer_like_a_map(
        changes in prop::collection::vec((key(), prop::option::weighted(0.8, 0..2000_usize)), 0..200),
        run_bytes in 1..50_000_usize,
        prefixes in prop::collection::vec(key(), 8),
    ) {
        let mut expected = BTreeMap::new();
        let mut sorter = KeySorter::with_run_bytes(run_bytes).unwrap();
        for (number, (key, bytes)) in changes.into_iter().enumerate() {
            if let Some(value) = bytes.map(|bytes| vec![number as u8; bytes]) {
                sorter.put(&key, &value).unwrap();
                expected.insert(key, value);
            } else {
                sorter.delete(&key).unwrap();
                expected.remove(&key);
            }
        }
        let keys = sorter.finish().unwrap();
        prop_assert_eq!(keys.count(), expected.len() as u64);
        // This scan stays open during the others.
        let mut all = keys.scan(b"");
        let mut seen = Vec::new();
        for prefix in prefixes {
            seen.extend(all.next().map(Result::unwrap));
            prop_assert_eq!(pairs(&keys, &prefix), pairs(&expected, &prefix));
        }
        seen.extend(all.map(Result::unwrap));
        prop_assert_eq!(seen, pairs(&expected, b""));
    }

    /// Without a checksum, corruption inside a value is undetectable. The reader must still terminate and not panic.
    #[test]
    fn damage_is_refused_or_survived(damage in prop::collection::vec(flipped_bits(), 1..6)) {
        let mut bytes = SNAPSHOT.clone();
        for (page, offset, mask) in damage {
            bytes[page.index(SNAPSHOT.len() / PAGE_SIZE) * PAGE_SIZE + offset] ^= mask;
        }
        prop_assert!(bytes == *SNAPSHOT || read(&bytes).is_err());
        if let Ok(snapshot) = read(&bytes[..bytes.len() - 32]) {
            prop_assert_eq!(pairs(&snapshot.keys, b"").len() as u64, snapshot.keys.count());
        }
    }
}
