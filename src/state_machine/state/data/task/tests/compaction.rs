//! Tests of merge and L0 compactions.

use super::*;
use crate::pb::migration::Counters;
use crate::pb::migration::record::Subject;
use crate::pb::msg::MsgPosition;
use crate::pb::store::CompactionPlanState;
use crate::state::data::segment::SetSegmentState;
use crate::state::data::task::{AbandonTask, BeginCompaction, FailTask, FinishTaskWithManifests, PlanCompactions};
use crate::state::data::task::{CompactedSegment, CompactionSpec, ManifestUpdate, WrittenDeletes};
use crate::state::engine::tables;
use crate::state::engine::tables::TRUNCATIONS;
use crate::state::testing::migration;

const PARTITION: i64 = 7;
const BYTES: i64 = 1 << 30;

fn position_at(collection: &store::Collection, timestamp: u64) -> Option<MsgPosition> {
    Some(MsgPosition { channel_name: collection.vchannels[0].clone(), timestamp, ..MsgPosition::default() })
}

fn deltalogs(log_id: i64, rows: i64) -> Vec<FieldBinlog> {
    let log = Binlog { log_id, entries_num: rows, log_size: 10, ..Binlog::default() };
    vec![FieldBinlog { field_id: 100, binlogs: vec![log], ..FieldBinlog::default() }]
}

impl World {
    fn put_segment(&mut self, segment: &store::Segment, files: &store::SegmentFiles) {
        let rows = {
            let mut txn = Txn::new(&self.tables);
            write(&mut txn, segment, files);
            txn.into_rows()
        };
        self.tables.commit(rows);
    }

    /// Adds a sorted segment whose rows begin at this time.
    pub(super) fn add_sorted(&mut self, id: i64, collection: &store::Collection, begin_ts: u64) {
        let (segment, files) = flushed(id, collection, 2000);
        let start_position = position_at(collection, begin_ts);
        let dml_position = position_at(collection, begin_ts + 9);
        let segment = store::Segment { sorted: true, invisible: false, start_position, dml_position, ..segment };
        self.put_segment(&segment, &files);
    }

    /// Adds a level 0 segment with deletes up to this time.
    fn add_deletes(&mut self, id: i64, collection: &store::Collection, partition_id: i64, last_ts: u64) {
        let (segment, _) = flushed(id, collection, 0);
        let segment = store::Segment {
            partition_id,
            level: SegmentLevel::L0.into(),
            invisible: false,
            start_position: position_at(collection, last_ts - 1),
            dml_position: position_at(collection, last_ts),
            deleted_rows: 5,
            ..segment
        };
        self.put_segment(&segment, &store::SegmentFiles { deltalogs: deltalogs(id + 1, 5), ..Default::default() });
    }

    pub(super) fn enqueue_compactions(&mut self, specs: Vec<CompactionSpec>) -> Vec<i64> {
        match self.task_command(TaskCommand::Compact(PlanCompactions { plans: specs })) {
            TaskReply::Planned { tasks } => tasks,
            reply => panic!("{reply:?}"),
        }
    }

    fn get_segment(&self, id: i64) -> store::Segment {
        self.view().segments().get(id).unwrap().unwrap()
    }

    fn get_task(&self, id: i64) -> store::Task {
        self.view().tasks().task(id).unwrap().unwrap()
    }

    fn plan_state(&self, compaction: i64, plan: usize) -> CompactionPlanState {
        self.view().tasks().compaction(compaction).unwrap().unwrap().plans[plan].state()
    }
}

pub(super) fn spec(kind: TaskKind, collection: &store::Collection, inputs: &[i64]) -> CompactionSpec {
    CompactionSpec {
        kind: kind.into(),
        collection_id: collection.id,
        partition_id: PARTITION,
        vchannel: collection.vchannels[0].clone(),
        inputs: inputs.to_vec(),
        max_bytes: BYTES,
        request: 0,
    }
}

fn l0_spec(collection: &store::Collection, inputs: &[i64]) -> CompactionSpec {
    CompactionSpec { partition_id: -1, ..spec(TaskKind::L0Compaction, collection, inputs) }
}

fn merged(id: i64, rows: i64, collection: &store::Collection) -> CompactedSegment {
    let files = if rows == 0 { store::SegmentFiles::default() } else { flushed(0, collection, rows).1 };
    let manifest_path = String::new();
    let files = files.encode_to_vec();
    CompactedSegment { id, is_sorted: true, content: SortedSegment { rows, storage_version: 2, manifest_path, files } }
}

