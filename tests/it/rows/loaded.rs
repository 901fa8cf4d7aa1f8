//! Changes of a loaded collection reach its query nodes.

use std::collections::BTreeSet;

use roost::pb::common::KeyValuePair;
use roost::pb::milvus::{CreateIndexRequest, DescribeCollectionRequest, DropIndexRequest, TruncateCollectionRequest};
use roost::pb::query::query_node_client::QueryNodeClient;
use roost::pb::query::{GetDataDistributionRequest, GetDataDistributionResponse, SegmentVersionInfo};
use roost::pb::schema::{CollectionSchema, DataType, FieldSchema};

use super::RECOVERY;
use super::leader::ask;
use super::life::{Life, NAME};
use super::operator::SESSION_S;
use crate::support::client::{answered, channel, new_collection};
use crate::support::config::Settings;
use crate::support::eventually;

async fn reports(life: &Life, role: &str) -> Option<Vec<GetDataDistributionResponse>> {
    let mut reports = Vec::new();
    for node in life.sim.nodes().await.ok()?.iter().filter(|node| node.role == role) {
        let mut client = QueryNodeClient::new(channel(&node.address));
        reports.push(answered(client.get_data_distribution(GetDataDistributionRequest::default())).await.ok()?);
    }
    Some(reports)
}

/// Returns the sealed segments that query nodes report.
pub(super) async fn copies(life: &Life) -> Option<Vec<SegmentVersionInfo>> {
    Some(reports(life, "querynode").await?.into_iter().flat_map(|report| report.segments).collect())
}

/// Waits until every loaded segment has indexes of these types, and no others.
pub(super) async fn have_indexes(life: &Life, types: &[&str]) {
    let wanted: BTreeSet<&str> = types.iter().copied().collect();
    eventually(&format!("the nodes have {types:?}"), RECOVERY, async || {
        let fits = |copy: &SegmentVersionInfo| {
            copy.index_info.values().map(|index| index.index_name.as_str()).collect::<BTreeSet<_>>() == wanted
        };
        copies(life).await.filter(|copies| !copies.is_empty() && copies.iter().all(fits))
    })
    .await;
}

pub(super) async fn create_index(life: &mut Life, field: &str, index_type: &str) {
    let request = CreateIndexRequest {
        collection_name: NAME.into(),
        field_name: field.into(),
        index_name: field.into(),
        extra_params: vec![KeyValuePair { key: "index_type".into(), value: index_type.into() }],
        ..Default::default()
    };
    ask!(life, milvus.create_index(request));
}

pub(super) async fn drop_index(life: &mut Life, name: &str) {
    let request = DropIndexRequest { collection_name: NAME.into(), index_name: name.into(), ..Default::default() };
    ask!(life, milvus.drop_index(request));
}

/// Replaces the collection by one with a clustering key and a JSON field.
pub(super) async fn with_scalars(life: &mut Life) {
    life.client().remove(NAME).await.unwrap();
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
    ask!(life, milvus.create_collection(request));
    let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    life.collection_id = ask!(life, milvus.describe_collection(request)).collection_id;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loaded_segments_follow_their_indexes_and_statistics() {
    let mut life = Life::begin().await;
    with_scalars(&mut life).await;
    life.index().await;
    create_index(&mut life, "year", "INVERTED").await;
    life.load().await;
    life.insert(0..3000, 0).await;
    life.flush().await;
    have_indexes(&life, &["IVF_FLAT", "INVERTED"]).await;

    drop_index(&mut life, "year").await;
    create_index(&mut life, "year", "BITMAP").await;
    create_index(&mut life, "id", "STL_SORT").await;
    have_indexes(&life, &["IVF_FLAT", "BITMAP", "STL_SORT"]).await;

    drop_index(&mut life, "year").await;
    drop_index(&mut life, "id").await;
    have_indexes(&life, &["IVF_FLAT"]).await;

    eventually("the nodes have the JSON statistics", RECOVERY, async || {
        copies(&life).await.filter(|copies| copies.iter().all(|copy| copy.json_stats_info.len() == 1))
    })
    .await;
    life.check("the indexes have changed").await;

    life.ctl(&format!("compaction run {NAME} --cluster")).await;
    eventually("a delegator has the statistics of the partition", RECOVERY, async || {
        let mut views = reports(&life, "streamingnode").await?.into_iter().flat_map(|report| report.leader_views);
        views.find(|view| view.partition_stats_versions.len() == 1)
    })
    .await;
    life.check("clustered").await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_search_finds_a_row_after_its_truncation_is_answered() {
    let mut life = Life::begin_with(Settings::new(), SESSION_S).await;
    life.index().await;
    life.load().await;
    let truncation = TruncateCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    for round in 0..5 {
        life.insert(round * 100..round * 100 + 100, 0).await;
        life.check("written").await;
        ask!(life, milvus.truncate_collection(truncation));
        life.keys.clear();
        life.check("truncated by a client").await;
    }
    life.insert(1000..1100, 0).await;
    life.check("written").await;
    ask!(life, rootcoord.truncate_collection(truncation));
    life.keys.clear();
    life.check("truncated by a proxy").await;
    life.end().await;
}
