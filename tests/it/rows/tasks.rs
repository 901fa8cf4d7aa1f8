//! The tasks of data nodes: those that fail, and those that follow from added fields.

use std::fs;

use prost::Message;
use roost::pb::common::{CompactionState, KeyValuePair, Status};
use roost::pb::data::{GetRecoveryInfoRequestV2, SegmentInfo};
use roost::pb::milvus::{AddCollectionFieldRequest, CreateIndexRequest, DescribeIndexRequest, ManualCompactionRequest};
use roost::pb::schema::{DataType, FieldSchema};
use roost::pb::sim::{Knobs, Power};

use super::RECOVERY;
use super::leader::{Answer, ask};
use super::life::{Life, NAME};
use super::operator::SESSION_S;
use crate::support::client::{Refusal, answered, new_index};
use crate::support::config::Settings;
use crate::support::eventually;

const NO_FILE: &str = "there is no file insert_log";

/// An attempt that an election has interrupted may have added the field.
fn added(status: Status) -> Result<Status, Refusal> {
    if status.reason.contains("duplicate field name") { Ok(status) } else { status.successful() }
}

impl Life {
    async fn power_data_nodes(&mut self, power: Power) {
        for node in self.sim.nodes().await.unwrap().iter().filter(|node| node.role == "datanode") {
            self.sim.power(node.number, power).await.unwrap();
        }
    }

    /// Moves the files with rows out of the store, or back into it.
    fn hide_rows(&self, is_hidden: bool) {
        let [there, away] = ["insert_log", "away"].map(|folder| self.store.path().join(folder));
        if is_hidden { fs::rename(there, away) } else { fs::rename(away, there) }.unwrap();
    }

    /// Repeats a command of roostctl until it prints all of these texts.
    async fn shows(&self, line: &str, texts: &[&str]) {
        let arguments: Vec<&str> = line.split(' ').collect();
        eventually(&format!("`{line}` shows {texts:?}"), RECOVERY, async || {
            let ran = self.cluster.ctl(&arguments).await;
            texts.iter().all(|text| ran.stdout.contains(text)).then_some(())
        })
        .await;
    }