fn written_deletes(segment_id: i64, log_id: i64) -> WrittenDeletes {
    let files = store::SegmentFiles { deltalogs: deltalogs(log_id, 3), ..store::SegmentFiles::default() };
    WrittenDeletes { segment_id, files: files.encode_to_vec() }
}

#[test]
fn a_merge_replaces_its_inputs_and_is_recorded_for_the_user() {
    let mut world = World::default();
    let collection = world.new_collection();
    for id in [5000, 5001] {
        world.add_sorted(id, &collection, TS);
    }
    let orders = vec![spec(TaskKind::Merge, &collection, &[5000, 5001]), spec(TaskKind::Merge, &collection, &[9])];
    let begin = TaskCommand::BeginCompaction(BeginCompaction { collection_id: collection.id, plans: orders });
    let TaskReply::Begun { id, tasks } = world.task_command(begin.clone()) else { panic!("not begun") };
    assert!(id > 0 && tasks[0] > 0 && tasks[1] == 0, "{id} {tasks:?}");
    assert_eq!(world.plan_state(id, 0), CompactionPlanState::Executing);
    assert!(world.view().tasks().is_compacting(5001).unwrap());
    // Both segments are busy now. Another request waits for their merge; older versions do not record that request.
    let TaskReply::Begun { id: later, tasks: skipped } = world.task_command(begin.clone()) else { panic!("not begun") };
    assert!(later > id && skipped == [0, 0], "{later} {skipped:?}");
    let latest = std::mem::replace(&mut world.apply_version, 10);
    assert_eq!(world.task_command(begin), TaskReply::Begun { id: -1, tasks: vec![0, 0] });
    world.apply_version = latest;

    assert_eq!(world.assign_task(tasks[0]), TaskReply::Assigned { attempt: 1 });
    let task = world.get_task(tasks[0]);
    let new = task.first_segment;
    let foreign =
        FinishTask { id: task.id, attempt: 1, output: TaskOutput::Compacted(vec![merged(5000, 10, &collection)]) };
    assert_eq!(world.run_rejected(Command::Task(TaskCommand::Finish(foreign))).code(), 1100);
    let made = vec![merged(new, 3500, &collection), merged(new + 1, 0, &collection)];
    assert_eq!(world.finish_task(task.id, 1, TaskOutput::Compacted(made)), TaskReply::Done);
    let whole = world.get_segment(new);
    let empty = world.get_segment(new + 1);
    assert!(whole.sorted && whole.created_by_compaction && !whole.invisible && !whole.created_by_streaming);
    assert_eq!((whole.state(), whole.level(), whole.rows), (SegmentState::Flushed, SegmentLevel::L1, 3500));
    assert_eq!((&whole.compaction_from[..], whole.partition_id), (&[5000, 5001][..], PARTITION));
    assert_eq!((whole.last_expire_ts, empty.state()), (START_MS << LOGICAL_BITS, SegmentState::Dropped));
    assert_eq!(whole.start_position.unwrap().timestamp, TS + 1);
    assert_eq!(whole.dml_position.unwrap().timestamp, TS + 9);
    for id in [5000, 5001] {
        let old = world.get_segment(id);
        assert!(old.state() == SegmentState::Dropped && old.compacted && old.compacted_to == [new, new + 1]);
        assert!(!world.view().tasks().is_compacting(id).unwrap());
    }
    let record = world.view().tasks().compaction(id).unwrap().unwrap();
    let [plan] = &record.plans[..] else { panic!("{record:?}") };
    assert_eq!((plan.state(), &plan.targets[..]), (CompactionPlanState::Completed, &[new, new + 1][..]));
    assert!(world.view().tasks().channel_compactions(&collection.vchannels[0]).unwrap().is_empty());
}

