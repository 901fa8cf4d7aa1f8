//! Tests of workers: both ways to register, the effects of session keys, and the change history.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use roost_machine::kv::{KeyRange, MemTables, Read, Space, Txn, Visitor};
use roost_machine::machine::{ApplyContext, Machine};

use super::*;
use crate::error::Rejection;
use crate::state::cluster::worker;
use crate::state::cluster::worker::{DeregisterWorker, DrainWorker, FreezeWorkers};
use crate::state::engine::limits::MAX_WORKERS;
use crate::state::keyspace::ExpireLeases;
use crate::state::tests::keyspace::support::*;

fn ids(workers: &[store::Worker]) -> Vec<i64> {
    workers.iter().map(|worker| worker.id).collect()
}

#[test]
fn registration_uses_milvus_counter_and_key() {
    let mut world = World::with_workers();
    let (id, lease, existed) = world.register(registration("a", WorkerRole::StreamingNode));
    assert_eq!((id, existed), (1, false));
    let counter = api::RangeRequest { key: "by-dev/meta/session/id".into(), ..Default::default() };
    assert_eq!(world.range(&counter).unwrap().kvs[0].value, b"2");
    let key = api::RangeRequest { key: session_key("streamingnode", 1).into(), ..Default::default() };
    let written = world.range(&key).unwrap().kvs.remove(0);
    assert_eq!(written.lease, lease);
    let json: serde_json::Value = serde_json::from_slice(&written.value).unwrap();
    assert_eq!(
        json,
        serde_json::json!({
            "ServerID": 1, "ServerName": "streamingnode", "Address": "10.0.0.1:21123", "Exclusive": false,
            "Stopping": false, "TriggerKill": true, "Version": "2.6.18", "LeaseID": lease, "HostName": "h",
            "ServerLabels": {"zone": "a"},
            "Capacity": {"CpuMillis": 4000, "MemoryBytes": 8_u64 << 30, "DiskBytes": 0, "NetworkBytesPerS": 0},
        })
    );
    let worker = world.worker(1).unwrap();
    assert_eq!((worker.role(), worker.lease, worker.registered_ms), (WorkerRole::StreamingNode, lease, START_MS));
    assert_eq!(worker.capacity.unwrap().cpu_millis, 4000);
    // One process of Milvus has advanced the counter, and another one has taken an id without it.
    world.put("by-dev/meta/session/id", "41");
    world.grant(7);
    world.put_with_lease(&session_key("querynode", 41), &milvus_session(41, "querynode", "h:1", ""), 7);
    assert_eq!(world.register(registration("b", WorkerRole::QueryNode)).0, 42);
    assert_eq!(world.range(&counter).unwrap().kvs[0].value, b"43");
    assert_eq!(ids(&world.view().workers().unwrap()), [1, 41, 42]);
}

#[test]
fn registration_is_idempotent_while_the_worker_lives() {
    let mut world = World::with_workers();
    let first = world.register(registration("a", WorkerRole::DataNode));
    let again = world.register(registration("a", WorkerRole::DataNode));
    assert_eq!((again.0, again.1, again.2), (first.0, first.1, true));
    let other = RegisterWorker { ttl_s: 60, ..registration("a", WorkerRole::DataNode) };
    match world.run(Command::Worker(WorkerCommand::Register(other))) {
        Reply::Worker(WorkerReply::Registered { server_id: 1, ttl_s: 10, existed: true, .. }) => {}
        reply => panic!("{reply:?}"),
    }
    assert_eq!(world.register(registration("b", WorkerRole::DataNode)).0, 2);
    let leave = |id| Command::Worker(WorkerCommand::Leave(DeregisterWorker { id }));
    let left = |existed| Reply::Worker(WorkerReply::Left { existed });
    assert_eq!(world.run(leave(1)), left(true));
    assert_eq!(world.run(leave(1)), left(false));
    let anew = world.register(registration("a", WorkerRole::DataNode));
    assert_eq!((anew.0, anew.2), (3, false), "an id is never given twice");
    assert_eq!(world.count(0xa3), 2, "requests of the dead are forgotten");
}

