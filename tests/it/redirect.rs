//! Tests that a node that cannot serve returns the errors that make Milvus processes fail over to another node.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use roost::pb::etcd::api::watch_request::RequestUnion;
use roost::pb::etcd::api::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use roost::pb::rootcoord::AllocTimestampRequest;
use roost::pb::{FILE_DESCRIPTOR_SET, common};
use roost_sim::reactions::{CallOutcome, Reaction, reaction_to};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::support::client::channel;
use crate::support::etcd::{EtcdClient, enabled, timed};
use crate::support::failing_disk::FailingDisk;
use crate::support::{Cluster, Etcdctl, ctl, eventually, soon};

/// Longer than `within` waits, so a node that answers only at the deadline fails the test.
const DEADLINE: Duration = Duration::from_secs(60);
const COORDINATORS: [&str; 3] =
    ["milvus.proto.rootcoord.RootCoord", "milvus.proto.data.DataCoord", "milvus.proto.query.QueryCoord"];
const NO_CONNECTION: (Code, &str) = (Code::Unavailable, "there is no connection available");

fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(DEADLINE);
    request
}

fn from_go_client<T>(message: T) -> Request<T> {
    let mut request = with_deadline(message);
    request.metadata_mut().insert("client-api-version", "3.5".parse().unwrap());
    request
}

fn code_and_message(status: &Status) -> (Code, &str) {
    (status.code(), status.message())
}

async fn reaction_to_timestamp(cluster: &Cluster, node: u64) -> Reaction {
    let request = with_deadline(AllocTimestampRequest { count: 1, ..Default::default() });
    match timed(cluster.client(node).rootcoord.alloc_timestamp(request)).await {
        Ok(reply) => reaction_to(CallOutcome::Reply(reply.status.as_ref())),
        Err(status) => reaction_to(CallOutcome::GrpcError(&status)),
    }
}

/// Waits until the node redirects Milvus. Until then it must serve, because any other error would keep Milvus there.
pub async fn wait_for_redirect(cluster: &Cluster, node: u64) {
    let reaction = soon("the node stops serving", async || {
        Some(reaction_to_timestamp(cluster, node).await).filter(|reaction| *reaction != Reaction::Succeed)
    });
    assert_eq!(reaction.await, Reaction::Reconnect);
}

async fn wait_until_serving(cluster: &Cluster, node: u64) {
    soon("the node serves", async || (reaction_to_timestamp(cluster, node).await == Reaction::Succeed).then_some(()))
        .await;
}

#[derive(prost::Message)]
struct ReplyWithStatus {
    #[prost(message, optional, tag = "1")]
    status: Option<common::Status>,
}

async fn call_empty<Reply>(connection: Channel, method: &MethodDescriptor) -> Result<Reply, Status>
where
    Reply: prost::Message + Default + 'static,
{
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let mut grpc = Grpc::new(connection);
    grpc.ready().await.unwrap();
    timed(grpc.unary(with_deadline(()), path.parse().unwrap(), ProstCodec::<(), Reply>::default())).await
}

async fn reaction_to_method(connection: Channel, method: &MethodDescriptor) -> Reaction {
    let response = match method.output().get_field(1) {
        _ if method.output().name() == "Status" => call_empty(connection, method).await.map(Some),
        Some(first) if first.name() == "status" => {
            call_empty(connection, method).await.map(|reply: ReplyWithStatus| reply.status)
        }
        _ => call_empty(connection, method).await.map(|()| None),
    };
    match response {
        Ok(status) => reaction_to(CallOutcome::Reply(status.as_ref())),
        Err(status) => reaction_to(CallOutcome::GrpcError(&status)),
    }
}

/// Calls every coordinator method, and returns those that Milvus would retry on the same node.
async fn methods_without_redirect(address: &str) -> Vec<String> {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    let services = COORDINATORS.map(|name| pool.get_service_by_name(name).unwrap());
    let connection = channel(address);
    let calls = services.iter().flat_map(|service| service.methods()).map(async |method| {
        let reaction = reaction_to_method(connection.clone(), &method).await;
        matches!(reaction, Reaction::Retry | Reaction::RetryAfterDeadline).then(|| method.name().to_owned())
    });
    join_all(calls).await.into_iter().flatten().collect()
}

