//! Tests of compactions on a data node. Plans are compared with those that Milvus 2.6.20 sent for the same segments.

use roost_state_machine::pb::common::SegmentLevel;
use roost_state_machine::pb::data::{Binlog, CompactionPlan, CompactionType, FieldBinlog};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::schema::{CollectionSchema, FieldSchema};
use roost_state_machine::pb::store::TaskKind;
use roost_state_machine::state::data::task::CompactionSpec;
use roost_state_machine::state::data::task::PlanCompactions;

use super::super::compact;
use super::super::input::{SegmentWithFiles, TaskInput};
use super::super::versions::IndexVersions;
use super::*;

const VCHANNEL: &str = "by-dev-rootcoord-dml_0_471221559477142620v0";

fn group(field_id: i64, entries_num: i64, memory_size: i64, log_id: i64) -> FieldBinlog {
    let log = Binlog { entries_num, memory_size, log_id, ..Binlog::default() };
    FieldBinlog { field_id, binlogs: vec![log], ..FieldBinlog::default() }
}

fn content(id: i64, rows: i64, sizes: [i64; 2]) -> SegmentWithFiles {
    let segment = store::Segment {
        id,
        collection_id: 471221559477142620,
        partition_id: 471221559477142621,
        vchannel: VCHANNEL.into(),
        level: SegmentLevel::L1.into(),
        rows,
        sorted: true,
        storage_version: 2,
        ..store::Segment::default()
    };
    let files = store::SegmentFiles {
        binlogs: vec![group(0, rows, sizes[0], id + 1), group(101, rows, sizes[1], id + 2)],
        statslogs: vec![group(100, rows, 1371, id + 3)],
        ..store::SegmentFiles::default()
    };
    (segment, files)
}

/// Returns the compaction plan for these segments, its slots, and its number of log ids.
fn plan(
    task: &store::Task,
    mut inputs: Vec<SegmentWithFiles>,
    targets: Vec<SegmentWithFiles>,
) -> (CompactionPlan, i64, u32) {
    let (segment, files) = inputs.remove(0);
    let key = FieldSchema { field_id: 102, is_clustering_key: true, ..FieldSchema::default() };
    let input = TaskInput {
        storage_version: 2,
        segment,
        files,
        others: inputs,
        ttl_ms: None,
        targets,
        schema: CollectionSchema { fields: vec![key], ..CollectionSchema::default() },
        properties: Vec::new(),
        index: None,
        versions: IndexVersions { vector: 8, scalar: 3, non_encoding: true },
        node_is_v3: false,
        resources: Vec::new(),
        now_ms: 1_797_567_654_100,
        max_bytes: 1 << 30,
        config: Default::default(),
    };
    let slots = input.slots(task);
    (compact::plan(&input, task, slots, &storage()), slots, input.log_id_count(task))
}

fn task(kind: TaskKind) -> store::Task {
    store::Task {
        id: 5,
        kind: kind.into(),
        plan_id: 471221559477793894,
        first_segment: 471221559477793895,
        segments: 10_000,
        first_log: 471221559478003903,
        logs: 100_000,
        assigned_ms: 1_797_567_654_100,
        max_bytes: 1_073_741_824,
        ..store::Task::default()
    }
}