#[test]
fn a_key_by_the_etcd_api_is_a_worker_as_long_as_it_is_a_session() {
    let mut world = World::with_workers();
    world.grant(7);
    let key = session_key("querynode", 5);
    let good = milvus_session(5, "querynode", "10.0.0.2:21123", ",\"ServerLabels\":null");
    let row = |world: &World| world.worker(5).map(|worker| (worker.address.clone(), worker.draining));
    let shown = |draining| Some(("10.0.0.2:21123".to_owned(), draining));
    world.put_with_lease(&key, &good, 7);
    assert_eq!(row(&world), shown(false));
    let stopping = milvus_session(5, "querynode", "10.0.0.2:21123", ",\"Stopping\":true");
    world.put_with_lease(&key, &stopping, 7);
    assert_eq!(row(&world), shown(true), "the session is stopping");
    for (value, lease) in [
        ("", 7),
        ("{}", 7),
        (milvus_session(6, "querynode", "10.0.0.2:21123", "").as_str(), 7),
        (milvus_session(5, "querynode", "nowhere", "").as_str(), 7),
        (milvus_session(5, "querynode", "10.0.0.2:0", "").as_str(), 7),
        (good.as_str(), 0),
    ] {
        world.put_with_lease(&key, &good, 7);
        assert_eq!(row(&world), shown(false));
        world.put_with_lease(&key, value, lease);
        assert_eq!(row(&world), None, "{value} {lease}");
    }
    for name in ["querynode-05", "querynode-+5", "querynode-0", "querynode", "rootcoord-5", "querynode-5-5", "id"] {
        world.put_with_lease(&format!("{ROOT}/meta/session/{name}"), &good, 7);
        world.put_with_lease(&format!("other/meta/session/{name}"), &good, 7);
        assert_eq!(world.count(0xa0), 0, "{name}");
    }
    world.put_with_lease(&key, &good, 7);
    let (_, events) = world.keyspace(KeyspaceCommand::ExpireLeases(ExpireLeases { leases: vec![(7, 1)] }));
    assert!(events.contains(&Event::WorkerChanged { id: 5 }), "{events:?}");
    assert_eq!((row(&world), world.view().worker_meta().unwrap().workers), (None, 0));
}

#[test]
fn one_server_id_may_have_several_roles() {
    let mut world = World::with_workers();
    world.grant(7);
    for role in ["querynode", "streamingnode"] {
        world.put_with_lease(&session_key(role, 5), &milvus_session(5, role, "h:1", ""), 7);
    }
    assert_eq!(world.worker(5).unwrap().role(), WorkerRole::StreamingNode);
    let role = |world: &World, role| world.view().worker_with_role(5, role).unwrap();
    assert!(world.alter_worker(WorkerCommand::Drain(DrainWorker { id: 5, draining: true })));
    assert!(role(&world, WorkerRole::QueryNode).unwrap().draining && world.worker(5).unwrap().draining);
    world.delete(&session_key("streamingnode", 5), "");
    assert_eq!(world.worker(5).unwrap().role(), WorkerRole::QueryNode);
    assert_eq!(role(&world, WorkerRole::StreamingNode), None);
}

#[test]
fn operator_flags_survive_a_key_update_but_not_a_new_session() {
    let mut world = World::with_workers();
    let (id, ..) = world.register(registration("a", WorkerRole::StreamingNode));
    assert!(world.alter_worker(WorkerCommand::Freeze(FreezeWorkers { ids: vec![id], frozen: true })));
    assert!(!world.alter_worker(WorkerCommand::Freeze(FreezeWorkers { ids: vec![id, id], frozen: true })));
    assert!(world.alter_worker(WorkerCommand::Drain(DrainWorker { id, draining: true })));
    let lease = world.worker(id).unwrap().lease;
    let stopping = milvus_session(id, "streamingnode", "h:2", ",\"Stopping\":true");
    world.put_with_lease(&session_key("streamingnode", id), &stopping, lease);
    let worker = world.worker(id).unwrap();
    assert_eq!((worker.frozen, worker.draining, worker.address.as_str()), (true, true, "h:2"));
    assert_eq!(worker.request, b"a", "it is the same registration");
    assert!(world.alter_worker(WorkerCommand::Drain(DrainWorker { id, draining: false })));
    assert!(world.worker(id).unwrap().draining, "it stops by itself");
    world.grant(9);
    world.put_with_lease(&session_key("streamingnode", id), &milvus_session(id, "streamingnode", "h:2", ""), 9);
    let worker = world.worker(id).unwrap();
    assert_eq!((worker.frozen, worker.draining, worker.request.len()), (false, false, 0), "under another lease");
    assert_eq!(world.count(0xa3), 0);
    let missing = WorkerCommand::Freeze(FreezeWorkers { ids: vec![id, 99], frozen: true });
    assert_eq!(world.run_rejected(Command::Worker(missing)), Rejection::NodeNotFound { node: 99 });
    assert!(!world.worker(id).unwrap().frozen, "all or none");
}

