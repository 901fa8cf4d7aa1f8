//! A copy has the fields, partitions and indexes of its moment, whatever was added, dropped or renamed since.

use roost::client::data::RestoreCollectionRequest;
use roost::pb::index::DescribeIndexRequest;
use roost::pb::milvus::alter_collection_schema_request::action::Op;
use roost::pb::milvus::alter_collection_schema_request::drop_request::Identifier;
use roost::pb::milvus::alter_collection_schema_request::{Action, DropRequest};
use roost::pb::milvus::{AlterCollectionSchemaRequest, RenameCollectionRequest, ShowPartitionsRequest};
use roost::pb::schema::{DataType, FieldSchema};

use super::start;
use crate::rows::leader::call;
use crate::rows::life::{NAME, TestEnv};
use crate::rows::loaded::{create_index, drop_index};
use crate::rows::storage_v3::{self, V2, V3, fill, rewrite};
use crate::support::client::with_timeout;

async fn add_number(env: &mut TestEnv, name: &str) {
    env.add_field(FieldSchema { name: name.into(), data_type: DataType::Int64.into(), ..Default::default() }, &[])
        .await;
}

async fn drop_field(env: &mut TestEnv, name: &str) {
    let identifier = Some(Identifier::FieldName(name.into()));
    let action = Some(Action { op: Some(Op::DropRequest(DropRequest { identifier, ..Default::default() })) });
    let request = AlterCollectionSchemaRequest { collection_name: NAME.into(), action, ..Default::default() };
    call!(env, milvus.alter_collection_schema(request));
}

/// Returns the names of the fields, and the number of indexes.
async fn shape(env: &mut TestEnv, name: &str) -> (Vec<String>, usize) {
    let described = env.client().describe(name).await.unwrap();
    let request = DescribeIndexRequest { collection_id: described.collection_id, ..Default::default() };
    let indexes = with_timeout(env.leader.datacoord.clone().describe_index(request)).await.unwrap().index_infos;
    (described.schema.unwrap().fields.into_iter().map(|field| field.name).collect(), indexes.len())
}

async fn partitions(env: &mut TestEnv, name: &str) -> Vec<String> {
    let request = ShowPartitionsRequest { collection_name: name.into(), ..Default::default() };
    let mut names = call!(env, milvus.show_partitions(request)).partition_names;
    names.sort_unstable();
    names
}

async fn rename(env: &mut TestEnv, from: (&str, &str), to: (&str, &str)) {
    let request = RenameCollectionRequest {
        base: None,
        db_name: from.0.into(),
        old_name: from.1.into(),
        new_db_name: to.0.into(),
        new_name: to.1.into(),
    };
    call!(env, milvus.rename_collection(request));
}

async fn restore_dropped_field(version: i64) {
    let mut env = storage_v3::start(version).await;
    add_number(&mut env, "year").await;
    fill(&mut env, version).await;
    create_index(&mut env, "year", "INVERTED").await;
    env.insert(5000..5010, 0).await;
    let before = env.mark().await;
    env.flush().await;
    drop_field(&mut env, "year").await;
    add_number(&mut env, "pages").await;
    env.insert(5010..5020, 0).await;
    let after = env.mark().await;
    env.flush().await;
    rewrite(&mut env, version).await;
    env.ctl("gc run --wait").await;

    env.check_moment(&before, "before").await;
    assert_eq!(shape(&mut env, "before").await, (["id", "vector", "year"].map(String::from).into(), 2));
    env.check_moment(&after, "after").await;
    assert_eq!(shape(&mut env, "after").await, (["id", "vector", "pages"].map(String::from).into(), 1));
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_field_of_storage_v2_returns_with_its_index() {
    restore_dropped_field(V2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_field_of_storage_v3_returns_with_its_index() {
    restore_dropped_field(V3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_partition_returns_with_its_unflushed_rows_and_a_dropped_index_too() {
    let mut env = start().await;
    let old = env.ensure_partition("old").await;
    env.insert(0..50, 0).await;
    env.insert(100..150, old).await;
    env.flush().await;
    env.insert(150..160, old).await;
    env.delete([0, 100, 150]).await;
    let before = env.mark().await;
    env.drop_partition("old").await;
    env.keys.retain(|key| *key < 100);
    let new = env.ensure_partition("new").await;
    env.insert(200..210, new).await;
    let after = env.mark().await;
    drop_index(&mut env, "vector").await;
    env.ctl("gc run --wait").await;

    env.check_moment(&before, "before").await;
    assert_eq!(partitions(&mut env, "before").await, ["_default", "old"]);
    env.check_moment(&after, "after").await;
    assert_eq!(partitions(&mut env, "after").await, ["_default", "new"]);
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_means_the_collection_that_had_it_at_the_moment_or_else_has_it_now() {
    let mut env = start().await;
    env.insert(0..100, 0).await;
    let moment = env.mark().await;
    env.delete(0..50).await;
    rename(&mut env, ("default", NAME), ("default", "renamed")).await;
    env.client().create(NAME).await.unwrap();

    env.check_moment(&moment, "by_former_name").await;
    let request = RestoreCollectionRequest { collection: "renamed".into(), ..moment.request("by_present_name") };
    let job_id = env.begin_restore(request).await;
    env.check_copy(job_id, &moment).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_collection_returns_also_from_a_dropped_database() {
    let mut env = start().await;
    env.ctl("db create shop").await;
    rename(&mut env, ("default", NAME), ("shop", NAME)).await;
    env.insert(0..100, 0).await;
    env.delete(0..10).await;
    let moment = env.mark().await;
    env.delete(10..60).await;
    env.insert(100..110, 0).await;
    let last = env.mark().await;
    env.ctl(&format!("collection drop {NAME} --db shop")).await;
    env.ctl("gc run --wait").await;
    let in_shop = |request| RestoreCollectionRequest { db_name: "shop".into(), ..request };
    let elsewhere = RestoreCollectionRequest { new_db_name: "default".into(), ..in_shop(last.request("last")) };
    let job_id = env.begin_restore(elsewhere).await;
    env.check_copy(job_id, &last).await;

    env.ctl("db drop shop").await;
    env.ctl("gc run --wait").await;
    let reason = env.refused_restore(in_shop(moment.request(NAME))).await;
    assert!(reason.contains("shop"), "{reason}");
    env.ctl("db create shop").await;
    let job_id = env.begin_restore(in_shop(moment.request(NAME))).await;
    env.check_copy(job_id, &moment).await;
    env.finish().await;
}
