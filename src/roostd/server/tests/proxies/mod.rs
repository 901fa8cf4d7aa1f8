//! Tests of cache invalidation and rate limits, using fake Milvus proxies that record the calls they receive.

mod eviction;
mod loads;
mod upgrade;

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::testing::wait_until;
use roost_milvus::proxies::ProxyStatus;
use roost_milvus::proxies::report::QuotaReport;
use roost_state_machine::pb::etcd::api::lease_client::LeaseClient;
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use roost_state_machine::pb::internal::{GetQuotaMetricsRequest, RateType};
use roost_state_machine::pb::milvus::ReleaseCollectionRequest;
use roost_state_machine::pb::proxy::proxy_server::{Proxy, ProxyServer};
use roost_state_machine::pb::proxy::*;
use roost_state_machine::state::access::ROOT;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Response, Status};

use super::etcd::kv;
use super::*;

#[derive(Default)]
struct ProxyRecorder {
    lines: Mutex<Vec<String>>,
    rates: Mutex<Option<LimiterNode>>,
    /// The proxy answers that it is not ready.
    unready: AtomicBool,
    /// The proxy does not answer.
    hangs: AtomicBool,
    /// Collection invalidations block on a lock, as they do in Milvus 3.0 during DescribeCollection.
    is_locked: AtomicBool,
    /// The proxy has so many grants that reloading them exceeds the normal call timeout.
    has_many_grants: AtomicBool,
    introductions: Mutex<Vec<(String, String)>>,
}

impl ProxyRecorder {
    async fn record<T>(&self, request: &Request<T>, line: String) -> Result<Response<common::Status>, Status> {
        if self.hangs.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        if self.unready.load(Ordering::Relaxed) {
            let reason = "service not ready".to_owned();
            return Ok(Response::new(common::Status { code: 1, reason, ..Default::default() }));
        }
        let shown = |key: &str| request.metadata().get(key).unwrap().to_str().unwrap().to_owned();
        self.introductions.lock().push((shown("cluster"), shown("serverid")));
        self.lines.lock().push(line);
        Ok(Response::new(common::Status::default()))
    }

    /// Waits until the proxy has received this call.
    async fn wait_for(&self, line: &str) {
        wait_until(line, || self.lines.lock().iter().any(|recorder| recorder == line)).await;
    }

    fn count(&self, line: &str) -> usize {
        self.lines.lock().iter().filter(|recorder| *recorder == line).count()
    }

    fn clear(&self) {
        self.lines.lock().clear();
    }
}

struct FakeProxy(Arc<ProxyRecorder>);

#[tonic::async_trait]
impl Proxy for FakeProxy {
    async fn get_proxy_metrics(&self, _: Request<GetMetricsRequest>) -> Result<Response<GetMetricsResponse>, Status> {
        Ok(Response::new(GetMetricsResponse { response: "{}".to_owned(), ..GetMetricsResponse::default() }))
    }

    async fn invalidate_collection_meta_cache(
        &self,
        request: Request<InvalidateCollMetaCacheRequest>,
    ) -> Result<Response<common::Status>, Status> {
        let message = request.get_ref();
        let base = message.base.as_ref().unwrap();
        assert!(base.timestamp > 0);
        if self.0.is_locked.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        let reason = base.msg_type().as_str_name();
        let id = if message.collection_id == 0 { "-" } else { "id" };
        let line = format!("{reason} {}.{} {id} {}", message.db_name, message.collection_name, message.partition_name);
        self.0.record(&request, line.trim_end().to_owned()).await
    }

    async fn invalidate_shard_leader_cache(
        &self,
        request: Request<InvalidateShardLeaderCacheRequest>,
    ) -> Result<Response<common::Status>, Status> {
        self.0.record(&request, format!("leaders {:?}", request.get_ref().collection_i_ds)).await
    }

    async fn invalidate_credential_cache(
        &self,
        request: Request<InvalidateCredCacheRequest>,
    ) -> Result<Response<common::Status>, Status> {
        self.0.record(&request, format!("user {}", request.get_ref().username)).await
    }

    async fn refresh_policy_info_cache(
        &self,
        request: Request<RefreshPolicyInfoCacheRequest>,
    ) -> Result<Response<common::Status>, Status> {
        if self.0.has_many_grants.load(Ordering::Relaxed) {
            tokio::time::sleep(roost_state_machine::limits::PROXY_CALL_TIMEOUT + Duration::from_millis(300)).await;
        }
        let RefreshPolicyInfoCacheRequest { op_type, op_key, .. } = request.get_ref();
        self.0.record(&request, format!("policy {op_type} {op_key}").trim_end().to_owned()).await
    }

