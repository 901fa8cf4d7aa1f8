//! Tests proxy cache invalidation: each case uses an object, drops or releases it, and uses it again.

use std::time::{Duration, Instant};

use prost::Message;
use roost::pb::common::Status;
use roost::pb::milvus::{
    AlterAliasRequest, CreateAliasRequest, DropAliasRequest, ReleasePartitionsRequest, RenameCollectionRequest,
};
use tonic::Request;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use super::leader::call;
use super::life::{NAME, TestEnv};
use super::operator::SESSION_S;
use crate::support::client::{channel, new_collection};
use crate::support::config::Settings;
use crate::support::soon;

const NOT_FOUND: i32 = 100;
const NOT_LOADED: i32 = 101;
const PARTITION_NOT_LOADED: i32 = 201;
const INVALID: i32 = 1100;
/// A proxy with stale shard leaders would keep retrying for longer than this.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The fields of Milvus' QueryRequest that a count needs. Roost forwards it unread, and so does not declare them.
#[derive(Clone, PartialEq, Message)]
struct CountRequest {
    #[prost(string, tag = "3")]
    collection_name: String,
    #[prost(string, repeated, tag = "5")]
    output_fields: Vec<String>,
    #[prost(string, repeated, tag = "6")]
    partition_names: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct CountResponse {
    #[prost(message, optional, tag = "1")]
    status: Option<Status>,
}

/// Sends a count query to the proxy and returns its status code. The proxy must respond promptly.
async fn count(proxy: &str, collection: &str, partitions: &[&str]) -> i32 {
    let request = CountRequest {
        collection_name: collection.into(),
        output_fields: vec!["count(*)".into()],
        partition_names: partitions.iter().map(ToString::to_string).collect(),
    };
    let mut client = Grpc::new(channel(proxy));
    client.ready().await.unwrap();
    let started = Instant::now();
    let path = "/milvus.proto.milvus.MilvusService/Query".parse().unwrap();
    let response: CountResponse =
        client.unary(Request::new(request), path, ProstCodec::default()).await.unwrap().into_inner();
    let status = response.status.unwrap();
    assert!(started.elapsed() < REPLY_TIMEOUT, "{status:?}");
    status.code
}

/// Returns a cluster with a loaded collection, and the address of its proxy.
async fn start_with_proxy() -> (TestEnv, String) {
    let mut env = TestEnv::start_with_flags(Settings::new(), SESSION_S, None, &["--proxies=1".to_owned()]).await;
    let proxy = soon("the proxy is registered", async || {
        let nodes = env.sim.nodes().await.ok()?;
        nodes.into_iter().find(|node| node.role == "proxy" && node.server_id != 0).map(|node| node.address)
    })
    .await;
    env.create_index().await;
    env.load().await;
    (env, proxy)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn searches_with_cached_shard_leaders_keep_a_collection_on_its_nodes() {
    let (env, proxy) = start_with_proxy().await;
    env.ctl(&format!("collection alter {NAME} --set collection.idle_release.seconds=6")).await;
    for _ in 0..15 {
        assert_eq!(count(&proxy, NAME, &[]).await, 0);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(env.idle_collections().await, [""; 0]);
    }
    env.wait_until_idle(&[NAME]).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_forgets_what_is_taken_away_before_that_is_answered() {
    let (mut env, proxy) = start_with_proxy().await;
    let proxy = &proxy;
    assert_eq!(count(proxy, NAME, &[]).await, 0);
    env.release().await;
    assert_eq!(count(proxy, NAME, &[]).await, NOT_LOADED);
    env.load().await;
    assert_eq!(count(proxy, NAME, &["part"]).await, INVALID);

    env.ensure_partition("part").await;
    assert_eq!(count(proxy, NAME, &["part"]).await, 0);
    let release = |partition: &str| ReleasePartitionsRequest {
        collection_name: NAME.into(),
        partition_names: vec![partition.into()],
        ..Default::default()
    };
    call!(env, milvus.release_partitions(release("part")));
    assert_eq!(count(proxy, NAME, &["part"]).await, PARTITION_NOT_LOADED);
    env.drop_partition("part").await;
    assert_eq!(count(proxy, NAME, &["part"]).await, INVALID);

    let alias = CreateAliasRequest { alias: "alias".into(), collection_name: NAME.into(), ..Default::default() };
    call!(env, milvus.create_alias(alias));
    assert_eq!(count(proxy, "alias", &[]).await, 0);
    call!(env, milvus.create_collection(new_collection("other").into_inner()));
    let alias = AlterAliasRequest { alias: "alias".into(), collection_name: "other".into(), ..Default::default() };
    call!(env, milvus.alter_alias(alias));
    assert_eq!(count(proxy, "alias", &[]).await, NOT_LOADED);
    call!(env, milvus.drop_alias(DropAliasRequest { alias: "alias".into(), ..Default::default() }));
    assert_eq!(count(proxy, "alias", &[]).await, NOT_FOUND);

    assert_eq!(count(proxy, NAME, &[]).await, 0);
    call!(env, milvus.release_partitions(release("_default")));
    assert_eq!(count(proxy, NAME, &[]).await, NOT_LOADED, "the last partition releases the collection");
    env.load().await;
    assert_eq!(count(proxy, NAME, &[]).await, 0);
    let rename = RenameCollectionRequest { old_name: NAME.into(), new_name: "new".into(), ..Default::default() };
    call!(env, milvus.rename_collection(rename));
    assert_eq!(count(proxy, NAME, &[]).await, NOT_FOUND);
    assert_eq!(count(proxy, "new", &[]).await, 0);
    env.client().remove("new").await.unwrap();
    assert_eq!(count(proxy, "new", &[]).await, NOT_FOUND);
    call!(env, milvus.create_collection(new_collection("new").into_inner()));
    assert_eq!(count(proxy, "new", &[]).await, NOT_LOADED);
    env.finish().await;
}