async fn start_with_failing_leader() -> (Cluster, FailingDisk) {
    let mut cluster = Cluster::prepare(3, enabled());
    let disk = FailingDisk::attach(cluster.node(1));
    cluster.start_all();
    cluster.ready().await;
    cluster.transfer_to(1).await;
    wait_until_serving(&cluster, 1).await;
    (cluster, disk)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_sends_milvus_to_the_next_one() {
    let (mut cluster, disk) = start_with_failing_leader().await;
    disk.set_hanging(true);
    let healthy = EtcdClient::new(&cluster.addrs(2).client);
    let writing = async {
        loop {
            let _ = healthy.put("key", "value", 0).await;
        }
    };
    tokio::select! {
        () = wait_for_redirect(&cluster, 1) => {}
        () = writing => {}
    }
    wait_until_serving(&cluster, 2).await;
    let etcdctl = Etcdctl { endpoints: cluster.ids().into_iter().map(|id| cluster.addrs(id).client).collect() };
    for _ in 0..6 {
        etcdctl.lines(&["put", "key", "by etcdctl"]).await;
        assert_eq!(etcdctl.lines(&["get", "key"]).await, ["key", "by etcdctl"]);
    }
    assert_eq!(ctl::run(&[cluster.addrs(2).internal], &["cluster", "ok-to-stop"]).await.code, 6);

    disk.set_hanging(false);
    if !cluster.node(1).is_running() {
        cluster.node(1).start();
    }
    wait_until_serving(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_its_peers_ends_the_calls_of_both_clients_of_milvus() {
    let mut cluster = Cluster::start_with(3, enabled()).await;
    cluster.transfer_to(1).await;
    wait_until_serving(&cluster, 1).await;
    let mut etcd = EtcdClient::new(&cluster.addrs(1).client);
    let create = WatchCreateRequest { key: b"key".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watch =
        timed(etcd.watch.watch(from_go_client(stream::iter([create]).chain(stream::pending())))).await.unwrap();
    assert!(watch.message().await.unwrap().unwrap().created);

    cluster.node(2).pause();
    cluster.node(3).pause();
    let begun = PutRequest { key: b"begun".into(), ..Default::default() };
    assert_eq!(timed(etcd.kv.put(from_go_client(begun))).await.unwrap_err().code(), Code::Unavailable);
    wait_for_redirect(&cluster, 1).await;
    assert_eq!(code_and_message(&watch.message().await.unwrap_err()), NO_CONNECTION);
    let put = PutRequest { key: b"key".into(), ..Default::default() };
    assert_eq!(code_and_message(&timed(etcd.kv.put(from_go_client(put))).await.unwrap_err()), NO_CONNECTION);
    let get = |serializable| from_go_client(RangeRequest { key: b"key".into(), serializable, ..Default::default() });
    assert_eq!(timed(etcd.kv.range(get(false))).await.unwrap_err().code(), Code::Unavailable);
    timed(etcd.kv.range(get(true))).await.unwrap();
    assert_eq!(methods_without_redirect(&cluster.addrs(1).internal).await, [""; 0]);

    cluster.node(2).resume();
    wait_until_serving(&cluster, 1).await;
    assert_eq!(soon("a read", async || etcd.get("key").await.ok()).await, None, "the refused put had no effect");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the watchdog's half minute; scripts/test --long"]
async fn a_node_whose_disk_hangs_for_long_ends_itself() {
    let (mut cluster, disk) = start_with_failing_leader().await;
    disk.set_hanging(true);
    eventually("the node ends", DEADLINE, async || cluster.node(1).has_exited().then_some(())).await;
    assert!(cluster.log_of(1).contains("this node has hung"), "{}", cluster.log_of(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the watchdog's half minute; scripts/test --long"]
async fn nodes_whose_disks_all_hang_wait_for_them() {
    let mut cluster = Cluster::prepare(3, enabled());
    let disks = [1, 2, 3].map(|id| FailingDisk::attach(cluster.node(id)));
    cluster.start_all();
    cluster.ready().await;
    let leader = cluster.leader().await;
    for disk in disks.iter() {
        disk.set_hanging(true);
    }
    let waits = async || cluster.log_of(leader).contains("the others have no majority either").then_some(());
    eventually("the leader decides to wait", DEADLINE, waits).await;
    for disk in disks.iter() {
        disk.set_hanging(false);
    }
    for id in cluster.ids() {
        wait_until_serving(&cluster, id).await;
    }
}
