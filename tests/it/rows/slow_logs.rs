//! Logs that are as slow as Woodpecker on S3, lose answers, or get a message twice. An acknowledged change can be used
//! at once, and no row suffers.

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

use super::leader::ask;
use super::life::{Life, NAME};
use super::operator::items;
use crate::support::client::{accepted, answered};
use crate::support::soon;

/// Woodpecker's interval between syncs on an object store.
const SYNC_MS: u32 = 200;
const STREAMING_NODES: [u32; 2] = [1, 2];

pub(super) fn new_field(name: &str) -> AddCollectionFieldRequest {
    let field =
        FieldSchema { name: name.into(), data_type: DataType::Int64.into(), nullable: true, ..Default::default() };
    AddCollectionFieldRequest { collection_name: NAME.into(), schema: field.encode_to_vec(), ..Default::default() }
}

fn truncation() -> TruncateCollectionRequest {
    TruncateCollectionRequest { collection_name: NAME.into(), ..Default::default() }
}

fn within_a_second<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(1));
    request
}

#[track_caller]
fn assert_unfinished(status: &common::Status) {
    assert!(status.code == 2 && !status.retriable && status.reason.contains("is committed"), "{status:?}");
}

impl Life {
    pub(super) async fn turn_logs(&self, knobs: Knobs) {
        for number in STREAMING_NODES {
            self.sim.turn(number, knobs).await.unwrap();
        }
    }

    async fn power_logs(&self, power: Power) {
        for number in STREAMING_NODES {
            self.sim.power(number, power).await.unwrap();
        }
    }

    /// Returns the types of the pending broadcasts.
    async fn pending_broadcasts(&self) -> Vec<Value> {
        let listed = self.ctl("broadcast list").await;
        items(&listed["broadcasts"]).iter().map(|broadcast| broadcast["type"].clone()).collect()
    }

    /// By then, a call that waits for it is in its second round.
    async fn until_a_broadcast_is_late(&self) {
        let is_late = |problem: &Value| problem["kind"] == "broadcast_late";
        soon("the broadcast is a problem", async || {
            let problems = self.cluster.ctl(&["-o", "json", "problems"]).await.stdout;
            let problems: Value = serde_json::from_str(&problems).ok()?;
            items(&problems["problems"]).iter().any(is_late).then_some(())
        })
        .await;
    }