#[test]
fn a_clustering_makes_segments_that_are_sorted_later() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    let task = world.enqueue_compactions(vec![spec(TaskKind::Cluster, &collection, &[5000])])[0];
    world.assign_task(task);
    let new = world.get_task(task).first_segment;
    world.finish_task(task, 1, TaskOutput::Compacted(vec![merged(new, 2000, &collection)]));
    let segment = world.get_segment(new);
    assert!(segment.level() == SegmentLevel::L2 && !segment.sorted);
    let [sort] = &world.all_tasks()[..] else { panic!("{:?}", world.all_tasks()) };
    assert_eq!((sort.kind(), sort.segment_id), (TaskKind::Sort, new));
    world.assign_task(sort.id);
    world.finish_task(sort.id, 1, sort_output(2000, &flushed(0, &collection, 2000).1));
    let segment = world.get_segment(sort.id + 1);
    assert!(segment.level() == SegmentLevel::L2 && segment.sorted && segment.created_by_compaction);
}

#[test]
fn deletes_move_into_the_segments_with_older_rows() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    world.add_sorted(5001, &collection, TS + 50);
    world.add_sorted(5002, &collection, TS + 200);
    world.add_deletes(6000, &collection, -1, TS + 100);
    let task = world.enqueue_compactions(vec![l0_spec(&collection, &[6000])])[0];
    assert_eq!(world.assign_task(task), TaskReply::Assigned { attempt: 1 });
    assert_eq!(world.get_task(task).targets, [5000, 5001]);
    let made = TaskOutput::Deletes(vec![written_deletes(5002, 1)]);
    let foreign = TaskCommand::Finish(FinishTask { id: task, attempt: 1, output: made });
    assert_eq!(world.run_rejected(Command::Task(foreign)).code(), 1100);
    assert_eq!(world.finish_task(task, 1, TaskOutput::Deletes(vec![written_deletes(5000, 77)])), TaskReply::Done);
    assert_eq!((world.get_segment(5000).deleted_rows, world.get_segment(5001).deleted_rows), (3, 0));
    assert_eq!(world.view().segments().files(5000).unwrap().deltalogs, deltalogs(77, 3));
    let old = world.get_segment(6000);
    assert!(old.state() == SegmentState::Dropped && old.compacted);

    // No row is older than these deletes.
    world.add_deletes(6010, &collection, -1, TS);
    let task = world.enqueue_compactions(vec![l0_spec(&collection, &[6010])])[0];
    assert_eq!(world.assign_task(task), TaskReply::Done);
    assert_eq!(world.get_segment(6010).state(), SegmentState::Dropped);
    assert!(world.all_tasks().is_empty());
}

#[test]
fn deletes_move_into_all_segments_from_milvus_whatever_their_positions_say() {
    for (apply_version, targets) in [(10, &[5000][..]), (11, &[5000, 5001, 5002])] {
        let mut world = World { apply_version, ..World::default() };
        let counters = Counters { next_id: 0, tso_bound_ms: (TS >> LOGICAL_BITS) + 2 };
        migration::import(&mut world, "by-dev", vec![Subject::Counters(counters)]).unwrap();
        let collection = world.new_collection();
        for (id, begin_ts) in (5000..).zip([TS, TS + 100, TS + 200, counters.tso_bound_ms << LOGICAL_BITS]) {
            world.add_sorted(id, &collection, begin_ts);
        }
        world.add_deletes(6000, &collection, -1, TS + 100);
        let task = world.enqueue_compactions(vec![l0_spec(&collection, &[6000])])[0];
        assert_eq!(world.assign_task(task), TaskReply::Assigned { attempt: 1 });
        assert_eq!(world.get_task(task).targets, targets);
    }
}

#[test]
fn deletes_wait_for_rows_that_are_still_growing() {
    let mut world = World::default();
    let collection = world.new_collection();
    let (segment, _) = flushed(5000, &collection, 10);
    // No streaming node has reported yet where the segment begins.
    let growing = store::Segment { state: SegmentState::Growing.into(), invisible: false, ..segment };
    world.put_segment(&growing, &store::SegmentFiles::default());
    world.add_deletes(6000, &collection, -1, TS + 100);
    assert_eq!(world.enqueue_compactions(vec![l0_spec(&collection, &[6000])]), [0]);
    let later = store::Segment { start_position: position_at(&collection, TS + 100), ..growing.clone() };
    world.put_segment(&later, &store::SegmentFiles::default());
    let task = world.enqueue_compactions(vec![l0_spec(&collection, &[6000])])[0];
    assert!(task > 0);
    // The segment is now known to begin earlier.
    world.put_segment(&growing, &store::SegmentFiles::default());
    assert_eq!(world.assign_task(task), TaskReply::Gone);
    assert_eq!(world.get_segment(6000).state(), SegmentState::Flushed);
    assert!(!world.view().tasks().is_compacting(6000).unwrap());
}

