//! When the features of Milvus 3.0 open, and what their first use ends.

use roost_raft::kv::Txn;

use super::*;
use crate::state::context::{CommandContext, Refusal};
use crate::state::worker::{self, Feature};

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
    let (mut txn, mut events) = (Txn::new(&world.tables), Vec::new());
    world.index += 1;
    let mut ctx = CommandContext {
        txn: &mut txn,
        now_ms: START_MS + world.index,
        index: world.index,
        apply_version: world.apply_version,
        principal: "olga",
        source: "",
        events: &mut events,
    };
    match worker::begin_use(&mut ctx, feature) {
        Err(Refusal::Rejected(rejection)) => return Err(rejection.to_status().reason),
        outcome => outcome.unwrap(),
    }
    let rows = txn.into_rows();
    world.tables.commit(rows);
    Ok(())
}

fn told(world: &World) -> Vec<String> {
    let events = journal::page(&world.tables, 0, 100).unwrap().into_iter();
    events.filter(|event| event.kind == journal::FEATURE).map(|event| event.subject).collect()
}

#[test]
fn a_feature_waits_only_for_the_nodes_that_it_needs() {
    let mut world = cluster(&[(WorkerRole::DataNode, NEW), (WorkerRole::QueryNode, OLD)]);
    assert!(!worker::runs_3(&world.tables).unwrap());
    assert_eq!(begin(&mut world, Feature::Snapshots), Ok(()));
    for feature in [Feature::FileResources, Feature::DropField] {
        let refusal = begin(&mut world, feature).unwrap_err();
        assert!(refusal.contains("needs Milvus 3.0, but querynode 2 runs 2.6.20"), "{refusal}");
    }
    world.run(Command::Worker(WorkerCommand::Leave { id: 2 }));
    assert!(worker::runs_3(&world.tables).unwrap());
    assert_eq!(begin(&mut world, Feature::FileResources), Ok(()));
    assert!(!worker::has_way_back_ended(&world.tables).unwrap());
}

#[test]
fn neither_an_empty_cluster_nor_a_proxy_alone_opens_a_feature() {
    for nodes in [&[][..], &[(WorkerRole::Proxy, NEW)]] {
        let refusal = begin(&mut cluster(nodes), Feature::MinHash).unwrap_err();
        assert!(refusal.contains("no streaming, query or data node"), "{refusal}");
    }
}

#[test]
fn the_first_use_is_recorded_and_told_once_and_outlives_the_nodes() {
    let mut world = cluster(&[(WorkerRole::StreamingNode, NEW)]);
    begin(&mut world, Feature::DropField).unwrap();
    let first = worker::first_uses(&world.tables).unwrap();
    assert_eq!((first[0].0.as_str(), first[0].1.user.as_str()), ("dropping a field", "olga"));
    world.run(Command::Worker(WorkerCommand::Leave { id: 1 }));
    begin(&mut world, Feature::DropField).unwrap();
    assert_eq!(worker::first_uses(&world.tables).unwrap(), first);
    assert_eq!(told(&world), ["dropping a field"]);
    assert!(worker::runs_3(&world.tables).unwrap());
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
fn a_log_that_began_below_the_root_path_ends_the_way_back() {
    for (key, has_ended) in [("woodpecker/instance", false), ("by-dev/woodpecker/instance", true)] {
        let mut world = cluster(&[(WorkerRole::StreamingNode, NEW)]);
        let put = api::PutRequest { key: key.into(), ..Default::default() };
        world.run(Command::Keyspace(crate::state::tests::keyspace::support::put_command(&put)));
        world.run(Command::PChannel(PChannelCommand::AssignDone { taken: Vec::new() }));
        assert_eq!(worker::has_way_back_ended(&world.tables).unwrap(), has_ended, "{key}");
    }
}
