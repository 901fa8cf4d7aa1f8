//! End-to-end tests of rate limits and quota denials.

use roost_milvus::proxies::report::QuotaReport;
use roost_state_machine::limits::Limits;
use roost_state_machine::pb::internal::GetQuotaMetricsRequest;

use super::*;

async fn cluster_from_yaml(yaml: &str) -> Vec<TestNode> {
    let quota = serde_yaml_ng::from_str(yaml).unwrap();
    cluster_with_quota(None, SecurityConfig { bcrypt_cost: 4, ..SecurityConfig::default() }, quota).await
}

/// Returns the quotas as the leader reports them.
async fn report(node: &TestNode) -> QuotaReport {
    let answer =
        node.rootcoord().await.get_quota_metrics(GetQuotaMetricsRequest::default()).await.unwrap().into_inner();
    assert_eq!(answer.status.unwrap().code, 0);
    serde_json::from_str(&answer.metrics_info).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_above_the_rate_is_refused_before_anything_is_done() {
    // The rate is so low that no second call becomes due while the test runs.
    let nodes = cluster_from_yaml("{enabled: true, ddl: {enabled: true, collection: {cluster: 0.001}}}").await;
    for node in &nodes {
        let mut client = node.milvus().await;
        let name = |word: &str| format!("{word}_{}", node.raft.id);
        assert_eq!(client.create_collection(new_collection(&name("in"))).await.unwrap().into_inner().code, 0);
        let refused = client.create_collection(new_collection(&name("out"))).await.unwrap().into_inner();
        assert_eq!((refused.code, refused.retriable), (8, true), "{}", refused.reason);
        assert!(refused.reason.ends_with("rate limit exceeded[rate=0.001]"), "{}", refused.reason);
        let out = client.describe_collection(describe(&name("out"))).await.unwrap().into_inner();
        assert_eq!(out.status.unwrap().error_code(), common::ErrorCode::CollectionNotExists);
        // Milvus' own processes and operators are not counted.
        let internal =
            node.rootcoord().await.create_collection(new_collection(&name("by"))).await.unwrap().into_inner();
        assert_eq!(internal.code, 0);
    }
    let report = report(&nodes[2]).await;
    let rate = report.rates.iter().find(|rate| rate.rate_type == "DDLCollection").unwrap();
    assert_eq!((rate.limit, report.nodes), (0.001, 3));
    assert!((rate.share * 3.0 - rate.limit).abs() < 1e-9);
    let count = |what: &str, database: &str| {
        let line = report.counts.iter().find(|line| line.what == what && line.database == database).unwrap();
        (line.used, line.limit)
    };
    assert_eq!((count("collections", ""), count("collections", "default")), ((6, 65_536), (6, 65_536)));
    assert_eq!((count("databases", ""), count("partitions x shards", "")), ((0, 64), (6, 65_536)));
}

#[tokio::test(flavor = "multi_thread")]
async fn denials_are_in_check_health_and_in_the_metrics() {
    let nodes = cluster_from_yaml("{enabled: true, force_deny_reading: true}").await;
    let mut client = nodes[1].milvus().await;
    let shelf = CreateDatabaseRequest {
        db_name: "shelf".into(),
        properties: vec![KeyValuePair { key: "database.force.deny.ddl".into(), value: "true".into() }],
        ..Default::default()
    };
    assert_eq!(client.create_database(shelf).await.unwrap().into_inner().code, 0);
    let inside = CreateCollectionRequest { db_name: "shelf".into(), ..new_collection("c") };
    let refused = client.create_collection(inside).await.unwrap().into_inner();
    let text = "quota exceeded[reason=access has been disabled by the administrator]";
    assert_eq!((refused.code, refused.retriable, refused.reason.as_str()), (9, false, text));
    let health = client.check_health(CheckHealthRequest::default()).await.unwrap().into_inner();
    assert!(health.is_healthy);
    assert_eq!(health.quota_states, [i32::from(QuotaState::DenyToRead)]);
    assert_eq!(health.reasons, ["access has been disabled by the administrator"]);
    let seen: Vec<(String, String)> =
        report(&nodes[1]).await.denials.into_iter().map(|line| (line.database, line.state)).collect();
    let expected = [("", "DenyToRead"), ("shelf", "DenyToDDL")].map(|(a, b)| (a.to_owned(), b.to_owned()));
    assert_eq!(seen, expected);
    nodes[1].raft.disk_full.store(true, Ordering::Relaxed);
    let health = client.check_health(CheckHealthRequest::default()).await.unwrap().into_inner();
    let states = [QuotaState::DenyToRead, QuotaState::DenyToWrite, QuotaState::DenyToDdl].map(i32::from);
    assert_eq!(health.quota_states, states);
    assert_eq!(health.reasons[1], "disk quota exceeded, please allocate more resources");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_counts_the_flushes_through_all_nodes() {
    // The rate is so low that no second call becomes due while the test runs.
    let nodes = cluster_from_yaml("{flush: {collection: 0.001}}").await;
    nodes[0].milvus().await.create_collection(new_collection("c")).await.unwrap();
    let mut codes = Vec::new();
    for node in nodes.iter().rev() {
        let request = FlushRequest { collection_names: vec!["c".into()], ..FlushRequest::default() };
        codes.push(node.milvus().await.flush(request).await.unwrap().into_inner().status.unwrap().code);
    }
    assert_eq!(codes, [0, 8, 8]);
    let report = report(&nodes[1]).await;
    assert!(report.enabled && report.rates.iter().all(|rate| rate.share == rate.limit), "{report:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_quotas_apply_to_the_next_call() {
    let nodes = cluster_from_yaml("{enabled: false, force_deny_ddl: true}").await;
    let mut client = nodes[1].milvus().await;
    for (enabled, code, states) in [(false, 0, 0), (true, 9, 1), (false, 0, 0)] {
        reconfigure(&nodes, |config| config.quota.enabled = enabled);
        assert_eq!(client.create_collection(new_collection("c")).await.unwrap().into_inner().code, code);
        let health = client.check_health(CheckHealthRequest::default()).await.unwrap().into_inner();
        assert_eq!(health.quota_states.len(), states);
        assert_eq!(report(&nodes[2]).await.enabled, enabled);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_limits_apply_to_new_objects() {
    let nodes = cluster_from_yaml("{}").await;
    let mut client = nodes[1].milvus().await;
    assert_eq!(client.create_collection(new_collection("long_name")).await.unwrap().into_inner().code, 0);
    reconfigure(&nodes, |config| config.limits.max_collections = 1);
    assert_eq!(client.create_collection(new_collection("b")).await.unwrap().into_inner().code, 102);

    reconfigure(&nodes, |config| config.limits = Limits { max_name_bytes: 6, ..Limits::default() });
    assert_eq!(client.create_collection(new_collection("sixsix")).await.unwrap().into_inner().code, 0);
    let database = CreateDatabaseRequest { db_name: "seven_7".into(), ..Default::default() };
    let index = CreateIndexRequest { index_name: "seven_7".into(), ..Default::default() };
    for refused in [
        client.create_collection(new_collection("seven_7")).await,
        client.create_database(database).await,
        client.create_index(index).await,
    ] {
        let reason = refused.unwrap().into_inner().reason;
        assert!(reason.contains("seven_7. The length of a name must not exceed 6 characters"), "{reason}");
    }
    let older = client.describe_collection(describe("long_name")).await.unwrap().into_inner();
    assert_eq!(older.status.unwrap().code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_partition_has_the_configured_name() {
    let nodes = cluster_from_yaml("{}").await;
    reconfigure(&nodes, |config| config.milvus.default_partition_name = "main".to_owned());
    let mut client = nodes[1].milvus().await;
    assert_eq!(client.create_collection(new_collection("c")).await.unwrap().into_inner().code, 0);
    let all = ShowPartitionsRequest { collection_name: "c".into(), ..Default::default() };
    assert_eq!(client.show_partitions(all).await.unwrap().into_inner().partition_names, ["main"]);
    let unnamed = GetPartitionStatisticsRequest { collection_name: "c".into(), ..Default::default() };
    assert_eq!(client.get_partition_statistics(unnamed).await.unwrap().into_inner().status.unwrap().code, 0);
    let main =
        DropPartitionRequest { collection_name: "c".into(), partition_name: "main".into(), ..Default::default() };
    let refused = client.drop_partition(main).await.unwrap().into_inner();
    assert!(refused.reason.starts_with("default partition cannot be deleted"), "{}", refused.reason);
}
