//! The routes about query nodes and replicas, under the names of the coordinator and of the proxies.

use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::{LeaseGrantRequest, PutRequest};

use super::super::etcd::kv;
use super::*;

const FORM: &str = "Content-Type: application/x-www-form-urlencoded\r\n";
/// An empty distribution would make a script stop a node that may still serve.
const NOT_REPORTED: &str = "node 1 has not reported its data";

/// Registers a query node as Milvus does and returns its address, where no QueryNode method is implemented.
async fn join(nodes: &[TestNode], id: i64) -> String {
    let node = &nodes[usize::try_from(id).unwrap()];
    let address = node.client.clone();
    LeaseClient::new(dial(&node.client).await).lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.unwrap();
    let value = json!({ "ServerID": id, "ServerName": "querynode", "Address": address, "Version": "2.6.18" });
    let key = format!("by-dev/meta/session/querynode-{id}");
    let put = PutRequest { key: key.into(), value: value.to_string().into(), lease: id, ..PutRequest::default() };
    kv(node).await.put(put).await.unwrap();
    let listed = async {
        while http_request(node, "GET", &format!("batch/nodes/status?node_id={id}"), "", "").await.0 != 200 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), listed).await.unwrap();
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn query_nodes_are_listed_suspended_and_resumed() {
    let nodes = cluster().await;
    let follower = &nodes[2];
    assert_eq!(read(follower, "batch/nodes").await, json!({}));
    let address = join(&nodes, 1).await;
    let assert_state = async |state: &str| {
        for route in ["batch/nodes", "querycoord/node/list"] {
            let expected = json!({ "nodeInfos": [{ "ID": 1, "address": address, "state": state }] });
            assert_eq!(read(follower, route).await, expected);
        }
        for route in ["batch/nodes/status?node_id=1", "streaming/nodes/status?node_id=1"] {
            assert_eq!(read(follower, route).await, json!({ "node_id": 1, "status": state }));
        }
    };
    for route in ["batch/nodes/status", "streaming/nodes/status"] {
        for state in ["suspended", "active"] {
            assert_eq!(send(follower, "PUT", route, json!({ "node_id": 1, "status": state })).await, success());
            assert_state(state).await;
        }
    }
    assert_eq!(http_request(follower, "POST", "querycoord/node/suspend", FORM, "node_id=1").await, success());
    assert_state("suspended").await;
    assert_eq!(read(follower, "querycoord/node/resume?node_id=1").await, success().1);
    assert_state("active").await;
    let routes = ["batch/nodes/distribution?node_id=1", "querycoord/distribution/get?node_id=1"];
    for answer in futures::future::join_all(routes.map(|route| http_request(follower, "GET", route, "", ""))).await {
        assert_rejected(answer, 500, NOT_REPORTED);
    }
    assert_eq!(read(follower, "streaming/nodes").await["nodeInfos"][0]["ID"], 1, "it may hold channels");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_balance_of_segments_is_suspended_and_resumed() {
    let nodes = cluster().await;
    for status in ["suspended", "active"] {
        // curl labels JSON bodies as forms by default.
        let body = json!({ "status": status }).to_string();
        assert_eq!(http_request(&nodes[1], "PUT", "batch/balance/status", FORM, &body).await, success());
        assert_eq!(read(&nodes[2], "querycoord/balance/status").await, json!({ "msg": "OK", "status": status }));
    }
    for (route, status) in [("querycoord/balance/suspend", "suspended"), ("querycoord/balance/resume", "active")] {
        assert_eq!(read(&nodes[1], route).await, success().1);
        assert_eq!(read(&nodes[2], "batch/balance/status").await, json!({ "msg": "OK", "status": status }));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn querycoord_checks_each_transfer() {
    let nodes = cluster().await;
    join(&nodes, 1).await;
    join(&nodes, 2).await;
    let copy = "copy_mode must be false";
    for route in ["batch/transfer", "streaming/transfer"] {
        for (body, cause) in [
            (json!({ "source_node_id": 7 }), "source node is invalid"),
            (json!({ "source_node_id": 1, "target_node_id": 7 }), "target node is invalid"),
            (json!({ "source_node_id": 1, "copy_mode": true }), copy),
        ] {
            assert_rejected(send(&nodes[1], "POST", route, body).await, 500, cause);
        }
    }
    for (route, cause) in [
        ("querycoord/transfer/segment?source_node_id=1&target_node_id=2", copy),
        ("querycoord/transfer/segment?source_node_id=1&target_node_id=7", "target node is invalid"),
        ("querycoord/transfer/channel?source_node_id=1&copy_mode=true", copy),
        ("querycoord/distribution/check?source_node_id=1&target_node_id=7", "node not found[node=7]"),
        ("querycoord/distribution/check?source_node_id=1&target_node_id=2", NOT_REPORTED),
    ] {
        assert_rejected(http_request(&nodes[1], "GET", route, "", "").await, 500, cause);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_loads_has_all_its_replicas() {
    let nodes = cluster().await;
    assert_eq!(read(&nodes[1], "replica/loadconfig/compliance").await, json!({ "state": "Ready" }));
}
