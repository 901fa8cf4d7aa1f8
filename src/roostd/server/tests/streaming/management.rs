//! The routes below `/management/streaming`, called at a follower.

use roost_state_machine::pb::session::FreezeRequest;
use roost_state_machine::pb::session::session_client::SessionClient;
use serde_json::{Value, json};

use super::super::management::{read, send, success};
use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_streaming_node_gives_its_channels_away() {
    let cluster = TestCluster::start(eager_config()).await;
    let follower = &cluster.nodes[2];
    cluster.join(1).await;
    cluster.join(2).await;
    let channels = cluster.wait_balanced([1, 2]).await;
    let held: Value = channels.iter().filter(|one| one.server_id == 1).map(|one| one.name.as_str()).collect();
    assert_eq!(read(follower, "streaming/nodes/distribution?node_id=1").await["channel_names"], held);

    let change = |id: i64, status: &str| json!({ "node_id": id, "status": status });
    assert_eq!(send(follower, "PUT", "streaming/nodes/status", change(1, "suspended")).await, success());
    let channels = cluster.wait_assigned(&[2]).await;
    assert_eq!(read(follower, "streaming/nodes/distribution?node_id=1").await["channel_names"], json!([]));
    let status = read(follower, "streaming/nodes/status?node_id=1").await;
    assert_eq!(status, change(1, "suspended"));
    let listed = read(follower, "streaming/nodes").await;
    assert_eq!(listed["nodeInfos"][0]["state"], "suspended");
    assert_eq!(listed["nodeInfos"][1], json!({ "ID": 2, "address": channels[0].address, "state": "active" }));

    let freeze = FreezeRequest { server_ids: vec![1], frozen: true };
    SessionClient::new(dial(&follower.internal).await).freeze(freeze).await.unwrap();
    assert_eq!(send(follower, "PUT", "streaming/nodes/status", change(1, "active")).await, success());
    assert_eq!(read(follower, "streaming/nodes/status?node_id=1").await, change(1, "active"));
    // A script goes on if its node has left meanwhile.
    assert_eq!(send(follower, "PUT", "streaming/nodes/status", change(9, "suspended")).await, success());
    assert_eq!(read(follower, "streaming/nodes/distribution?node_id=9").await["channel_names"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_balance_of_channels_is_suspended_and_resumed() {
    let cluster = TestCluster::start(eager_config()).await;
    cluster.join(1).await;
    cluster.wait_assigned(&[1]).await;
    for (asked, shown) in [("suspended", "suspended"), ("resumed", "activate")] {
        assert_eq!(
            send(&cluster.nodes[1], "PUT", "streaming/balance/status", json!({ "status": asked })).await,
            success()
        );
        assert_eq!(read(&cluster.nodes[2], "streaming/balance/status").await, json!({ "msg": "OK", "status": shown }));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_is_not_ready_while_wals_are_outside_the_primary_group() {
    let cluster =
        TestCluster::start(roost_config::StreamingConfig { primary_resource_group: "east".into(), ..eager_config() })
            .await;
    cluster.join(1).await;
    cluster.wait_assigned(&[1]).await;
    let answer = read(&cluster.nodes[1], "replica/loadconfig/compliance").await;
    assert!(answer["state"] == "NotReady" && answer["reason"].as_str().unwrap().contains("rg=east"), "{answer}");
}
