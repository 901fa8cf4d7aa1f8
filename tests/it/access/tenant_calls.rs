//! Tests of one tenant's calls: its ceilings hold, its limits are its own problem, and its calls count for it.

use prost::Message;
use roost::pb::common::KeyValuePair;
use roost::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost::pb::milvus::{AlterCollectionRequest, CreatePartitionRequest, FlushRequest, LoadCollectionRequest};
use roost::pb::schema::field_data::Field;
use roost::pb::schema::{DataType, FieldData, FloatArray, LongArray, ScalarField, VectorField};
use roost::pb::schema::{scalar_field, vector_field};
use roost_sim::rows::milvus_service_client::MilvusServiceClient as RowsClient;
use roost_sim::rows::{HybridSearchRequest, PlaceholderGroup, PlaceholderValue, SearchRequest, WriteRequest};
use tonic::transport::Channel;

use super::tenant::{FIRST, Tenant, count, in_shop};
use super::*;
use crate::support::client::channel;

const RATE_LIMITED: i32 = 8;
const QUOTA_EXCEEDED: i32 = 9;
const NOT_PERMITTED: i32 = 1401;

impl Tenant {
    fn milvus(&self) -> MilvusServiceClient<Channel> {
        MilvusServiceClient::new(channel(&self.address(1)))
    }

    async fn insert(&self, rows: u32) -> roost::pb::common::Status {
        let ids = scalar_field::Data::LongData(LongArray { data: (0..rows.into()).collect() });
        let vectors = vector_field::Data::FloatVector(FloatArray { data: vec![0.5; rows as usize * 8] });
        let column = |name: &str, kind: DataType, field| FieldData {
            r#type: kind.into(),
            field_name: name.into(),
            field: Some(field),
            ..Default::default()
        };
        let fields_data = vec![
            column("id", DataType::Int64, Field::Scalars(ScalarField { data: Some(ids) })),
            column("vector", DataType::FloatVector, Field::Vectors(VectorField { dim: 8, data: Some(vectors) })),
        ];
        let request =
            WriteRequest { collection_name: "docs".into(), fields_data, num_rows: rows, ..Default::default() };
        let response = RowsClient::new(channel(&self.address(1))).insert(in_shop(FIRST, request)).await;
        response.unwrap().into_inner().status.unwrap_or_default()
    }

    async fn set_property(&self, key: &str, value: &str) -> i32 {
        let properties = vec![KeyValuePair { key: key.into(), value: value.into() }];
        let request = AlterCollectionRequest { collection_name: "docs".into(), properties, ..Default::default() };
        self.milvus().alter_collection(in_shop("root:Milvus", request)).await.unwrap().into_inner().code
    }

    /// Returns how many of 40 queries pass.
    async fn passing_queries(&self) -> usize {
        let address = self.address(1);
        let codes = futures::future::join_all((0..40).map(|_| count(&address, FIRST))).await;
        codes.into_iter().filter(|status| status.as_ref().unwrap().code != RATE_LIMITED).count()
    }

