//! Tests of settings that change while the leader runs.

use std::time::Duration;

use roost_state_machine::pb::common::LoadPriority;
use roost_state_machine::pb::milvus::LoadCollectionRequest;
use roost_state_machine::state::serving::CreateResourceGroup;
use roost_state_machine::state::{ClusterReplicas, Command, DEFAULT_GROUP, GroupConfig, ServingCommand};

use super::calls::context;
use super::fixture::{Fixture, until};
use super::model::{SimEvent, World};

fn groups(fixture: &Fixture) -> Vec<String> {
    let load = fixture.view(|view| view.load(fixture.collection.id).unwrap()).unwrap_or_default();
    load.replicas.into_iter().map(|replica| replica.resource_group).collect()
}

/// Sets the replicas of the cluster, and waits until the leader has applied them.
async fn set_replicas(fixture: &Fixture, replicas: u16, group: &str, forced: bool) {
    fixture.configure(|query| {
        query.replicas = replicas;
        query.resource_groups = vec![group.to_owned()];
        query.force_replicas = forced;
    });
    let wanted = fixture.querycoord.serving.config.get().query.cluster_replicas();
    until("applied", || fixture.view(|view| ClusterReplicas::from_row(view.balance().unwrap())) == wanted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_follow_the_replicas_of_the_cluster_unless_their_request_named_a_number() {
    let fixture = Fixture::new().await;
    fixture
        .run(Command::Serving(ServingCommand::CreateGroup(CreateResourceGroup {
            name: "g".into(),
            config: GroupConfig::default(),
        })))
        .await;
    fixture.load().await;
    set_replicas(&fixture, 2, "g", false).await;
    assert_eq!(groups(&fixture), ["g"; 2]);

    let request = LoadCollectionRequest { collection_name: "books".into(), replica_number: 1, ..Default::default() };
    fixture.querycoord.load_collection(&context(request)).await.unwrap();
    set_replicas(&fixture, 3, "g", false).await;
    assert_eq!(groups(&fixture), [DEFAULT_GROUP]);
    set_replicas(&fixture, 3, "g", true).await;
    assert_eq!(groups(&fixture), ["g"; 3]);
}

async fn is_balance_blocked(fixture: &Fixture, reason: &str) -> bool {
    let row = fixture.collection.clone();
    let plan = fixture.querycoord.serving.with_state(move |state| state.explain(&row, None)).await;
    plan.is_ok_and(|plan| plan.unwrap().notes.iter().any(|note| note.contains(reason)))
}

/// Waits until the leader has applied settings that disable balancing.
async fn wait_for_balance_off(fixture: &Fixture) {
    let waiting = async {
        while !is_balance_blocked(fixture, "query.auto_balance").await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), waiting).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn segments_move_only_while_the_balance_is_on() {
    let mut fixture = Fixture::new().await;
    for id in 1001..=1006 {
        fixture.flush(id, 10);
    }
    fixture.load().await;
    let nodes = fixture.nodes.clone();
    until("each worker has a part", || fixture.is_loaded() && (nodes.data_count(2), nodes.data_count(3)) == (3, 3))
        .await;
    fixture.configure(|query| query.auto_balance = false);
    wait_for_balance_off(&fixture).await;
    fixture.start(4, false).await;
    assert!(is_balance_blocked(&fixture, "query.auto_balance").await && nodes.data_count(4) == 0);
    fixture.configure(|query| {
        query.auto_balance = true;
        query.balance_max_moves = 1;
        query.balance_interval_ms = 3_600_000;
    });
    until("one move", || nodes.data_count(4) == 1).await;
    assert!(is_balance_blocked(&fixture, "query.balance_interval_ms").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_priority_replaces_that_of_the_request() {
    let fixture = Fixture::new().await;
    fixture.configure(|query| {
        query.load_priority = "low".into();
        query.auto_balance = false;
    });
    wait_for_balance_off(&fixture).await;
    fixture.flush(1001, 10);
    fixture.load().await;
    until("loaded", || fixture.search() == Some(10)).await;
    assert_eq!(fixture.nodes.load_requests.lock()[0].infos[0].priority(), LoadPriority::Low);
}

#[test]
fn a_delegator_follows_its_wal_only_while_channels_are_balanced() {
    let mut world = World::new(1, 2, 1);
    world.settings.auto_balance_channels = false;
    // Node 2 owns the WAL of vchannel 1, but cannot run its delegator at first.
    world.nodes.get_mut(&2).unwrap().view.is_streamer = false;
    world.settle();
    let delegators = |world: &World| [1, 2].map(|id| world.nodes[&id].dist.shards.len());
    world.nodes.get_mut(&2).unwrap().view.is_streamer = true;
    world.settle();
    assert_eq!(delegators(&world), [2, 0]);
    world.settings.auto_balance_channels = true;
    // Time passes, so that the next delegator has a newer version.
    world.apply(SimEvent::Nothing);
    world.settle();
    assert_eq!(delegators(&world), [1, 1]);
}
