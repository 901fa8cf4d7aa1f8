//! Tests the backfill of a function that is added to a collection with rows.

use std::collections::BTreeSet;

use prost::Message;
use roost::pb::common::{IndexState, KeyValuePair};
use roost::pb::data::GetRecoveryInfoRequestV2;
use roost::pb::milvus::alter_collection_schema_request::action::Op;
use roost::pb::milvus::alter_collection_schema_request::{Action, AddRequest, FieldInfo};
use roost::pb::milvus::{AlterCollectionSchemaRequest, DescribeIndexRequest};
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
    env.wait_for_output("problems", &["miss rows", "compaction.enabled"]).await;

    // The old segments lack the input too. Searches read them until the new ones are indexed.
    env.set_role_knobs("datanode", Knobs { full_disk: true, ..Knobs::default() }).await;
    env.ctl("config unset compaction.enabled").await;
    let output_id = env.schema.fields.iter().map(|field| field.field_id).max().unwrap() + 2;
    let new =
        env.wait_for_segments("backfilled", |row| row.binlogs.iter().any(|group| group.field_id == output_id)).await;
    let new: BTreeSet<i64> = new.iter().map(|segment| segment.id).collect();
    assert_eq!(progress(&mut env).await, (IndexState::InProgress, ROWS));
    env.set_role_knobs("datanode", Knobs::default()).await;
    eventually("searches read the new segments", TIMEOUT, async || {
        (searched_segments(&env).await == new).then_some(())
    })
    .await;
    assert_eq!(progress(&mut env).await, (IndexState::Finished, 0));

    env.add_field(field("added", DataType::FloatVector), &[("dim", "8")]).await;
    assert_eq!(searched_segments(&env).await, new);
    env.check_rows("backfilled").await;
    env.finish().await;
}
