//! Tests of the order of a segment's tasks, and of late results.

mod compaction;
mod failures;
mod fields;

use prost::Message;
use roost_machine::kv::Txn;

use super::{AssignTask, BuiltIndex, FinishTask, SortedSegment, TaskCommand, TaskOutput, TaskReply};
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::store::{self, TaskKind};
use crate::state::data::task::{FailTask, StartIndex};
use crate::state::testing::segments::{flushed, write};
use crate::state::testing::*;
use crate::state::*;

impl World {
    fn flush_rows(&mut self, id: i64, collection: &store::Collection, rows: i64) {
        let (segment, files) = flushed(id, collection, rows);
        let rows = {
            let mut txn = Txn::new(&self.tables);
            write(&mut txn, &segment, &files);
            txn.into_rows()
        };
        self.tables.commit(rows);
    }

    fn task_command(&mut self, command: TaskCommand) -> TaskReply {
        match self.run(Command::Task(command)) {
            Reply::Task(reply) => reply,
            reply => panic!("{reply:?}"),
        }
    }

    fn assign_task(&mut self, id: i64) -> TaskReply {
        self.task_command(TaskCommand::Assign(AssignTask { id, node: 3, node_revision: 9, log_id_count: 20_000 }))
    }

    fn finish_task(&mut self, id: i64, attempt: i64, output: TaskOutput) -> TaskReply {
        self.task_command(TaskCommand::Finish(FinishTask { id, attempt, output }))
    }

    fn all_tasks(&self) -> Vec<store::Task> {
        let queue = self.view().tasks().queue(None, 100).unwrap();
        queue.into_iter().map(|(_, id)| self.view().tasks().task(id).unwrap().unwrap()).collect()
    }

    fn new_collection(&mut self) -> store::Collection {
        let reply = self.run(Command::CreateCollection(create_collection("", "books")));
        let Reply::CollectionCreated { collection_id, .. } = reply else { panic!("{reply:?}") };
        self.view().collection_by_id(collection_id).unwrap().unwrap()
    }

    fn new_index(&mut self, collection_id: i64, name: &str, index_type: &str) -> i64 {
        let pairs = [("index_type", index_type), ("metric_type", "L2")];
        let command = CreateIndex {
            collection_id,
            field_id: 101,
            name: name.into(),
            default_name: String::new(),
            type_params: vec![("dim".into(), "8".into())],
            index_params: pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec(),
            user_params: Vec::new(),
            is_auto: false,
            metric_is_default: false,
            ts: TS,
        };
        match self.run(Command::Index(IndexCommand::Create(command))) {
            Reply::Index(IndexReply::Created { index_id, .. }) => index_id,
            reply => panic!("{reply:?}"),
        }
    }
}

fn sort_output(rows: i64, files: &store::SegmentFiles) -> TaskOutput {
    let files = files.encode_to_vec();
    TaskOutput::Sorted(SortedSegment { rows, storage_version: 2, manifest_path: String::new(), files })
}

fn index_output() -> TaskOutput {
    TaskOutput::Index(BuiltIndex {
        files: vec!["part_0".into()],
        disk_bytes: 5,
        memory_bytes: 6,
        engine_version: 8,
        scalar_engine_version: 3,
    })
}

#[test]
fn a_flushed_segment_is_sorted_and_then_indexed() {
    let mut world = World::default();
    let collection = world.new_collection();
    let index_id = world.new_index(collection.id, "v", "HNSW");
    world.flush_rows(5000, &collection, 2000);
    let [sort] = &world.all_tasks()[..] else { panic!("{:?}", world.all_tasks()) };
    assert_eq!((sort.kind(), sort.segment_id, sort.attempt), (TaskKind::Sort, 5000, 0));
    assert_eq!(world.assign_task(sort.id), TaskReply::Assigned { attempt: 1 });
    let given = world.all_tasks().remove(0);
    assert_eq!((given.node, given.node_revision, given.logs), (3, 9, 20_000));
    assert!(given.first_log > given.id + 1, "the id of the sorted segment is reserved");
    // The task goes to another node, and the result of the first one arrives late.
    assert_eq!(world.assign_task(sort.id), TaskReply::Assigned { attempt: 2 });
    let (_, files) = flushed(0, &collection, 2000);
    assert_eq!(world.finish_task(sort.id, 1, sort_output(2000, &files)), TaskReply::Gone);
    let (_, files) = flushed(0, &collection, 1999);
    assert_eq!(world.finish_task(sort.id, 2, sort_output(1999, &files)), TaskReply::Done);

    let old = world.view().segments().get(5000).unwrap();
    let new = world.view().segments().get(sort.id + 1).unwrap();
    let old = old.unwrap();
    let new = new.unwrap();
    assert!(old.state() == SegmentState::Dropped && old.compacted && old.dropped_at_ms > 0);
    assert!(new.state() == SegmentState::Flushed && new.sorted && !new.invisible && !new.created_by_streaming);
    assert_eq!((new.rows, &new.compaction_from[..], new.partition_id), (1999, &[5000][..], 7));
    assert_eq!(new.start_position.as_ref().unwrap().timestamp, TS + 1);
    assert_eq!(new.dml_position.as_ref().unwrap().timestamp, TS + 9);

    let [build] = &world.all_tasks()[..] else { panic!("{:?}", world.all_tasks()) };
    assert_eq!((build.kind(), build.segment_id, build.index_id), (TaskKind::Index, new.id, index_id));
    assert!(!world.view().tasks().coverage(collection.id).unwrap().covers(&new).unwrap());
    world.assign_task(build.id);
    assert_eq!(world.view().tasks().index(new.id, index_id).unwrap().unwrap().state(), IndexState::InProgress);
    assert_eq!(world.finish_task(build.id, 1, index_output()), TaskReply::Done);
    let row = world.view().tasks().index(new.id, index_id).unwrap().unwrap();
    assert_eq!((row.state(), row.version, &row.files[..]), (IndexState::Finished, 1, &["part_0".to_owned()][..]));
    assert!(world.view().tasks().coverage(collection.id).unwrap().covers(&new).unwrap());
    assert!(world.all_tasks().is_empty());
    let whole = world.view();
    let tasks = whole.tasks();
    assert_eq!(tasks.flushed_totals(collection.id).unwrap(), store::FlushedTotals { segments: 1, rows: 1999 });
    let totals = tasks.index_totals(collection.id, index_id).unwrap();
    assert_eq!((totals.finished_segments, totals.finished_rows, totals.engine_versions), (1, 1999, [(8, 1)].into()));
}

