//! Settings that change while the nodes run.

use std::collections::BTreeSet;

use roost_state_machine::pb::etcd::api::PutRequest;
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::internal::ShowConfigurationsRequest;
use roost_state_machine::pb::monitor::CheckHealthRequest;
use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::settings::settings_client::SettingsClient;
use roost_state_machine::pb::settings::{Change, ChangeSettingsRequest, ChangeSettingsResponse, ShowSettingsRequest};
use serde_json::{Value, json};

use super::*;

async fn set(node: &TestNode, pairs: &[(&str, &str)]) -> Result<ChangeSettingsResponse, tonic::Status> {
    let change = |(key, value): &(&str, &str)| Change { key: (*key).into(), value: Some((*value).into()) };
    let request = ChangeSettingsRequest { changes: pairs.iter().map(change).collect(), milvus_names: false };
    Ok(SettingsClient::new(dial(&node.internal).await).change_settings(request).await?.into_inner())
}

/// Returns the status and the body.
async fn manage(node: &TestNode, method: &str, route: &str, body: &Value) -> (u16, Value) {
    let mut stream = TcpStream::connect(&node.http).await.unwrap();
    let body = body.to_string();
    let head = format!("Host: {}\r\nConnection: close\r\nContent-Length: {}", node.http, body.len());
    let request = format!("{method} /management/config/{route} HTTP/1.1\r\n{head}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let (_, answer) = text.split_once("\r\n\r\n").unwrap();
    (text.split(' ').nth(1).unwrap().parse().unwrap(), serde_json::from_str(answer).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_in_force_on_all_nodes_when_the_call_returns() {
    let nodes = cluster().await;
    let answer = set(&nodes[2], &[("rootCoord.maxPartitionNum", "77"), ("tso.window_ms", "2s")]).await.unwrap();
    assert_eq!(answer.confirmed, [1, 2, 3], "{answer:?}");
    let window = answer.settings.iter().find(|setting| setting.key == "tso.window_ms").unwrap();
    assert_eq!((window.value.as_str(), window.pending.as_deref()), ("3000", Some("2000")));
    for node in &nodes {
        let config = node.config.get();
        assert_eq!((config.limits.max_partitions, config.tso.window_ms), (77, 3000));
    }
    let request = ShowConfigurationsRequest { pattern: "rootCoord.maxPartitionNum".into(), ..Default::default() };
    let shown = nodes[1].rootcoord().await.show_configurations(request).await.unwrap().into_inner();
    assert_eq!(shown.configuations[0].value, "77");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_changes_at_once_do_not_make_an_invalid_configuration() {
    let nodes = cluster().await;
    let raised = set(&nodes[1], &[("tso.window_ms", "40s")]);
    let lowered = set(&nodes[2], &[("tso.max_clock_ahead_ms", "20s")]);
    let (raised, lowered) = tokio::join!(raised, lowered);
    assert!(raised.is_ok() != lowered.is_ok(), "{raised:?} {lowered:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_the_etcd_api_take_effect_or_are_named() {
    let nodes = cluster().await;
    let mut changes = nodes[2].config.subscribe();
    let mut keys = KvClient::new(dial(&nodes[1].client).await);
    for (name, value) in [("minio/bucketName", "other"), ("rootCoord/maxPartitionNum", "55")] {
        let put = PutRequest { key: format!("by-dev/config/{name}").into(), value: value.into(), ..Default::default() };
        keys.put(put).await.unwrap();
    }
    tokio::time::timeout(Duration::from_secs(60), changes.changed()).await.unwrap().unwrap();
    let config = nodes[2].config.get();
    assert_eq!((config.limits.max_partitions, config.object_storage.bucket.as_str()), (55, "a-bucket"));
    let mut settings = SettingsClient::new(dial(&nodes[2].internal).await);
    let shown = settings.show_settings(ShowSettingsRequest::default()).await.unwrap().into_inner();
    assert_eq!(shown.nodes[0].ignored[0].key, "config/minio/bucketName");
    let mut monitor = MonitorClient::new(dial(&nodes[0].internal).await);
    let health = monitor.check_health(CheckHealthRequest::default()).await.unwrap().into_inner();
    assert!(health.checks.iter().any(|check| check.name == "settings" && check.state == "Degraded"), "{health:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn milvus_routes_alter_and_get_settings() {
    let nodes = cluster().await;
    let configs = json!([{ "key": "proxy.maxShardNum", "value": "4" }, { "key": "kafka.saslPassword", "value": "p" }]);
    let (status, body) = manage(&nodes[1], "POST", "alter", &json!({ "configs": configs })).await;
    assert_eq!((status, &body["msg"]), (200, &json!("OK")), "{body}");
    assert_eq!(nodes[2].config.get().limits.max_shards, 4);
    let (_, body) = manage(&nodes[2], "GET", "get?keys=proxy.maxShardNum,kafka.saslPassword,no.key", &json!({})).await;
    let expected = json!([
        { "key": "proxy.maxShardNum", "value": "4", "source": "EtcdSource" },
        { "key": "kafka.saslPassword", "error": "access to sensitive config key is denied" },
        { "key": "no.key", "error": "no.key: key not found" },
    ]);
    assert_eq!(body["configs"], expected);
    assert_eq!(manage(&nodes[1], "POST", "alter", &json!({ "key": "mq.type", "value": "kafka" })).await.0, 400);
    assert_eq!(manage(&nodes[1], "POST", "alter", &json!({ "key": "proxy.maxShardNum" })).await.0, 200);
    assert_eq!(nodes[2].config.get().limits.max_shards, 16);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_the_etcd_api_are_settings() {
    let nodes = cluster().await;
    let key = "by-dev/config/rootCoord/maxPartitionNum".into();
    let put = PutRequest { key, value: "55".into(), ..Default::default() };
    KvClient::new(dial(&nodes[1].client).await).put(put).await.unwrap();
    // A node reads its tables before it shows its settings.
    let mut settings = SettingsClient::new(dial(&nodes[2].internal).await);
    settings.show_settings(ShowSettingsRequest::default()).await.unwrap();
    assert_eq!(nodes[2].config.get().limits.max_partitions, 55);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_collection_fixes_a_lowered_number_of_channels() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    let mut channel_of_new = async |name: &str| {
        assert_eq!(client.create_collection(new_collection(name)).await.unwrap().into_inner().code, 0);
        let described = client.describe_collection(describe(name)).await.unwrap().into_inner();
        described.physical_channel_names[0].clone()
    };
    set(&nodes[2], &[("rootCoord.dmlChannelNum", "2")]).await.unwrap();
    let mut used = BTreeSet::from([channel_of_new("first").await]);
    set(&nodes[2], &[("rootCoord.dmlChannelNum", "1")]).await.unwrap();
    for name in ["second", "third", "fourth"] {
        used.insert(channel_of_new(name).await);
    }
    assert_eq!(used, [0, 1].map(roost_state_machine::state::pchannel_name).into());
}
