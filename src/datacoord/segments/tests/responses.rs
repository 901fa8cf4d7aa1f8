//! Tests of DataCoord's responses about indexes, compactions, imports and health.

use std::sync::atomic::{AtomicU64, Ordering};

use prost::Message;
use roost_cluster::call::Call;
use roost_state_machine::pb::common::{CompactionState, IndexState, KeyValuePair};
use roost_state_machine::pb::index::{DescribeIndexRequest, GetIndexStatisticsRequest, IndexInfo};
use roost_state_machine::pb::internal::ImportRequestInternal;
use roost_state_machine::pb::milvus::{GetCompactionPlansRequest, ManualCompactionRequest};
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::state::data::task::{
    AssignTask, BuiltIndex, CompactedSegment, FinishTask, SortedSegment, TaskOutput,
};
use roost_state_machine::state::testing::segments::{flushed, write};
use roost_state_machine::state::testing::{TS, index_command};
use roost_state_machine::state::{
    AddField, CollectionChange, CreateIndex, FieldLimits, IndexCommand, RequestId, TaskCommand,
};

use super::*;

/// Returns a request with a fresh request id, which calls that write to the Raft log need.
pub(super) fn with_request_id<T>(message: T) -> Request<T> {
    static SEQUENCE: AtomicU64 = AtomicU64::new(1);
    let id = RequestId { node: 9, boot: 1, sequence: SEQUENCE.fetch_add(1, Ordering::Relaxed), acked_below: 0 };
    let mut request = Request::new(message);
    request.extensions_mut().insert(Call { request: Some(id), ..call() });
    request
}

impl Cluster {
    pub(super) async fn propose(&self, command: Command) {
        self.proposer.propose_internal(1, command).await.unwrap();
    }

    /// Returns a cluster with two indexed segments of 6000 rows.
    pub(super) async fn indexed() -> Self {
        let cluster = Cluster::new().await;
        let index = CreateIndex { ts: 1, ..index_command(cluster.collection.id, 101, "v") };
        cluster.propose(Command::Index(IndexCommand::Create(index))).await;
        for id in [5000, 5001] {
            let (segment, files) = flushed(id, &cluster.collection, 6000);
            cluster.raft.write(|txn| write(txn, &store::Segment { sorted: true, invisible: false, ..segment }, &files));
            cluster.finish_next().await;
        }
        cluster
    }

    /// Finishes the oldest task as a data node would. All segments that it makes have 12,000 rows.
    pub(super) async fn finish_next(&self) -> store::Task {
        let next = || self.raft.view().unwrap().tasks().tasks(0, 1).unwrap().remove(0);
        let assign = AssignTask { id: next().id, node: 3, node_revision: 9, log_id_count: 10 };
        self.propose(Command::Task(TaskCommand::Assign(assign))).await;
        let task = next();
        let files = flushed(0, &self.collection, 12_000).1.encode_to_vec();
        let content = SortedSegment { rows: 12_000, storage_version: 2, manifest_path: String::new(), files };
        let made = match task.kind() {
            store::TaskKind::Index => TaskOutput::Index(BuiltIndex {
                files: Vec::new(),
                disk_bytes: 1,
                memory_bytes: 1,
                engine_version: 8,
                scalar_engine_version: 3,
            }),
            store::TaskKind::Sort => TaskOutput::Sorted(content),
            _ => TaskOutput::Compacted(vec![CompactedSegment { id: task.first_segment, is_sorted: true, content }]),
        };
        self.propose(Command::Task(TaskCommand::Finish(FinishTask {
            id: task.id,
            attempt: task.attempt,
            output: made,
        })))
        .await;
        task
    }

    pub(super) async fn compact(&self, major_compaction: bool) -> i64 {
        let request =
            ManualCompactionRequest { collection_id: self.collection.id, major_compaction, ..Default::default() };
        self.service().manual_compaction(with_request_id(request)).await.unwrap().into_inner().compaction_id
    }

    pub(super) async fn describe_index(&self, timestamp: u64) -> (IndexState, i64, i64) {
        let request = DescribeIndexRequest { collection_id: self.collection.id, timestamp, ..Default::default() };
        summary(&self.service().describe_index(grpc_request(request)).await.unwrap().into_inner().index_infos[0])
    }
}

fn summary(info: &IndexInfo) -> (IndexState, i64, i64) {
    assert_eq!(info.total_rows, 12_000);
    (info.state(), info.indexed_rows, info.pending_index_rows)
}

#[tokio::test]
async fn a_merge_does_not_reduce_index_progress() {
    let cluster = Cluster::indexed().await;
    assert_eq!(cluster.describe_index(0).await, (IndexState::Finished, 12_000, 0));
    cluster.compact(false).await;
    let began_ts = cluster.finish_next().await.assigned_ms << roost_state_machine::state::LOGICAL_BITS;
    assert_eq!(cluster.describe_index(0).await, (IndexState::Finished, 12_000, 12_000));
    assert_eq!(cluster.describe_index(began_ts - 1).await, (IndexState::Finished, 12_000, 12_000));
    assert_eq!(cluster.describe_index(began_ts).await, (IndexState::InProgress, 12_000, 12_000));
    let request = GetIndexStatisticsRequest { collection_id: cluster.collection.id, ..Default::default() };
    let now = cluster.service().get_index_statistics(grpc_request(request)).await.unwrap().into_inner();
    assert_eq!(summary(&now.index_infos[0]), (IndexState::InProgress, 0, 12_000));
    cluster.finish_next().await;
    assert_eq!(cluster.describe_index(began_ts).await, (IndexState::Finished, 12_000, 0));
}