#[test]
fn a_segment_that_begins_after_the_checkpoint_does_not_outdate_earlier_deletes() {
    for (apply_version, saved_ts, is_done) in [(12, TS + 100, true), (12, TS + 99, false), (11, TS + 100, false)] {
        let mut world = World { apply_version, ..World::default() };
        let collection = world.new_collection();
        world.add_sorted(5000, &collection, TS);
        world.add_deletes(6000, &collection, -1, TS + 100);
        let task = world.enqueue_compactions(vec![l0_spec(&collection, &[6000])])[0];
        world.assign_task(task);
        let vchannel = collection.vchannels[0].clone();
        let rows = {
            let mut txn = Txn::new(&world.tables);
            tables::CHECKPOINTS.put(
                &mut txn,
                &vchannel,
                &store::Checkpoint { position: position_at(&collection, saved_ts) },
            );
            txn.into_rows()
        };
        world.tables.commit(rows);
        let state = SegmentState::Growing.into();
        let level = SegmentLevel::L1.into();
        let new =
            store::Segment { id: 7000, collection_id: collection.id, vchannel, state, level, ..Default::default() };
        world.put_segment(&new, &store::SegmentFiles::default());
        let reply = world.finish_task(task, 1, TaskOutput::Deletes(vec![written_deletes(5000, 77)]));
        assert_eq!(reply == TaskReply::Done, is_done, "version {apply_version}, {saved_ts}: {reply:?}");
    }
}

#[test]
fn merges_and_deletes_of_a_partition_exclude_each_other() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    world.add_sorted(5001, &collection, TS);
    world.add_deletes(6000, &collection, PARTITION, TS + 100);
    world.add_deletes(6010, &collection, PARTITION + 1, TS + 100);
    let merge = |id| spec(TaskKind::Merge, &collection, &[id]);
    let delete = |partition_id, id| CompactionSpec { partition_id, ..l0_spec(&collection, &[id]) };
    let first = world.enqueue_compactions(vec![merge(5000)])[0];
    let tasks = world.enqueue_compactions(vec![delete(PARTITION, 6000), delete(PARTITION + 1, 6010)]);
    assert!(tasks[0] == 0 && tasks[1] > 0, "{tasks:?}");
    let failed = TaskCommand::Fail(FailTask { id: first, attempt: 0, reason: "no such file".into() });
    assert_eq!(world.task_command(failed), TaskReply::Done);
    let latest = std::mem::replace(&mut world.apply_version, 12);
    let tasks = world.enqueue_compactions(vec![delete(PARTITION, 6000), merge(5000), merge(5001)]);
    assert!(tasks[0] > 0 && tasks[1..] == [0, 0], "{tasks:?}");
    world.apply_version = latest;
    let behind = world.enqueue_compactions(vec![merge(5000)])[0];
    assert_eq!(world.assign_task(behind), TaskReply::Held);
    world.assign_task(tasks[0]);
    world.finish_task(tasks[0], 1, TaskOutput::Deletes(Vec::new()));
    assert_eq!(world.assign_task(behind), TaskReply::Assigned { attempt: 1 });
}

#[test]
fn at_version_12_deletes_begin_after_running_sorts_and_before_others() {
    let mut world = World { apply_version: 12, ..World::default() };
    let collection = world.new_collection();
    world.flush_rows(5000, &collection, 2000);
    world.flush_rows(5001, &collection, 2000);
    let [first, second] = [0, 1].map(|number| world.all_tasks()[number].id);
    assert_eq!(world.assign_task(first), TaskReply::Assigned { attempt: 1 });
    world.add_deletes(6000, &collection, -1, TS + 100);
    let task = world.enqueue_compactions(vec![l0_spec(&collection, &[6000])])[0];
    assert_eq!((world.assign_task(task), world.assign_task(second)), (TaskReply::Held, TaskReply::Held));
    assert!(world.view().tasks().is_blocked(&world.get_task(second)).unwrap());
    // The sort is retried on another node, or the L0 compaction would wait forever.
    assert_eq!(world.assign_task(first), TaskReply::Assigned { attempt: 2 });
    world.finish_task(first, 2, sort_output(2000, &flushed(0, &collection, 2000).1));
    assert_eq!(world.assign_task(task), TaskReply::Assigned { attempt: 1 });
    assert_eq!(world.get_task(task).targets, [first + 1, 5001]);
    assert_eq!(world.assign_task(second), TaskReply::Held);
    world.finish_task(task, 1, TaskOutput::Deletes(vec![written_deletes(5001, 77)]));
    assert_eq!(world.assign_task(second), TaskReply::Assigned { attempt: 1 });
}

