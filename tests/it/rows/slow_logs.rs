//! Tests WALs that are as slow as Woodpecker on S3, lose responses, or receive a message twice. An acknowledged change
//! must be usable immediately, and no row may be affected.

use std::time::Duration;

use prost::Message;
use roost::pb::common;
use roost::pb::milvus::{
    AddCollectionFieldRequest, CreateAliasRequest, CreatePartitionRequest, DescribeCollectionRequest, DropAliasRequest,
    ShowPartitionsRequest, TruncateCollectionRequest,
};
use roost::pb::schema::{DataType, FieldSchema};
use roost::pb::sim::{Knobs, Power};
use serde_json::Value;
use tonic::Request;

use super::leader::call;
use super::life::{NAME, TestEnv};
use super::operator::items;
use crate::support::client::{check_status, with_timeout};
use crate::support::soon;

/// Woodpecker's interval between syncs on an object store.
const SYNC_MS: u32 = 200;

pub(super) fn new_field(name: &str) -> AddCollectionFieldRequest {
    let field =
        FieldSchema { name: name.into(), data_type: DataType::Int64.into(), nullable: true, ..Default::default() };
    AddCollectionFieldRequest { collection_name: NAME.into(), schema: field.encode_to_vec(), ..Default::default() }
}

fn truncate_request() -> TruncateCollectionRequest {
    TruncateCollectionRequest { collection_name: NAME.into(), ..Default::default() }
}

pub(super) fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(1));
    request
}

#[track_caller]
fn assert_unfinished(status: &common::Status) {
    assert!(status.code == 2 && !status.retriable && status.reason.contains("is committed"), "{status:?}");
}

impl TestEnv {
    /// Returns the types of the pending broadcasts.
    async fn pending_broadcasts(&self) -> Vec<Value> {
        let listed = self.ctl("broadcast list").await;
        items(&listed["broadcasts"]).iter().map(|broadcast| broadcast["type"].clone()).collect()
    }

    /// Waits until a broadcast is reported as late. By then, a call that waits for it has begun its second wait.
    async fn wait_for_late_broadcast(&self) {
        let is_late = |problem: &Value| problem["kind"] == "broadcast_late";
        soon("the broadcast is a problem", async || {
            let problems = self.cluster.ctl(&["-o", "json", "problems"]).await.stdout;
            let problems: Value = serde_json::from_str(&problems).ok()?;
            items(&problems["problems"]).iter().any(is_late).then_some(())
        })
        .await;
    }

