//! The routes below `/management`, called over HTTP at followers. Those about streaming nodes are tested in
//! `streaming`.

mod admission;
mod garbage;
mod query_nodes;

use serde_json::{Value, json};

use super::*;

/// Returns the status and the JSON of the answer to a request with these headers.
pub(super) async fn http_request(
    node: &TestNode,
    method: &str,
    route: &str,
    headers: &str,
    body: &str,
) -> (u16, Value) {
    let mut stream = TcpStream::connect(&node.http).await.unwrap();
    let length = body.len();
    let request = format!(
        "{method} /management/{route} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n\
         {headers}\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("content-type: application/json"), "{text}");
    (head.split(' ').nth(1).unwrap().parse().unwrap(), serde_json::from_str(body).unwrap())
}

pub(super) async fn send(node: &TestNode, method: &str, route: &str, body: Value) -> (u16, Value) {
    http_request(node, method, route, "", &body.to_string()).await
}

/// Returns the answer to a GET, which must succeed.
pub(super) async fn read(node: &TestNode, route: &str) -> Value {
    let (status, body) = http_request(node, "GET", route, "", "").await;
    assert_eq!(status, 200, "{route}: {body}");
    body
}

pub(super) fn success() -> (u16, Value) {
    (200, json!({ "msg": "OK" }))
}

#[track_caller]
fn assert_rejected((status, body): (u16, Value), expected: u16, cause: &str) {
    assert!(status == expected && body["msg"].as_str().unwrap().contains(cause), "{status} {body}, not {cause}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_refusal_names_its_cause() {
    let nodes = cluster().await;
    for (method, route, body, status, cause) in [
        ("GET", "wal/alter", "", 405, "use POST"),
        ("POST", "wal/alter", "{}", 400, "target_wal_name is required"),
        ("POST", "wal/alter", r#"{"target_wal_name":"nats"}"#, 400, "unknown target_wal_name"),
        ("POST", "wal/alter", r#"{"target_wal_name":"Kafka"}"#, 500, "no streaming node has joined yet"),
        ("GET", "stop?role=mixcoord", "", 501, "SIGTERM"),
        ("GET", "rootcoord/ez/backup?db_name=default", "", 500, "no encrypted databases"),
        ("GET", "check/ready?role=querynode", "", 500, "mixcoord"),
        ("GET", "batch/moon", "", 404, "/management/batch/moon is not a route"),
        ("GET", "", "", 404, "is not a route"),
        ("POST", "data_gc", "{}", 405, "GET or PUT"),
        ("PUT", "data_gc", "[", 400, "Invalid request body"),
        ("PUT", "data_gc", r#"{"status":"suspended"}"#, 500, "duration"),
        ("PUT", "data_gc", r#"{"status":"suspended","pause_seconds":"5"}"#, 400, "pause_seconds must be an integer"),
        ("GET", "datacoord/garbage_collection/pause", "", 500, "failed to pause garbage collection, pause duration"),
        ("GET", "datacoord/garbage_collection/pause?pause_seconds=5&collection_id=", "", 500, "collection id"),
        ("GET", "datacoord/garbage_collection/resume?ticket=x", "", 400, "failed to decode ticket"),
        ("PUT", "batch/balance/status", r#"{"status":"off"}"#, 400, "Invalid status value"),
        ("GET", "batch/nodes/status", "", 400, "node_id query parameter is required"),
        ("GET", "batch/nodes/status?node_id=x", "", 400, "Invalid node_id parameter"),
        ("GET", "batch/nodes/status?node_id=7", "", 500, "node not found[node=7]"),
        ("PUT", "batch/nodes/status", r#"{"status":"active"}"#, 400, "node_id is required"),
        ("PUT", "batch/nodes/status", r#"{"Node_ID":7,"status":"active"}"#, 500, "node not found[node=7]"),
        ("GET", "batch/nodes/distribution?node_id=7", "", 500, "node not found[node=7]"),
        ("POST", "batch/transfer", "{}", 400, "source_node_id is required"),
        ("GET", "streaming/transfer", "", 405, "use POST"),
        ("GET", "querycoord/transfer/channel?source_node_id=7&copy_mode=maybe", "", 400, "copy_mode"),
        ("PUT", "replica/loadconfig/compliance", "", 405, "use GET"),
    ] {
        assert_rejected(http_request(&nodes[1], method, route, "", body).await, status, cause);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_leader_is_not_ready() {
    let nodes = cluster().await;
    assert_eq!(read(&nodes[1], "check/ready?role=mixcoord").await, success().1);
    nodes[1].raft.follow(2, None);
    assert_rejected(http_request(&nodes[1], "GET", "check/ready?role=mixcoord", "", "").await, 500, "no leader");
}

/// A proxy of Milvus passes on what its coordinator answers.
#[tokio::test(flavor = "multi_thread")]
async fn the_topology_has_every_member_also_one_that_cannot_be_asked() {
    let nodes = cluster().await;
    nodes[0].raft.members.lock()[2].internal = "no address".into();
    let request = GetMetricsRequest { request: r#"{"metric_type":"system_info"}"#.into(), ..Default::default() };
    let reply = nodes[0].rootcoord().await.get_metrics(request).await.unwrap().into_inner();
    let topology: Value = serde_json::from_str(&reply.response).unwrap();
    let listed = topology["nodes_info"].as_array().unwrap();
    let identifiers: Value = listed.iter().map(|node| node["identifier"].clone()).collect();
    assert_eq!(identifiers, json!([-1, -2, -3, -5, -6]));
    let running = &listed[3]["infos"];
    assert_eq!((&running["name"], &running["has_error"]), (&json!("mixcoord2"), &json!(false)), "{running}");
    assert_eq!(running["hardware_infos"]["ip"], nodes[1].internal);
    assert!(running["hardware_infos"]["memory"].as_u64() > Some(0));
    let missing = &listed[4]["infos"];
    assert_eq!((&missing["name"], &missing["has_error"]), (&json!("mixcoord3"), &json!(true)), "{missing}");
}
