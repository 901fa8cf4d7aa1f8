//! The client port over HTTP/1: etcd's JSON gateway and its other paths.

use ::http::StatusCode;
use serde_json::{Value, json};

use super::*;

/// Status and body of a request with these headers.
async fn http_request(address: &str, method: &str, path: &str, headers: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n\
         {body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

async fn post(node: &TestNode, path: &str, body: Value) -> (u16, Value) {
    let (code, text) = http_request(&node.client, "POST", path, "", &body.to_string()).await;
    (code, serde_json::from_str(&text).unwrap_or(Value::String(text)))
}

fn error_body(code: Code, message: &str) -> Value {
    json!({ "error": message, "code": code as i32, "message": message })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_answers_json() {
    let nodes = cluster().await;
    for node in &nodes {
        let id = node.raft.id;
        let (code, put) = post(node, "/v3/kv/put", json!({ "key": "Zm9v", "value": "YmFy" })).await;
        assert_eq!((code, put["header"]["member_id"].as_str()), (200, Some(id.to_string().as_str())), "{put}");
        let (code, found) = post(node, "/v3beta/kv/range", json!({ "key": "Zm9v", "rangeEnd": "AA==" })).await;
        assert_eq!((code, &found["count"], &found["kvs"][0]["value"]), (200, &json!("1"), &json!("YmFy")), "{found}");
        assert_eq!(found["kvs"][0].get("lease"), None, "defaults are left out");
        // An unknown field is ignored, and so is what follows the first value.
        let (code, text) = http_request(&node.client, "POST", "/v3/kv/range", "", r#"{"key":"Zm9v","new":1} x"#).await;
        assert!(code == 200 && text.contains("YmFy"), "{text}");
    }
    let (_, status) = post(&nodes[0], "/v3/maintenance/status", json!({})).await;
    assert_eq!(status["version"], crate::etcd::VERSION);
    let granted = post(&nodes[1], "/v3/lease/grant", json!({ "ID": 7, "TTL": "60" })).await;
    assert_eq!((granted.0, &granted.1["ID"], &granted.1["TTL"]), (200, &json!("7"), &json!("60")));
    // A stream of requests has a line for each reply.
    let (code, lines) =
        http_request(&nodes[2].client, "POST", "/v3/lease/keepalive", "", r#"{"ID":7} {"ID":"8"}"#).await;
    let buffered: Vec<Value> =
        lines.lines().filter(|line| line.starts_with('{')).map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut times: Vec<_> = buffered.iter().map(|line| (&line["result"]["ID"], line["result"].get("TTL"))).collect();
    times.sort_by_key(|(id, _)| id.to_string());
    assert_eq!((code, times), (200, vec![(&json!("7"), Some(&json!("60"))), (&json!("8"), None)]), "{lines}");
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_are_those_of_etcds_gateway() {
    let nodes = cluster().await;
    let node = &nodes[1];
    let empty = error_body(Code::InvalidArgument, "etcdserver: key is not provided");
    for body in ["", "null", "{}", r#"{"key":null}"#] {
        let (code, text) = http_request(&node.client, "POST", "/v3/kv/range", "", body).await;
        assert_eq!((code, serde_json::from_str::<Value>(&text).unwrap()), (400, empty.clone()), "{body}");
    }
    for (path, body, code, refused) in [
        ("kv/range", json!({ "key": "YQ==", "revision": 999 }), 400, "future revision"),
        ("lease/revoke", json!({ "ID": 4711 }), 404, "requested lease not found"),
        ("kv/put", json!({ "key": "foo" }), 400, "not base64"),
        ("kv/put", json!({ "key": 3 }), 400, "base64"),
        ("kv/range", json!({ "key": "YQ==", "sort_order": "descend" }), 400, "unknown value"),
        ("kv/txn", json!({ "success": [{ "requestPut": { "key": "YQ" } }] }), 400, "not base64"),
        ("lease/keepalive", json!([1]), 400, "JSON object"),
        ("watch", json!({ "create_request": { "key": "!" } }), 400, "not base64"),
    ] {
        let (found, answer) = post(node, &format!("/v3/{path}"), body).await;
        let text = answer["message"].as_str().unwrap_or_default();
        assert!(found == code && text.contains(refused) && answer["error"] == answer["message"], "{path}: {answer}");
    }
    let broken = http_request(&node.client, "POST", "/v3/kv/range", "", r#"{"key":"YQ=="#).await;
    assert!(broken.0 == 400 && broken.1.contains("end of JSON"), "{broken:?}");
    let large = json!({ "key": "YQ==", "value": "AAAA".repeat(limits::ETCD_MESSAGE_BYTES_MAX / 3) });
    assert_eq!(post(node, "/v3/kv/put", large).await.0, 400);
    assert_eq!(http_request(&node.client, "GET", "/v3/kv/range", "", "").await, (405, "Method Not Allowed\n".into()));
    assert_eq!(http_request(&node.client, "POST", "/v3/kv/nothing", "", "{}").await, (404, "Not Found\n".into()));
}

/// A page that a browser shows could otherwise write the keys of a node on the same machine.
#[tokio::test(flavor = "multi_thread")]
async fn an_open_api_rejects_browsers() {
    let nodes = cluster().await;
    let answer =
        http_request(&nodes[0].client, "POST", "/v3/kv/range", "Origin: http://x\r\n", r#"{"key":"YQ=="}"#).await;
    assert_eq!(answer.0, 403, "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_secret_is_needed_as_over_grpc() {
    let nodes = cluster_with(Some(EtcdGuard::with_secret(SECRET))).await;
    let key = json!({ "key": "YQ==" });
    let (code, refused) = post(&nodes[0], "/v3/kv/range", key.clone()).await;
    assert_eq!((code, refused), (400, error_body(Code::InvalidArgument, "etcdserver: user name is empty")));
    let wrong = post(&nodes[0], "/v3/auth/authenticate", json!({ "name": "root", "password": "x" })).await;
    assert_eq!((wrong.0, &wrong.1["code"]), (400, &json!(3)));
    let (_, granted) = post(&nodes[0], "/v3/auth/authenticate", json!({ "name": "root", "password": SECRET })).await;
    let shown = format!("Authorization: {}\r\n", granted["token"].as_str().unwrap());
    for node in &nodes {
        assert_eq!(http_request(&node.client, "POST", "/v3/kv/range", &shown, &key.to_string()).await.0, 200);
        assert_eq!(http_request(&node.client, "POST", "/v3/kv/range", "Authorization: x\r\n", "{}").await.0, 401);
        assert_eq!(http_request(&node.client, "GET", "/metrics", "", "").await.0, 401);
        assert_eq!(http_request(&node.client, "GET", "/metrics", &shown, "").await.0, 200);
        assert_eq!(http_request(&node.client, "GET", "/health", "", "").await.0, 200, "probes have no secret");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_is_a_stream_of_lines() {
    let nodes = cluster().await;
    let mut stream = TcpStream::connect(&nodes[1].client).await.unwrap();
    let body = r#"{"create_request":{"key":"dw=="}}"#;
    let request = format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut seen = String::new();
    let mut until = async |text: &str| {
        while !seen.contains(text) {
            let mut more = [0; 4096];
            let count = stream.read(&mut more).await.unwrap();
            assert!(count > 0, "{seen}");
            seen.push_str(std::str::from_utf8(&more[..count]).unwrap());
        }
    };
    until("\"created\":true").await;
    assert_eq!(post(&nodes[2], "/v3/kv/put", json!({ "key": "dw==", "value": "MQ==" })).await.0, 200);
    until("\"value\":\"MQ==\"").await;
    nodes[1].trigger.fire("test");
    until("\"error\"").await;
    assert!(seen.contains("etcdserver: server stopped") && seen.contains("\"http_code\":503"), "{seen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn health_fails_only_for_an_alarm_of_the_whole_cluster() {
    use roost_raft::system::Alarm;
    use roost_raft::system::AlarmKind::{Corrupt, NoSpace};
    let nodes = cluster().await;
    let at = &nodes[0].client;
    let raft = &nodes[0].raft;
    for (kind, node, refuses_writes, reason) in [
        (NoSpace, 2, false, ""),
        (Corrupt, 2, false, ""),
        (NoSpace, 2, true, "ALARM NOSPACE"),
        (Corrupt, 0, false, "ALARM CORRUPT"),
    ] {
        *raft.alarms.lock() = vec![Alarm { kind, node }];
        raft.disk_full.store(refuses_writes, std::sync::atomic::Ordering::Relaxed);
        let verdict = json!({ "health": reason.is_empty().to_string(), "reason": reason }).to_string();
        assert_eq!(
            http_request(at, "GET", "/health", "", "").await,
            (if reason.is_empty() { 200 } else { 503 }, verdict)
        );
        assert_eq!(http_request(at, "GET", &format!("/health?exclude={kind}"), "", "").await.0, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_and_version_are_at_the_client_port() {
    let nodes = cluster().await;
    let at = &nodes[0].client;
    assert_eq!(http_request(at, "GET", "/health", "", "").await, (200, r#"{"health":"true","reason":""}"#.into()));
    let version = json!({ "etcdserver": "3.5.21", "etcdcluster": "3.5.0" });
    let (code, text) = http_request(at, "GET", "/version", "", "").await;
    assert_eq!((code, serde_json::from_str::<Value>(&text).unwrap()), (200, version));
    for path in ["/livez", "/readyz", "/healthz", "/metrics"] {
        assert_eq!(http_request(at, "GET", path, "", "").await.0, 200, "{path}");
    }
    assert_eq!(http_request(at, "POST", "/health", "", "").await.0, StatusCode::METHOD_NOT_ALLOWED.as_u16());

    let without = cluster_with(None).await;
    let at = &without[0].client;
    assert_eq!(http_request(at, "GET", "/health", "", "").await.0, 200);
    for path in ["/version", "/metrics"] {
        assert_eq!(http_request(at, "GET", path, "", "").await.0, 404, "{path}");
    }
    let (code, off) = post(&without[0], "/v3/kv/range", json!({})).await;
    assert!(code == 501 && off["message"].as_str().unwrap().contains("etcd.enabled"), "{off}");
}