#[test]
fn setting_the_root_registers_existing_sessions() {
    let mut world = World::default();
    let register = Command::Worker(WorkerCommand::Register(registration("a", WorkerRole::Proxy)));
    assert!(matches!(world.run_rejected(register), Rejection::NotReady { .. }));
    world.grant(7);
    for (root, id) in [("by-dev", 1), ("by-dev", 2), ("other", 3)] {
        let key = format!("{root}/meta/session/proxy-{id}");
        world.put_with_lease(&key, &milvus_session(id, "proxy", "h:1", ""), 7);
    }
    assert_eq!(world.count(0xa0), 0);
    world.run(set_root("by-dev"));
    assert_eq!(ids(&world.view().workers().unwrap()), [1, 2]);
    assert_eq!(world.run(set_root("by-dev")), Reply::Worker(WorkerReply::Founded { changed: false }));
    world.run(set_root("other"));
    assert_eq!(ids(&world.view().workers().unwrap()), [3]);
    assert_eq!(world.view().worker_meta().unwrap().workers, 1);
    assert!(matches!(world.run_rejected(set_root("")), Rejection::ParameterInvalid { .. }));
}

#[test]
fn changes_can_be_read_from_a_revision() {
    let mut world = World::with_workers();
    let (first, ..) = world.register(registration("a", WorkerRole::DataNode));
    let (second, ..) = world.register(registration("b", WorkerRole::DataNode));
    let all = world.view().worker_changes(0).unwrap();
    assert_eq!((all.reset, ids(&all.changed)), (true, vec![first, second]));
    let from = all.revision;
    let none = world.view().worker_changes(from).unwrap();
    assert_eq!((none.reset, none.changed.len(), none.removed.len()), (false, 0, 0));
    world.run(Command::Worker(WorkerCommand::Leave(DeregisterWorker { id: first })));
    for frozen in [true, false, true] {
        world.alter_worker(WorkerCommand::Freeze(FreezeWorkers { ids: vec![second], frozen }));
    }
    let (third, ..) = world.register(registration("c", WorkerRole::DataNode));
    let changes = world.view().worker_changes(from).unwrap();
    assert_eq!((changes.reset, changes.removed), (false, vec![(first, WorkerRole::DataNode)]));
    assert_eq!(ids(&changes.changed), [second, third], "each once, as it is now");
    assert!(changes.changed[0].frozen && changes.revision == from + 5);
    // A later revision must come from another cluster.
    assert!(world.view().worker_changes(changes.revision + 1).unwrap().reset);
    for turn in 0..MAX_WORKERS as u64 {
        world.alter_worker(WorkerCommand::Freeze(FreezeWorkers { ids: vec![second], frozen: turn % 2 == 1 }));
    }
    let now = world.view().worker_meta().unwrap();
    assert_eq!(world.count(0xa2), MAX_WORKERS);
    assert!(world.view().worker_changes(now.changes_from - 2).unwrap().reset);
    assert!(!world.view().worker_changes(now.changes_from - 1).unwrap().reset);
}

#[test]
fn the_number_of_workers_is_limited() {
    let mut world = World::with_workers();
    world.grant(7);
    for id in 1..=MAX_WORKERS as i64 + 1 {
        world.put_with_lease(&session_key("proxy", id), &milvus_session(id, "proxy", "h:1", ""), 7);
    }
    assert_eq!(world.count(0xa0), MAX_WORKERS);
    let register = Command::Worker(WorkerCommand::Register(registration("a", WorkerRole::Proxy)));
    assert!(matches!(world.run_rejected(register.clone()), Rejection::QuotaExceeded { .. }));
    world.delete(&session_key("proxy", 1), "");
    assert!(matches!(world.run(register), Reply::Worker(WorkerReply::Registered { .. })));
}

