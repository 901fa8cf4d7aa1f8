//! Tests data node tasks that fail, and tasks that are triggered by adding fields.

use std::fs;

use prost::Message;
use roost::pb::common::{CompactionState, KeyValuePair, Status};
use roost::pb::data::{GetRecoveryInfoRequestV2, SegmentInfo};
use roost::pb::milvus::{
    AddCollectionFieldRequest, AlterCollectionRequest, CreateIndexRequest, DescribeIndexRequest,
    ManualCompactionRequest,
};
use roost::pb::schema::{DataType, FieldSchema};
use roost::pb::sim::{Knobs, Power};

use super::TIMEOUT;
use super::leader::{HasStatus, call};
use super::life::{NAME, TestEnv};
use super::operator::SESSION_S;
use crate::support::client::{ClientError, new_index, with_timeout};
use crate::support::config::Settings;
use crate::support::eventually;

const NO_FILE: &str = "there is no file insert_log";

/// Treats a duplicate field as success, because an attempt that an election interrupted may have added the field.
fn allow_duplicate(status: Status) -> Result<Status, ClientError> {
    if status.reason.contains("duplicate field name") { Ok(status) } else { status.into_result() }
}

impl TestEnv {
    /// Moves the insert binlogs out of the object store, or back into it.
    fn hide_binlogs(&self, is_hidden: bool) {
        let [there, away] = ["insert_log", "away"].map(|dir| self.store.path().join(dir));
        if is_hidden { fs::rename(there, away) } else { fs::rename(away, there) }.unwrap();
    }

    /// Repeats a roostctl command until it prints all of these texts.
    pub(super) async fn wait_for_output(&self, line: &str, texts: &[&str]) {
        let arguments: Vec<&str> = line.split(' ').collect();
        eventually(&format!("`{line}` shows {texts:?}"), TIMEOUT, async || {
            let output = self.cluster.ctl(&arguments).await;
            texts.iter().all(|text| output.stdout.contains(text)).then_some(())
        })
        .await;
    }