#[test]
fn deletes_go_before_a_sort_that_no_node_finishes() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.flush_rows(5000, &collection, 2000);
    let sort = world.all_tasks()[0].id;
    world.assign_task(sort);
    world.add_deletes(6000, &collection, -1, TS + 100);
    let task = world.enqueue_compactions(vec![l0_spec(&collection, &[6000])])[0];
    assert_eq!(world.assign_task(task), TaskReply::Held);
    assert_eq!(world.task_command(TaskCommand::Abandon(AbandonTask { id: sort, attempt: 1 })), TaskReply::Done);
    assert_eq!(world.assign_task(task), TaskReply::Assigned { attempt: 1 });
    assert_eq!(world.assign_task(sort), TaskReply::Held);
}

#[test]
fn steady_deletes_do_not_starve_a_sort() {
    let mut world = World::default();
    world.store_apply_version(world.apply_version);
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    let queue_deletes = |world: &mut World, id| {
        world.add_deletes(id, &collection, -1, TS + 100);
        world.enqueue_compactions(vec![l0_spec(&collection, &[id])])[0]
    };
    let finish_deletes = |world: &mut World, task| {
        assert_eq!(world.finish_task(task, 1, TaskOutput::Deletes(Vec::new())), TaskReply::Done);
    };
    let earlier = queue_deletes(&mut world, 6000);
    world.flush_rows(5001, &collection, 2000);
    let sort = world.all_tasks().into_iter().find(|task| task.kind() == TaskKind::Sort).unwrap().id;
    let is_waiting = |world: &World| world.view().tasks().is_waiting(&world.get_task(sort)).unwrap();
    assert!(!is_waiting(&world), "the leader must propose it once");
    assert_eq!(world.assign_task(sort), TaskReply::Held);
    assert!(is_waiting(&world));
    assert_eq!(world.assign_task(earlier), TaskReply::Assigned { attempt: 1 });
    let later = queue_deletes(&mut world, 6010);
    assert_eq!(world.assign_task(later), TaskReply::Held);
    finish_deletes(&mut world, earlier);
    assert_eq!(world.assign_task(later), TaskReply::Held);
    assert_eq!(world.assign_task(sort), TaskReply::Assigned { attempt: 1 });

    // A failed attempt ends its turn, and it takes another one.
    world.task_command(TaskCommand::Abandon(AbandonTask { id: sort, attempt: 1 }));
    assert_eq!(world.assign_task(later), TaskReply::Assigned { attempt: 1 });
    assert_eq!(world.assign_task(sort), TaskReply::Held);
    let last = queue_deletes(&mut world, 6020);
    finish_deletes(&mut world, later);
    assert_eq!(world.assign_task(last), TaskReply::Held);

    // A turn ends with its task.
    let drop = SetSegmentState { segments: vec![5001], state: SegmentState::Dropped.into() };
    world.run(Command::Segment(SegmentCommand::SetState(drop)));
    assert_eq!(world.assign_task(sort), TaskReply::Gone);
    assert_eq!(world.assign_task(last), TaskReply::Assigned { attempt: 1 });
}

