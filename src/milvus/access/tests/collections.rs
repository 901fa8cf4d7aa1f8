//! Tests of the calls for which Milvus demands no privilege, and of the rights that imports need.

use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::internal::{ImportFile, ImportRequestInternal};
use roost_state_machine::state::testing::create_collection;

use super::*;
use crate::access::binlog_import::{ImportSource, TOKEN};

/// Alice may write `default.mine`. Returns the id of `sales.salaries`, on which she has no grant.
async fn with_tenants() -> (Fixture, i64) {
    let fixture = fixture(auth_enabled()).await;
    fixture.create_user("alice").await;
    fixture.create_role("writer", &["alice"]).await;
    fixture.run(Command::CreateCollection(create_collection("", "mine"))).await;
    fixture.grant("writer", "CollectionReadWrite", "default.mine").await;
    let created = fixture.run(Command::CreateCollection(create_collection("sales", "salaries"))).await;
    let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
    (fixture, collection_id)
}

#[tokio::test]
async fn a_call_that_names_a_collection_needs_a_grant_on_it() {
    let (fixture, salaries) = with_tenants().await;
    let cases = [("", "mine", true), ("sales", "salaries", false), ("sales", "mine", false)];
    macro_rules! check {
        ($($method:literal $request:ty;)*) => { $(
            for (database, name, expected) in cases {
                let mut request = <$request>::default();
                request.db_name = database.into();
                request.collection_name = name.into();
                assert_eq!(fixture.is_allowed("alice", $method, request).await, expected, "{} {name}", $method);
            }
        )* };
    }
    check! {
        "HasCollection" HasCollectionRequest;
        "GetPartitionStatistics" GetPartitionStatisticsRequest;
        "GetPersistentSegmentInfo" GetPersistentSegmentInfoRequest;
        "GetQuerySegmentInfo" GetQuerySegmentInfoRequest;
        "GetReplicas" GetReplicasRequest;
        "GetCompactionStateWithPlans" GetCompactionPlansRequest;
        "ListImportTasks" ListImportTasksRequest;
        "RunAnalyzer" RunAnalyzerRequest;
        "DescribeIndex" DescribeIndexRequest;
        "ListAliases" ListAliasesRequest;
    }
    let by_id = GetReplicasRequest { collection_id: salaries, ..Default::default() };
    let denial = fixture.authorize("alice", "GetReplicas", by_id).await.unwrap_err().1;
    assert_eq!(denial, "a grant on the collection is needed: permission deny to alice in the `default` database");
    assert!(!fixture.is_allowed("alice", "ListImportTasks", ListImportTasksRequest::default()).await);
    assert!(fixture.is_allowed("alice", "RunAnalyzer", RunAnalyzerRequest::default()).await);

    // Any grant shows the collection, but only the right to read wakes it.
    fixture.grant("writer", "Insert", "sales.salaries").await;
    let analyze =
        RunAnalyzerRequest { db_name: "sales".into(), collection_name: "salaries".into(), ..Default::default() };
    assert!(!fixture.is_allowed("alice", "RunAnalyzer", analyze).await);
    assert!(
        fixture
            .is_allowed("alice", "GetReplicas", GetReplicasRequest { collection_id: salaries, ..Default::default() })
            .await
    );
    fixture.grant("writer", "CreateCollection", "sales.*").await;
    let has = HasCollectionRequest { db_name: "sales".into(), collection_name: "new".into(), ..Default::default() };
    assert!(fixture.is_allowed("alice", "HasCollection", has).await);
}

fn import(collection: &str, path: &str, option: &str) -> ImportRequestInternal {
    ImportRequestInternal {
        collection_name: collection.into(),
        files: vec![ImportFile { id: 0, paths: vec![path.into()] }],
        options: vec![KeyValuePair { key: option.into(), value: "True".into() }],
        ..Default::default()
    }
}

#[tokio::test]
async fn a_proxys_binlog_import_needs_a_token_unless_every_importer_has_the_privilege() {
    let (fixture, _) = with_tenants().await;
    fixture.raft.raise_apply_version(13);
    let passes = async |request: &ImportRequestInternal| fixture.rbac.check_import(&call(""), request).await.is_ok();
    assert!(passes(&import("mine", "staging/insert_logs.json", "other")).await);
    let binlogs = [
        ("b/", "backup"),
        ("b/", "l0_import"),
        ("b/insert_log/1/_data/a.parquet", "other"),
        ("b\\Insert_Log.\\a.parquet", "other"),
    ];
    for (path, option) in binlogs {
        assert!(!passes(&import("mine", path, option)).await, "{path} {option}");
        assert!(passes(&import("restored", path, option)).await, "only root may import there");
    }

    let mut request = import("mine", "b/", "backup");
    let token =
        |path| ImportSource { paths: vec![path], options: &[] }.token(&fixture.rbac.metastore.local_view().unwrap());
    let valid = token("b/").unwrap().unwrap();
    let prolonged = KeyValuePair { key: TOKEN.into(), value: format!("1{}", valid.value) };
    for (token, expected) in [(token("c/").unwrap().unwrap(), false), (prolonged, false), (valid, true)] {
        request.options.push(token);
        assert_eq!(passes(&request).await, expected);
    }

    // A 2.6 proxy applies the grants of one database to the others.
    fixture.grant("writer", "Import", "sales.*").await;
    assert!(!passes(&import("restored", "b/", "backup")).await);
    fixture.grant("writer", "ImportBinlog", "*.*").await;
    assert!(passes(&import("restored", "b/", "backup")).await);
    fixture.grant("public", "Import", "default.restored").await;
    assert!(!passes(&import("restored", "b/", "backup")).await);
}