    async fn set_rates(&self, request: Request<SetRatesRequest>) -> Result<Response<common::Status>, Status> {
        let tree = request.get_ref().root_limiter.clone();
        // A tree without databases only lifts earlier limits.
        let answer = match tree.as_ref().filter(|root| !root.children.is_empty()) {
            Some(_) => self.0.record(&request, "rates".to_owned()).await,
            None => Ok(Response::new(common::Status::default())),
        };
        *self.0.rates.lock() = tree;
        answer
    }
}

/// Starts a proxy and returns it with its address.
async fn start_proxy() -> (Arc<ProxyRecorder>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let recorder = Arc::new(ProxyRecorder::default());
    let service = ProxyServer::new(FakeProxy(recorder.clone()));
    tokio::spawn(Server::builder().add_service(service).serve_with_incoming(TcpListenerStream::new(listener)));
    (recorder, address)
}

fn session(role: &str, id: i64, address: &str) -> String {
    format!(
        r#"{{"ServerID":{id},"ServerName":"{role}","Address":"{address}","Exclusive":false,"TriggerKill":true,
            "Version":"2.6.18","IndexEngineVersion":{{}},"LeaseID":{id},"HostName":"h"}}"#
    )
}

/// Registers a proxy as Milvus does: by a key with a lease, whose id is the proxy's.
pub(super) async fn register(node: &TestNode, id: i64, address: &str) {
    register_with_ttl(node, id, address, 600).await;
}

async fn register_with_ttl(node: &TestNode, id: i64, address: &str, ttl: i64) {
    // The creation of root invalidates whole caches, which would replace the single invalidations that tests expect.
    let has_root = || node.raft.view().unwrap().access().user(ROOT).unwrap().is_some();
    wait_until("root exists", has_root).await;
    LeaseClient::new(dial(&node.client).await).lease_grant(LeaseGrantRequest { id, ttl }).await.unwrap();
    put(node, &format!("proxy-{id}"), &session("proxy", id, address), id).await;
}

async fn put(node: &TestNode, name: &str, value: &str, lease: i64) {
    let key = format!("by-dev/meta/session/{name}");
    let request = PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() };
    kv(node).await.put(request).await.unwrap();
}

pub(super) async fn leave(node: &TestNode, id: i64) {
    LeaseClient::new(dial(&node.client).await).lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
}

async fn proxies(node: &TestNode) -> Vec<ProxyStatus> {
    let answer =
        node.rootcoord().await.get_quota_metrics(GetQuotaMetricsRequest::default()).await.unwrap().into_inner();
    serde_json::from_str::<QuotaReport>(&answer.metrics_info).unwrap().proxies
}