    /// Writes rows, lets the logs get their latest broadcast again, and writes more.
    async fn write_around_a_second_copy(&mut self, partition_id: i64, when: &str) {
        let first = self.keys.last().map_or(0, |last| last + 1000);
        self.insert(first..first + 20, partition_id).await;
        self.sim.repeat(self.collection_id).await.unwrap();
        self.insert(first + 20..first + 40, partition_id).await;
        self.check(when).await;
        self.flush().await;
        self.check(&format!("{when}, flushed")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_behind_many_aliases_are_in_the_logs_when_they_are_answered() {
    let mut life = Life::begin().await;
    life.insert(0..100, 0).await;
    life.index().await;
    life.load().await;
    life.turn_logs(Knobs { slow_ms: SYNC_MS, ..Knobs::default() }).await;
    for number in 0..200 {
        let alias = format!("alias_{number}");
        ask!(
            life,
            milvus.create_alias(CreateAliasRequest {
                alias: alias.clone(),
                collection_name: NAME.into(),
                ..Default::default()
            })
        );
    }
    ask!(life, milvus.truncate_collection(truncation()));
    life.keys.clear();
    life.check("truncated").await;
    life.insert(1000..1050, 0).await;

    let status = answered(life.client().milvus.add_collection_field(new_field("added"))).await;
    accepted(status.ok()).unwrap();
    // One by one, the aliases would take 40 s.
    assert_eq!(life.pending_broadcasts().await, [""; 0]);
    life.check("written to after the truncation").await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_the_logs_lack_is_neither_a_success_nor_unknown() {
    let mut life = Life::begin().await;
    life.index().await;
    life.load().await;
    life.insert(0..100, 0).await;
    life.turn_logs(Knobs { mute: true, ..Knobs::default() }).await;
    let mut client = life.client();
    let answer = client.milvus.truncate_collection(within_a_second(truncation())).await.unwrap();
    assert_unfinished(&answer.into_inner().status.unwrap());
    life.keys.clear();
    let described = DescribeCollectionRequest { collection_id: life.collection_id, ..Default::default() };
    let answer = client.rootcoord.describe_collection(within_a_second(described)).await.unwrap();
    // A proxy that could describe the collection would write rows that the truncation deletes.
    let status = answer.into_inner().status.unwrap();
    assert!(status.code == 2 && status.retriable, "{status:?}");

    // A call without a deadline outlasts the time after which the broadcast is a problem.
    let adding = tokio::spawn(async move { client.milvus.add_collection_field(new_field("added")).await });
    life.until_a_broadcast_is_late().await;
    assert!(!adding.is_finished());
    life.turn_logs(Knobs::default()).await;
    accepted(Some(adding.await.unwrap().unwrap().into_inner())).unwrap();
    life.insert(1000..1050, 0).await;
    soon("the old rows are gone", async || (life.sim.keys(life.collection_id).await.ok()?.len() == 50).then_some(()))
        .await;
    life.check("written to after the truncation").await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_the_logs_lack_is_hidden_from_proxies_and_awaited_under_any_name() {
    let mut life = Life::begin().await;
    let alias = CreateAliasRequest { alias: "other".into(), collection_name: NAME.into(), ..Default::default() };
    ask!(life, milvus.create_alias(alias.clone()));
    life.cluster.broadcasts_finished().await;
    life.turn_logs(Knobs { mute: true, ..Knobs::default() }).await;
    let mut client = life.client();
    let partition =
        CreatePartitionRequest { collection_name: "other".into(), partition_name: "new".into(), ..Default::default() };
    let creating = tokio::spawn(async move { client.milvus.create_partition(partition).await });
    soon("it is committed", async || (!life.pending_broadcasts().await.is_empty()).then_some(())).await;
    ask!(life, milvus.drop_alias(DropAliasRequest { alias: "other".into(), ..Default::default() }));
    let shown = async |life: &mut Life| {
        let request = ShowPartitionsRequest { collection_id: life.collection_id, ..Default::default() };
        life.client().rootcoord.show_partitions(request).await.unwrap().into_inner()
    };
    assert_eq!(shown(&mut life).await.partition_names, ["_default"]);
    life.until_a_broadcast_is_late().await;
    assert!(!creating.is_finished());
    life.turn_logs(Knobs::default()).await;
    accepted(Some(creating.await.unwrap().unwrap().into_inner())).unwrap();
    let partition_id = shown(&mut life).await.partition_i_ds[1];
    life.insert(0..10, partition_id).await;
    life.index().await;
    life.load().await;
    life.check("written to the new partition").await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_between_two_copies_of_a_creation_are_kept() {
    let mut life = Life::begin().await;
    let client = life.client();
    client.remove(NAME).await.unwrap();
    life.cluster.broadcasts_finished().await;
    let count_broadcasts =
        async |life: &Life| life.sim.wals().await.unwrap().wals.iter().map(|wal| wal.broadcasts.len()).sum::<usize>();
    let before = count_broadcasts(&life).await;
    life.turn_logs(Knobs { mute: true, ..Knobs::default() }).await;
    let creator = client.clone();
    let creating = tokio::spawn(async move { creator.create(NAME).await });
    soon("the log has the creation", async || (count_broadcasts(&life).await > before).then_some(())).await;
    life.power_logs(Power::Crashed).await;
    creating.await.unwrap().expect("DDL works without streaming nodes");
    life.collection_id = client.describe(NAME).await.unwrap().collection_id;

    // The proxy's rows overtake the second copy.
    life.turn_logs(Knobs { slow_ms: SYNC_MS, ..Knobs::default() }).await;
    life.power_logs(Power::Running).await;
    life.insert(0..150, 0).await;
    life.turn_logs(Knobs::default()).await;
    life.index().await;
    life.load().await;
    life.check("growing").await;
    life.flush().await;
    life.release().await;
    life.load().await;
    life.check("flushed").await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_copy_of_any_message_costs_no_row() {
    let mut life = Life::begin().await;
    life.index().await;
    life.load().await;
    life.write_around_a_second_copy(0, "created").await;
    let partition_id = life.partition("part").await;
    let before = life.keys.clone();
    life.write_around_a_second_copy(partition_id, "a new partition").await;
    life.release().await;
    life.drop_partition("part").await;
    life.keys = before;
    life.load().await;
    life.write_around_a_second_copy(0, "a dropped partition").await;
    ask!(life, milvus.add_collection_field(new_field("added")));
    life.write_around_a_second_copy(0, "a new field").await;
    ask!(life, milvus.truncate_collection(truncation()));
    life.keys.clear();
    life.write_around_a_second_copy(0, "truncated").await;
    life.end().await;
}
