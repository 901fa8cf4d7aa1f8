//! Tests of the GC pause routes that milvus-backup and scripts use.

use roost_cluster::client::data::ListGarbageRunsRequest;
use roost_cluster::client::data::data_client::DataClient;

use super::*;

/// Returns the paused collections, as `roostctl` sees them.
pub(super) async fn paused_collections(node: &TestNode) -> Vec<i64> {
    let mut client = DataClient::new(dial(&node.internal).await);
    let listed = client.list_garbage_runs(ListGarbageRunsRequest {}).await.unwrap().into_inner();
    listed.pauses.iter().map(|pause| pause.collection_id).collect()
}

async fn pause(node: &TestNode, collection: &str) -> String {
    let answer = read(node, &format!("datacoord/garbage_collection/pause?pause_seconds=3600{collection}")).await;
    assert_eq!(answer["msg"], "OK");
    answer["ticket"].as_str().unwrap().to_owned()
}

async fn resume(node: &TestNode, ticket: &str) {
    let ticket = ticket.replace('+', "%2B").replace('=', "%3D");
    assert_eq!(read(node, &format!("datacoord/garbage_collection/resume?ticket={ticket}")).await, success().1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ticket_ends_its_own_pause_at_any_node() {
    let nodes = cluster().await;
    let first = pause(&nodes[1], "&collection_id=7").await;
    let second = pause(&nodes[0], "&collection_id=7").await;
    assert_eq!(read(&nodes[2], "data_gc").await, json!({ "msg": "OK", "status": "active" }));
    let of_all = pause(&nodes[2], "").await;
    assert_eq!(paused_collections(&nodes[0]).await, [0, 7, 7]);
    resume(&nodes[2], &first).await;
    resume(&nodes[2], "").await;
    assert_eq!(paused_collections(&nodes[0]).await, [0, 7]);
    resume(&nodes[1], &of_all).await;
    assert_eq!(paused_collections(&nodes[0]).await, [7]);
    resume(&nodes[1], &second).await;
    assert!(paused_collections(&nodes[0]).await.is_empty());
}

#[test]
fn a_ticket_has_the_format_that_milvus_proxies_use() {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use roost_milvus::proxies::gc_ticket;

    let of_proxy = BASE64_STANDARD.encode(r#"{"collection_id":"7","token":"t"}"#);
    assert_eq!(gc_ticket::collection_id(&of_proxy).unwrap(), "7");
    let own: Value = serde_json::from_slice(&BASE64_STANDARD.decode(gc_ticket::new(None)).unwrap()).unwrap();
    assert!(own["collection_id"] == "-1" && own["token"].is_string(), "{own}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pause_of_all_collections_shows_its_remaining_time() {
    let nodes = cluster().await;
    let suspend = json!({ "status": "suspended", "pause_seconds": 3600 });
    assert_eq!(send(&nodes[1], "PUT", "data_gc", suspend.clone()).await, success());
    let shown = read(&nodes[2], "data_gc").await;
    let seconds = shown["time_remaining_seconds"].as_u64().unwrap_or_default();
    assert!(shown["status"] == "suspended" && (3000..=3700).contains(&seconds), "{shown}");
    assert_eq!(send(&nodes[2], "PUT", "data_gc", json!({ "status": "resumed" })).await, success());
    assert_eq!(read(&nodes[1], "data_gc").await, json!({ "msg": "OK", "status": "active" }));
    assert_eq!(send(&nodes[1], "PUT", "data_gc", suspend).await, success());
    resume(&nodes[1], "").await;
    assert!(paused_collections(&nodes[0]).await.is_empty());
}