#[tokio::test]
async fn a_clustering_lasts_until_its_segments_are_sorted_and_indexed() {
    let cluster = Cluster::indexed().await;
    let key = FieldSchema {
        name: "key".into(),
        data_type: DataType::Int64.into(),
        nullable: true,
        is_clustering_key: true,
        ..FieldSchema::default()
    };
    let add = AddField {
        database: String::new(),
        collection: "c".into(),
        expected_id: cluster.collection.id,
        field: key.encode_to_vec(),
        ts: TS + 1,
        limits: FieldLimits { max_fields: 64, max_vector_fields: 4 },
    };
    cluster.propose(Command::Collection(CollectionChange::AddField(add))).await;
    let compaction_id = cluster.compact(true).await;
    let plans = async || {
        let request = GetCompactionPlansRequest { compaction_id, ..Default::default() };
        cluster.service().get_compaction_state_with_plans(grpc_request(request)).await.unwrap().into_inner()
    };
    let mut last = store::Task::default();
    for step in ["clustering", "sort", "index"] {
        assert_eq!(plans().await.state(), CompactionState::Executing, "before the {step}");
        assert_eq!(cluster.compact(true).await, compaction_id, "before the {step}");
        last = cluster.finish_next().await;
    }
    let plans = plans().await;
    assert_eq!((plans.state(), plans.merge_infos[0].target), (CompactionState::Completed, last.segment_id));
}

#[tokio::test]
async fn import_options_without_an_effect_are_refused_by_name() {
    let cluster = Cluster::new().await;
    for (key, value, is_refused) in [
        ("auto_commit", "false", true),
        ("ezk", "key", true),
        ("timout", "1h", true),
        ("auto_commit", "True", false),
        ("ENDTS", "5", false),
        ("sep", ";", false),
        ("bucket", "other", true),
        ("bucket", "", false),
        ("bucket", "a-bucket", false),
        ("end_time", "5", false),
        ("rls_principal", "alice", false),
        ("skip_rls", "true", false),
    ] {
        let request = ImportRequestInternal {
            schema: Some(cluster.collection.decoded_schema().unwrap()),
            options: vec![KeyValuePair { key: key.into(), value: value.into() }],
            ..Default::default()
        };
        // The request has no files, which is checked later.
        let status = cluster.service().import_v2(with_request_id(request)).await.unwrap().into_inner().status.unwrap();
        assert_eq!((status.code, status.reason.contains(key)), (1100, is_refused), "{status:?}");
    }
}

#[tokio::test]
async fn a_segment_of_storage_v3_without_binlogs_has_the_rows_of_its_checkpoint() {
    let cluster = Cluster::new().await;
    cluster.alloc().await;
    let mut save = SaveBinlogPathsRequest {
        storage_version: 3,
        manifest_path: "manifest".into(),
        field2_binlog_paths: Vec::new(),
        ..cluster.save_flushed_request()
    };
    for (rows, flushed) in [(7, false), (12, true)] {
        (save.check_points[0].num_of_rows, save.flushed) = (rows, flushed);
        assert_eq!(cluster.service().save_binlog_paths(grpc_request(save.clone())).await.unwrap().into_inner().code, 0);
        let saved = cluster.infos(false).await.infos.remove(0);
        assert_eq!(saved.num_of_rows, rows);
        // A node that takes the segment over sends this summary back.
        save.field2_binlog_paths = saved.binlogs;
    }
}

#[tokio::test]
async fn a_growing_segment_keeps_what_a_node_of_3_0_needs_to_take_it_over() {
    let cluster = Cluster::new().await;
    let request = data::AllocSegmentRequest {
        collection_id: cluster.collection.id,
        partition_id: cluster.partition,
        segment_id: SEGMENT,
        vchannel: cluster.vchannel(),
        storage_version: 3,
        is_created_by_streaming: true,
        schema_version: 7,
    };
    let begun =
        cluster.service().alloc_segment(grpc_request(request)).await.unwrap().into_inner().segment_info.unwrap();
    let folder = format!("insert_log/{}/{}/{SEGMENT}\"}}", cluster.collection.id, cluster.partition);
    assert!(begun.manifest_path.starts_with(r#"{"ver":0,"base_path":""#) && begun.manifest_path.ends_with(&folder));
    let mut save = SaveBinlogPathsRequest { storage_version: 3, flushed: false, ..cluster.save_flushed_request() };
    for group in &mut save.field2_binlog_paths {
        group.format = "parquet".into();
    }
    assert_eq!(cluster.service().save_binlog_paths(grpc_request(save)).await.unwrap().into_inner().code, 0);
    let saved = cluster.infos(false).await.infos.remove(0);
    assert_eq!((saved.schema_version, &saved.manifest_path), (7, &begun.manifest_path));
    assert!(!saved.binlogs.is_empty() && saved.binlogs.iter().all(|group| group.format == "parquet"));
    assert_eq!(saved.stats.unwrap().load_resource.unwrap().column_groups.len(), saved.binlogs.len());
}
