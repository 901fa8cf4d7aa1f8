//! End-to-end tests of an import from Milvus: its calls, the import gate, and leader changes.

use roost_cluster::testing::eventually;
use roost_state_machine::pb::etcd::api::{PutRequest, RangeRequest};
use roost_state_machine::pb::migration::migration_client::MigrationClient;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::{
    AbortImportRequest, AccessRecord, AddBatchRequest, BeginImportRequest, CatalogueRecord, Counters,
    FinishImportRequest, GetImportRequest, Import, Key, Phase, PrepareExportRequest, User, access_record,
    catalogue_record,
};
use roost_state_machine::pb::monitor;
use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::store;
use roost_state_machine::state::cluster::migration::MAX_BATCH_BYTES;
use roost_state_machine::state::engine::tables;
use roost_state_machine::state::physical_ms;
use roost_state_machine::state::testing::migration::PreparedImport;

use super::access::as_user;
use super::etcd::kv;
use super::*;
use crate::server::ingress::ALLOWED_PREFIXES;

const NEXT_ID: i64 = 1 << 61;
const KEY: &str = "woodpecker/version";
const NOT_READY: i32 = 1;

/// Returns a timestamp bound that is ahead of the clock, like the one that Milvus persists.
fn bound_ms() -> u64 {
    static BOUND: LazyLock<Duration> = LazyLock::new(|| std::time::UNIX_EPOCH.elapsed().unwrap());
    BOUND.as_millis() as u64 + 3_600_000
}

/// Returns an import of three batches.
fn prepare_import(more: Vec<Subject>) -> PreparedImport {
    let mut records = vec![
        Subject::Counters(Counters { next_id: NEXT_ID, tso_bound_ms: bound_ms() }),
        Subject::Key(Key { key: KEY.into(), value: "1".into() }),
    ];
    for id in 200..240 {
        let row = store::Database { id, name: format!("db{id}"), ..Default::default() };
        records.push(Subject::Catalogue(CatalogueRecord { kind: Some(catalogue_record::Kind::Database(row)) }));
    }
    records.extend(more);
    PreparedImport::new("by-dev", records)
}

async fn operator(node: &TestNode) -> MigrationClient<Channel> {
    MigrationClient::new(dial(&node.internal).await)
}

fn begin_request(import: &PreparedImport) -> BeginImportRequest {
    let begin = import.begin.clone();
    let digest = begin.digest.to_vec();
    BeginImportRequest { digest, batches: begin.batches, root_path: begin.root, ..Default::default() }
}

fn batch(import: &PreparedImport, number: usize) -> AddBatchRequest {
    let add = import.batches[number].clone();
    AddBatchRequest { digest: add.digest.to_vec(), number: add.number, batch: add.batch }
}

async fn begin(node: &TestNode, import: &PreparedImport) -> Import {
    operator(node).await.begin_import(begin_request(import)).await.unwrap().into_inner()
}

async fn add(node: &TestNode, import: &PreparedImport, number: usize) -> Import {
    operator(node).await.add_batch(batch(import, number)).await.unwrap().into_inner()
}

async fn send(node: &TestNode, import: &PreparedImport) {
    begin(node, import).await;
    // Send in reverse order: each batch waits for its predecessor.
    futures::future::join_all((0..import.batches.len()).rev().map(|number| add(node, import, number))).await;
}

async fn finish(node: &TestNode, import: &PreparedImport) -> Import {
    loop {
        let request = FinishImportRequest { digest: import.begin.digest.to_vec() };
        let state = operator(node).await.finish_import(request).await.unwrap().into_inner();
        if state.phase() != Phase::Verifying {
            return state;
        }
    }
}

async fn abort(node: &TestNode) {
    while operator(node).await.abort_import(AbortImportRequest {}).await.unwrap().into_inner().is_in_progress() {}
}

async fn wait_until(what: &str, condition: impl AsyncFn() -> bool) {
    assert!(eventually(condition).await, "{what}");
}

async fn databases(node: &TestNode) -> Result<usize, common::Status> {
    let listed = node.milvus().await.list_databases(ListDatabasesRequest::default()).await.unwrap().into_inner();
    let status = listed.status.unwrap();
    if status.code == 0 { Ok(listed.db_names.len()) } else { Err(status) }
}

async fn assert_closed(node: &TestNode, progress: &str) {
    wait_until("the gate stays open", async || databases(node).await.is_err()).await;
    let status = databases(node).await.unwrap_err();
    assert!(status.code == NOT_READY && status.retriable && status.reason.contains(progress), "{status:?}");
    let read = kv(node).await.range(RangeRequest { key: KEY.into(), ..Default::default() }).await.unwrap_err();
    assert!(read.code() == Code::Unavailable && read.message().contains(progress), "{read:?}");
}