#[test]
fn a_stale_result_requeues_the_task() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    let merge = world.enqueue_compactions(vec![spec(TaskKind::Merge, &collection, &[5000])])[0];
    world.assign_task(merge);
    let new = world.get_task(merge).first_segment;
    let segment = store::Segment { files_revision: world.index + 1, ..world.get_segment(5000) };
    world.put_segment(&segment, &flushed(0, &collection, 2000).1);
    let late = TaskOutput::Compacted(vec![merged(new, 2000, &collection)]);
    assert_eq!(world.finish_task(merge, 1, late.clone()), TaskReply::Outdated);
    assert_eq!(world.finish_task(merge, 1, late.clone()), TaskReply::Gone);
    assert_eq!((world.get_segment(5000).state(), world.get_task(merge).node), (SegmentState::Flushed, 0));
    let TaskReply::Assigned { attempt } = world.assign_task(merge) else { panic!("not assigned") };
    assert_ne!(world.get_task(merge).first_segment, new, "each attempt makes its own segments");
    assert_eq!(world.finish_task(merge, 1, late), TaskReply::Gone);
    let made = merged(world.get_task(merge).first_segment, 1990, &collection);
    assert_eq!(world.finish_task(merge, attempt, TaskOutput::Compacted(vec![made])), TaskReply::Done);

    // Rows affected by the deletes were added after the task was assigned.
    world.add_deletes(6000, &collection, -1, TS + 100);
    let task = world.enqueue_compactions(vec![l0_spec(&collection, &[6000])])[0];
    world.assign_task(task);
    world.add_sorted(5010, &collection, TS + 50);
    assert_eq!(world.finish_task(task, 1, TaskOutput::Deletes(Vec::new())), TaskReply::Outdated);
    world.assign_task(task);
    assert!(world.get_task(task).targets.contains(&5010));
}

#[test]
fn raising_the_ttl_invalidates_a_running_task() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    let set_ttl = |world: &mut World, seconds| {
        world.run(alter(&collection.name, &[(crate::state::catalog::param_key::TTL_SECONDS, seconds)], &[]))
    };
    set_ttl(&mut world, "1");
    let merge = world.enqueue_compactions(vec![spec(TaskKind::Merge, &collection, &[5000])])[0];
    world.assign_task(merge);
    set_ttl(&mut world, "1000");
    assert_eq!(world.finish_task(merge, 1, TaskOutput::Compacted(Vec::new())), TaskReply::Outdated);
    let TaskReply::Assigned { attempt } = world.assign_task(merge) else { panic!("not assigned") };
    let made = merged(world.get_task(merge).first_segment, 2000, &collection);
    assert_eq!(world.finish_task(merge, attempt, TaskOutput::Compacted(vec![made])), TaskReply::Done);
}

#[test]
fn dropped_segments_end_their_compactions() {
    let mut world = World::default();
    let collection = world.new_collection();
    for id in [5000, 5001, 5002] {
        world.add_sorted(id, &collection, TS);
    }
    let orders = vec![spec(TaskKind::Merge, &collection, &[5000, 5001]), spec(TaskKind::Merge, &collection, &[5002])];
    let begin = TaskCommand::BeginCompaction(BeginCompaction { collection_id: collection.id, plans: orders });
    let TaskReply::Begun { id, tasks } = world.task_command(begin) else { panic!("not begun") };
    for task in &tasks {
        assert_eq!(world.assign_task(*task), TaskReply::Assigned { attempt: 1 });
    }
    let drop = SetSegmentState { segments: vec![5000], state: SegmentState::Dropped.into() };
    world.run(Command::Segment(SegmentCommand::SetState(drop)));
    let made =
        |world: &World, task| TaskOutput::Compacted(vec![merged(world.get_task(task).first_segment, 9, &collection)]);
    let first = made(&world, tasks[0]);
    assert_eq!(world.finish_task(tasks[0], 1, first), TaskReply::Gone);
    assert_eq!(world.plan_state(id, 0), CompactionPlanState::Failed);
    assert_eq!(world.get_segment(5001).state(), SegmentState::Flushed);
    assert!(!world.view().tasks().is_compacting(5001).unwrap());

    let second = made(&world, tasks[1]);
    world.run(drop_collection("", "books"));
    assert_eq!(world.finish_task(tasks[1], 1, second), TaskReply::Gone);
    assert_eq!(world.plan_state(id, 1), CompactionPlanState::Failed);
    assert_eq!(world.enqueue_compactions(vec![spec(TaskKind::Merge, &collection, &[5001])]), [0]);
    assert!(world.view().tasks().channel_compactions(&collection.vchannels[0]).unwrap().is_empty());
}

#[test]
fn rows_from_before_a_truncation_are_not_merged() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    let merge = spec(TaskKind::Merge, &collection, &[5000]);
    let task = world.enqueue_compactions(vec![merge.clone()])[0];
    world.assign_task(task);
    let truncation = store::Truncation { until_ts: TS + 100 };
    let rows = {
        let mut txn = Txn::new(&world.tables);
        TRUNCATIONS.put(&mut txn, &collection.vchannels[0], &truncation);
        txn.into_rows()
    };
    world.tables.commit(rows);
    let made = merged(world.get_task(task).first_segment, 2000, &collection);
    assert_eq!(world.finish_task(task, 1, TaskOutput::Compacted(vec![made])), TaskReply::Gone);
    assert_eq!(world.enqueue_compactions(vec![merge]), [0]);
    assert_eq!(world.get_segment(5000).state(), SegmentState::Flushed);
}

