//! Tests of the HTTP listener: health probes and Prometheus metrics.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use roost::pb::milvus::ListDatabasesRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Request;

use crate::support::{Cluster, soon};

/// Sends a GET request and returns the status code and the body.
pub async fn get(address: &str, path: &str) -> (u16, String) {
    send(address, &format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")).await
}

/// Returns status code and body of a POST.
pub async fn post(address: &str, path: &str, body: &str) -> (u16, String) {
    let length = body.len();
    let head = format!("POST {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {length}");
    send(address, &format!("{head}\r\n\r\n{body}")).await
}

/// Returns code 0 if no server answers.
async fn send(address: &str, request: &str) -> (u16, String) {
    let Ok(mut stream) = TcpStream::connect(address).await else { return (0, String::new()) };
    let mut response = String::new();
    if stream.write_all(request.as_bytes()).await.is_err() || stream.read_to_string(&mut response).await.is_err() {
        return (0, String::new());
    }
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    (head.split(' ').nth(1).and_then(|code| code.parse().ok()).unwrap_or_default(), body.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_follow_the_leader() {
    let mut cluster = Cluster::start(3).await;
    for id in cluster.ids() {
        soon("the node is ready", async || (get(&cluster.addrs(id).http, "/readyz").await.0 == 200).then_some(()))
            .await;
        for path in ["/livez", "/readyz", "/healthz"] {
            assert_eq!(get(&cluster.addrs(id).http, path).await, (200, "OK".to_owned()), "node {id} {path}");
        }
        assert_eq!(get(&cluster.addrs(id).http, "/nothing").await.0, 404);
    }
    let followers = cluster.followers().await;
    let leader = cluster.leader().await;
    cluster.node(followers[0]).kill();
    cluster.node(leader).kill();
    let alone = cluster.addrs(followers[1]).http;
    soon("a node without a leader is not ready", async || (get(&alone, "/readyz").await.0 == 503).then_some(())).await;
    let (code, reasons) = get(&alone, "/healthz").await;
    assert_eq!((code, reasons.contains("leader")), (503, true), "{reasons}");
    assert_eq!(get(&alone, "/livez").await.0, 200, "a restart would not help");
    cluster.node(leader).start();
    soon("two of three are ready", async || (get(&alone, "/readyz").await.0 == 200).then_some(())).await;
}

/// Returns the names of the metrics in a text. Panics where Prometheus would reject the text.
fn metric_names(text: &str) -> BTreeSet<String> {
    assert!(text.ends_with("# EOF\n"), "OpenMetrics ends with an EOF line");
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    let parsed = samples.map(|line| {
        let (series, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no value: {line}"));
        assert!(value.parse::<f64>().is_ok(), "not a number: {line}");
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        assert!(labels.ends_with('}'), "open label: {line}");
        let ours = ["roost_", "milvus_", "process_"].iter().any(|prefix| name.starts_with(prefix));
        assert!(ours && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'), "{line}");
        name.to_owned()
    });
    parsed.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_cover_raft_timestamps_and_calls() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(1).create("counted").await.unwrap();
    cluster.client(2).timestamp().await.unwrap();
    let leader = cluster.leader().await;
    for id in cluster.ids() {
        let (code, text) = get(&cluster.addrs(id).http, "/metrics").await;
        assert_eq!(code, 200);
        let names = metric_names(&text);
        for expected in ["roost_calls_total", "roost_call_seconds_bucket", "roost_forwarded_total"] {
            assert!(names.contains(expected), "node {id} lacks {expected}:\n{text}");
        }
        for expected in ["roost_raft_term", "roost_raft_applied_index", "roost_raft_last_log_index"] {
            assert!(names.contains(expected), "node {id} lacks {expected}:\n{text}");
        }
        assert!(names.contains("process_resident_memory_bytes"), "node {id}:\n{text}");
        assert!(names.iter().any(|name| name.starts_with("roost_tso_")), "node {id}:\n{text}");
        let leads = format!("roost_raft_is_leader {}", u64::from(id == leader));
        assert!(text.contains(&leads), "node {id} lacks `{leads}`:\n{text}");
    }
}

/// Ready means that clients can log in: the leader of a new cluster creates the user root a moment after its election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ready_nodes_know_the_user_root() {
    let mut cluster = Cluster::prepare(3, vec![("ROOST_SECURITY_AUTHORIZATION_ENABLED", "true".to_owned())]);
    cluster.start_all();
    let logged_in = (1..=3).map(async |id| {
        let at = cluster.addrs(id);
        soon("it is ready", async || (get(&at.http, "/readyz").await.0 == 200).then_some(())).await;
        let mut request = Request::new(ListDatabasesRequest::default());
        let credential = BASE64_STANDARD.encode("root:Milvus").parse().unwrap();
        request.metadata_mut().insert("authorization", credential);
        cluster.client(id).milvus.list_databases(request).await.map(|reply| reply.into_inner().status.unwrap().code)
    });
    for outcome in futures::future::join_all(logged_in).await {
        assert_eq!(outcome.unwrap(), 0);
    }
}