async fn assert_imported(node: &TestNode) {
    assert_eq!(databases(node).await, Ok(41));
    let read = kv(node).await.range(RangeRequest { key: KEY.into(), ..Default::default() }).await.unwrap();
    assert_eq!(read.into_inner().count, 1);
    let mut coordinator = node.rootcoord().await;
    let ids = coordinator.alloc_id(AllocIdRequest { count: 1, ..Default::default() }).await.unwrap().into_inner();
    assert!(ids.id >= NEXT_ID, "{ids:?}");
    let time = coordinator.alloc_timestamp(CountedRequest { count: 1, ..Default::default() }).await.unwrap();
    assert!(physical_ms(time.get_ref().timestamp) >= bound_ms(), "{time:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_serves_until_the_import_is_verified_and_then_all_do() {
    let nodes = cluster().await;
    let import = prepare_import(Vec::new());
    for node in &nodes {
        node.milvus().await.alloc_timestamp(AllocTimestampRequest::default()).await.unwrap();
        assert_eq!(databases(node).await, Ok(1));
    }
    begin(&nodes[1], &import).await;
    add(&nodes[2], &import, 0).await;
    for node in &nodes {
        assert_closed(node, "1 of 3 batches").await;
        let write = kv(node).await.put(PutRequest { key: "a".into(), ..Default::default() }).await.unwrap_err();
        assert_eq!(write.code(), Code::Unavailable);
        let time = node.rootcoord().await.alloc_timestamp(CountedRequest { count: 1, ..Default::default() }).await;
        assert_eq!(time.unwrap().into_inner().status.unwrap().code, NOT_READY);
        let rest = get(&node.client, "/v1/vector/collections").await;
        assert!(rest.starts_with("HTTP/1.1 503") && rest.contains("import from Milvus"), "{rest}");
    }
    send(&nodes[2], &import).await;
    assert_closed(&nodes[0], "3 of 3 batches").await;
    assert_eq!(finish(&nodes[1], &import).await.phase(), Phase::Done);
    for node in &nodes {
        assert_imported(node).await;
    }
    assert_eq!(nodes[2].milvus().await.create_collection(new_collection("c")).await.unwrap().into_inner().code, 0);
    send(&nodes[0], &import).await;
    assert_eq!(finish(&nodes[0], &import).await.phase(), Phase::Done, "the same command finds its work done");
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_see_the_open_import_and_can_reach_every_node() {
    let nodes = cluster().await;
    begin(&nodes[0], &prepare_import(Vec::new())).await;
    let node = &nodes[1];
    assert_closed(node, "0 of 3 batches").await;
    let health = node.milvus().await.check_health(CheckHealthRequest {}).await.unwrap().into_inner();
    assert!(!health.is_healthy && health.reasons[0].contains("0 of 3 batches"), "{health:?}");
    let mut monitor = MonitorClient::new(dial(&node.internal).await);
    let health = monitor.check_health(monitor::CheckHealthRequest::default()).await.unwrap().into_inner();
    assert!(health.state == "Unhealthy" && health.checks[1].message.contains("0 of 3 batches"), "{health:?}");
    let doctor = monitor.check_tables(monitor::CheckTablesRequest {}).await.unwrap().into_inner();
    assert!(doctor.findings.is_empty() && doctor.open_import.contains("0 of 3 batches"), "{doctor:?}");
    assert!(get(&node.http, "/readyz").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_refuses_what_a_follower_forwards() {
    let nodes = cluster().await;
    let import = prepare_import(Vec::new());
    send(&nodes[0], &import).await;
    assert_closed(&nodes[0], "3 of 3 batches").await;
    let peers = roost_cluster::peers::Peers::new(Some(SECRET));
    let channel = peers.authenticated(dial(&nodes[0].peer).await);
    let listed = RootCoordClient::new(channel.clone()).list_databases(ListDatabasesRequest::default()).await;
    assert_eq!(listed.unwrap().into_inner().status.unwrap().code, NOT_READY);
    tso::timestamp_client::TimestampClient::new(channel).clock(tso::ClockRequest {}).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_outlives_a_leader_at_every_step() {
    let nodes = cluster().await;
    let import = prepare_import(Vec::new());
    begin(&nodes[0], &import).await;
    for number in 0..3 {
        elect(&nodes, 2 + number, 1 + (number + 1) % 3);
        assert_eq!(begin(&nodes[0], &import).await.applied, number);
        add(&nodes[0], &import, number as usize).await;
        assert_closed(&nodes[2], &format!("{} of 3 batches", number + 1)).await;
    }
    // The leader has committed the beginning of the verification, and no more.
    for node in &nodes {
        node.raft.follow(5, None);
    }
    nodes[0].raft.write(|txn| {
        let row = tables::MIGRATION.get(txn, &()).unwrap().unwrap();
        tables::MIGRATION.put(txn, &(), &Import { phase: Phase::Verifying.into(), ..row });
        Vec::new()
    });
    elect(&nodes, 6, 2);
    let state = async || operator(&nodes[0]).await.get_import(GetImportRequest {}).await.unwrap().into_inner();
    wait_until("the new leader does not verify", async || state().await.phase() == Phase::Done).await;
    assert_imported(&nodes[0]).await;
    elect(&nodes, 7, 3);
    assert_imported(&nodes[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_disagree_are_never_served_and_an_abort_empties_them() {
    let nodes = cluster().await;
    let import = prepare_import(Vec::new());
    send(&nodes[1], &import).await;
    nodes[0].raft.write(|txn| {
        tables::DATABASE_NAMES.delete(txn, &"db200".to_owned());
        Vec::new()
    });
    let failed = finish(&nodes[1], &import).await;
    assert!(failed.phase() == Phase::Failed && failed.problems[0].contains("db200"), "{failed:?}");
    assert_closed(&nodes[2], "verification has failed").await;
    abort(&nodes[2]).await;
    for node in &nodes {
        assert_eq!(databases(node).await, Ok(1));
    }
    let time = nodes[1].milvus().await.alloc_timestamp(AllocTimestampRequest::default()).await.unwrap().into_inner();
    assert!((1..bound_ms()).contains(&physical_ms(time.timestamp)), "the leader's tasks run again: {time:?}");
    send(&nodes[1], &import).await;
    finish(&nodes[1], &import).await;
    assert_imported(&nodes[2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_imported_password_of_root_is_accepted() {
    let security = SecurityConfig { authorization_enabled: true, bcrypt_cost: 4, ..SecurityConfig::default() };
    let nodes = cluster_with_security(None, security).await;
    let logs_in = async |node: &TestNode, password: &str| {
        node.milvus().await.get_version(as_user("root", password, GetVersionRequest {})).await.is_ok()
    };
    for node in &nodes {
        wait_until("root does not come", async || logs_in(node, "Milvus").await).await;
    }
    let password_hash = roost_milvus::access::PasswordHasher::new(4).hash(b"imported".to_vec()).await.unwrap();
    let root = access_record::Kind::User(User { name: "root".into(), password_hash, ..Default::default() });
    let import = prepare_import(vec![Subject::Access(AccessRecord { kind: Some(root) })]);
    let peers = roost_cluster::peers::Peers::new(Some(SECRET));
    let mut operator = MigrationClient::new(peers.authenticated(dial(&nodes[1].internal).await));
    operator.begin_import(begin_request(&import)).await.unwrap();
    for number in 0..3 {
        operator.add_batch(batch(&import, number)).await.unwrap();
    }
    let request = FinishImportRequest { digest: import.begin.digest.to_vec() };
    while operator.finish_import(request.clone()).await.unwrap().into_inner().is_in_progress() {}
    for node in &nodes {
        assert_eq!([logs_in(node, "Milvus").await, logs_in(node, "imported").await], [false, true]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_calls_get_clear_errors() {
    let nodes = cluster().await;
    let import = prepare_import(Vec::new());
    let mut operator = operator(&nodes[1]).await;
    let assert_says = |answer: Result<tonic::Response<Import>, tonic::Status>, text: &str| {
        let status = answer.unwrap_err();
        assert!(status.message().contains(text), "{status:?}");
    };
    let elsewhere = BeginImportRequest { root_path: "other".into(), ..begin_request(&import) };
    assert_says(operator.begin_import(elsewhere).await, "etcd.root_path");
    assert_says(operator.begin_import(BeginImportRequest::default()).await, "a digest has 32 bytes");
    assert_says(operator.add_batch(batch(&import, 1)).await, "has not begun");
    begin(&nodes[0], &import).await;
    let huge = AddBatchRequest { batch: vec![0; MAX_BATCH_BYTES + 1], ..batch(&import, 0) };
    assert_says(operator.add_batch(huge).await, "a batch has at most");
    let mut early = Request::new(batch(&import, 1));
    early.set_timeout(Duration::from_millis(400));
    assert!(operator.add_batch(early).await.is_err());
    assert!(operator.prepare_export(PrepareExportRequest {}).await.is_err());
    abort(&nodes[0]).await;
    assert_eq!(operator.prepare_export(PrepareExportRequest {}).await.unwrap().into_inner().root_path, "by-dev");
    let mut client = MigrationClient::new(dial(&nodes[0].client).await);
    assert_eq!(client.begin_import(begin_request(&import)).await.unwrap_err().code(), Code::Unimplemented);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_tells_whether_an_import_could_begin_and_changes_nothing() {
    let nodes = cluster().await;
    let check = async |root: &str| {
        let request = BeginImportRequest { root_path: root.into(), check_only: true, ..Default::default() };
        operator(&nodes[1]).await.begin_import(request).await.map(tonic::Response::into_inner)
    };
    assert_eq!(check("by-dev").await.unwrap().phase(), Phase::None);
    assert!(check("other").await.unwrap_err().message().contains("etcd.root_path"));
    assert_eq!(nodes[0].milvus().await.create_collection(new_collection("c")).await.unwrap().into_inner().code, 0);
    assert!(check("by-dev").await.unwrap_err().message().contains("the collection c"));
}

#[test]
fn the_gate_admits_only_methods_that_exist() {
    let methods = MethodRegistry::for_tests().unwrap();
    for start in ALLOWED_PREFIXES {
        assert!(methods.iter().any(|(path, _)| path.starts_with(start)), "{start}");
    }
}
