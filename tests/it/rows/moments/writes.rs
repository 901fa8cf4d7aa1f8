//! Wrong writes are undone, wherever the rows and the deletes of the moment have got to since.

use std::collections::BTreeMap;
use std::ops::Range;

use roost::pb::common::LoadState;
use roost::pb::milvus::{GetLoadStateRequest, TruncateCollectionRequest};
use roost::pb::schema::field_data::Field;
use roost::pb::schema::{DataType, FieldData, FloatArray, LongArray, ScalarField, VectorField};
use roost::pb::schema::{scalar_field, vector_field};
use roost_sim::rows::milvus_service_client::MilvusServiceClient as RowsClient;
use roost_sim::rows::{QueryRequest, WriteRequest};
use tonic::transport::Channel;

use super::start;
use crate::rows::leader::call;
use crate::rows::life::{NAME, TestEnv};
use crate::rows::operator::SESSION_S;
use crate::rows::storage_v3::{self, V2, V3, delete_and_compact, fill, rewrite};
use crate::support::client::{channel, check_status, with_timeout};

const DIMENSIONS: usize = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_undoes_a_wrong_delete_after_its_compaction() {
    let mut env = start().await;
    env.insert(0..200, 0).await;
    env.flush().await;
    env.delete(0..10).await;
    env.insert(200..220, 0).await;
    let moment = env.mark().await;
    env.insert(220..240, 0).await;
    delete_and_compact(&mut env, 5..210).await;
    env.ctl("gc run --wait").await;

    let time = env.rfc3339(moment.at_ms).await;
    env.ctl(&format!("--timeout 60 collection restore {NAME} --at {time} --as copy")).await;
    let [job] = &env.restore_jobs().await[..] else { panic!("there is one job") };
    assert_eq!((job.state.as_str(), job.snapshot.as_str()), ("completed", "default.rows"));
    let request = GetLoadStateRequest { collection_name: "copy".into(), ..Default::default() };
    assert_eq!(call!(env, milvus.get_load_state(request)).state(), LoadState::NotLoad);
    env.check_copy(job.id, &moment).await;
    env.load().await;
    env.check_rows("the source is as it was").await;
    env.finish().await;
}