#[test]
fn a_failed_compaction_frees_its_segments() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    let orders = vec![spec(TaskKind::Merge, &collection, &[5000])];
    let begin = TaskCommand::BeginCompaction(BeginCompaction { collection_id: collection.id, plans: orders });
    for state in [CompactionPlanState::Failed, CompactionPlanState::Timeout] {
        let TaskReply::Begun { id, tasks } = world.task_command(begin.clone()) else { panic!("not begun") };
        world.assign_task(tasks[0]);
        let end = match state {
            CompactionPlanState::Failed => {
                TaskCommand::Fail(FailTask { id: tasks[0], attempt: 1, reason: "disk".into() })
            }
            _ => TaskCommand::Abandon(AbandonTask { id: tasks[0], attempt: 1 }),
        };
        assert_eq!(world.task_command(end.clone()), TaskReply::Done);
        assert_eq!((world.task_command(end), world.plan_state(id, 0)), (TaskReply::Gone, state));
    }
    assert!(world.all_tasks().is_empty());
}

#[test]
fn unfit_segments_are_not_compacted() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.add_sorted(5000, &collection, TS);
    world.flush_rows(5001, &collection, 2000);
    world.add_deletes(6000, &collection, -1, TS + 100);
    let merge = |inputs: &[i64]| spec(TaskKind::Merge, &collection, inputs);
    let unfit = vec![
        merge(&[]),
        merge(&[5000, 5000]),
        merge(&[5000, 5001]),
        merge(&[6000]),
        l0_spec(&collection, &[5000]),
        CompactionSpec { partition_id: PARTITION + 1, ..merge(&[5000]) },
        CompactionSpec { vchannel: "other".into(), ..merge(&[5000]) },
        CompactionSpec { max_bytes: 0, ..merge(&[5000]) },
    ];
    assert_eq!(world.enqueue_compactions(unfit.clone()), vec![0; unfit.len()]);
    let sort = CompactionSpec { kind: TaskKind::Sort.into(), ..merge(&[5000]) };
    assert_eq!(
        world.run_rejected(Command::Task(TaskCommand::Compact(PlanCompactions { plans: vec![sort] }))).code(),
        1100
    );
    let many = TaskCommand::Compact(PlanCompactions { plans: vec![merge(&[5000]); 257] });
    assert_eq!(world.run_rejected(Command::Task(many)).code(), 1102);
}

#[test]
fn deletes_leave_level_0_only_with_manifests_that_are_based_on_the_current_ones() {
    let mut world = World::default();
    let collection = world.new_collection();
    for id in [5000, 5001] {
        world.add_sorted(id, &collection, TS);
        let row = store::Segment { storage_version: 3, manifest_path: "current".into(), ..world.get_segment(id) };
        world.put_segment(&row, &flushed(id, &collection, 2000).1);
    }
    world.add_deletes(6000, &collection, -1, TS + 100);
    let id = world.enqueue_compactions(vec![l0_spec(&collection, &[6000])])[0];
    let mut finish = |bases: &[&str]| {
        let TaskReply::Assigned { attempt } = world.assign_task(id) else { panic!("not assigned") };
        let output = TaskOutput::Deletes(vec![written_deletes(5000, 77), written_deletes(5001, 78)]);
        let update =
            |(segment_id, base): (i64, &&str)| ManifestUpdate { segment_id, base: base.to_string(), new: "new".into() };
        let updates = (5000..).zip(bases).map(update).collect();
        let reply = world.task_command(TaskCommand::FinishWithManifests(FinishTaskWithManifests {
            task: FinishTask { id, attempt, output },
            manifests: updates,
        }));
        (reply, world.get_segment(5000).manifest_path, world.get_segment(6000).state())
    };
    for bases in [&["current"][..], &["current", "older"]] {
        assert_eq!(finish(bases), (TaskReply::Outdated, "current".into(), SegmentState::Flushed));
    }
    assert_eq!(finish(&["current", "current"]), (TaskReply::Done, "new".into(), SegmentState::Dropped));
}