    /// Waits until all segments meet a condition, and returns them.
    pub(super) async fn wait_for_segments(
        &mut self,
        what: &str,
        predicate: impl Fn(&SegmentInfo) -> bool,
    ) -> Vec<SegmentInfo> {
        let started = std::time::Instant::now();
        loop {
            let segments = self.records().await.segments;
            if !segments.is_empty() && segments.iter().all(&predicate) {
                return segments;
            }
            assert!(started.elapsed() < TIMEOUT, "{what}: {segments:?}");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    }

    /// Flushes rows whose sorts fail, because their files are missing. Returns one of their segments.
    async fn with_failing_sorts() -> (Self, i64) {
        let mut env = TestEnv::start_with(Settings::new(), SESSION_S).await;
        env.create_index().await;
        env.set_role_power("datanode", Power::Stopped).await;
        env.insert(0..3000, 0).await;
        env.flush().await;
        let flushed = env.wait_for_segments("flushed", |segment| segment.is_invisible).await;
        env.hide_binlogs(true);
        env.set_role_power("datanode", Power::Running).await;
        (env, flushed[0].id)
    }

    pub(super) async fn add_field(&mut self, field: FieldSchema, params: &[(&str, &str)]) {
        let pair = |(key, value): &(&str, &str)| KeyValuePair { key: (*key).into(), value: (*value).into() };
        let field = FieldSchema { nullable: true, type_params: params.iter().map(pair).collect(), ..field };
        let request = AddCollectionFieldRequest {
            collection_name: NAME.into(),
            schema: field.encode_to_vec(),
            ..Default::default()
        };
        call!(self, milvus.add_collection_field(request), allow_duplicate);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_and_clients_see_why_a_task_fails() {
    let (mut env, unsorted) = TestEnv::with_failing_sorts().await;
    env.wait_for_output("health", &["the sort of segment", "times, last on data node", NO_FILE]).await;
    env.cluster.wait_for_problem("tasks_failing").await;
    env.wait_for_output(&format!("segment explain {unsorted}"), &["times, last on data node", NO_FILE]).await;
    env.wait_for_output(&format!("index explain {NAME} vector"), &["must be sorted first", NO_FILE]).await;
    env.wait_for_output("event list --kind segment", &["retrying", NO_FILE]).await;
    let request = DescribeIndexRequest { collection_name: NAME.into(), ..Default::default() };
    let index = call!(env, milvus.describe_index(request)).index_descriptions.remove(0);
    assert!(index.index_state_fail_reason.contains(NO_FILE), "{index:?}");

    env.hide_binlogs(false);
    env.wait_indexed(3000).await;
    env.wait_for_output("health", &["no checkpoint lags"]).await;

    let sorted = env.wait_for_segments("sorted", |segment| segment.is_sorted).await[0].id;
    env.hide_binlogs(true);
    env.ctl(&format!("compaction run {NAME}")).await;
    env.wait_for_output(&format!("segment explain {sorted}"), &["its merge failed once", NO_FILE]).await;
    env.wait_for_output("event list --kind compaction", &["failed once", NO_FILE]).await;
    env.wait_for_output("health", &["the merge of segment", NO_FILE]).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_list_and_cancel_tasks() {
    let (mut env, unsorted) = TestEnv::with_failing_sorts().await;
    env.wait_for_output(&format!("task list --collection {NAME}"), &["sort", &unsorted.to_string(), NO_FILE]).await;
    let slow_down = async |env: &TestEnv, slow_ms| {
        env.set_role_knobs("datanode", Knobs { slow_ms, ..Knobs::default() }).await;
    };
    // Slow the nodes down so that an attempt lasts long enough to be listed.
    slow_down(&env, 400).await;
    eventually("a running task is cancelled", TIMEOUT, async || {
        let id = env.ctl("task list --state running").await["tasks"][0]["id"].as_str()?.to_owned();
        let output = env.cluster.ctl(&["-y", "task", "cancel", &id]).await;
        output.stdout.contains("cancelled").then_some(())
    })
    .await;
    let missing = env.cluster.ctl(&["-y", "task", "cancel", "7"]).await;
    assert!(missing.code != 0 && missing.stderr.contains("task 7 does not exist"), "{}", missing.stderr);
    slow_down(&env, 0).await;
    env.hide_binlogs(false);
    env.wait_indexed(3000).await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_segments_follow_added_fields() {
    let mut env = TestEnv::start_with(Settings::new(), SESSION_S).await;
    env.create_index().await;
    env.insert(0..3000, 0).await;
    env.flush().await;
    env.wait_indexed(3000).await;
    let field = |name: &str, data_type: DataType| FieldSchema {
        name: name.into(),
        data_type: data_type.into(),
        ..Default::default()
    };
    env.add_field(field("doc", DataType::Json), &[]).await;
    let words = [("max_length", "64"), ("enable_analyzer", "true"), ("enable_match", "true")];
    env.add_field(field("title", DataType::VarChar), &words).await;
    env.wait_for_segments("statistics", |segment| {
        segment.json_key_stats.len() == 1 && segment.text_stats_logs.len() == 1
    })
    .await;

    env.add_field(field("added", DataType::FloatVector), &[("dim", "8")]).await;
    let request = CreateIndexRequest { field_name: "added".into(), ..new_index(NAME) };
    call!(env, milvus.create_index(request));
    env.wait_for_output(&format!("index show {NAME} added"), &["finished"]).await;

    env.add_field(FieldSchema { is_clustering_key: true, ..field("key", DataType::Int64) }, &[]).await;
    env.set_role_knobs("datanode", Knobs { full_disk: true, ..Knobs::default() }).await;
    env.ctl("config set compaction.task_wait_max_ms=1000").await;
    env.ctl(&format!("compaction run {NAME} --cluster")).await;
    env.wait_for_output("health", &["the clustering of partition"]).await;
    env.set_role_knobs("datanode", Knobs::default()).await;
    let request = GetRecoveryInfoRequestV2 { collection_id: env.collection_id, ..Default::default() };
    let channels = eventually("the statistics of the partition are named", TIMEOUT, async || {
        let channels =
            with_timeout(env.leader.datacoord.clone().get_recovery_info_v2(request.clone())).await.ok()?.channels;
        (!channels.is_empty() && channels.iter().all(|channel| !channel.partition_stats_versions.is_empty()))
            .then_some(channels)
    })
    .await;
    for channel in channels {
        let (partition, version) = channel.partition_stats_versions.first_key_value().unwrap();
        let name = format!("part_stats/{}/{partition}/{}/{version}", env.collection_id, channel.channel_name);
        let stats: serde_json::Value = serde_json::from_slice(&fs::read(env.store.path().join(name)).unwrap()).unwrap();
        let segment_ids: Vec<i64> =
            stats["segmentStats"].as_object().unwrap().keys().map(|id| id.parse().unwrap()).collect();
        assert_eq!(segment_ids, channel.flushed_segment_ids, "the file names the segments that are searched");
    }

    let properties = vec![KeyValuePair { key: "collection.ttl.seconds".into(), value: "1".into() }];
    let request = AlterCollectionRequest { collection_name: NAME.into(), properties, ..Default::default() };
    call!(env, milvus.alter_collection(request));
    eventually("the clustered rows are gone", TIMEOUT, async || env.records().await.segments.is_empty().then_some(()))
        .await;
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_does_not_wait_for_sorts_that_keep_failing() {
    let (mut env, _) = TestEnv::with_failing_sorts().await;
    let request = ManualCompactionRequest { collection_id: env.collection_id, ..Default::default() };
    let id = call!(env, milvus.manual_compaction(request)).compaction_id;
    eventually("the compaction ends", TIMEOUT, async || {
        (env.compaction_state(id).await == CompactionState::Completed).then_some(())
    })
    .await;
}
