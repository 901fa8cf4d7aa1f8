//! Tests that a user who may write only her own collection reaches no other, by an import or by the REST API.

use axum::Router;
use axum::extract::Request as HttpRequest;
use bytes::Bytes;
use parking_lot::Mutex;
use roost_cluster::raft_node::RaftNode;
use roost_cluster::rpc::fields;
use roost_milvus::access::rest_routes::REST_ROUTES;
use roost_state_machine::pb::data::data_coord_client::DataCoordClient;
use roost_state_machine::pb::internal::{ImportFile, ImportRequestInternal};
use roost_state_machine::state::access::LimitCollections;
use roost_state_machine::state::access::{AccessCommand, GrantKey, ObjectType, SetCondition};
use roost_state_machine::state::testing::imports;
use roost_state_machine::state::{Command, ImportCommand, ImportReply, Reply};
use serde_json::{Value, json};

use super::access::{as_root, as_user, authorization, create_alice, grant, with_root};
use super::data_plane::{ProxyRuntime, cluster_with_proxies, listen, run_proxy};
use super::*;

const ALICE: &str = "alice:password";
const ROOT: &str = "root:Milvus";
const IMPORT: &str = "jobs/import/create";
const COPY: &str = "backup/b/binlogs/delta_log/1/";
const NOT_PERMITTED: i32 = 1401;

/// A cluster in which Alice may write `mine`, with a proxy that accepts everything and keeps the last request.
struct Site {
    nodes: Vec<TestNode>,
    last_request: Arc<Mutex<Bytes>>,
    _proxy: ProxyRuntime,
}

impl Site {
    async fn start() -> Site {
        let last_request = Arc::<Mutex<Bytes>>::default();
        let seen = last_request.clone();
        let router = Router::new().fallback(async move |request: HttpRequest| {
            let is_probe = !request.headers().contains_key("authorization");
            let body = axum::body::to_bytes(request.into_body(), usize::MAX).await.unwrap();
            if !is_probe {
                *seen.lock() = body;
            }
            ([("grpc-status", if is_probe { "16" } else { "0" })], fields::frame(&[]))
        });
        let (listener, address) = listen().await;
        let proxy = run_proxy(listener, router);
        let nodes =
            with_root(cluster_with_proxies(ProxyAddresses { fixed: vec![address], port: 1 }, authorization()).await)
                .await;
        nodes[0].raft.raise_apply_version(13);
        create_alice(&nodes[0]).await;
        let mut client = nodes[0].milvus().await;
        for name in ["mine", "salaries"] {
            assert_eq!(client.create_collection(as_root(new_collection(name))).await.unwrap().into_inner().code, 0);
        }
        let site = Site { nodes, last_request, _proxy: proxy };
        site.grant("CollectionReadWrite", "mine").await;
        let finding = async {
            while site.rest(ROOT, "collections/list", "{}").await != 200 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), finding).await.unwrap();
        site
    }

    async fn grant(&self, privilege: &str, collection: &str) {
        let grantor = GrantorEntity { user: None, privilege: Some(PrivilegeEntity { name: privilege.into() }) };
        let request = OperatePrivilegeV2Request {
            grantor: Some(grantor),
            collection_name: collection.into(),
            ..grant(OperatePrivilegeType::Grant)
        };
        let mut client = self.nodes[0].milvus().await;
        assert_eq!(client.operate_privilege_v2(as_root(request)).await.unwrap().into_inner().code, 0);
    }

    async fn change_access(&self, command: AccessCommand) {
        self.nodes[0].raft.leader(1).propose(Command::Access(command)).await.unwrap();
    }

    /// Returns the HTTP status.
    async fn rest(&self, token: &str, route: &str, body: &str) -> u16 {
        self.http(&format!("POST /v2/vectordb/{route}"), &format!("Bearer {token}"), body).await
    }

    async fn http(&self, target: &str, authorization: &str, body: &str) -> u16 {
        let mut stream = TcpStream::connect(&self.nodes[1].client).await.unwrap();
        let head = format!("{target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: {authorization}\r\n");
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response.split(' ').nth(1).unwrap().parse().unwrap()
    }

    /// Makes the call with which a proxy starts an import into `mine`, and returns Milvus' code.
    async fn submit(&self, path: &str, options: Vec<KeyValuePair>) -> i32 {
        let mine =
            self.nodes[0].milvus().await.describe_collection(as_root(describe("mine"))).await.unwrap().into_inner();
        let request = ImportRequestInternal {
            collection_id: mine.collection_id,
            collection_name: "mine".into(),
            schema: mine.schema,
            files: vec![ImportFile { id: 0, paths: vec![path.into()] }],
            // An import with the right to its files ends at this option, before anything reads the store.
            options: [options, vec![flag("unknown")]].concat(),
            ..Default::default()
        };
        let reply = DataCoordClient::new(dial(&self.nodes[2].internal).await).import_v2(request).await.unwrap();
        let status = reply.into_inner().status.unwrap();
        if status.reason.contains("the import option unknown is unknown") { 0 } else { status.code }
    }
}

