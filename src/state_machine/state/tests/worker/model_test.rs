//! Runs random commands. After each, the rows must match the session keys and the worker count must be right. A
//! subscriber that reads changes from its last revision sees the same workers, and no server id is used twice.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use roost_machine::kv::{Read, Space};

use super::*;
use crate::state::cluster::worker;
use crate::state::cluster::worker::{DeregisterWorker, DrainWorker, FreezeWorkers, SetWorkerPrefix};
use crate::state::keyspace::{ExpireLeases, GrantLease};
use crate::state::tests::keyspace::support::*;

#[derive(Clone, Debug)]
enum Op {
    Register { request: u8, role: i32 },
    Put { role: &'static str, id: i64, stopping: bool, lease: i64, is_valid: bool },
    Delete { role: &'static str, from: i64, to: i64 },
    Txn { role: &'static str, id: i64 },
    Expire(i64),
    Drain(i64, bool),
    Freeze(i64, bool),
    Leave(i64),
    SetPrefix(&'static str),
}

fn role() -> impl Strategy<Value = &'static str> {
    proptest::sample::select(vec!["streamingnode", "querynode", "proxy", "rootcoord"])
}

fn op() -> impl Strategy<Value = Op> {
    let id = || 1_i64..6;
    let lease = proptest::sample::select(vec![0_i64, 7, 8]);
    prop_oneof![
        3 => (0..6_u8, 1..5_i32).prop_map(|(request, role)| Op::Register { request, role }),
        4 => (role(), id(), any::<bool>(), lease, proptest::bool::weighted(0.8))
            .prop_map(|(role, id, stopping, lease, is_valid)| Op::Put { role, id, stopping, lease, is_valid }),
        2 => (role(), id(), id()).prop_map(|(role, from, to)| Op::Delete { role, from, to }),
        1 => (role(), id()).prop_map(|(role, id)| Op::Txn { role, id }),
        2 => id().prop_map(Op::Expire),
        1 => (id(), any::<bool>()).prop_map(|(id, on)| Op::Drain(id, on)),
        1 => (id(), any::<bool>()).prop_map(|(id, on)| Op::Freeze(id, on)),
        1 => id().prop_map(Op::Leave),
        1 => proptest::sample::select(vec!["by-dev", "other"]).prop_map(Op::SetPrefix),
    ]
}

fn session(role: &str, id: i64, stopping: bool, is_valid: bool) -> String {
    let id = if is_valid { id } else { id + 1 };
    milvus_session(id, role, "h:1", if stopping { ",\"Stopping\":true" } else { "" })
}

/// Returns every lease with its generation. Leases 7 and 8 are granted again after they end.
fn leases(world: &mut World) -> Vec<(i64, u64)> {
    for id in [7, 8] {
        let _ = world.keyspace(KeyspaceCommand::GrantLease(GrantLease { id, ttl_s: 10 }));
    }
    let leases = crate::state::keyspace::leases(&world.tables, None, 99).unwrap();
    leases.into_iter().map(|lease| (lease.id, lease.generation)).collect()
}

fn run(world: &mut World, op: &Op) -> Option<Reply> {
    let leases = leases(world);
    let command = match op {
        Op::Register { request, role } => {
            let role = WorkerRole::try_from(*role).unwrap();
            WorkerCommand::Register(registration(&request.to_string(), role))
        }
        Op::Put { role, id, stopping, lease, is_valid } => {
            world.put_with_lease(&session_key(role, *id), &session(role, *id, *stopping, *is_valid), *lease);
            return None;
        }
        Op::Delete { role, from, to } => {
            world.delete(&session_key(role, *from), &session_key(role, *to));
            return None;
        }
        Op::Txn { role, id } => {
            let put = api::PutRequest {
                key: session_key(role, *id).into(),
                value: session(role, *id, false, true).into(),
                lease: 7,
                ..Default::default()
            };
            let ops = vec![delete_op(&session_key(role, *id), ""), to_put_op(put)];
            // A transaction with the same key twice may be rejected. The rows must match the keys in either case.
            let _ = world.txn(&api::TxnRequest { success: ops, ..Default::default() });
            return None;
        }
        Op::Expire(which) => {
            let lease = leases[usize::try_from(*which).unwrap() % leases.len()];
            world.keyspace(KeyspaceCommand::ExpireLeases(ExpireLeases { leases: vec![lease] })).0.unwrap();
            return None;
        }
        Op::Drain(id, draining) => WorkerCommand::Drain(DrainWorker { id: *id, draining: *draining }),
        Op::Freeze(id, frozen) => WorkerCommand::Freeze(FreezeWorkers { ids: vec![*id], frozen: *frozen }),
        Op::Leave(id) => WorkerCommand::Leave(DeregisterWorker { id: *id }),
        Op::SetPrefix(root) => WorkerCommand::SetPrefix(SetWorkerPrefix { root: (*root).to_owned() }),
    };
    Some(world.run(Command::Worker(command)))
}

/// Returns server id, role and lease of every session key.
fn sessions_from_keys(world: &World, prefix: &str) -> BTreeSet<(i64, String, i64)> {
    let mut said = BTreeSet::new();
    let visit = &mut |key: &[u8], row: &[u8]| {
        let row = store::KeyRow::decode(row).unwrap();
        let name = String::from_utf8(key.to_vec()).unwrap();
        let value: Option<serde_json::Value> = serde_json::from_slice(&row.value).ok();
        if let (Some((role, id)), Some(value)) =
            (name.strip_prefix(prefix).and_then(|name| name.split_once('-')), value)
        {
            let id: i64 = id.parse().unwrap();
            if ["streamingnode", "querynode", "datanode", "proxy"].contains(&role)
                && value["ServerID"] == id
                && row.lease != 0
            {
                said.insert((id, role.to_owned(), row.lease));
            }
        }
        Ok(ControlFlow::Continue(()))
    };
    world.tables.scan_prefix(Space::KEYS, prefix.as_bytes(), visit).unwrap();
    said
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn rows_match_the_session_keys(ops in vec(op(), 1..40)) {
        let mut world = World::with_workers();
        let mut followed = BTreeMap::new();
        let mut revision = 0;
        let mut given = BTreeMap::new();
        for (step, op) in ops.iter().enumerate() {
            let reply = run(&mut world, op);
            if let Some(Reply::Worker(WorkerReply::Registered { server_id, lease, existed, .. })) = reply {
                // Each root has its own counter.
                let prefix = world.view().worker_meta().unwrap().session_prefix;
                let before = given.insert((prefix, server_id), lease);
                prop_assert!(before.is_none_or(|before| existed && before == lease), "{server_id} came twice");
            }
            let book = world.view().worker_meta().unwrap();
            let workers = world.view().workers().unwrap();
            let rows: BTreeSet<_> = workers
                .iter()
                .map(|worker| (worker.id, worker::role_name(worker.role()).to_owned(), worker.lease))
                .collect();
            prop_assert_eq!(&rows, &sessions_from_keys(&world, &book.session_prefix), "after {:?}", op);
            prop_assert_eq!(book.workers, workers.len() as u64);
            // Reads changes only now and then, so that several accumulate.
            if step % 3 == 0 {
                let changes = world.view().worker_changes(revision).unwrap();
                if changes.reset {
                    followed.clear();
                }
                for worker in changes.changed {
                    followed.insert((worker.id, worker.role), worker);
                }
                for (id, role) in changes.removed {
                    followed.remove(&(id, i32::from(role)));
                }
                revision = changes.revision;
                prop_assert_eq!(followed.values().cloned().collect::<Vec<_>>(), workers);
            }
        }
    }
}
