//! The server test harness: three complete servers on loopback, backed by in-memory Raft nodes.

mod access;
mod client_calls;
mod conditional;
mod coordinators;
mod data_plane;
mod endless_streams;
mod etcd;
mod etcd_json;
mod fuzz;
mod grpc;
mod import_rights;
mod index_calls;
mod listeners;
mod listings;
mod locks;
mod management;
mod migration;
mod names;
mod problems;
mod proxies;
mod quota;
mod replication;
mod rootcoord;
mod sessions;
mod settings;
mod streaming;
mod timestamps;

use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use prost::Message;
use roost_admin::testing::MemoryNode;
use roost_cluster::method_table::MethodTable;
use roost_cluster::peers::secret_proof;
use roost_cluster::raft_node::ClusterMember;
use roost_cluster::testing::SoloRaftNode;
use roost_config::{Config, LiveConfig, QuotaConfig, Secret, SecurityConfig};
use roost_milvus::nodes::PublishMode;
use roost_milvus::services::NodeServices;
use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::common::{self, KeyValuePair};
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::milvus::*;
use roost_state_machine::pb::rootcoord::root_coord_client::RootCoordClient;
use roost_state_machine::pb::rootcoord::{AllocIdRequest, AllocTimestampRequest as CountedRequest};
use roost_state_machine::pb::schema::{self, CollectionSchema, DataType, FieldSchema};
use roost_state_machine::pb::tso;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Code, Request};

use super::*;
use crate::etcd::access::EtcdGuard;
use crate::gateway::dataplane::ProxyAddresses;
use crate::server::ingress::{MethodRegistry, MethodTableError};
use crate::settings::BaseConfig;

const SECRET: &str = "one for all";

struct TestNode {
    raft: Arc<SoloRaftNode>,
    config: LiveConfig,
    health: Arc<roost_milvus::inspect::readiness::NodeHealth>,
    policy: Arc<roost_milvus::access::PolicyCache>,
    client: String,
    internal: String,
    peer: String,
    http: String,
    admin: Arc<MemoryNode>,
    trigger: shutdown::ShutdownTrigger,
    serving: JoinHandle<Result<(), ServerError>>,
}

impl TestNode {
    async fn milvus(&self) -> MilvusServiceClient<Channel> {
        MilvusServiceClient::new(dial(&self.client).await)
    }

    async fn rootcoord(&self) -> RootCoordClient<Channel> {
        RootCoordClient::new(dial(&self.internal).await)
    }
}

