//! Tests the backfill of a function that is added to a collection with rows.

use std::collections::BTreeSet;

use prost::Message;
use roost::pb::common::{IndexState, KeyValuePair};
use roost::pb::data::GetRecoveryInfoRequestV2;
use roost::pb::index;
use roost::pb::milvus::alter_collection_schema_request::action::Op;
use roost::pb::milvus::alter_collection_schema_request::{Action, AddRequest, FieldInfo};
use roost::pb::milvus::{
    AlterCollectionRequest, AlterCollectionSchemaRequest, DescribeCollectionRequest, DescribeIndexRequest,
    GetQuerySegmentInfoRequest,
};
use roost::pb::schema::{DataType, FieldSchema, FunctionSchema, FunctionType};
use roost::pb::sim::Knobs;

use super::TIMEOUT;
use super::leader::call;
use super::life::{NAME, TestEnv};
use super::upgrade::NEW;
use crate::support::client::with_timeout;
use crate::support::config::Settings;
use crate::support::eventually;

/// Enough for an index in each of two shards.
const ROWS: i64 = 3000;
const OUTPUT: &str = "scores";

fn field(name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema { name: name.into(), data_type: data_type.into(), ..Default::default() }
}

async fn add_bm25(env: &mut TestEnv, input: &str) {
    let params = [("index_type", "SPARSE_INVERTED_INDEX"), ("metric_type", "BM25")];
    let output = FieldInfo {
        field_schema: Some(field(OUTPUT, DataType::SparseFloatVector).encode_to_vec()),
        extra_params: params.map(|(key, value)| KeyValuePair { key: key.into(), value: value.into() }).into(),
        ..Default::default()
    };
    let function = FunctionSchema {
        name: "bm25".into(),
        r#type: FunctionType::Bm25.into(),
        input_field_names: vec![input.into()],
        output_field_names: vec![OUTPUT.into()],
        ..Default::default()
    };
    let add = AddRequest { field_infos: vec![output], func_schema: vec![function], ..Default::default() };
    let action = Some(Action { op: Some(Op::AddRequest(add)) });
    let request = AlterCollectionSchemaRequest { collection_name: NAME.into(), action, ..Default::default() };
    let response = with_timeout(env.client().milvus.alter_collection_schema(request)).await.unwrap();
    assert_eq!(response.status.unwrap().reason, "");
}

/// Returns the state and the pending rows of the output's index.
async fn progress(env: &mut TestEnv) -> (IndexState, i64) {
    let request =
        DescribeIndexRequest { collection_name: NAME.into(), index_name: OUTPUT.into(), ..Default::default() };
    let index = call!(env, milvus.describe_index(request)).index_descriptions.remove(0);
    (index.state(), index.pending_index_rows)
}

/// Whether a proxy lets clients search the output. It also needs the field of each function and index that it gets.
async fn proxies_see_output(env: &mut TestEnv) -> bool {
    let request = index::DescribeIndexRequest { collection_id: env.collection_id, ..Default::default() };
    let indexes = with_timeout(env.leader.datacoord.clone().describe_index(request)).await.unwrap().index_infos;
    let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    let schema = call!(env, rootcoord.describe_collection(request)).schema.unwrap();
    let has_output = schema.fields.iter().any(|field| field.name == OUTPUT);
    assert_eq!(schema.functions.len(), usize::from(has_output));
    assert_eq!(indexes.len(), 1 + usize::from(has_output));
    has_output
}

async fn searched_segments(env: &TestEnv) -> BTreeSet<i64> {
    let request = GetRecoveryInfoRequestV2 { collection_id: env.collection_id, ..Default::default() };
    let info = with_timeout(env.leader.datacoord.clone().get_recovery_info_v2(request)).await.unwrap();
    info.segments.iter().map(|segment| segment.id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_of_an_added_field_is_backfilled_for_good() {
    let mut env = TestEnv::start_with_flags(Settings::new(), 10, None, &[format!("--milvus-version={NEW}")]).await;
    env.wait_all_registered().await;
    env.create_index().await;
    env.insert(0..ROWS, 0).await;
    env.flush().await;
    env.wait_indexed(ROWS).await;
    env.load().await;

    // A backfill that cannot run is a problem at once.
    env.ctl("config set compaction.enabled=false").await;
    env.add_field(field("title", DataType::VarChar), &[("max_length", "64"), ("enable_analyzer", "true")]).await;
    add_bm25(&mut env, "title").await;
    assert_eq!(progress(&mut env).await, (IndexState::InProgress, ROWS));
    env.wait_for_output("problems", &["cannot be searched", "compaction.enabled"]).await;
    let delete_keys = vec!["backfilling_fields".to_owned()];
    let request = AlterCollectionRequest { collection_name: NAME.into(), delete_keys, ..Default::default() };
    let status = with_timeout(env.client().milvus.alter_collection(request)).await.unwrap();
    assert!(status.reason.contains("reserved"), "{status:?}");
    assert!(!proxies_see_output(&mut env).await);

    // The old segments lack the input too. Searches read them until the new ones are indexed.
    env.set_role_knobs("datanode", Knobs { full_disk: true, ..Knobs::default() }).await;
    env.ctl("config unset compaction.enabled").await;
    let output_id = env.schema.fields.iter().map(|field| field.field_id).max().unwrap() + 2;
    let new =
        env.wait_for_segments("backfilled", |row| row.binlogs.iter().any(|group| group.field_id == output_id)).await;
    let new: BTreeSet<i64> = new.iter().map(|segment| segment.id).collect();
    assert_eq!(progress(&mut env).await, (IndexState::InProgress, ROWS));
    env.set_role_knobs("querynode", Knobs { slow_ms: 500, ..Knobs::default() }).await;
    env.set_role_knobs("datanode", Knobs::default()).await;
    eventually("searches read the new segments", TIMEOUT, async || {
        (searched_segments(&env).await == new).then_some(())
    })
    .await;

    // Proxies see the output only once the slow query nodes have the new segments.
    eventually("the index is finished", TIMEOUT, async || {
        (progress(&mut env).await == (IndexState::Finished, 0)).then_some(())
    })
    .await;
    assert!(proxies_see_output(&mut env).await);
    let request = GetQuerySegmentInfoRequest { collection_name: NAME.into(), ..Default::default() };
    let loaded = with_timeout(env.client().milvus.get_query_segment_info(request)).await.unwrap().infos;
    assert!(new.is_subset(&loaded.iter().map(|segment| segment.segment_id).collect()), "{loaded:?}");
    env.set_role_knobs("querynode", Knobs::default()).await;

    env.add_field(field("added", DataType::FloatVector), &[("dim", "8")]).await;
    assert_eq!(searched_segments(&env).await, new);
    env.check_rows("backfilled").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_of_an_empty_collection_can_be_searched_at_once() {
    let mut env = TestEnv::start_with_flags(Settings::new(), 10, None, &[format!("--milvus-version={NEW}")]).await;
    env.wait_all_registered().await;
    env.create_index().await;
    env.load().await;
    env.add_field(field("title", DataType::VarChar), &[("max_length", "64"), ("enable_analyzer", "true")]).await;
    add_bm25(&mut env, "title").await;
    assert!(proxies_see_output(&mut env).await);
    env.finish().await;
}
