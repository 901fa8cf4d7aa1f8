//! Tests that an operation is reported as complete only when all the requested work is done.

use roost_state_machine::pb::common::{CompactionState, IndexState, KeyValuePair, SegmentLevel};
use roost_state_machine::pb::internal::ImportRequestInternal;
use roost_state_machine::pb::milvus::{GetCompactionStateRequest, GetFlushAllStateRequest, ManualCompactionRequest};
use roost_state_machine::state::data::task::CompactionSpec;
use roost_state_machine::state::data::task::PlanCompactions;
use roost_state_machine::state::engine::tables;
use roost_state_machine::state::testing::index_command;
use roost_state_machine::state::testing::segments::{flushed, write};
use roost_state_machine::state::{CreateIndex, IndexCommand, TaskCommand};

use super::responses::with_request_id;
use super::*;

impl Cluster {
    fn write(&self, id: i64, rows: i64, change: impl FnOnce(&mut store::Segment)) {
        let (segment, files) = flushed(id, &self.collection, rows);
        let mut segment = store::Segment { sorted: true, invisible: false, ..segment };
        change(&mut segment);
        self.raft.write(|txn| write(txn, &segment, &files));
    }

    /// Merges segments 5000 and 5001, as an automatic compaction would.
    async fn merge(&self) {
        let segment = self.raft.view().unwrap().segments().get(5000).unwrap().unwrap();
        let order = CompactionSpec {
            kind: store::TaskKind::Merge.into(),
            collection_id: segment.collection_id,
            partition_id: segment.partition_id,
            vchannel: segment.vchannel,
            inputs: vec![5000, 5001],
            max_bytes: 1 << 30,
            request: 0,
        };
        self.propose(Command::Task(TaskCommand::Compact(PlanCompactions { plans: vec![order] }))).await;
    }

    async fn compaction(&self, compaction_id: i64) -> CompactionState {
        let request = GetCompactionStateRequest { compaction_id };
        self.service().get_compaction_state(grpc_request(request)).await.unwrap().into_inner().state()
    }

    /// Returns the kind of each task, and whether it must wait for another one.
    fn queue(&self) -> Vec<(store::TaskKind, bool)> {
        let view = self.raft.view().unwrap();
        let tasks = view.tasks().tasks(0, usize::MAX).unwrap();
        tasks.iter().map(|task| (task.kind(), view.tasks().is_blocked(task).unwrap())).collect()
    }
}

#[tokio::test]
async fn a_manual_l0_compaction_is_queued_behind_a_merge() {
    use store::TaskKind::{L0Compaction, Merge, Sort};
    let cluster = Cluster::indexed().await;
    cluster.merge().await;
    cluster.write(6000, 0, |segment| segment.set_level(SegmentLevel::L0));
    let request =
        ManualCompactionRequest { collection_id: cluster.collection.id, l0_compaction: true, ..Default::default() };
    let begun = cluster.service().manual_compaction(with_request_id(request)).await.unwrap().into_inner();
    assert_eq!(begun.compaction_plan_count, 1);
    cluster.write(7000, 10, |segment| (segment.sorted, segment.invisible) = (false, true));
    assert_eq!(cluster.queue(), [(Merge, false), (L0Compaction, true), (Sort, false)]);
    cluster.finish_next().await;
    assert_eq!(cluster.queue()[..2], [(L0Compaction, false), (Sort, true)]);
    assert_eq!(cluster.compaction(begun.compaction_id).await, CompactionState::Executing);
}

#[tokio::test]
async fn a_manual_compaction_waits_for_running_compactions_of_its_segments() {
    let cluster = Cluster::indexed().await;
    cluster.merge().await;
    let id = cluster.compact(false).await;
    assert_eq!(cluster.compaction(id).await, CompactionState::Executing);
    cluster.finish_next().await;
    assert_eq!(cluster.compaction(id).await, CompactionState::Completed);
}

#[tokio::test]
async fn a_merge_does_not_finish_an_index_that_its_inputs_lacked() {
    let cluster = Cluster::new().await;
    for id in [5000, 5001] {
        cluster.write(id, 6000, |segment| segment.last_expire_ts = 1);
    }
    cluster.merge().await;
    let index = CreateIndex { ts: 2, ..index_command(cluster.collection.id, 101, "v") };
    cluster.propose(Command::Index(IndexCommand::Create(index))).await;
    assert_eq!(cluster.finish_next().await.kind(), store::TaskKind::Merge);
    assert_eq!(cluster.describe_index(0).await, (IndexState::InProgress, 0, 12_000));
}

#[tokio::test]
async fn a_flush_of_everything_waits_for_a_collection_without_a_checkpoint() {
    let cluster = Cluster::new().await;
    cluster.raft.write(|txn| {
        tables::CHECKPOINTS.delete(txn, &cluster.vchannel());
        Vec::new()
    });
    let is_flushed = async |flush_all_ts| {
        let request = GetFlushAllStateRequest { flush_all_ts, ..Default::default() };
        cluster.service().get_flush_all_state(grpc_request(request)).await.unwrap().into_inner().flushed
    };
    assert!(!is_flushed(cluster.collection.created_ts + 1).await);
    assert!(is_flushed(cluster.collection.created_ts - 1).await, "the collection is younger than the flush");
}

#[tokio::test]
async fn deletes_are_not_imported_beside_rows_with_the_time_of_a_commit() {
    let cluster = Cluster::new().await;
    let is_refused = async || {
        let request = ImportRequestInternal {
            collection_id: cluster.collection.id,
            schema: Some(cluster.collection.decoded_schema().unwrap()),
            options: vec![KeyValuePair { key: "l0_import".into(), value: "true".into() }],
            ..Default::default()
        };
        let status = cluster.service().import_v2(with_request_id(request)).await.unwrap().into_inner().status.unwrap();
        status.reason.contains("auto_commit=false")
    };
    assert!(!is_refused().await);
    cluster.write(5000, 10, |segment| segment.commit_ts = 9);
    assert!(is_refused().await);
}
