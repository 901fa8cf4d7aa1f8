//! Tests of Raft entry encoding: invalid bytes are rejected, and encoded entries always decode.

use proptest::prelude::*;
use roost_machine::kv::{MemTables, Txn};
use roost_machine::machine::{ApplyContext, Machine};

use crate::state::cluster::worker::{DeregisterWorker, DrainWorker, FreezeWorkers, SetWorkerPrefix};
use crate::state::data::import::CompleteImport;
use crate::state::data::segment::DropChannel;
use crate::state::data::task::StartIndex;
use crate::state::engine::codec;
use crate::state::engine::limits::MAX_ENTRY_BYTES;
use crate::state::serving::PlaceNodes;
use crate::state::testing::*;
use crate::state::*;

const CONTEXT: ApplyContext = ApplyContext { index: 9, term: 1, leader: 1, apply_version: Roost::APPLY_VERSION };

/// Returns the message with which apply rejects these bytes.
fn apply_error(bytes: &[u8]) -> String {
    let tables = MemTables::default();
    let mut txn = Txn::new(&tables);
    let error = Roost.apply(&CONTEXT, bytes, &mut txn, &mut Vec::new()).unwrap_err();
    assert!(txn.into_rows().is_empty());
    error.to_string()
}

#[test]
fn invalid_entries_stop_the_node_with_a_reason() {
    let good = entry(START_MS, Some(request(1)), alloc(1)).encode().unwrap();
    assert_eq!(apply_error(&[]), "log entry 9: empty: the version byte is missing");
    assert!(apply_error(&[2, 0, 0]).contains("version 2 is not supported, expected 1"));
    assert!(apply_error(&good[..good.len() - 1]).contains("does not decode"));
    assert!(apply_error(&[good.clone(), vec![0]].concat()).contains("1 bytes too many"));
    assert!(apply_error(&vec![1; MAX_ENTRY_BYTES + 1]).contains("more than the"));
    assert_eq!(Roost.describe(&[]), "unreadable entry of 0 bytes: empty: the version byte is missing");
}

#[test]
fn long_commands_are_recognised() {
    use keyspace::{CompactHistory, DeleteKeys, ExpireLeases, GrantLease, PutKey, ReclaimHistory, RevokeLease, RunTxn};
    let is_long = |command| Roost.is_slow(&entry(START_MS, Some(request(1)), command).encode().unwrap());
    let long: [Command; 5] = [
        DeleteKeys { request: vec![] }.into(),
        RunTxn { request: vec![] }.into(),
        RevokeLease { id: 1 }.into(),
        ExpireLeases { leases: vec![] }.into(),
        ReclaimHistory.into(),
    ];
    assert!(long.into_iter().all(is_long));
    let short: [Command; 3] = [
        PutKey { request: vec![1; 300] }.into(),
        CompactHistory { revision: 1 }.into(),
        GrantLease { id: 1, ttl_s: 2 }.into(),
    ];
    assert!(!short.into_iter().any(is_long));
    let rename = RenameCollection {
        database: String::new(),
        name: "a".into(),
        new_database: String::new(),
        new_name: "b".into(),
        ts: 1,
        limits: DdlLimits::default(),
    };
    let drop = DropCollection { database: String::new(), name: "a".into() };
    let users = vec![];
    let roles = vec![];
    let grants = vec![];
    let groups = vec![];
    let restore = access::RestoreRbac { users, roles, grants, groups, max_users: 1, max_roles: 1 };
    let drop_role = |force| access::DropRole { name: "r".into(), force };
    let drop_channel = SegmentCommand::DropChannel(DropChannel { vchannel: "v".into() });
    for command in [
        Command::Segment(drop_channel),
        Command::Import(ImportCommand::Complete(CompleteImport { job: 1 })),
        Command::Task(TaskCommand::Start(StartIndex { collection_id: 1, index_id: 2 })),
        Command::Serving(ServingCommand::PlaceNodes(PlaceNodes)),
        Command::Garbage(GarbageCommand::Discard(Default::default())),
        erase_collection(1),
        Command::DropPartition(DropPartition { database: String::new(), collection: "a".into(), name: "p".into() }),
        Command::Conditional(ConditionalCommand { revision: 1, change: ConditionalChange::Drop(drop.clone()) }),
        Command::DropCollection(drop),
        Command::Collection(CollectionChange::Rename(rename)),
        Command::Access(AccessCommand::DropRole(drop_role(true))),
        Command::Access(AccessCommand::Restore(restore)),
        Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "r".into() })),
        Command::Worker(WorkerCommand::Freeze(FreezeWorkers { ids: vec![1], frozen: true })),
        Command::Worker(WorkerCommand::Leave(DeregisterWorker { id: 1 })),
    ] {
        assert!(is_long(command.clone()), "{command}");
    }
    let drain = Command::Worker(WorkerCommand::Drain(DrainWorker { id: 1, draining: true }));
    for command in [Command::CreateCollection(create_collection("", "a")), extend(1), drain] {
        assert!(!is_long(command.clone()), "{command}");
    }
    assert!(!is_long(alloc(1)) && !Roost.is_slow(&[]) && !Roost.is_slow(&[1]));
}

