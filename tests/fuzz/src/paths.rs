//! Fuzzes the parsing of object store paths, as listed by GC and as reported by workers. The input is a path.

use std::sync::LazyLock;

use roost_datacoord::is_orphan;
use roost_platform::objects::files;
use roost_raft::kv::{MemTables, Txn};
use roost_state_machine::pb::data::{Binlog, FieldBinlog};
use roost_state_machine::pb::store::{Collection, IdCounter};
use roost_state_machine::state::engine::tables::ID_COUNTER;
use roost_state_machine::state::testing::segments::{flushed, write};

/// The only segment that exists in the metadata.
const LIVE_SEGMENT: i64 = 333;

static STATE: LazyLock<MemTables> = LazyLock::new(|| {
    let mut tables = MemTables::default();
    let mut txn = Txn::new(&tables);
    ID_COUNTER.put(&mut txn, &(), &IdCounter { next: 1000, backup_ms: 0 });
    let collection = Collection { id: 111, vchannels: vec!["log_111v0".into()], ..Collection::default() };
    let (segment, files) = flushed(LIVE_SEGMENT, &collection, 10);
    write(&mut txn, &segment, &files);
    let rows = txn.into_rows();
    tables.commit(rows);
    tables
});

/// GC must never treat an insert binlog of the live segment as an orphan, nor a path that Milvus would not write. A
/// reported binlog must keep its log id.
pub fn check(input: &[u8]) -> bool {
    let Ok(name) = std::str::from_utf8(input) else { return false };
    check_reported(name);
    if !is_orphan(&*STATE, name).unwrap() {
        return false;
    }
    let parts: Vec<&str> = name.split('/').collect();
    if parts[0] == "insert_log" {
        let ids: Vec<i64> = parts[1..4].iter().map(|part| part.parse().unwrap()).collect();
        assert!(name.starts_with(&format!("insert_log/{}/{}/{}/", ids[0], ids[1], ids[2])), "{name}");
        assert_ne!(ids[2], LIVE_SEGMENT);
    }
    true
}

fn check_reported(name: &str) {
    let binlogs = vec![Binlog { log_path: name.to_owned(), ..Binlog::default() }];
    let Ok(stored) = files::without_paths(&[FieldBinlog { binlogs, ..FieldBinlog::default() }]) else { return };
    assert_eq!(stored[0].binlogs[0].log_id, files::parse_log_id(name).unwrap_or_default());
}

pub fn seeds() -> Vec<Vec<u8>> {
    let names = [
        "insert_log/111/222/334/100/444",
        "stats_log/111/222/333/100/444",
        "delta_log/111/-1/334/444",
        "bm25_stats/111/222/334/101/444",
        "text_log/555/1/111/222/333/101/meta.json",
        "json_stats/2/555/1/111/222/333/101/shared_key_index/meta.json",
        "json_key_index_log/555/1/111/222/333/101/meta.json",
        "index_files/555/1/222/333/HNSW",
        "part_stats/112/222/log_112v0/666",
        "analyze_stats/555/1/112/222/101/centroids",
    ];
    names.map(|name| name.as_bytes().to_vec()).to_vec()
}

#[test]
fn names_that_only_resemble_those_of_milvus_are_kept() {
    for name in ["insert_log/111/222_log/111/334/09+/444", "insert_log/111/222/+334/100/4", "insert_log/111/222/334"] {
        assert!(!check(name.as_bytes()), "{name}");
    }
}