    async fn wait_for_limit(&self, subject: &str) {
        let report = soon(subject, async || {
            let report: Value = serde_json::from_str(&self.ctl("problems").await.stdout).ok()?;
            report["problems"].as_array()?.iter().any(|problem| problem["subject"] == subject).then_some(report)
        });
        let report = report.await;
        let kinds = Vec::from_iter(report["problems"].as_array().unwrap().iter().map(|problem| &problem["kind"]));
        assert!(kinds.iter().all(|kind| **kind != "requests_denied"), "{report}");
        for command in ["problems", "health"] {
            soon("the cluster is healthy", async || (self.ctl(command).await.code == 0).then_some(())).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_property_raises_a_rate_or_takes_a_reserved_group() {
    let tenant = Tenant::start(1).await;
    assert_eq!(tenant.set_property("collection.queryRate.max.qps", "100000").await, 0);
    assert_eq!(tenant.passing_queries().await, 40);
    let is_limited = async || (tenant.passing_queries().await < 10).then_some(());
    let is_free = async || (tenant.passing_queries().await == 40).then_some(());
    tenant.ctl("ceiling set shop --query 3").await.ok();
    soon("the ceiling holds", is_limited).await;
    tenant.ctl("ceiling unset shop query").await.ok();
    soon("the ceiling is gone", is_free).await;
    tenant.ctl("config set quota.dql.enabled=true quota.dql.query.collection=3").await.ok();
    soon("the setting holds", is_limited).await;

    tenant.ctl("ceiling set shop --search 1").await.ok();
    let mut codes = Vec::new();
    for _ in 0..5 {
        let hybrid = HybridSearchRequest { collection_name: "docs".into(), ..Default::default() };
        let response = RowsClient::new(channel(&tenant.address(1))).hybrid_search(in_shop(FIRST, hybrid)).await;
        codes.push(response.unwrap().into_inner().status.unwrap_or_default().code);
    }
    assert!(codes[0] != RATE_LIMITED && codes.contains(&RATE_LIMITED), "the proxy counts none of them: {codes:?}");

    tenant.ctl("group create vip").await.ok();
    tenant.ctl("ceiling set default --resource-groups vip").await.ok();
    assert_eq!(tenant.set_property("collection.resource_groups", "vip").await, NOT_PERMITTED);
    let load = LoadCollectionRequest {
        collection_name: "docs".into(),
        resource_groups: vec!["vip".into()],
        ..Default::default()
    };
    assert_eq!(tenant.milvus().load_collection(in_shop(FIRST, load)).await.unwrap().into_inner().code, NOT_PERMITTED);

    tenant.ctl("ceiling set shop --ddl 0").await.ok();
    let create =
        CreatePartitionRequest { collection_name: "docs".into(), partition_name: "p".into(), ..Default::default() };
    assert_eq!(
        tenant.milvus().create_partition(in_shop(FIRST, create)).await.unwrap().into_inner().code,
        QUOTA_EXCEEDED
    );
    assert_eq!(tenant.ctl("ceiling list").await.json()["databases"].as_array().unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_counts_with_its_vectors_whatever_number_it_states() {
    for nq in [0, 1] {
        let tenant = Tenant::with_milvus(1, "3.0.0").await;
        tenant.ctl("ceiling set shop --search 10").await.ok();
        let placeholders = vec![PlaceholderValue { values: vec![vec![0; 32]; 1000], ..Default::default() }];
        let placeholder_group = PlaceholderGroup { placeholders }.encode_to_vec();
        let search = SearchRequest { collection_name: "docs".into(), placeholder_group, nq, ..Default::default() };
        for is_limited in [false, true] {
            let response = RowsClient::new(channel(&tenant.address(1))).search(in_shop(FIRST, search.clone())).await;
            let status = response.unwrap().into_inner().status.unwrap_or_default();
            assert_eq!(status.code == RATE_LIMITED, is_limited, "{status:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_at_its_limit_is_named_and_the_cluster_stays_healthy() {
    let tenant = Tenant::start(1).await;
    assert_eq!(tenant.insert(100).await.code, 0);
    let flush = FlushRequest { collection_names: vec!["docs".into()], ..Default::default() };
    tenant.milvus().flush(in_shop(FIRST, flush)).await.unwrap();
    tenant.ctl("db alter shop --set database.diskQuota.mb=100000").await.ok();
    for (ceiling, reason) in [("disk", "disk quota exceeded"), ("memory", "memory ceiling")] {
        tenant.ctl(&format!("ceiling set shop --{ceiling} 10")).await.ok();
        tenant.wait_for_limit(&format!("shop: {ceiling}")).await;
        let denial = soon("inserts are denied", async || Some(tenant.insert(1).await).filter(|it| it.code != 0)).await;
        assert!(denial.code == QUOTA_EXCEEDED && denial.reason.contains(reason), "{denial:?}");
        assert_eq!(count(&tenant.address(1), FIRST).await.unwrap().code, 0);
        tenant.ctl(&format!("ceiling unset shop {ceiling}")).await.ok();
        soon("inserts pass", async || (tenant.insert(1).await.code == 0).then_some(())).await;
    }
    tenant.cluster.wait_for_end_of_problem("database_limit").await;
    tenant.ctl("ceiling set shop --collections 1 --memory 10").await.ok();
    tenant.wait_for_limit("shop: collections").await;
    tenant.ctl("load release docs --db shop").await.ok();
    let refused = tenant.ctl("load start docs --db shop").await;
    assert!(format!("{refused:?}").contains("memory ceiling of 10 bytes"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_rows_and_bytes_count_for_their_database() {
    let tenant = Tenant::start(1).await;
    for rows in [300, 20] {
        assert_eq!(tenant.insert(rows).await.code, 0);
    }
    let mut stray = with_token("root:Milvus", LoadCollectionRequest::default());
    stray.metadata_mut().insert("dbname", "missing".parse().unwrap());
    tenant.milvus().load_collection(stray).await.unwrap();

    let listed = tenant.ctl("call list --database shop --method Insert").await.json();
    let shop = &listed["databases"][0];
    assert_eq!([&shop["calls"], &shop["written_rows"]], [2, 320], "{listed}");
    assert!(shop["received_bytes"].as_u64().unwrap() > 320 * 32 && shop["sent_bytes"].as_u64().unwrap() > 320);
    assert_eq!(tenant.ctl("call list").await.json()["databases"].as_array().unwrap().len(), 1);

    let metrics = get(&tenant.cluster.addrs(1).http, "/metrics").await.1;
    assert!(metrics.contains("roost_database_written_rows_total{db_name=\"shop\"} 320\n"));
    assert!(metrics.contains("kind=\"write\",outcome=\"ok\"} 2\n"));
    assert!(metrics.contains("roost_database_call_seconds_count{"));
}
