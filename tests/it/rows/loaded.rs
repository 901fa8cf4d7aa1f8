//! Tests that changes to a loaded collection reach its query nodes.

use std::collections::BTreeSet;

use roost::pb::common::KeyValuePair;
use roost::pb::milvus::{CreateIndexRequest, DescribeCollectionRequest, DropIndexRequest, TruncateCollectionRequest};
use roost::pb::query::query_node_client::QueryNodeClient;
use roost::pb::query::{GetDataDistributionRequest, GetDataDistributionResponse, SegmentVersionInfo};
use roost::pb::schema::{CollectionSchema, DataType, FieldSchema};

use super::TIMEOUT;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::operator::SESSION_S;
use crate::support::client::{channel, new_collection, with_timeout};
use crate::support::config::Settings;
use crate::support::eventually;

async fn reports(env: &TestEnv, role: &str) -> Option<Vec<GetDataDistributionResponse>> {
    let mut reports = Vec::new();
    for node in env.sim.nodes().await.ok()?.iter().filter(|node| node.role == role) {
        let mut client = QueryNodeClient::new(channel(&node.address));
        reports.push(with_timeout(client.get_data_distribution(GetDataDistributionRequest::default())).await.ok()?);
    }
    Some(reports)
}

/// Returns the sealed segments that query nodes report.
pub(super) async fn loaded_segments(env: &TestEnv) -> Option<Vec<SegmentVersionInfo>> {
    Some(reports(env, "querynode").await?.into_iter().flat_map(|report| report.segments).collect())
}

/// Waits until every loaded segment has indexes of these types, and no others.
pub(super) async fn wait_for_indexes(env: &TestEnv, types: &[&str]) {
    let wanted: BTreeSet<&str> = types.iter().copied().collect();
    eventually(&format!("the nodes have {types:?}"), TIMEOUT, async || {
        let fits = |copy: &SegmentVersionInfo| {
            copy.index_info.values().map(|index| index.index_name.as_str()).collect::<BTreeSet<_>>() == wanted
        };
        loaded_segments(env).await.filter(|copies| !copies.is_empty() && copies.iter().all(fits))
    })
    .await;
}

pub(super) async fn create_index(env: &mut TestEnv, field: &str, index_type: &str) {
    let request = CreateIndexRequest {
        collection_name: NAME.into(),
        field_name: field.into(),
        index_name: field.into(),
        extra_params: vec![KeyValuePair { key: "index_type".into(), value: index_type.into() }],
        ..Default::default()
    };
    call!(env, milvus.create_index(request));
}

pub(super) async fn drop_index(env: &mut TestEnv, name: &str) {
    let request = DropIndexRequest { collection_name: NAME.into(), index_name: name.into(), ..Default::default() };
    call!(env, milvus.drop_index(request));
}

/// Replaces the collection by one with a clustering key and a JSON field.
pub(super) async fn recreate_with_scalars(env: &mut TestEnv) {
    env.client().remove(NAME).await.unwrap();
    let mut request = new_collection(NAME).into_inner();
    let mut schema: CollectionSchema = prost::Message::decode(&request.schema[..]).unwrap();
    for (name, data_type) in [("year", DataType::Int32), ("notes", DataType::Json)] {
        schema.fields.push(FieldSchema {
            name: name.into(),
            data_type: data_type.into(),
            is_clustering_key: name == "year",
            ..Default::default()
        });
    }
    request.schema = prost::Message::encode_to_vec(&schema);
    call!(env, milvus.create_collection(request));
    let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    env.collection_id = call!(env, milvus.describe_collection(request)).collection_id;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loaded_segments_follow_their_indexes_and_statistics() {
    let mut env = TestEnv::start().await;
    recreate_with_scalars(&mut env).await;
    env.create_index().await;
    create_index(&mut env, "year", "INVERTED").await;
    env.load().await;
    env.insert(0..3000, 0).await;
    env.flush().await;
    wait_for_indexes(&env, &["IVF_FLAT", "INVERTED"]).await;

    drop_index(&mut env, "year").await;
    create_index(&mut env, "year", "BITMAP").await;
    create_index(&mut env, "id", "STL_SORT").await;
    wait_for_indexes(&env, &["IVF_FLAT", "BITMAP", "STL_SORT"]).await;

    drop_index(&mut env, "year").await;
    drop_index(&mut env, "id").await;
    wait_for_indexes(&env, &["IVF_FLAT"]).await;

    eventually("the nodes have the JSON statistics", TIMEOUT, async || {
        loaded_segments(&env).await.filter(|copies| copies.iter().all(|copy| copy.json_stats_info.len() == 1))
    })
    .await;
    env.check_rows("the indexes have changed").await;

    env.ctl(&format!("compaction run {NAME} --cluster")).await;
    eventually("a delegator has the statistics of the partition", TIMEOUT, async || {
        let mut views = reports(&env, "streamingnode").await?.into_iter().flat_map(|report| report.leader_views);
        views.find(|view| view.partition_stats_versions.len() == 1)
    })
    .await;
    env.check_rows("clustered").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_search_finds_a_row_after_its_truncation_is_answered() {
    let mut env = TestEnv::start_with(Settings::new(), SESSION_S).await;
    env.create_index().await;
    env.load().await;
    let truncation = TruncateCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    for round in 0..5 {
        env.insert(round * 100..round * 100 + 100, 0).await;
        env.check_rows("written").await;
        call!(env, milvus.truncate_collection(truncation));
        env.keys.clear();
        env.check_rows("truncated by a client").await;
    }
    env.insert(1000..1100, 0).await;
    env.check_rows("written").await;
    call!(env, rootcoord.truncate_collection(truncation));
    env.keys.clear();
    env.check_rows("truncated by a proxy").await;
    env.finish().await;
}