/// A bogus length prefix in a short entry must not make the decoder allocate memory.
#[test]
fn false_lengths_are_rejected() {
    let mut bytes = vec![1, 0, 0, 253];
    bytes.extend_from_slice(&u64::MAX.to_le_bytes());
    assert!(apply_error(&bytes).contains("does not decode"));
}

/// Regression: bincode counts eight bytes for a length that takes one. A limit equal to the length would have committed
/// an entry that no node can read.
#[test]
fn encoded_entries_decode() {
    let partitions = vec![String::new(); MAX_ENTRY_BYTES / 2];
    let command = CreateCollection { partitions, ..create_collection("", "books") };
    let entry = entry(0, None, Command::CreateCollection(command));
    assert_eq!(Entry::decode(&entry.encode().unwrap()).unwrap(), entry);

    let schema = vec![0; MAX_ENTRY_BYTES];
    let command = CreateCollection { schema, ..create_collection("", "books") };
    let entry = Entry { command: Command::CreateCollection(command), ..entry };
    assert!(matches!(entry.encode(), Err(codec::CodecError::TooLong { .. })));
}

#[test]
fn an_entry_is_one_readable_line() {
    let line = |command| Roost.describe(&entry(5, Some(request(3)), command).encode().unwrap());
    let tail = "at_ms=5 request=1.7.3 principal=root source=127.0.0.1:40000";
    let create = Command::CreateCollection(create_collection("", "books"));
    assert_eq!(line(create), format!("create collection default.books shards=1 partitions=1 {tail}"));
    assert_eq!(line(drop_collection("a", "b\nc")), format!("drop collection a.b\\nc {tail}"));
    assert_eq!(line(create_database("a")), format!("create database a {tail}"));
    assert_eq!(line(drop_database("a")), format!("drop database a {tail}"));
    assert_eq!(line(create_partition("b", "p")), format!("create partition default.b.p {tail}"));
    assert_eq!(line(drop_partition("b", "p")), format!("drop partition default.b.p {tail}"));
    assert_eq!(line(alter("b", &[("k", "secret")], &[])), format!("alter collection default.b set=k {tail}"));
    assert_eq!(line(alloc(7)), format!("alloc ids count=7 {tail}"));
    assert_eq!(line(extend(7)), format!("extend tso bound_ms=7 {tail}"));
}

proptest! {
    #[test]
    fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = Entry::decode(&bytes);
        let _ = Reply::decode(&bytes);
        Roost.describe(&bytes);
    }

    #[test]
    fn flipped_bytes_never_panic(at in 0_usize..10_000, flip in 1_u8..=255) {
        let mut bytes = entry(START_MS, Some(request(1)), Command::CreateCollection(create_collection("", "books")))
            .encode()
            .unwrap();
        let at = at % bytes.len();
        bytes[at] ^= flip;
        let tables = MemTables::default();
        let mut txn = Txn::new(&tables);
        let _ = Roost.apply(&CONTEXT, &bytes, &mut txn, &mut Vec::new());
        super::damage::assert_no_panic(&txn);
    }
}