#[test]
fn the_plan_of_a_merge() {
    let inputs = [0, 10, 20].map(|id| content(471221559477643767 + id, 400, [13_000, 12_850])).to_vec();
    let (plan, slots, logs) = plan(&task(TaskKind::Merge), inputs, Vec::new());
    assert_eq!(
        (plan.plan_id, plan.r#type(), plan.total_rows),
        (471221559477793894, CompactionType::MixCompaction, 1200)
    );
    assert_eq!((plan.start_time, plan.collection_ttl, plan.max_size), (1797567654, -1_000_000_000, 1_073_741_824));
    assert_eq!((slots, plan.slot_usage, logs), (4, 4, 90_000));
    assert_eq!(plan.pre_allocated_segment_i_ds.unwrap().begin, 471221559477793895);
    assert_eq!((plan.begin_log_id, plan.current_scalar_index_version), (471221559478003903, 3));
    let inputs: Vec<_> =
        plan.segment_binlogs.iter().map(|input| (input.field_binlogs.len(), input.is_sorted)).collect();
    assert_eq!(inputs, [(2, true); 3]);
}

#[test]
fn the_plan_of_an_l0_compaction() {
    let (segment, _) = content(471221559477342639, 0, [0; 2]);
    let segment = store::Segment { level: SegmentLevel::L0.into(), partition_id: -1, deleted_rows: 300, ..segment };
    let files = store::SegmentFiles {
        deltalogs: vec![group(100, 300, 7200, 471221559477342640)],
        ..store::SegmentFiles::default()
    };
    let mut targets = [0, 10].map(|id| content(471221559477493695 + id, 400, [13_000, 12_850])).to_vec();
    targets[0].0.manifest_path = "manifest".into();
    let (plan, slots, _) = plan(&task(TaskKind::L0Compaction), vec![(segment, files)], targets);
    assert_eq!((plan.r#type(), plan.total_rows, slots), (CompactionType::Level0DeleteCompaction, 300, 2));
    assert_eq!((plan.collection_ttl, plan.max_size, plan.current_scalar_index_version), (0, 0, 0));
    assert!(plan.pre_allocated_segment_i_ds.is_none());
    let [deletes, target, _] = &plan.segment_binlogs[..] else { panic!("{plan:?}") };
    // In Milvus' enum, L0 is 1 and L1 is 2.
    assert_eq!((deletes.level, deletes.partition_id, deletes.deltalogs.len()), (1, -1, 1));
    assert_eq!((target.level, target.field_binlogs.len(), target.field2_statslog_paths.len()), (2, 0, 1));
    assert!(target.is_sorted && target.storage_version == 0 && deletes.storage_version == 0);
    assert_eq!(target.manifest, "manifest");
}

#[test]
fn the_plan_of_a_clustering() {
    let input = content(471221559477793895, 900, [29_252, 28_913]);
    let (plan, slots, _) = plan(&task(TaskKind::Cluster), vec![input], Vec::new());
    assert_eq!((plan.r#type(), plan.total_rows, slots), (CompactionType::ClusteringCompaction, 900, 65_535));
    assert_eq!((plan.clustering_key_field, plan.max_segment_rows), (102, 16_614_246));
    assert_eq!(plan.prefer_segment_rows, 13_291_396);
    assert_eq!(plan.analyze_result_path, "/storage/analyze_stats/0/0");
}

impl Fixture {
    async fn compact(&self, kind: TaskKind, partition_id: i64, inputs: Vec<i64>) -> i64 {
        let order = CompactionSpec {
            kind: kind.into(),
            collection_id: self.collection.id,
            partition_id,
            vchannel: self.collection.vchannels[0].clone(),
            inputs,
            max_bytes: 1 << 30,
            request: 0,
        };
        match self.run(Command::Task(TaskCommand::Compact(PlanCompactions { plans: vec![order] }))).await {
            Reply::Task(TaskReply::Planned { tasks }) => tasks[0],
            reply => panic!("{reply:?}"),
        }
    }

    /// Adds deletes that are newer than all rows.
    fn delete(&self, id: i64) {
        let (segment, _) = flushed(id, &self.collection, 0);
        let position = MsgPosition { timestamp: u64::MAX >> 1, ..MsgPosition::default() };
        let segment = store::Segment {
            partition_id: -1,
            level: SegmentLevel::L0.into(),
            invisible: false,
            deleted_rows: 5,
            dml_position: Some(position),
            ..segment
        };
        let deltalogs = vec![group(100, 5, 100, id + 1)];
        self.raft.write(|txn| write(txn, &segment, &store::SegmentFiles { deltalogs, ..Default::default() }));
    }
}

#[tokio::test]
async fn nodes_merge_segments_and_write_deletes_into_them() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    let node = fixture.add_node().await;
    fixture.flush(5000, 2000);
    fixture.flush(5001, 3000);
    fixture.wait_indexed(2).await;
    let inputs: Vec<i64> = fixture.segments().iter().map(|(segment, _)| segment.id).collect();
    assert!(fixture.compact(TaskKind::Merge, 7, inputs.clone()).await > 0);
    fixture.wait_indexed(1).await;
    let merged = fixture.segments().remove(0).0;
    assert_eq!((merged.rows, merged.compaction_from), (5000, inputs));

    fixture.delete(6000);
    assert!(fixture.compact(TaskKind::L0Compaction, -1, vec![6000]).await > 0);
    fixture.wait_indexed(1).await;
    assert_eq!(fixture.segments()[0].0.deleted_rows, 5);
    fixture.wait_until("nothing is left on the node", |_| node.task_count() == 0).await;
    assert_eq!(node.count("Compaction"), 4);
    handle.abort();
}

#[tokio::test]
async fn the_next_leader_repeats_a_compaction_that_never_reached_its_node() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    let node = fixture.add_node().await;
    fixture.flush(5000, 2000);
    fixture.flush(5001, 3000);
    fixture.wait_indexed(2).await;
    stop(handle).await;
    let inputs = fixture.segments().iter().map(|(segment, _)| segment.id).collect();
    let id = fixture.compact(TaskKind::Merge, 7, inputs).await;
    assert_eq!(fixture.assign_without_call(id).await, 1);

    fixture.lead(2);
    let handle = fixture.spawn_leader();
    fixture.wait_indexed(1).await;
    assert_eq!((fixture.segments()[0].0.rows, node.count("Compaction")), (5000, 3));
    handle.abort();
}

#[tokio::test]
async fn a_compaction_that_nodes_refuse_is_given_up() {
    let fixture = setup().await;
    let handle = fixture.spawn_leader();
    let node = fixture.add_node().await;
    fixture.flush(5000, 2000);
    fixture.wait_indexed(1).await;
    node.rejections.store(u64::MAX, Ordering::Relaxed);
    let segment = fixture.segments()[0].0.id;
    assert!(fixture.compact(TaskKind::Merge, 7, vec![segment]).await > 0);
    let is_free = |fixture: &Fixture| {
        let view = fixture.raft.view().unwrap();
        !view.tasks().is_compacting(segment).unwrap()
    };
    fixture.wait_until("the segment is free", is_free).await;
    assert_eq!(fixture.segments()[0].0.id, segment);
    handle.abort();
}

#[tokio::test]
async fn a_backup_holds_compactions_back_but_no_sort() {
    let fixture = setup().await;
    let loops = LeaderLoops::new("by-dev".into(), LiveConfig::new(config()));
    let hold = loops.compaction_gate.lock().await;
    let handle = tokio::spawn(leader::run(fixture.proposer.clone(), loops.leader_tasks()));
    let _node = fixture.add_node().await;
    fixture.flush(5000, 2000);
    fixture.wait_indexed(1).await;
    let segment = fixture.segments()[0].0.id;
    assert!(fixture.compact(TaskKind::Merge, 7, vec![segment]).await > 0);
    fixture.flush(5001, 2000);
    fixture.wait_indexed(2).await;
    let is_free = |fixture: &Fixture| !fixture.view(|view| view.tasks().is_compacting(segment));
    assert!(!is_free(&fixture));
    drop(hold);
    fixture.wait_until("the merge has ended", is_free).await;
    handle.abort();
}

#[tokio::test]
async fn a_merge_waits_for_the_deletes_of_its_partition() {
    let fixture = setup().await;
    fixture.add_sorted(&fixture.collection, 5000..5002);
    fixture.delete(6000);
    assert!(fixture.compact(TaskKind::L0Compaction, -1, vec![6000]).await > 0);
    let merge = fixture.compact(TaskKind::Merge, 7, vec![5000, 5001]).await;
    assert!(fixture.view(|view| view.tasks().is_blocked(&view.tasks().task(merge)?.unwrap())));
    let handle = fixture.spawn_leader();
    let node = fixture.add_node().await;
    fixture.wait_indexed(1).await;
    let input = fixture.view(|view| view.segments().get(5000)).unwrap();
    assert_eq!((input.deleted_rows, node.count("Compaction")), (5, 2));
    handle.abort();
}

#[tokio::test]
async fn no_node_of_2_6_gets_deletes_for_a_segment_of_storage_v3() {
    let fixture = setup().await;
    let (segment, files) = flushed(5000, &fixture.collection, 10);
    let segment = store::Segment { sorted: true, invisible: false, storage_version: 3, ..segment };
    fixture.raft.write(|txn| write(txn, &segment, &files));
    fixture.delete(6000);
    assert!(fixture.compact(TaskKind::L0Compaction, -1, vec![6000]).await > 0);
    let handle = fixture.spawn_leader();
    let node = fixture.add_node().await;
    fixture.wait_until("the compaction has ended", |fixture| fixture.kinds().is_empty()).await;
    assert_eq!((fixture.segments().len(), node.count("Compaction")), (2, 0));
    handle.abort();
}
