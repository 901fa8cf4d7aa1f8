//! Tests of when Milvus 3.0 features become available, and that their first use blocks a rollback.

use roost_machine::kv::Txn;

use super::*;
use crate::state::cluster::journal;
use crate::state::cluster::worker::DeregisterWorker;
use crate::state::cluster::worker::{self, Feature};
use crate::state::streaming::pchannel::FinishAssignments;
use crate::state::{ApplyError, CommandContext};

const OLD: &str = "2.6.20";
const NEW: &str = "3.0.0";

fn cluster(nodes: &[(WorkerRole, &str)]) -> World {
    let mut world = World::with_workers();
    for (number, (role, version)) in nodes.iter().enumerate() {
        world.register(RegisterWorker { version: (*version).into(), ..registration(&number.to_string(), *role) });
    }
    world
}

/// Uses the feature as a command does. Returns the text of a rejection.
fn begin(world: &mut World, feature: Feature) -> Result<(), String> {
    let mut txn = Txn::new(&world.tables);
    let mut events = Vec::new();
    world.index += 1;
    let mut ctx = CommandContext {
        txn: &mut txn,
        now_ms: START_MS + world.index,
        index: world.index,
        rules: Rules::at(world.apply_version),
        principal: "olga",
        source: "",
        events: &mut events,
    };
    match worker::use_feature(&mut ctx, feature) {
        Err(ApplyError::Rejected(rejection)) => return Err(rejection.to_status().reason),
        outcome => outcome.unwrap(),
    }
    let rows = txn.into_rows();
    world.tables.commit(rows);
    Ok(())
}

fn journaled_features(world: &World) -> Vec<String> {
    let events = journal::page(&world.tables, 0, 100).unwrap().into_iter();
    events.filter(|event| event.kind == journal::FEATURE).map(|event| event.subject).collect()
}

#[test]
fn a_feature_waits_only_for_the_nodes_that_it_needs() {
    let mut world = cluster(&[(WorkerRole::DataNode, NEW), (WorkerRole::QueryNode, OLD)]);
    assert!(!worker::runs_milvus3(&world.tables).unwrap());
    assert_eq!(begin(&mut world, Feature::Snapshots), Ok(()));
    for feature in [Feature::FileResources, Feature::DropField] {
        let error = begin(&mut world, feature).unwrap_err();
        assert!(error.contains("needs Milvus 3.0, but querynode 2 runs 2.6.20"), "{error}");
    }
    world.run(Command::Worker(WorkerCommand::Leave(DeregisterWorker { id: 2 })));
    assert!(worker::runs_milvus3(&world.tables).unwrap());
    assert_eq!(begin(&mut world, Feature::FileResources), Ok(()));
    assert!(!worker::is_rollback_blocked(&world.tables).unwrap());
}

#[test]
fn neither_an_empty_cluster_nor_a_proxy_alone_opens_a_feature() {
    for nodes in [&[][..], &[(WorkerRole::Proxy, NEW)]] {
        let error = begin(&mut cluster(nodes), Feature::MinHash).unwrap_err();
        assert!(error.contains("no streaming, query or data node"), "{error}");
    }
}

#[test]
fn the_first_use_is_recorded_once_and_outlives_the_nodes() {
    let mut world = cluster(&[(WorkerRole::StreamingNode, NEW)]);
    begin(&mut world, Feature::DropField).unwrap();
    let first = worker::first_uses(&world.tables).unwrap();
    assert_eq!((first[0].0.as_str(), first[0].1.user.as_str()), ("dropping a field", "olga"));
    world.run(Command::Worker(WorkerCommand::Leave(DeregisterWorker { id: 1 })));
    begin(&mut world, Feature::DropField).unwrap();
    assert_eq!(worker::first_uses(&world.tables).unwrap(), first);
    assert_eq!(journaled_features(&world), ["dropping a field"]);
    assert!(worker::runs_milvus3(&world.tables).unwrap());
}

#[test]
fn entries_of_released_versions_know_no_features() {
    let mut world = cluster(&[(WorkerRole::StreamingNode, OLD)]);
    world.apply_version = 9;
    let before = world.rows();
    assert_eq!(begin(&mut world, Feature::EntityTtl), Ok(()));
    assert_eq!(world.rows(), before);
}

#[test]
fn a_wal_under_the_root_path_blocks_rollback() {
    for (key, has_ended) in [("woodpecker/instance", false), ("by-dev/woodpecker/instance", true)] {
        let mut world = cluster(&[(WorkerRole::StreamingNode, NEW)]);
        let put = api::PutRequest { key: key.into(), ..Default::default() };
        world.run(Command::Keyspace(crate::state::tests::keyspace::support::put_command(&put)));
        world.run(Command::PChannel(PChannelCommand::AssignDone(FinishAssignments { accepted: Vec::new() })));
        assert_eq!(worker::is_rollback_blocked(&world.tables).unwrap(), has_ended, "{key}");
    }
}