/// Three moments share the unflushed segment and the buffer of deletes of each shard.
async fn restore_amid_writes(version: i64) {
    let mut env = storage_v3::start(version).await;
    fill(&mut env, version).await;
    let mut moments = Vec::new();
    for round in 0..3 {
        let first = 5000 + 100 * round;
        env.insert(first..first + 100, 0).await;
        env.delete((first - 10..first + 10).chain(10 * round..10 * (round + 1))).await;
        moments.push(env.mark().await);
    }
    // A key that returns is not hit by its earlier delete.
    env.insert(0..5, 0).await;
    moments.push(env.mark().await);
    env.check_moment(&moments[1], "from_buffers").await;
    // The waits for compactions look at the segments of all collections.
    env.client().remove("from_buffers").await.unwrap();

    delete_and_compact(&mut env, (0..2000).chain(5000..5150)).await;
    rewrite(&mut env, version).await;
    let compacted = env.mark().await;
    delete_and_compact(&mut env, 2000..2100).await;
    env.ctl("gc run --wait").await;
    for (number, moment) in moments.iter().chain([&compacted]).enumerate() {
        env.check_moment(moment, &format!("after_compactions_{number}")).await;
    }
    env.check_files("restored").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moment_divides_segments_and_deletes_of_storage_v2() {
    restore_amid_writes(V2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moment_divides_segments_and_deletes_of_storage_v3() {
    restore_amid_writes(V3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_and_a_truncation_are_undone() {
    let mut env = start().await;
    env.insert(0..100, 0).await;
    let before = env.mark().await;
    let job = env.start_import(5000..5100).await;
    env.wait_for_job(&job, "completed").await;
    env.keys.extend(5000..5100);
    env.delete([0, 5000]).await;
    env.insert(100..110, 0).await;
    let imported = env.mark().await;
    let request = TruncateCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    call!(env, milvus.truncate_collection(request));
    env.keys.clear();
    let truncated = env.mark().await;
    env.insert(50..60, 0).await;
    let refilled = env.mark().await;
    env.ctl("gc run --wait").await;

    for (moment, name) in [(before, "before"), (imported, "imported"), (truncated, "empty"), (refilled, "refilled")] {
        env.check_moment(&moment, name).await;
    }
    env.finish().await;
}

async fn proxy(env: &TestEnv) -> RowsClient<Channel> {
    let nodes = env.sim.nodes().await.unwrap();
    RowsClient::new(channel(&nodes.iter().find(|node| node.role == "proxy").unwrap().address))
}

/// Each number of the vectors is `version`.
async fn upsert(env: &mut TestEnv, keys: Range<i64>, version: f32) {
    let ids = Vec::from_iter(keys);
    let num_rows = ids.len();
    env.keys.extend(&ids);
    let ids = Field::Scalars(ScalarField { data: Some(scalar_field::Data::LongData(LongArray { data: ids })) });
    let numbers = vector_field::Data::FloatVector(FloatArray { data: vec![version; num_rows * DIMENSIONS] });
    let vectors = Field::Vectors(VectorField { dim: DIMENSIONS.try_into().unwrap(), data: Some(numbers) });
    let column = |(name, kind, field): (&str, DataType, Field)| FieldData {
        r#type: kind.into(),
        field_name: name.into(),
        field: Some(field),
        ..Default::default()
    };
    let request = WriteRequest {
        collection_name: NAME.into(),
        fields_data: [("id", DataType::Int64, ids), ("vector", DataType::FloatVector, vectors)].map(column).into(),
        num_rows: num_rows.try_into().unwrap(),
        ..Default::default()
    };
    check_status(with_timeout(proxy(env).await.upsert(request)).await.unwrap().status).unwrap();
}

/// Returns the number of rows of each version.
async fn versions(env: &TestEnv, collection: &str) -> BTreeMap<String, usize> {
    let request = QueryRequest {
        collection_name: collection.into(),
        expr: "id >= 0".into(),
        output_fields: vec!["vector".into()],
        ..Default::default()
    };
    let response = with_timeout(proxy(env).await.query(request)).await.unwrap();
    check_status(response.status).unwrap();
    let mut counts = BTreeMap::new();
    for column in response.fields_data {
        if let Some(Field::Vectors(VectorField { data: Some(vector_field::Data::FloatVector(all)), .. })) = column.field
        {
            all.data.chunks(DIMENSIONS).for_each(|vector| *counts.entry(vector[0].to_string()).or_default() += 1);
        }
    }
    counts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_upsert_is_undone() {
    let mut env = TestEnv::start_with_flags(Vec::new(), SESSION_S, None, &["--proxies=1".to_owned()]).await;
    env.wait_all_registered().await;
    env.create_index().await;
    env.load().await;
    upsert(&mut env, 0..100, 1.0).await;
    env.flush().await;
    upsert(&mut env, 70..110, 2.0).await;
    let moment = env.mark().await;
    upsert(&mut env, 0..120, 3.0).await;
    delete_and_compact(&mut env, [0]).await;

    env.check_moment(&moment, "copy").await;
    assert_eq!(versions(&env, "copy").await, [("1".into(), 70), ("2".into(), 40)].into());
    assert_eq!(versions(&env, NAME).await, [("3".into(), 119)].into());
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moments_before_and_after_a_change_of_the_wal_are_restored() {
    let flags = ["--wals=woodpecker,kafka".to_owned()];
    let mut env = TestEnv::start_with_flags(Vec::new(), 3, None, &flags).await;
    env.create_index().await;
    env.insert(0..100, 0).await;
    let before = env.mark().await;
    env.delete(0..10).await;
    env.ctl("wal change kafka").await;
    env.insert(100..110, 0).await;
    let after = env.mark().await;
    env.delete(50..105).await;
    env.check_moment(&before, "before").await;
    env.check_moment(&after, "after").await;
    env.finish().await;
}