async fn dial(address: &str) -> Channel {
    Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

/// Starts three nodes, the first of which leads term 1.
async fn cluster() -> Vec<TestNode> {
    cluster_with(Some(EtcdGuard::open())).await
}

/// Starts three nodes whose etcd API has this guard.
async fn cluster_with(guard: Option<EtcdGuard>) -> Vec<TestNode> {
    cluster_with_security(guard, SecurityConfig { bcrypt_cost: 4, ..SecurityConfig::default() }).await
}

/// Starts three nodes that check clients with these settings.
async fn cluster_with_security(guard: Option<EtcdGuard>, security: SecurityConfig) -> Vec<TestNode> {
    cluster_with_quota(guard, security, QuotaConfig::default()).await
}

/// Starts three nodes that limit clients to this quota.
async fn cluster_with_quota(guard: Option<EtcdGuard>, security: SecurityConfig, quota: QuotaConfig) -> Vec<TestNode> {
    cluster_with_balancer(guard, security, quota, roost_config::StreamingConfig::default()).await
}

/// Starts three nodes that assign channels to streaming nodes with these settings.
async fn cluster_with_balancer(
    guard: Option<EtcdGuard>,
    security: SecurityConfig,
    quota: QuotaConfig,
    streaming: roost_config::StreamingConfig,
) -> Vec<TestNode> {
    // No proxy listens at this port, because the proxies of these tests serve no clients.
    start_cluster(guard, security, quota, streaming, ProxyAddresses { fixed: Vec::new(), port: 1 }).await
}

/// Starts three nodes with proxies at these addresses.
async fn start_cluster(
    guard: Option<EtcdGuard>,
    security: SecurityConfig,
    quota: QuotaConfig,
    streaming: roost_config::StreamingConfig,
    proxies: ProxyAddresses,
) -> Vec<TestNode> {
    // A random secret is not required on loopback, so the tests call the internal listener without one.
    let mut config = Config { security, quota, streaming, random_secret: true, ..Config::default() };
    config.cluster.secret = Some(Secret::new(SECRET));
    let tables = Arc::default();
    let admin = MemoryNode::new_leader();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let raft = SoloRaftNode::with_tables(id, Arc::clone(&tables));
        // Set the leader up front, or the first health probe would find none.
        raft.follow(0, Some(1));
        let any = "127.0.0.1:0".parse().unwrap();
        let listen = ListenConfig { client: any, internal: any, peer: any, http: any };
        let listeners = Listeners::bind(&listen, &MemoryBudget::from_config(&config)).await.unwrap();
        let name = |listener: &PortListener| listener.address().unwrap().to_string();
        let client = name(&listeners.client);
        let internal = name(&listeners.internal);
        let peer = name(&listeners.peer);
        let http = name(&listeners.http);
        let etcd = EtcdSettings {
            guard: guard.clone(),
            auto_compaction_revisions: 0,
            publish: PublishMode::Never,
            proxies: proxies.clone(),
        };
        let services = NodeServices::new(raft.clone(), &config, id);
        let live = services.config.clone();
        let health = services.health.clone();
        let policy = services.policy.clone();
        let node = ServerNode::new(services, &config, etcd, admin.clone(), &base(&config)).unwrap();
        let (trigger, shutdown) = shutdown::channel();
        let raft_services = RaftServices { routes: Routes::default(), appends: Arc::new(|_| Box::pin(async {})) };
        let serving =
            tokio::spawn(async move { run(node, listeners, raft_services, &Handle::current(), &shutdown).await });
        let admin = admin.clone();
        nodes.push(TestNode {
            raft,
            config: live,
            health,
            policy,
            client,
            internal,
            peer,
            http,
            admin,
            trigger,
            serving,
        });
    }
    let members: Vec<ClusterMember> = nodes
        .iter()
        .map(|node| ClusterMember {
            id: node.raft.id,
            voter: true,
            peer: node.peer.clone(),
            client: node.client.clone(),
            internal: node.internal.clone(),
        })
        .collect();
    for node in &nodes {
        *node.raft.members.lock() = members.clone();
    }
    elect(&nodes, 1, 1);
    // No node is ready before the leader has created the user root.
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Some(reason) = nodes.iter().find_map(|node| node.health.not_ready_reasons().pop()) {
        assert!(Instant::now() < deadline, "{reason}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    nodes
}

fn base(config: &Config) -> BaseConfig {
    BaseConfig { sources: roost_config::ConfigSources::from_config(config.clone()), extensions: Extensions::default() }
}

/// Returns a node's method tables.
pub(super) fn tables() -> Vec<MethodTable> {
    // Some callers have no runtime, and the others must not drop one.
    static RUNTIME: LazyLock<tokio::runtime::Runtime> =
        LazyLock::new(|| tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap());
    let _entered = RUNTIME.enter();
    let config = Config::default();
    let services = NodeServices::new(SoloRaftNode::new(), &config, 1);
    let built = ServerNode::new(services, &config, EtcdSettings::default(), MemoryNode::new_leader(), &base(&config));
    super::node::method_tables(&built.unwrap().components)
}

impl MethodRegistry {
    pub(super) fn for_tests() -> Result<Self, MethodTableError> {
        MethodRegistry::new(&tables())
    }
}

/// Changes the settings of running nodes.
fn reconfigure(nodes: &[TestNode], change: impl Fn(&mut Config)) {
    for node in nodes {
        let mut config = Config::clone(&node.config.get());
        change(&mut config);
        node.config.replace(config);
    }
}

fn elect(nodes: &[TestNode], term: u64, leader: u64) {
    for node in nodes {
        if node.raft.id == leader { node.raft.lead(term) } else { node.raft.follow(term, Some(leader)) }
    }
}

fn new_collection(name: &str) -> CreateCollectionRequest {
    let dim = common::KeyValuePair { key: "dim".into(), value: "8".into() };
    let id = FieldSchema {
        name: "id".into(),
        is_primary_key: true,
        data_type: DataType::Int64.into(),
        ..FieldSchema::default()
    };
    let vector = FieldSchema {
        name: "vector".into(),
        data_type: DataType::FloatVector.into(),
        type_params: vec![dim],
        ..FieldSchema::default()
    };
    let schema =
        CollectionSchema { name: name.into(), fields: vec![id, vector], ..schema::CollectionSchema::default() };
    CreateCollectionRequest {
        collection_name: name.into(),
        schema: schema.encode_to_vec(),
        ..CreateCollectionRequest::default()
    }
}

fn describe(name: &str) -> DescribeCollectionRequest {
    DescribeCollectionRequest { collection_name: name.into(), ..DescribeCollectionRequest::default() }
}

async fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_takes_any_call() {
    let nodes = cluster().await;
    for node in &nodes {
        let name = format!("by_{}", node.raft.id);
        let mut client = node.milvus().await;
        let connected = client.connect(ConnectRequest::default()).await.unwrap().into_inner();
        assert_eq!(connected.status.unwrap().code, 0);
        assert!(connected.identifier > 0);
        assert!(connected.server_info.unwrap().build_tags.starts_with("2.6"));
        let created = client.create_collection(new_collection(&name)).await.unwrap();
        assert_eq!(created.metadata().get("roost-leader").unwrap(), &nodes[0].client);
        assert!(created.metadata().get("roost-retry").is_none());
        assert_eq!(created.into_inner(), common::Status::default());
        for other in &nodes {
            let mut client = other.milvus().await;
            let found = client.describe_collection(describe(&name)).await.unwrap().into_inner();
            assert_eq!((found.status.unwrap().code, found.collection_name.as_str()), (0, name.as_str()));
            let fields: Vec<String> = found.schema.unwrap().fields.into_iter().map(|field| field.name).collect();
            assert_eq!(fields, ["id", "vector"], "clients do not see system fields");
        }
    }
    let mut client = nodes[2].milvus().await;
    let shown = client.show_collections(ShowCollectionsRequest::default()).await.unwrap().into_inner();
    assert_eq!(shown.collection_names, ["by_1", "by_2", "by_3"]);
    assert_eq!((shown.collection_ids.len(), shown.shards_num), (3, vec![1, 1, 1]));
    let internal = nodes[1].rootcoord().await.describe_collection(describe("by_1")).await.unwrap().into_inner();
    assert_eq!(internal.schema.unwrap().fields.len(), 4, "nodes see RowID and Timestamp");
    let gone = DropCollectionRequest { collection_name: "by_1".into(), ..DropCollectionRequest::default() };
    assert_eq!(client.drop_collection(gone).await.unwrap().into_inner().code, 0);
    let missing = client.describe_collection(describe("by_1")).await.unwrap().into_inner().status.unwrap();
    assert_eq!((missing.code, missing.error_code()), (0, common::ErrorCode::CollectionNotExists));
    assert_eq!(missing.reason, "can't find collection[database=default][collection=by_1]");
}

#[tokio::test(flavor = "multi_thread")]
async fn properties_are_set_and_deleted_through_any_node() {
    let nodes = cluster().await;
    assert_eq!(nodes[0].milvus().await.create_collection(new_collection("c")).await.unwrap().into_inner().code, 0);
    let mut client = nodes[1].milvus().await;
    let alter = |set: &[(&str, &str)], delete: &[&str]| AlterCollectionRequest {
        collection_name: "c".into(),
        properties: set
            .iter()
            .map(|(key, value)| KeyValuePair { key: (*key).into(), value: (*value).into() })
            .collect(),
        delete_keys: delete.iter().map(|key| (*key).into()).collect(),
        ..AlterCollectionRequest::default()
    };
    // One of the properties is the time zone, which every collection has.
    for (set, delete, code, properties) in [
        (&[("collection.ttl.seconds", "60"), ("owner", "me")][..], &[][..], 0, 3),
        (&[], &["owner"], 0, 2),
        (&[("collection.ttl.seconds", "soon")], &[], 1100, 2),
        (&[("owner", "me")], &["owner"], 1100, 2),
        (&[], &[], 1100, 2),
        (&[("partitionkey.isolation", "true")], &[], 105, 2),
    ] {
        let status = client.alter_collection(alter(set, delete)).await.unwrap().into_inner();
        assert_eq!(status.code, code, "{set:?} {delete:?}: {}", status.reason);
        let found = nodes[2].milvus().await.describe_collection(describe("c")).await.unwrap().into_inner();
        assert_eq!(found.properties.len(), properties, "{set:?} {delete:?}");
    }
    let missing = AlterCollectionRequest { collection_name: "none".into(), ..alter(&[("owner", "me")], &[]) };
    assert_eq!(client.alter_collection(missing).await.unwrap().into_inner().code, 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_outlives_its_leader_and_takes_effect_once() {
    let nodes = cluster().await;
    let mut client = nodes[2].milvus().await;
    client.create_collection(new_collection("warm")).await.unwrap();
    // The leader executes the call, and its answer is lost. Then another node leads.
    nodes[0].raft.lose_replies.store(true, Ordering::Relaxed);
    let call = tokio::spawn({
        let mut client = client.clone();
        async move { client.create_collection(new_collection("once")).await }
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    for node in &nodes {
        node.raft.follow(2, None);
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!call.is_finished(), "it waits for a leader");
    elect(&nodes, 3, 2);
    assert_eq!(call.await.unwrap().unwrap().into_inner().code, 0);
    let shown = client.show_collections(ShowCollectionsRequest::default()).await.unwrap().into_inner();
    assert_eq!(shown.collection_names, ["once", "warm"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_leader_a_call_ends_in_time_with_a_milvus_error() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    for node in &nodes {
        node.raft.follow(2, None);
    }
    // The shortest timeout that still gets the full reply margin.
    let timeout = Duration::from_secs(1);
    for _ in 0..2 {
        let mut request = Request::new(new_collection("never"));
        request.set_timeout(timeout);
        let started = Instant::now();
        let status = client.create_collection(request).await.unwrap().into_inner();
        assert!(status.code == 2 && status.retriable, "{status:?}");
        assert!(started.elapsed() < timeout);
    }
    let mut read = Request::new(describe("never"));
    read.set_timeout(timeout);
    let status = client.describe_collection(read).await.unwrap().into_inner().status.unwrap();
    assert_eq!(status.code, 2);
    let health = client.check_health(CheckHealthRequest {}).await.unwrap().into_inner();
    assert!(!health.is_healthy && health.reasons[0].contains("no leader"));
}

/// Clients request the segments before and after they write.
#[tokio::test(flavor = "multi_thread")]
async fn a_collection_without_rows_has_no_segments_and_nothing_to_flush() {
    let nodes = cluster().await;
    let mut client = nodes[1].milvus().await;
    assert_eq!(client.create_collection(new_collection("c")).await.unwrap().into_inner().code, 0);
    let named = |name: &str| GetPersistentSegmentInfoRequest { collection_name: name.into(), ..Default::default() };
    let loaded = |name: &str| GetQuerySegmentInfoRequest { collection_name: name.into(), ..Default::default() };
    for (name, code) in [("c", 0), ("none", 100), ("", 100)] {
        let stored = client.get_persistent_segment_info(named(name)).await.unwrap().into_inner();
        let held = client.get_query_segment_info(loaded(name)).await.unwrap().into_inner();
        assert_eq!((stored.status.unwrap().code, held.status.unwrap().code), (code, code), "{name}");
    }
    let created = client.describe_collection(describe("c")).await.unwrap().into_inner().created_timestamp;
    let flushed = client.flush_all(FlushAllRequest::default()).await.unwrap().into_inner();
    assert!(flushed.status.unwrap().code == 0 && flushed.flush_all_ts > created);
    let request = GetFlushAllStateRequest { flush_all_ts: flushed.flush_all_ts, ..Default::default() };
    assert!(client.get_flush_all_state(request).await.unwrap().into_inner().flushed);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_are_the_ones_that_clients_understand() {
    let nodes = cluster().await;
    let mut client = nodes[0].milvus().await;
    assert_eq!(client.create_collection(new_collection("rows")).await.unwrap().into_inner().code, 0);
    for (name, written, read) in [("rows", 2, 101), ("none", 100, 100), ("", 1100, 1100)] {
        let insert = InsertRequest { collection_name: name.into(), ..Default::default() };
        assert_eq!(client.insert(insert).await.unwrap().into_inner().status.unwrap().code, written, "{name}");
        let search = SearchRequest { collection_name: name.into(), ..Default::default() };
        assert_eq!(client.search(search).await.unwrap().into_inner().status.unwrap().code, read, "{name}");
    }
    let group = client.create_resource_group(CreateResourceGroupRequest::default()).await.unwrap().into_inner();
    let text = "resource group name couldn't be empty: missing parameter";
    assert_eq!((group.code, group.reason.as_str()), (1101, text));
    let compaction = client.manual_compaction(ManualCompactionRequest::default()).await.unwrap().into_inner();
    assert_eq!(compaction.status.unwrap().code, 0, "without a collection nothing is compacted");
    let mut grpc = tonic::client::Grpc::new(dial(&nodes[0].client).await);
    grpc.ready().await.unwrap();
    let path = ::http::uri::PathAndQuery::from_static("/milvus.proto.milvus.MilvusService/Unheard");
    let codec = tonic_prost::ProstCodec::<CheckHealthRequest, CheckHealthResponse>::default();
    let refused = grpc.unary(Request::new(CheckHealthRequest {}), path, codec).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unimplemented);
    let mut elsewhere = Request::new(describe("x"));
    elsewhere.metadata_mut().insert("dbname", MetadataValue::from_static("nowhere"));
    let status = client.describe_collection(elsewhere).await.unwrap().into_inner().status.unwrap();
    assert_eq!((status.code, status.reason.as_str()), (800, "database not found[database=nowhere]"));
    let mut huge = new_collection("huge");
    huge.schema = vec![0; limits::MESSAGE_BYTES_MAX];
    let refused = client.create_collection(huge).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
}