#[test]
fn a_new_index_reaches_existing_segments() {
    let mut world = World::default();
    let collection = world.new_collection();
    let early = world.new_index(collection.id, "v", "HNSW");
    assert!(world.view().tasks().backfills(9).unwrap().is_empty(), "no segment to check");
    for (id, rows) in [(5000, 3000), (5001, 10)] {
        world.flush_rows(id, &collection, rows);
        let sort = world.all_tasks().into_iter().find(|task| task.kind() == TaskKind::Sort).unwrap();
        world.assign_task(sort.id);
        world.finish_task(sort.id, 1, sort_output(rows, &flushed(0, &collection, rows).1));
    }
    let drop = DropIndex { collection_id: collection.id, name: "v".into() };
    world.run(Command::Index(IndexCommand::Drop(drop)));
    // The task for the dropped index ends when it is next assigned.
    let [old] = &world.all_tasks()[..] else { panic!("{:?}", world.all_tasks()) };
    assert_eq!((old.index_id, world.assign_task(old.id)), (early, TaskReply::Gone));
    let index_id = world.new_index(collection.id, "v", "HNSW");
    let start = TaskCommand::Start(StartIndex { collection_id: collection.id, index_id });
    while !world.view().tasks().backfills(9).unwrap().is_empty() {
        world.task_command(start.clone());
    }
    let [task] = &world.all_tasks()[..] else { panic!("{:?}", world.all_tasks()) };
    assert_eq!((task.kind(), task.index_id), (TaskKind::Index, index_id));
    let states = |world: &World| -> Vec<IndexState> {
        let segments =
            world.view().segments().by_channel_state(&collection.vchannels[0], SegmentState::Flushed).unwrap();
        let row = |segment: &store::Segment| world.view().tasks().index(segment.id, index_id).unwrap().unwrap();
        segments.iter().map(|segment| row(segment).state()).collect()
    };
    assert_eq!(states(&world), [IndexState::Unissued, IndexState::Finished], "small segments are not indexed");
    let failed = TaskCommand::Fail(FailTask { id: task.id, attempt: 0, reason: "no such file".into() });
    assert_eq!(world.task_command(failed), TaskReply::Done);
    assert_eq!(states(&world), [IndexState::Failed, IndexState::Finished]);
}

#[test]
fn dropped_segments_need_no_task() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.flush_rows(5000, &collection, 2000);
    let sort = world.all_tasks().remove(0);
    world.assign_task(sort.id);
    let failed = TaskCommand::Fail(FailTask { id: sort.id, attempt: 1, reason: "rows differ".into() });
    assert_eq!(world.task_command(failed.clone()), TaskReply::Done);
    assert_eq!(world.all_tasks().len(), 1, "sorting is retried");
    world.run(drop_collection("", "books"));
    assert_eq!(world.finish_task(sort.id, 1, sort_output(2000, &store::SegmentFiles::default())), TaskReply::Gone);
    assert!(world.all_tasks().is_empty());
    assert_eq!(world.task_command(failed), TaskReply::Gone);
    assert_eq!(world.assign_task(sort.id), TaskReply::Gone);
}

#[test]
fn a_result_of_the_wrong_kind_changes_nothing() {
    let mut world = World::default();
    let collection = world.new_collection();
    world.flush_rows(5000, &collection, 2000);
    let sort = world.all_tasks().remove(0);
    world.assign_task(sort.id);
    let finish = FinishTask { id: sort.id, attempt: 1, output: index_output() };
    assert_eq!(world.run_rejected(Command::Task(TaskCommand::Finish(finish))).code(), 1100);
    assert_eq!(world.all_tasks().len(), 1);
}