fn flag(key: &str) -> KeyValuePair {
    KeyValuePair { key: key.into(), value: "true".into() }
}

#[tokio::test(flavor = "multi_thread")]
async fn binlogs_need_their_privilege_and_the_clusters_own_are_refused_to_all() {
    let site = Site::start().await;
    let mut client = site.nodes[1].milvus().await;
    let cases =
        [(COPY, "backup"), ("b/", "backup"), ("b/", "l0_import"), ("b/insert_log/1/_data/a.parquet", "end_time")];
    for (path, option) in cases {
        let grpc = ImportRequest {
            collection_name: "mine".into(),
            files: vec![path.into()],
            options: vec![flag(option)],
            ..Default::default()
        };
        let rest = json!({ "collectionName": "mine", "FILES": [[path]], "Options": { option: "true" } }).to_string();
        let denial = client.import(as_user("alice", "password", grpc.clone())).await.unwrap_err();
        assert_eq!(denial.message(), "PrivilegeImportBinlog: permission deny to alice in the `*` database");
        assert_eq!(site.rest(ALICE, IMPORT, &rest).await, 403, "{path}");
        assert_eq!(site.submit(path, vec![flag(option)]).await, NOT_PERMITTED, "straight at a proxy: {path}");

        client.import(as_root(grpc)).await.unwrap();
        let forwarded = ImportRequest::decode(fields::unframe(&site.last_request.lock()).unwrap()).unwrap();
        assert_eq!(site.submit(path, forwarded.options).await, 0, "{path}");
        assert_eq!(site.rest(ROOT, IMPORT, &rest).await, 200);
        let forwarded: Value = serde_json::from_slice(&site.last_request.lock()).unwrap();
        let pair =
            |(key, value): (&String, &Value)| KeyValuePair { key: key.clone(), value: value.as_str().unwrap().into() };
        assert_eq!(site.submit(path, forwarded["options"].as_object().unwrap().iter().map(pair).collect()).await, 0);
    }
    assert_eq!(site.rest(ALICE, IMPORT, r#"{"collectionName": "mine", "files": [["a.json"]]}"#).await, 200);
    assert_eq!(site.submit("a.json", Vec::new()).await, 0);

    for (path, option) in [("files/insert_log/1/", "backup"), ("files/", "l0_import"), ("files//wp/a.json", "end_time")]
    {
        let grpc = ImportRequest {
            collection_name: "mine".into(),
            files: vec![path.into()],
            options: vec![flag(option)],
            ..Default::default()
        };
        client.import(as_root(grpc)).await.unwrap();
        let forwarded = ImportRequest::decode(fields::unframe(&site.last_request.lock()).unwrap()).unwrap();
        assert_eq!(site.submit(path, forwarded.options).await, NOT_PERMITTED, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rest_calls_that_a_proxy_does_not_check_need_a_grant_too() {
    let site = Site::start().await;
    for route in
        ["collections/has", "collections/describe", "indexes/list", "partitions/get_stats", "common/run_analyzer"]
    {
        assert_eq!(site.rest(ALICE, route, r#"{"collectionName": "mine"}"#).await, 200, "{route}");
        for other in [r#"{"COLLECTIONNAME": "salaries"}"#, r#"{"dbName": "hr", "collectionName": "mine"}"#] {
            assert_eq!(site.rest(ALICE, route, other).await, 403, "{route} {other}");
        }
    }
    for (query, expected) in [("collectionName=mine", 200), ("dbName=hr&collectionName=mine", 403)] {
        assert_eq!(site.http(&format!("GET /v1/vector/collections/describe?{query}"), ALICE, "").await, expected);
    }
    for (body, expected) in [(r#"{"collectionName": "mine"}"#, 200), ("{}", 403)] {
        assert_eq!(site.rest(ALICE, "jobs/import/list", body).await, expected);
    }
    // Go ignores the trailing bits of this base64.
    assert_eq!(site.http("POST /v2/vectordb/segments/describe", "Basic YWxpY2U6cGFzc3dvcmR=", "{}").await, 401);
    assert_eq!(site.rest(ALICE, "segments/describe", r#"{"segmentIDs": [1]}"#).await, 403);
    assert_eq!(site.rest(ALICE, "common/run%5Fanalyzer", r#"{"collectionName": "salaries"}"#).await, 404);
    // Go would keep the first of these values.
    site.rest(ALICE, "common/run_analyzer", "{ }").await;
    site.rest(ALICE, "common/run_analyzer", r#"{"collectionName": "salaries", "collectionName": null}"#).await;
    assert_eq!(*site.last_request.lock(), "{ }", "it was not forwarded");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_rest_route_is_open_to_the_admin_of_another_collection_or_to_an_api_key() {
    // Handlers filter these lists, and an unknown job has nothing to hide.
    const OPEN: [&str; 5] =
        ["ShowCollections", "ListDatabases", "GetImportState", "GetCompactionState", "GetRestoreSnapshotState"];
    let site = Site::start().await;
    site.grant("CollectionAdmin", "mine").await;
    let body = r#"{"collectionName": "salaries", "sourceCollectionName": "salaries", "aliasName": "pay",
        "userName": "root", "roleName": "admin", "jobId": "1"}"#;
    for route in REST_ROUTES {
        let target = format!("POST /{}/{}?collectionName=salaries", route.version, route.name);
        let expected = if OPEN.contains(&route.method) { 200 } else { 403 };
        assert_eq!(site.http(&target, ALICE, body).await, expected, "{target}");
        assert_eq!(site.http(&target, ROOT, body).await, 200, "{target}");
        let expected = if route.is_for_rows() { 200 } else { 401 };
        assert_eq!(site.http(&target, "Bearer key", body).await, expected, "{target}");
    }
    assert_eq!(site.rest(ROOT, "collections/unheard_of", "{}").await, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn by_rest_a_user_reaches_her_own_aliases_rows_and_account() {
    let site = Site::start().await;
    site.grant("CollectionAdmin", "mine").await;
    let mut client = site.nodes[0].milvus().await;
    for (alias, collection) in [("own", "mine"), ("pay", "salaries")] {
        let request =
            CreateAliasRequest { alias: alias.into(), collection_name: collection.into(), ..Default::default() };
        assert_eq!(client.create_alias(as_root(request)).await.unwrap().into_inner().code, 0);
    }
    for route in ["aliases/alter", "aliases/describe", "aliases/drop"] {
        for (alias, expected) in [("own", 200), ("pay", 403)] {
            let body = json!({ "aliasName": alias, "collectionName": "mine" }).to_string();
            assert_eq!(site.rest(ALICE, route, &body).await, expected, "{route} {alias}");
        }
    }
    let body = r#"{"collectionName": "mine", "userName": "alice", "roleName": "writer"}"#;
    let of_collection = ["aliases/create", "collections/fields/add", "collections/flush", "entities/insert"];
    for route in of_collection.into_iter().chain(["users/describe", "users/update_password", "roles/describe"]) {
        assert_eq!(site.rest(ALICE, route, body).await, 200, "{route}");
    }
    let rows = json!({ "collectionName": "mine", "data": "x".repeat(2 << 20) }).to_string();
    assert_eq!(site.rest(ALICE, "entities/insert", &rows).await, 200);
    assert_eq!(site.last_request.lock().len(), rows.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_importer_of_its_collection_commits_or_aborts_an_import() {
    let site = Site::start().await;
    let mut client = site.nodes[0].milvus().await;
    let collection_id =
        client.describe_collection(as_root(describe("salaries"))).await.unwrap().into_inner().collection_id;
    let raft = &site.nodes[0].raft;
    raft.write(|txn| {
        imports::enable_streaming(txn);
        Vec::new()
    });
    let submit = {
        let view = raft.view().unwrap();
        let partition = view.partitions(collection_id).unwrap()[0].id;
        imports::submit(&view.collection_by_id(collection_id).unwrap().unwrap(), &[partition])
    };
    let submitted = raft.leader(1).propose(Command::Import(ImportCommand::Submit(Box::new(submit)))).await.unwrap();
    let Reply::Import(ImportReply::Submitted { job }) = submitted else { panic!("{submitted:?}") };
    let body = json!({ "jobId": job.to_string() }).to_string();
    let statuses = async || {
        let mut statuses = Vec::new();
        for action in ["describe", "commit", "abort"] {
            statuses.push(site.rest(ALICE, &format!("jobs/import/{action}"), &body).await);
        }
        statuses
    };
    assert_eq!(statuses().await, [403; 3]);
    for (privilege, expected) in [("Search", [200, 403, 403]), ("Import", [200; 3])] {
        site.grant(privilege, "salaries").await;
        assert_eq!(statuses().await, expected, "{privilege}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_whose_condition_is_false_shows_nothing_of_its_collection() {
    let site = Site::start().await;
    let mut client = site.nodes[0].milvus().await;
    let key = GrantKey {
        role: "writer".into(),
        object_type: ObjectType::Global,
        database: "default".into(),
        object: "mine".into(),
        privilege: "PrivilegeGroupCollectionReadWrite".into(),
    };
    for (address, http_status, code) in [("10.0.0.7", 403, NOT_PERMITTED), ("127.0.0.1", 200, 0)] {
        let condition = format!("address == '{address}'");
        site.change_access(AccessCommand::SetCondition(SetCondition { key: key.clone(), condition })).await;
        for route in ["collections/describe", "indexes/list"] {
            assert_eq!(site.rest(ALICE, route, r#"{"collectionName": "mine"}"#).await, http_status, "{route}");
        }
        let described = client.describe_collection(as_user("alice", "password", describe("mine"))).await.unwrap();
        assert_eq!(described.into_inner().status.unwrap().code, code, "{address}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rest_evades_no_limit_of_collections_and_no_bound_of_a_database() {
    let site = Site::start().await;
    site.grant("DatabaseAdmin", "*").await;
    for (limit, expected) in [(Some(1), 403), (None, 200)] {
        site.change_access(AccessCommand::LimitCollections(LimitCollections { user: "alice".into(), limit })).await;
        for target in ["POST /v1/vector/collections/create", "POST /v2/vectordb/collections/create"] {
            assert_eq!(site.http(target, ALICE, r#"{"collectionName": "new"}"#).await, expected, "{target}");
        }
    }
    let mut client = site.nodes[0].milvus().await;
    for (database, expected) in [("default", 403), ("*", 200)] {
        let privilege = Some(PrivilegeEntity { name: "DescribeResourceGroup".into() });
        let entity = Some(GrantEntity {
            role: Some(RoleEntity { name: "writer".into(), ..Default::default() }),
            object: Some(ObjectEntity { name: "Global".into() }),
            object_name: "*".into(),
            grantor: Some(GrantorEntity { user: None, privilege }),
            db_name: database.into(),
        });
        let request = OperatePrivilegeRequest { entity, ..Default::default() };
        assert_eq!(client.operate_privilege(as_root(request)).await.unwrap().into_inner().code, 0);
        assert_eq!(site.rest(ALICE, "segments/describe", "{}").await, expected, "{database}");
    }
}