    /// Writes rows, appends the latest broadcast to the WALs again, and writes more rows.
    async fn write_around_duplicate(&mut self, partition_id: i64, when: &str) {
        let first = self.keys.last().map_or(0, |last| last + 1000);
        self.insert(first..first + 20, partition_id).await;
        self.sim.repeat_broadcast(self.collection_id).await.unwrap();
        self.insert(first + 20..first + 40, partition_id).await;
        self.check_rows(when).await;
        self.flush().await;
        self.check_rows(&format!("{when}, flushed")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_behind_many_aliases_are_in_the_logs_when_they_are_answered() {
    let mut env = TestEnv::start().await;
    env.insert(0..100, 0).await;
    env.create_index().await;
    env.load().await;
    env.set_role_knobs("streamingnode", Knobs { slow_ms: SYNC_MS, ..Knobs::default() }).await;
    for number in 0..200 {
        let alias = format!("alias_{number}");
        call!(
            env,
            milvus.create_alias(CreateAliasRequest {
                alias: alias.clone(),
                collection_name: NAME.into(),
                ..Default::default()
            })
        );
    }
    call!(env, milvus.truncate_collection(truncate_request()));
    env.keys.clear();
    env.check_rows("truncated").await;
    env.insert(1000..1050, 0).await;

    let status = with_timeout(env.client().milvus.add_collection_field(new_field("added"))).await;
    check_status(status.ok()).unwrap();
    // Broadcasting the aliases one at a time would take 40 s. Only a last, incomplete batch may be held back.
    let pending = env.pending_broadcasts().await;
    assert!(pending.len() < 32 && pending.iter().all(|kind| kind == "CreateAlias"), "{pending:?}");
    env.check_rows("written to after the truncation").await;
    env.cluster.wait_for_broadcasts().await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_the_logs_lack_is_neither_a_success_nor_unknown() {
    let mut env = TestEnv::start().await;
    env.create_index().await;
    env.load().await;
    env.insert(0..100, 0).await;
    env.set_role_knobs("streamingnode", Knobs { mute: true, ..Knobs::default() }).await;
    let mut client = env.client();
    let response = client.milvus.truncate_collection(with_deadline(truncate_request())).await.unwrap();
    assert_unfinished(&response.into_inner().status.unwrap());
    env.keys.clear();
    let described = DescribeCollectionRequest { collection_id: env.collection_id, ..Default::default() };
    let response = client.rootcoord.describe_collection(with_deadline(described)).await.unwrap();
    // A proxy that could describe the collection would write rows that the truncation deletes.
    let status = response.into_inner().status.unwrap();
    assert!(status.code == 2 && status.retriable, "{status:?}");

    // A call without a deadline keeps waiting even after the broadcast is reported as late.
    let adding = tokio::spawn(async move { client.milvus.add_collection_field(new_field("added")).await });
    env.wait_for_late_broadcast().await;
    assert!(!adding.is_finished());
    env.set_role_knobs("streamingnode", Knobs::default()).await;
    check_status(Some(adding.await.unwrap().unwrap().into_inner())).unwrap();
    env.insert(1000..1050, 0).await;
    soon("the old rows are gone", async || (env.sim.keys(env.collection_id).await.ok()?.len() == 50).then_some(()))
        .await;
    env.check_rows("written to after the truncation").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_the_logs_lack_is_hidden_from_proxies_and_awaited_under_any_name() {
    let mut env = TestEnv::start().await;
    let alias = CreateAliasRequest { alias: "other".into(), collection_name: NAME.into(), ..Default::default() };
    call!(env, milvus.create_alias(alias.clone()));
    env.cluster.wait_for_broadcasts().await;
    env.set_role_knobs("streamingnode", Knobs { mute: true, ..Knobs::default() }).await;
    let mut client = env.client();
    let partition =
        CreatePartitionRequest { collection_name: "other".into(), partition_name: "new".into(), ..Default::default() };
    let creating = tokio::spawn(async move { client.milvus.create_partition(partition).await });
    soon("it is committed", async || (!env.pending_broadcasts().await.is_empty()).then_some(())).await;
    call!(env, milvus.drop_alias(DropAliasRequest { alias: "other".into(), ..Default::default() }));
    let shown = async |env: &mut TestEnv| {
        let request = ShowPartitionsRequest { collection_id: env.collection_id, ..Default::default() };
        env.client().rootcoord.show_partitions(request).await.unwrap().into_inner()
    };
    assert_eq!(shown(&mut env).await.partition_names, ["_default"]);
    env.wait_for_late_broadcast().await;
    assert!(!creating.is_finished());
    env.set_role_knobs("streamingnode", Knobs::default()).await;
    check_status(Some(creating.await.unwrap().unwrap().into_inner())).unwrap();
    let partition_id = shown(&mut env).await.partition_i_ds[1];
    env.insert(0..10, partition_id).await;
    env.create_index().await;
    env.load().await;
    env.check_rows("written to the new partition").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_between_two_copies_of_a_creation_are_kept() {
    let mut env = TestEnv::start().await;
    let client = env.client();
    client.remove(NAME).await.unwrap();
    env.cluster.wait_for_broadcasts().await;
    let count_broadcasts =
        async |env: &TestEnv| env.sim.wals().await.unwrap().wals.iter().map(|wal| wal.broadcasts.len()).sum::<usize>();
    let before = count_broadcasts(&env).await;
    env.set_role_knobs("streamingnode", Knobs { mute: true, ..Knobs::default() }).await;
    let creator = client.clone();
    let creating = tokio::spawn(async move { creator.create(NAME).await });
    soon("the log has the creation", async || (count_broadcasts(&env).await > before).then_some(())).await;
    env.set_role_power("streamingnode", Power::Crashed).await;
    creating.await.unwrap().expect("DDL works without streaming nodes");
    env.collection_id = client.describe(NAME).await.unwrap().collection_id;

    // The proxy's rows reach the WAL before the duplicate message does.
    env.set_role_knobs("streamingnode", Knobs { slow_ms: SYNC_MS, ..Knobs::default() }).await;
    env.set_role_power("streamingnode", Power::Running).await;
    env.insert(0..150, 0).await;
    env.set_role_knobs("streamingnode", Knobs::default()).await;
    env.create_index().await;
    env.load().await;
    env.check_rows("growing").await;
    env.flush().await;
    env.release().await;
    env.load().await;
    env.check_rows("flushed").await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_copy_of_any_message_costs_no_row() {
    let mut env = TestEnv::start().await;
    env.create_index().await;
    env.load().await;
    env.write_around_duplicate(0, "created").await;
    let partition_id = env.ensure_partition("part").await;
    let before = env.keys.clone();
    env.write_around_duplicate(partition_id, "a new partition").await;
    env.release().await;
    env.drop_partition("part").await;
    env.keys = before;
    env.load().await;
    env.write_around_duplicate(0, "a dropped partition").await;
    call!(env, milvus.add_collection_field(new_field("added")));
    env.write_around_duplicate(0, "a new field").await;
    call!(env, milvus.truncate_collection(truncate_request()));
    env.keys.clear();
    env.write_around_duplicate(0, "truncated").await;
    env.finish().await;
}