/// Waits until exactly these proxies are registered.
async fn wait_for_proxies(node: &TestNode, ids: &[i64]) {
    let waiting = async {
        while proxies(node).await.iter().map(|line| line.id).collect::<Vec<_>>() != ids {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting).await.unwrap();
}

async fn assert_ok(status: impl Future<Output = Result<Response<common::Status>, Status>>) {
    assert_eq!(status.await.unwrap().into_inner(), common::Status::default());
}

/// Starts nodes that send proxies no rates between the invalidations.
async fn without_quotas() -> Vec<TestNode> {
    let off = QuotaConfig { enabled: false, ..QuotaConfig::default() };
    cluster_with_quota(Some(EtcdGuard::open()), SecurityConfig { bcrypt_cost: 4, ..SecurityConfig::default() }, off)
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn invalidations_reach_a_proxy_while_others_are_dead_or_not_ready() {
    let nodes = without_quotas().await;
    let mut client = nodes[2].milvus().await;
    assert_ok(client.create_collection(new_collection("c"))).await;
    assert_ok(client.create_database(CreateDatabaseRequest { db_name: "other".into(), ..Default::default() })).await;
    let (unready, at) = start_proxy().await;
    unready.unready.store(true, Ordering::Relaxed);
    register(&nodes[1], 11, &at).await;
    let (recorder, address) = start_proxy().await;
    register(&nodes[1], 14, &address).await;
    // A proxy that registers must invalidate everything.
    recorder.wait_for("DropDatabase default. -").await;
    recorder.wait_for("policy 7").await;
    recorder.wait_for("user root").await;
    recorder.clear();
    let alias =
        |name: &str| CreateAliasRequest { alias: name.into(), collection_name: "c".into(), ..Default::default() };
    assert_ok(client.create_alias(alias("a"))).await;
    recorder.wait_for("AlterAlias default.a id").await;
    assert_ok(client.drop_alias(DropAliasRequest { alias: "a".into(), ..Default::default() })).await;
    recorder.wait_for("DropAlias default.a id").await;
    let partition = |name: &str| CreatePartitionRequest {
        collection_name: "c".into(),
        partition_name: name.into(),
        ..Default::default()
    };
    assert_ok(client.create_partition(partition("p"))).await;
    assert_eq!(recorder.count("CreatePartition default.c id p"), 1, "before its maker is answered");
    let rename = RenameCollectionRequest { old_name: "c".into(), new_name: "d".into(), ..Default::default() };
    assert_ok(client.rename_collection(rename)).await;
    recorder.wait_for("RenameCollection default.c id").await;
    let drop = DropCollectionRequest { collection_name: "d".into(), ..Default::default() };
    assert_ok(client.drop_collection(drop)).await;
    recorder.wait_for("DropCollection default.d id").await;
    let user =
        CreateCredentialRequest { username: "alice".into(), password: "cGFzc3dvcmQ=".into(), ..Default::default() };
    assert_ok(client.create_credential(user)).await;
    recorder.wait_for("user alice").await;
    // A change that removes no right does not wait for a dead proxy.
    register(&nodes[1], 12, "127.0.0.1:1").await;
    register(&nodes[1], 13, "no address").await;
    wait_for_proxies(&nodes[0], &[11, 12, 13, 14]).await;
    assert_ok(client.create_collection(new_collection("e"))).await;
    let shown: Vec<_> = recorder.introductions.lock().clone();
    assert!(shown.iter().all(|(cluster, id)| cluster == "by-dev" && id == "14"), "{shown:?}");
    assert!(!recorder.lines.lock().iter().any(|line| line.starts_with("CreateCollection") || line == "rates"));
    // The other proxies still have pending invalidations, and the reason is shown.
    let lines = proxies(&nodes[0]).await;
    assert!(lines[2].error.is_some() && lines[2].stale > 0, "{lines:?}");
    assert_eq!((lines[3].stale, lines[3].error.as_deref(), lines[3].version.as_str()), (0, None, "2.6.18"));
    assert_eq!(unready.lines.lock().len(), 0);
    // The proxy receives all of them as soon as it answers, and the next change waits for it again.
    unready.unready.store(false, Ordering::Relaxed);
    assert_ok(client.drop_database(DropDatabaseRequest { db_name: "other".into(), ..Default::default() })).await;
    assert!(unready.count("DropDatabase default. -") > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_is_invalidated_again_after_the_checks_that_were_running() {
    let nodes = without_quotas().await;
    let (recorder, address) = start_proxy().await;
    register(&nodes[1], 11, &address).await;
    recorder.wait_for("user root").await;
    let user =
        CreateCredentialRequest { username: "ann".into(), password: "cGFzc3dvcmQ=".into(), ..Default::default() };
    assert_ok(nodes[0].milvus().await.create_credential(user)).await;
    wait_until("it is repeated", || recorder.count("user ann") > 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_may_take_long_to_read_all_grants() {
    let nodes = without_quotas().await;
    let (recorder, address) = start_proxy().await;
    recorder.has_many_grants.store(true, Ordering::Relaxed);
    register(&nodes[0], 11, &address).await;
    recorder.wait_for("policy 7").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_waits_for_a_proxy_that_hangs_until_its_session_ends() {
    let nodes = without_quotas().await;
    let mut client = nodes[2].milvus().await;
    assert_ok(client.create_collection(new_collection("c"))).await;
    let (hanging, address) = start_proxy().await;
    register(&nodes[1], 11, &address).await;
    hanging.wait_for("policy 7").await;
    hanging.hangs.store(true, Ordering::Relaxed);
    let alias = CreateAliasRequest { alias: "a".into(), collection_name: "c".into(), ..Default::default() };
    let mut request = Request::new(alias.clone());
    request.set_timeout(Duration::from_secs(2));
    let status = client.create_alias(request).await.unwrap().into_inner();
    assert_eq!(status.reason, "proxy 11 has not confirmed it: the change is committed, but cannot be used yet");
    tokio::join!(assert_ok(client.create_alias(alias)), leave(&nodes[0], 11));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_answers_other_calls_is_not_given_up() {
    let nodes = without_quotas().await;
    let mut client = nodes[0].milvus().await;
    assert_ok(client.create_collection(new_collection("c"))).await;
    let (locked, address) = start_proxy().await;
    register(&nodes[0], 11, &address).await;
    locked.wait_for("policy 7").await;
    locked.is_locked.store(true, Ordering::Relaxed);
    let mut request =
        Request::new(CreateAliasRequest { alias: "a".into(), collection_name: "c".into(), ..Default::default() });
    request.set_timeout(roost_state_machine::limits::PROXY_ACK_TIMEOUT + Duration::from_secs(4));
    assert_eq!(client.create_alias(request).await.unwrap().into_inner().code, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn creations_alterations_and_releases_reach_a_proxy_before_their_answers() {
    let nodes = without_quotas().await;
    let (recorder, address) = start_proxy().await;
    register(&nodes[0], 16, &address).await;
    recorder.wait_for("policy 7").await;
    let mut client = nodes[0].milvus().await;
    assert_ok(client.create_database(CreateDatabaseRequest { db_name: "shelf".into(), ..Default::default() })).await;
    assert_eq!(recorder.count("DropDatabase shelf. -"), 1);
    assert_ok(client.create_collection(new_collection("c"))).await;
    assert_eq!(recorder.count("RenameCollection default.c id"), 1);
    let properties = vec![KeyValuePair { key: "collection.ttl.seconds".into(), value: "60".into() }];
    let alter = AlterCollectionRequest { collection_name: "c".into(), properties, ..Default::default() };
    assert_ok(client.alter_collection(alter)).await;
    assert_eq!(recorder.count("AlterCollection default.c id"), 1);
    assert_eq!(recorder.count("RenameCollection default.c id"), 2, "only this one discards a late description");

    let id = client.describe_collection(describe("c")).await.unwrap().into_inner().collection_id;
    let leaders = format!("leaders [{id}]");
    assert_ok(client.create_index(super::client_calls::create_index("c", "vector", "", &[]))).await;
    assert_ok(client.load_collection(super::client_calls::load("c"))).await;
    recorder.wait_for(&leaders).await;
    recorder.clear();
    let release = ReleaseCollectionRequest { collection_name: "c".into(), ..Default::default() };
    assert_ok(client.release_collection(release)).await;
    assert_eq!((recorder.count("ReleaseCollection . id"), recorder.count(&leaders)), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_invalidates_caches_through_any_node() {
    let nodes = without_quotas().await;
    let (recorder, address) = start_proxy().await;
    register(&nodes[0], 17, &address).await;
    recorder.wait_for("policy 7").await;
    for (node, id) in nodes.iter().zip(1_i64..) {
        recorder.clear();
        let request = |name: &str| InvalidateCollMetaCacheRequest {
            base: Some(common::MsgBase { msg_type: common::MsgType::LoadCollection.into(), ..Default::default() }),
            db_name: "sales".into(),
            collection_name: name.into(),
            collection_id: id,
            partition_name: "p".into(),
        };
        let mut client = node.rootcoord().await;
        assert_ok(client.invalidate_collection_meta_cache(request("books"))).await;
        recorder.wait_for("LoadCollection sales.books id p").await;
        let refused = client.invalidate_collection_meta_cache(request(&"x".repeat(256))).await.unwrap().into_inner();
        assert_eq!(refused.code, 1102, "{}", refused.reason);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_invalidations_are_repeated_until_the_proxy_leaves() {
    let nodes = without_quotas().await;
    let (recorder, address) = start_proxy().await;
    recorder.unready.store(true, Ordering::Relaxed);
    register(&nodes[0], 21, &address).await;
    wait_for_proxies(&nodes[0], &[21]).await;
    let failing = async || proxies(&nodes[0]).await.iter().any(|line| line.error.is_some());
    while !failing().await {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    recorder.unready.store(false, Ordering::Relaxed);
    recorder.wait_for("DropDatabase default. -").await;
    recorder.wait_for("policy 7").await;
    leave(&nodes[2], 21).await;
    wait_for_proxies(&nodes[0], &[]).await;
    recorder.clear();
    // Another proxy receives the next change, and this one does not.
    let (next, address) = start_proxy().await;
    register(&nodes[0], 22, &address).await;
    next.wait_for("policy 7").await;
    let shelf = |db_name: &str| CreateDatabaseRequest { db_name: db_name.into(), ..Default::default() };
    let mut client = nodes[0].milvus().await;
    assert_ok(client.create_database(shelf("shelf"))).await;
    assert_ok(client.drop_database(DropDatabaseRequest { db_name: "shelf".into(), ..Default::default() })).await;
    next.wait_for("DropDatabase shelf. -").await;
    assert_eq!(recorder.lines.lock().len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_invalidates_everything_including_dropped_names() {
    let nodes = without_quotas().await;
    let mut client = nodes[0].milvus().await;
    for name in ["gone", "kept"] {
        assert_ok(client.create_database(CreateDatabaseRequest { db_name: name.into(), ..Default::default() })).await;
    }
    let (recorder, address) = start_proxy().await;
    register(&nodes[0], 31, &address).await;
    recorder.wait_for("DropDatabase gone. -").await;
    recorder.wait_for("policy 7").await;
    // The proxy accepts none of this from the current leader.
    recorder.unready.store(true, Ordering::Relaxed);
    let user =
        CreateCredentialRequest { username: "eve".into(), password: "cGFzc3dvcmQ=".into(), ..Default::default() };
    assert_ok(client.create_credential(user)).await;
    assert_ok(client.delete_credential(DeleteCredentialRequest { username: "eve".into(), ..Default::default() })).await;
    assert_ok(client.drop_database(DropDatabaseRequest { db_name: "gone".into(), ..Default::default() })).await;
    recorder.clear();
    elect(&nodes, 2, 3);
    recorder.unready.store(false, Ordering::Relaxed);
    for line in ["DropDatabase gone. -", "DropDatabase kept. -", "DropDatabase default. -", "user eve", "policy 7"] {
        recorder.wait_for(line).await;
    }
    wait_for_proxies(&nodes[1], &[31]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_of_3_0_forgets_the_shard_leaders_of_all_collections() {
    let nodes = without_quotas().await;
    let mut client = nodes[0].milvus().await;
    let mut ids = Vec::new();
    for name in ["first", "second"] {
        assert_ok(client.create_collection(new_collection(name))).await;
        assert_ok(client.create_index(super::client_calls::create_index(name, "vector", "", &[]))).await;
        assert_ok(client.load_collection(super::client_calls::load(name))).await;
        ids.push(client.describe_collection(describe(name)).await.unwrap().into_inner().collection_id);
    }
    // An earlier leader may have failed before it told the proxy of this.
    let release = ReleaseCollectionRequest { collection_name: "second".into(), ..Default::default() };
    assert_ok(client.release_collection(release)).await;
    let (recorder, address) = start_proxy().await;
    LeaseClient::new(dial(&nodes[0].client).await).lease_grant(LeaseGrantRequest { id: 31, ttl: 600 }).await.unwrap();
    put(&nodes[0], "proxy-31", &session("proxy", 31, &address).replace("2.6.18", "3.0.0"), 31).await;
    recorder.wait_for(&format!("leaders {ids:?}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_leased_sessions_of_our_own_proxies_count() {
    let nodes = without_quotas().await;
    let (recorder, address) = start_proxy().await;
    register(&nodes[0], 41, &address).await;
    put(&nodes[0], "proxy-42", "garbage", 41).await;
    put(&nodes[0], "proxy-43", &session("proxy", 43, &address), 0).await;
    put(&nodes[0], "querynode-44", &session("querynode", 44, &address), 41).await;
    wait_for_proxies(&nodes[0], &[41]).await;
    recorder.wait_for("policy 7").await;
    // This cluster's own coordinator may be registered too. The proxies of another coordinator are ignored.
    let own = r#"{"ServerID":1,"Address":"here:22125","ServerLabels":{"ROOST_CLUSTER":"c"}}"#;
    put(&nodes[0], "rootcoord", own, 41).await;
    wait_for_proxies(&nodes[0], &[41]).await;
    put(&nodes[0], "mixcoord", &session("mixcoord", 2, "elsewhere:53100"), 41).await;
    wait_for_proxies(&nodes[0], &[]).await;
    let gone = DeleteRangeRequest { key: "by-dev/meta/session/mixcoord".into(), ..Default::default() };
    kv(&nodes[0]).await.delete_range(gone).await.unwrap();
    wait_for_proxies(&nodes[0], &[41]).await;
    wait_until("a proxy that comes back forgets anew", || recorder.count("policy 7") > 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proxies_share_the_rates_and_learn_of_changes() {
    let yaml = "{enabled: true, collect_interval_ms: 100, dql: {enabled: true, search: {cluster: 100, database: 80}}}";
    let quota = serde_yaml_ng::from_str(yaml).unwrap();
    let nodes = cluster_with_quota(
        Some(EtcdGuard::open()),
        SecurityConfig { bcrypt_cost: 4, ..SecurityConfig::default() },
        quota,
    )
    .await;
    let mut client = nodes[1].milvus().await;
    assert_ok(client.create_collection(new_collection("c"))).await;
    let id = client.describe_collection(describe("c")).await.unwrap().into_inner().collection_id;
    let (recorder, address) = start_proxy().await;
    register(&nodes[0], 51, &address).await;
    let rate = |recorder: &ProxyRecorder, path: &[i64], kind: RateType| {
        let rates = recorder.rates.lock();
        let node = path.iter().try_fold(rates.as_ref()?, |node, id| node.children.get(id))?;
        node.limiter.as_ref()?.rates.iter().find(|rate| rate.rt() == kind).map(|rate| rate.r)
    };
    wait_until("one has all of it", || rate(&recorder, &[], RateType::DqlSearch) == Some(100.0)).await;
    assert_eq!(rate(&recorder, &[1], RateType::DqlSearch), Some(80.0));
    assert_eq!(rate(&recorder, &[1, id], RateType::DdlFlush), Some(0.1));
    assert_eq!(rate(&recorder, &[1, id], RateType::DmlInsert), Some(f64::MAX));
    let (second, address) = start_proxy().await;
    register(&nodes[0], 52, &address).await;
    wait_until("two have half each", || {
        [&recorder, &second].iter().all(|recorder| rate(recorder, &[], RateType::DqlSearch) == Some(50.0))
    })
    .await;
    let property = |key: &str, value: &str| KeyValuePair { key: key.into(), value: value.into() };
    let slower = AlterCollectionRequest {
        collection_name: "c".into(),
        properties: vec![property("collection.insertRate.max.mb", "4")],
        ..Default::default()
    };
    assert_ok(client.alter_collection(slower)).await;
    wait_until("a collection's own rate", || rate(&second, &[1, id], RateType::DmlInsert) == Some(2_097_152.0)).await;
    let closed = AlterDatabaseRequest {
        db_name: "default".into(),
        properties: vec![property("database.force.deny.writing", "true")],
        ..Default::default()
    };
    assert_ok(client.alter_database(closed)).await;
    wait_until("a denied database", || rate(&recorder, &[1], RateType::DmlInsert) == Some(0.0)).await;
    let rates = recorder.rates.lock().clone().unwrap();
    assert_eq!(rates.children[&1].limiter.as_ref().unwrap().states, [i32::from(QuotaState::DenyToWrite)]);
    assert_ok(client.drop_collection(DropCollectionRequest { collection_name: "c".into(), ..Default::default() }))
        .await;
    wait_until("a dropped collection", || rate(&recorder, &[1, id], RateType::DdlFlush).is_none()).await;
    assert!(proxies(&nodes[2]).await.iter().all(|line| line.rates_set));
}

#[tokio::test(flavor = "multi_thread")]
async fn proxies_follow_the_main_switch_and_changed_rates() {
    let nodes = without_quotas().await;
    let (recorder, address) = start_proxy().await;
    register(&nodes[0], 53, &address).await;
    let root = || recorder.rates.lock().clone().and_then(|root| root.limiter);
    wait_until("the denials of an earlier leader are lifted", || root() == Some(Limiter::default())).await;

    let set = |yaml: &str| reconfigure(&nodes, |config| config.quota = serde_yaml_ng::from_str(yaml).unwrap());
    set("{collect_interval_ms: 100, force_deny_writing: true}");
    wait_until("a denial", || root().is_some_and(|root| root.states == [i32::from(QuotaState::DenyToWrite)])).await;
    set("{collect_interval_ms: 100, dql: {enabled: true, search: {cluster: 7}}}");
    let is_search = |rate: &roost_state_machine::pb::internal::Rate| rate.rt() == RateType::DqlSearch && rate.r == 7.0;
    wait_until("a rate", || root().is_some_and(|root| root.states.is_empty() && root.rates.iter().any(is_search)))
        .await;
    set("{collect_interval_ms: 100, force_deny_reading: true}");
    wait_until("another denial", || root().is_some_and(|root| !root.states.is_empty())).await;
    set("{collect_interval_ms: 100, force_deny_reading: true, enabled: false}");
    wait_until("no limits", || root() == Some(Limiter::default())).await;
}
