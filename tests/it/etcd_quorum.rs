//! Tests a node without a quorum: etcd clients that require a leader get an error, and the JSON gateway returns 503.

use std::time::Duration;

use futures::FutureExt;
use roost::pb::etcd::api::watch_request::RequestUnion;
use roost::pb::etcd::api::{LeaseKeepAliveRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use tonic::{Code, Request, Status, Streaming};

use crate::http::{get, post};
use crate::support::Cluster;
use crate::support::etcd::{EtcdClient, enabled, timed};
use crate::support::{eventually, soon};

const NO_LEADER: (Code, &str) = (Code::Unavailable, "etcdserver: no leader");

/// Adds the metadata with which etcd's clients require a leader.
fn require_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

fn code_and_message(status: &Status) -> (Code, &str) {
    (status.code(), status.message())
}

fn watch() -> impl futures::Stream<Item = WatchRequest> + Send + 'static {
    let create = WatchCreateRequest { key: b"watched".to_vec(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    futures::StreamExt::chain(futures::stream::iter([request]), futures::stream::pending())
}

async fn expect_created(mut stream: Streaming<WatchResponse>) -> Streaming<WatchResponse> {
    assert!(stream.message().await.unwrap().unwrap().created);
    stream
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_require_a_leader_are_told_that_there_is_none() {
    let mut cluster = Cluster::start_with(3, enabled()).await;
    let followers = cluster.followers().await;
    let leader = cluster.leader().await;
    let alone = EtcdClient::new(&cluster.addrs(followers[0]).client);
    let at = cluster.addrs(followers[0]).client;
    alone.wait_ready().await;
    let requiring = expect_created(timed(alone.watch.clone().watch(require_leader(watch()))).await.unwrap()).await;
    let plain_watch = expect_created(timed(alone.watch.clone().watch(watch())).await.unwrap()).await;
    let pending = futures::stream::pending::<LeaseKeepAliveRequest>();
    let mut renewals = timed(alone.lease.clone().lease_keep_alive(require_leader(pending))).await.unwrap();
    let key = || RangeRequest { key: b"a".to_vec(), serializable: true, ..Default::default() };
    timed(alone.kv.clone().range(require_leader(key()))).await.unwrap();

    cluster.node(followers[1]).kill();
    cluster.node(leader).kill();
    let mut requiring = requiring;
    let mut plain_watch = plain_watch;
    let ended = tokio::time::timeout(Duration::from_secs(30), requiring.message()).await.expect("the watch ends");
    assert_eq!(code_and_message(&ended.unwrap_err()), NO_LEADER);
    assert_eq!(code_and_message(&renewals.message().await.unwrap_err()), NO_LEADER);
    let error = timed(alone.kv.clone().range(require_leader(key()))).await.unwrap_err();
    assert_eq!(code_and_message(&error), NO_LEADER);
    let error = timed(alone.watch.clone().watch(require_leader(watch()))).await.unwrap_err();
    assert_eq!(code_and_message(&error), NO_LEADER);
    // Without the metadata nothing changes.
    assert!(plain_watch.message().now_or_never().is_none(), "the other watch waits for the next leader");
    timed(alone.kv.clone().range(key())).await.unwrap();

    let (code, health) = get(&at, "/health").await;
    assert!(code == 503 && health.contains(r#""health":"false""#), "{health}");
    let (code, response) = post(&at, "/v3/kv/range", r#"{"key":"YQ=="}"#).await;
    assert!(code == 503 && response.contains("etcdserver: request timed out"), "{code} {response}");

    cluster.node(leader).start();
    eventually("a new leader serves it again", Duration::from_secs(30), async || {
        timed(alone.kv.clone().range(require_leader(key()))).await.ok()
    })
    .await;
    soon("it is healthy again", async || (get(&at, "/health").await.0 == 200).then_some(())).await;
}