    /// Waits until all segments meet a condition, and returns them.
    async fn all_segments(&mut self, what: &str, holds: impl Fn(&SegmentInfo) -> bool) -> Vec<SegmentInfo> {
        let began = std::time::Instant::now();
        loop {
            let segments = self.records().await.segments;
            if !segments.is_empty() && segments.iter().all(&holds) {
                return segments;
            }
            assert!(began.elapsed() < RECOVERY, "{what}: {segments:?}");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }

    /// Flushes rows whose sorts fail, because their files are missing. Returns one of their segments.
    async fn with_failing_sorts(settings: Settings) -> (Self, i64) {
        let mut life = Life::begin_with(settings, SESSION_S).await;
        life.index().await;
        life.power_data_nodes(Power::Stopped).await;
        life.insert(0..3000, 0).await;
        life.flush().await;
        let flushed = life.all_segments("flushed", |segment| segment.is_invisible).await;
        life.hide_rows(true);
        life.power_data_nodes(Power::Running).await;
        (life, flushed[0].id)
    }

    async fn add_field(&mut self, field: FieldSchema, params: &[(&str, &str)]) {
        let pair = |(key, value): &(&str, &str)| KeyValuePair { key: (*key).into(), value: (*value).into() };
        let field = FieldSchema { nullable: true, type_params: params.iter().map(pair).collect(), ..field };
        let request = AddCollectionFieldRequest {
            collection_name: NAME.into(),
            schema: field.encode_to_vec(),
            ..Default::default()
        };
        ask!(self, milvus.add_collection_field(request), added);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_and_clients_see_why_a_task_fails() {
    let (mut life, unsorted) = Life::with_failing_sorts(Settings::new()).await;
    life.shows("health", &["the sort of segment", "times, last on data node", NO_FILE]).await;
    life.cluster.shows_problem("tasks_failing").await;
    life.shows(&format!("segment explain {unsorted}"), &["times, last on data node", NO_FILE]).await;
    life.shows(&format!("index explain {NAME} vector"), &["must be sorted first", NO_FILE]).await;
    life.shows("event list --kind segment", &["retrying", NO_FILE]).await;
    let request = DescribeIndexRequest { collection_name: NAME.into(), ..Default::default() };
    let index = ask!(life, milvus.describe_index(request)).index_descriptions.remove(0);
    assert!(index.index_state_fail_reason.contains(NO_FILE), "{index:?}");

    life.hide_rows(false);
    life.indexed(3000).await;
    life.shows("health", &["no checkpoint lags"]).await;

    let sorted = life.all_segments("sorted", |segment| segment.is_sorted).await[0].id;
    life.hide_rows(true);
    life.ctl(&format!("compaction run {NAME}")).await;
    life.shows(&format!("segment explain {sorted}"), &["its merge failed once", NO_FILE]).await;
    life.shows("event list --kind compaction", &["failed once", NO_FILE]).await;
    life.shows("health", &["the merge of segment", NO_FILE]).await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_list_and_cancel_tasks() {
    let (mut life, unsorted) = Life::with_failing_sorts(Settings::new()).await;
    life.shows(&format!("task list --collection {NAME}"), &["sort", &unsorted.to_string(), NO_FILE]).await;
    let slow_down = async |life: &Life, slow_ms| {
        for node in life.sim.nodes().await.unwrap().iter().filter(|node| node.role == "datanode") {
            life.sim.turn(node.number, Knobs { slow_ms, ..Knobs::default() }).await.unwrap();
        }
    };
    // An attempt then lasts long enough to be listed.
    slow_down(&life, 400).await;
    eventually("a running task is cancelled", RECOVERY, async || {
        let id = life.ctl("task list --state running").await["tasks"][0]["id"].as_i64()?;
        let ran = life.cluster.ctl(&["-y", "task", "cancel", &id.to_string()]).await;
        ran.stdout.contains("cancelled").then_some(())
    })
    .await;
    let missing = life.cluster.ctl(&["-y", "task", "cancel", "7"]).await;
    assert!(missing.code != 0 && missing.stderr.contains("there is no task 7"), "{}", missing.stderr);
    slow_down(&life, 0).await;
    life.hide_rows(false);
    life.indexed(3000).await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_tasks_are_repeated_during_an_upgrade() {
    let settings = vec![("ROOST_RAFT_APPLY_VERSION_MAX", "9".to_owned())];
    let (mut life, unsorted) = Life::with_failing_sorts(settings).await;
    eventually("the sort has failed", RECOVERY, async || {
        let shown = life.ctl(&format!("segment show {unsorted}")).await;
        (shown["tasks"][0]["attempt"].as_i64()? > 2).then_some(())
    })
    .await;
    life.hide_rows(false);
    life.indexed(3000).await;
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_segments_follow_added_fields() {
    let mut life = Life::begin_with(Settings::new(), SESSION_S).await;
    life.index().await;
    life.insert(0..3000, 0).await;
    life.flush().await;
    life.indexed(3000).await;
    let field = |name: &str, data_type: DataType| FieldSchema {
        name: name.into(),
        data_type: data_type.into(),
        ..Default::default()
    };
    life.add_field(field("doc", DataType::Json), &[]).await;
    let words = [("max_length", "64"), ("enable_analyzer", "true"), ("enable_match", "true")];
    life.add_field(field("title", DataType::VarChar), &words).await;
    life.all_segments("statistics", |segment| segment.json_key_stats.len() == 1 && segment.text_stats_logs.len() == 1)
        .await;

    life.add_field(field("added", DataType::FloatVector), &[("dim", "8")]).await;
    let request = CreateIndexRequest { field_name: "added".into(), ..new_index(NAME) };
    ask!(life, milvus.create_index(request));
    life.shows(&format!("index show {NAME} added"), &["finished"]).await;

    life.add_field(FieldSchema { is_clustering_key: true, ..field("key", DataType::Int64) }, &[]).await;
    life.ctl(&format!("compaction run {NAME} --cluster")).await;
    let request = GetRecoveryInfoRequestV2 { collection_id: life.collection_id, ..Default::default() };
    let channels = eventually("the statistics of the partition are named", RECOVERY, async || {
        let channels =
            answered(life.leader.datacoord.clone().get_recovery_info_v2(request.clone())).await.ok()?.channels;
        (!channels.is_empty() && channels.iter().all(|channel| !channel.partition_stats_versions.is_empty()))
            .then_some(channels)
    })
    .await;
    for channel in channels {
        let (partition, version) = channel.partition_stats_versions.first_key_value().unwrap();
        let name = format!("part_stats/{}/{partition}/{}/{version}", life.collection_id, channel.channel_name);
        let stats: serde_json::Value =
            serde_json::from_slice(&fs::read(life.store.path().join(name)).unwrap()).unwrap();
        let named: Vec<i64> = stats["segmentStats"].as_object().unwrap().keys().map(|id| id.parse().unwrap()).collect();
        assert_eq!(named, channel.flushed_segment_ids, "the file names the segments that are searched");
    }
    life.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_does_not_wait_for_sorts_that_keep_failing() {
    let (mut life, _) = Life::with_failing_sorts(Vec::new()).await;
    let request = ManualCompactionRequest { collection_id: life.collection_id, ..Default::default() };
    let id = ask!(life, milvus.manual_compaction(request)).compaction_id;
    eventually("the compaction ends", RECOVERY, async || {
        (life.compaction_state(id).await == CompactionState::Completed).then_some(())
    })
    .await;
}
