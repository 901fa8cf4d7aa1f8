//! Tests of settings that change while the leader runs.

use std::time::Duration;

use roost_core::pb::common::LoadPriority;
use roost_core::pb::milvus::LoadCollectionRequest;
use roost_core::state::{ClusterReplicas, Command, DEFAULT_GROUP, GroupConfig, ServingCommand};

use super::bench::{Bench, until};
use super::calls::ask;
use super::model::{Deed, World};

fn groups(bench: &Bench) -> Vec<String> {
    let load = bench.view(|view| view.load(bench.collection.id).unwrap()).unwrap_or_default();
    load.replicas.into_iter().map(|replica| replica.resource_group).collect()
}

/// Sets the replicas of the cluster, and waits until the leader has applied them.
async fn set_replicas(bench: &Bench, replicas: u16, group: &str, forced: bool) {
    bench.configure(|query| {
        query.replicas = replicas;
        query.resource_groups = vec![group.to_owned()];
        query.force_replicas = forced;
    });
    let wanted = bench.querycoord.serving.config.get().query.cluster_replicas();
    until("applied", || bench.view(|view| ClusterReplicas::applied(view.balance().unwrap())) == wanted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_follow_the_replicas_of_the_cluster_unless_their_request_named_a_number() {
    let bench = Bench::new().await;
    bench.replica.raise_apply_version(10);
    bench.run(Command::Serving(ServingCommand::CreateGroup { name: "g".into(), config: GroupConfig::default() })).await;
    bench.load().await;
    set_replicas(&bench, 2, "g", false).await;
    assert_eq!(groups(&bench), ["g"; 2]);

    let request = LoadCollectionRequest { collection_name: "books".into(), replica_number: 1, ..Default::default() };
    bench.querycoord.load_collection(&ask(request)).await.unwrap();
    set_replicas(&bench, 3, "g", false).await;
    assert_eq!(groups(&bench), [DEFAULT_GROUP]);
    set_replicas(&bench, 3, "g", true).await;
    assert_eq!(groups(&bench), ["g"; 3]);
}

async fn balance_waits(bench: &Bench, why: &str) -> bool {
    let row = bench.collection.clone();
    let plan = bench.querycoord.serving.ask(move |state| state.explain(&row, None)).await;
    plan.is_ok_and(|plan| plan.unwrap().notes.iter().any(|note| note.contains(why)))
}

/// Waits until the leader has settings that turn the balance off.
async fn adopted(bench: &Bench) {
    let waiting = async {
        while !balance_waits(bench, "query.auto_balance").await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn segments_move_only_while_the_balance_is_on() {
    let mut bench = Bench::new().await;
    (1001..=1006).for_each(|id| bench.flush(id, 10));
    bench.load().await;
    let nodes = bench.nodes.clone();
    until("each worker has a part", || bench.is_loaded() && (nodes.has(2), nodes.has(3)) == (3, 3)).await;
    bench.configure(|query| query.auto_balance = false);
    adopted(&bench).await;
    bench.start(4, false).await;
    assert!(balance_waits(&bench, "query.auto_balance").await && nodes.has(4) == 0);
    bench.configure(|query| {
        query.auto_balance = true;
        query.balance_max_moves = 1;
        query.balance_interval_ms = 3_600_000;
    });
    until("one move", || nodes.has(4) == 1).await;
    assert!(balance_waits(&bench, "query.balance_interval_ms").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_priority_replaces_that_of_the_request() {
    let bench = Bench::new().await;
    bench.configure(|query| {
        query.load_priority = "low".into();
        query.auto_balance = false;
    });
    adopted(&bench).await;
    bench.flush(1001, 10);
    bench.load().await;
    until("loaded", || bench.search() == Some(10)).await;
    assert_eq!(bench.nodes.load_requests.lock()[0].infos[0].priority(), LoadPriority::Low);
}

#[test]
fn a_delegator_follows_its_log_only_while_channels_are_balanced() {
    let mut world = World::new(1, 2, 1);
    world.settings.auto_balance_channels = false;
    // Node 2 writes the log of vchannel 1, and cannot take its delegator at first.
    world.nodes.get_mut(&2).unwrap().place.is_streamer = false;
    world.settle();
    let delegators = |world: &World| [1, 2].map(|id| world.nodes[&id].distribution.shards.len());
    world.nodes.get_mut(&2).unwrap().place.is_streamer = true;
    world.settle();
    assert_eq!(delegators(&world), [2, 0]);
    world.settings.auto_balance_channels = true;
    // Time passes, so that the next delegator has a newer version.
    world.happen(Deed::Nothing);
    world.settle();
    assert_eq!(delegators(&world), [1, 1]);
}