#[test]
fn registrations_out_of_bounds_are_refused() {
    let mut world = World::with_workers();
    let good = || registration("a", WorkerRole::QueryNode);
    let long = |bytes: usize| "x".repeat(bytes);
    let bad = [
        RegisterWorker { request: vec![], ..good() },
        RegisterWorker { request: vec![1; 65], ..good() },
        RegisterWorker { role: 0, ..good() },
        RegisterWorker { role: 9, ..good() },
        RegisterWorker { address: "here".into(), ..good() },
        RegisterWorker { address: format!("{}:1", long(300)), ..good() },
        RegisterWorker { version: long(1025), ..good() },
        RegisterWorker { hostname: long(256), ..good() },
        RegisterWorker { ttl_s: 1, ..good() },
        RegisterWorker { ttl_s: 3601, ..good() },
        RegisterWorker { labels: (0..65).map(|n| (n.to_string(), String::new())).collect(), ..good() },
        RegisterWorker { labels: [(long(256), String::new())].into(), ..good() },
        RegisterWorker { labels: [("a".into(), long(1025))].into(), ..good() },
        // A quote takes two bytes in JSON.
        RegisterWorker { labels: (0..40).map(|n| (n.to_string(), "\"".repeat(1000))).collect(), ..good() },
    ];
    for command in bad {
        let shown = format!("{command:?}");
        world.run_rejected(Command::Worker(WorkerCommand::Register(command)));
        assert_eq!(world.count(0xa0), 0, "{shown}");
    }
    world.put("by-dev/meta/session/id", "many");
    assert!(matches!(world.run_rejected(Command::Worker(WorkerCommand::Register(good()))), Rejection::Internal { .. }));
}

#[test]
fn a_restored_cluster_assigns_new_ids_and_resets_subscribers() {
    let mut world = World::with_workers();
    let (first, ..) = world.register(registration("a", WorkerRole::DataNode));
    let before = world.view().worker_meta().unwrap().revision;
    let mut txn = Txn::new(&world.tables);
    worker::skip_revisions(&mut txn, 1_000_000_000).unwrap();
    let rows = txn.into_rows();
    world.tables.commit(rows);
    let after = world.view().worker_changes(before).unwrap();
    assert_eq!((after.reset, after.revision, ids(&after.changed)), (true, before + 1_000_000_000, vec![first]));
    let (second, ..) = world.register(registration("b", WorkerRole::DataNode));
    assert_eq!(second, 1_000_002, "the old cluster may have given out the next ones");
    let changes = world.view().worker_changes(after.revision).unwrap();
    assert_eq!((changes.reset, ids(&changes.changed)), (false, vec![second]));
    // A cluster without workers.
    let empty = World::default();
    let mut txn = Txn::new(&empty.tables);
    worker::skip_revisions(&mut txn, 1).unwrap();
    assert!(txn.into_rows().is_empty());
}

/// Counts the reads of the tables.
struct CountingReader<'a>(&'a MemTables, AtomicUsize);

impl Read for CountingReader<'_> {
    fn get(&self, space: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.get(space, key)
    }

    fn scan(&self, space: Space, range: KeyRange<'_>, reverse: bool, visit: &mut Visitor<'_>) -> io::Result<()> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.scan(space, range, reverse, visit)
    }
}

#[test]
fn a_put_of_an_ordinary_key_reads_nothing_for_workers() {
    let reads = |world: &World, key: &str| {
        let tables = CountingReader(&world.tables, AtomicUsize::new(0));
        let mut txn = Txn::new(&tables);
        let context = ApplyContext { index: 99, term: 1, leader: 1, apply_version: Roost::APPLY_VERSION };
        let put = put_command(&api::PutRequest { key: key.into(), ..Default::default() });
        let entry = entry(START_MS, None, Command::Keyspace(put)).encode().unwrap();
        Roost.apply(&context, &entry, &mut txn, &mut Vec::new()).unwrap();
        tables.1.load(Ordering::Relaxed)
    };
    let mut world = World::default();
    world.run(alloc(1));
    let before = reads(&world, "by-dev/meta/root-coord/x");
    world.run(set_root(ROOT));
    for key in ["x", "by-dev/meta/root-coord/x", "by-dev/meta/session", "by-dev/kv/gid/timestamp"] {
        assert_eq!(reads(&world, key), before, "{key}");
    }
    assert!(reads(&world, &session_key("proxy", 1)) > before, "the count sees reads");
}
