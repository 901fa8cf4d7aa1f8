//! A node that cannot serve sends Milvus' processes to the others, by the errors on which they really move.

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
use crate::support::etcd::{EtcdClient, enabled, within};
use crate::support::failing_disk::FailingDisk;
use crate::support::{Cluster, Etcdctl, ctl, eventually, soon};

/// Longer than `within` waits, so a node that answers only at the deadline fails the test.
const DEADLINE: Duration = Duration::from_secs(60);
const COORDINATORS: [&str; 3] =
    ["milvus.proto.rootcoord.RootCoord", "milvus.proto.data.DataCoord", "milvus.proto.query.QueryCoord"];
const NO_CONNECTION: (Code, &str) = (Code::Unavailable, "there is no connection available");

fn patient<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(DEADLINE);
    request
}

fn from_go_client<T>(message: T) -> Request<T> {
    let mut request = patient(message);
    request.metadata_mut().insert("client-api-version", "3.5".parse().unwrap());
    request
}

fn told(status: &Status) -> (Code, &str) {
    (status.code(), status.message())
}

async fn reaction_to_timestamp(cluster: &Cluster, node: u64) -> Reaction {
    let request = patient(AllocTimestampRequest { count: 1, ..Default::default() });
    match within(cluster.client(node).rootcoord.alloc_timestamp(request)).await {
        Ok(reply) => reaction_to(CallOutcome::Reply(reply.status.as_ref())),
        Err(status) => reaction_to(CallOutcome::GrpcError(&status)),
    }
}

/// Until then the node must serve: any other answer would keep Milvus there.
pub async fn sends_milvus_away(cluster: &Cluster, node: u64) {
    let reaction = soon("the node stops serving", async || {
        Some(reaction_to_timestamp(cluster, node).await).filter(|reaction| *reaction != Reaction::Succeed)
    });
    assert_eq!(reaction.await, Reaction::Reconnect);
}

async fn serves_milvus(cluster: &Cluster, node: u64) {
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
    within(grpc.unary(patient(()), path.parse().unwrap(), ProstCodec::<(), Reply>::default())).await
}

async fn reaction_to_method(connection: Channel, method: &MethodDescriptor) -> Reaction {
    let answer = match method.output().get_field(1) {
        _ if method.output().name() == "Status" => call_empty(connection, method).await.map(Some),
        Some(first) if first.name() == "status" => {
            call_empty(connection, method).await.map(|reply: ReplyWithStatus| reply.status)
        }
        _ => call_empty(connection, method).await.map(|()| None),
    };
    match answer {
        Ok(status) => reaction_to(CallOutcome::Reply(status.as_ref())),
        Err(status) => reaction_to(CallOutcome::GrpcError(&status)),
    }
}

/// Calls every method of the coordinators, and returns those that Milvus would repeat at the same node.
async fn methods_that_keep_milvus(address: &str) -> Vec<String> {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap();
    let services = COORDINATORS.map(|name| pool.get_service_by_name(name).unwrap());
    let connection = channel(address);
    let calls = services.iter().flat_map(|service| service.methods()).map(async |method| {
        let reaction = reaction_to_method(connection.clone(), &method).await;
        matches!(reaction, Reaction::Repeat | Reaction::RepeatAfterDeadline).then(|| method.name().to_owned())
    });
    join_all(calls).await.into_iter().flatten().collect()
}

async fn with_failing_leader() -> (Cluster, FailingDisk) {
    let mut cluster = Cluster::prepare(3, enabled());
    let disk = FailingDisk::of(cluster.node(1));
    cluster.start_all();
    cluster.ready().await;
    cluster.transfer_to(1).await;
    serves_milvus(&cluster, 1).await;
    (cluster, disk)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_sends_milvus_to_the_next_one() {
    let (mut cluster, disk) = with_failing_leader().await;
    disk.set_hanging(true);
    let sound = EtcdClient::new(&cluster.at(2).client);
    let writing = async {
        loop {
            let _ = sound.put("key", "value", 0).await;
        }
    };
    tokio::select! {
        () = sends_milvus_away(&cluster, 1) => {}
        () = writing => {}
    }
    serves_milvus(&cluster, 2).await;
    let etcdctl = Etcdctl { endpoints: cluster.ids().into_iter().map(|id| cluster.at(id).client).collect() };
    for _ in 0..6 {
        etcdctl.lines(&["put", "key", "by etcdctl"]).await;
        assert_eq!(etcdctl.lines(&["get", "key"]).await, ["key", "by etcdctl"]);
    }
    assert_eq!(ctl::run(&[cluster.at(2).internal], &["cluster", "ok-to-stop"]).await.code, 6);

    disk.set_hanging(false);
    if !cluster.node(1).runs() {
        cluster.node(1).start();
    }
    serves_milvus(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_its_peers_ends_the_calls_of_both_clients_of_milvus() {
    let mut cluster = Cluster::start_with(3, enabled()).await;
    cluster.transfer_to(1).await;
    serves_milvus(&cluster, 1).await;
    let mut etcd = EtcdClient::new(&cluster.at(1).client);
    let create = WatchCreateRequest { key: b"key".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watch =
        within(etcd.watch.watch(from_go_client(stream::iter([create]).chain(stream::pending())))).await.unwrap();
    assert!(watch.message().await.unwrap().unwrap().created);

    cluster.node(2).pause();
    cluster.node(3).pause();
    let begun = PutRequest { key: b"begun".into(), ..Default::default() };
    assert_eq!(within(etcd.kv.put(from_go_client(begun))).await.unwrap_err().code(), Code::Unavailable);
    sends_milvus_away(&cluster, 1).await;
    assert_eq!(told(&watch.message().await.unwrap_err()), NO_CONNECTION);
    let put = PutRequest { key: b"key".into(), ..Default::default() };
    assert_eq!(told(&within(etcd.kv.put(from_go_client(put))).await.unwrap_err()), NO_CONNECTION);
    let get = |serializable| from_go_client(RangeRequest { key: b"key".into(), serializable, ..Default::default() });
    assert_eq!(within(etcd.kv.range(get(false))).await.unwrap_err().code(), Code::Unavailable);
    within(etcd.kv.range(get(true))).await.unwrap();
    assert_eq!(methods_that_keep_milvus(&cluster.at(1).internal).await, [""; 0]);

    cluster.node(2).resume();
    serves_milvus(&cluster, 1).await;
    assert_eq!(soon("a read", async || etcd.get("key").await.ok()).await, None, "the refused put had no effect");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for the watchdog's half minute; scripts/test --long"]
async fn a_node_whose_disk_hangs_for_long_ends_itself() {
    let (mut cluster, disk) = with_failing_leader().await;
    disk.set_hanging(true);
    eventually("the node ends", DEADLINE, async || cluster.node(1).has_ended().then_some(())).await;
    assert!(cluster.log_of(1).contains("this node has hung"), "{}", cluster.log_of(1));
}
