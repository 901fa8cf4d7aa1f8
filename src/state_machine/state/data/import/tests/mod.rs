//! Tests of bulk imports: examples, and random orderings of results, failures and retries.

mod examples;
mod keys;
mod random;
mod two_phases;

use std::collections::BTreeMap;

use prost::Message;
use roost_machine::kv::Txn;

use super::*;
use crate::pb::common::SegmentState;
use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::store::TaskKind;
use crate::state::data::import::{DropImport, ScanImport};
use crate::state::data::task::{AssignTask, BuiltIndex, FinishTask, SortedSegment, TaskOutput};
use crate::state::testing::imports::{PATHS, acks, enable_streaming, submit};
use crate::state::testing::*;
use crate::state::*;

/// Rows of each file in each shard. A segment of one file is large enough for an index.
const ROWS: i64 = 1500;
const ALL_ROWS: i64 = ROWS * 2 * PATHS.len() as i64;

/// A collection with two shards, an index and an import.
struct ImportFixture {
    world: World,
    collection: store::Collection,
    partition: i64,
    job: i64,
}

impl ImportFixture {
    fn new() -> Self {
        Self::submitted(World::default(), ImportCommand::Submit)
    }

    fn submitted(mut world: World, command: fn(Box<SubmitImport>) -> ImportCommand) -> Self {
        world.run(Command::CreateCollection(CreateCollection { shards: 2, ..create_collection("", "c") }));
        let database = world.view().database("").unwrap().unwrap();
        let collection = world.view().collection(database.id, "c").unwrap().unwrap();
        let partition = world.view().partitions(collection.id).unwrap()[0].id;
        world.run(Command::Index(IndexCommand::Create(index_command(collection.id, 101, "v"))));
        let rows = {
            let mut txn = Txn::new(&world.tables);
            enable_streaming(&mut txn);
            txn.into_rows()
        };
        world.tables.commit(rows);
        let mut fixture = ImportFixture { world, collection, partition, job: 0 };
        let submit = submit(&fixture.collection, &[partition]);
        let ImportReply::Submitted { job } = fixture.run(command(Box::new(submit))) else {
            panic!("not submitted");
        };
        fixture.job = job;
        fixture
    }

    /// Returns an import whose message is in every WAL.
    fn announced() -> Self {
        let mut fixture = Self::new();
        fixture.ack_broadcast(TS);
        fixture
    }

    /// Acknowledges the import message on every vchannel.
    fn ack_broadcast(&mut self, first_ts: u64) {
        let arrivals = acks(&self.world.view(), &self.collection, first_ts);
        for arrival in arrivals {
            self.world.run(Command::Broadcast(arrival));
        }
    }

    fn run(&mut self, command: ImportCommand) -> ImportReply {
        match self.world.run(Command::Import(command)) {
            Reply::Import(reply) => reply,
            reply => panic!("{reply:?}"),
        }
    }

    fn view(&self) -> ImportView<'_> {
        ImportView::new(&self.world.tables)
    }

    fn row(&self) -> store::ImportJob {
        self.view().job(self.job).unwrap().unwrap()
    }

    fn open_tasks(&self) -> Vec<store::ImportTask> {
        let writes = self.row().stage() == ImportStage::Writing;
        let tasks = self.view().tasks(self.job).unwrap();
        tasks.into_iter().filter(|task| task.writes == writes && !task.done).collect()
    }

    fn assign(&mut self, task: i64) -> ImportReply {
        self.run(ImportCommand::Assign(AssignImport { job: self.job, task, node: 3, node_revision: 9 }))
    }

    /// Returns what a node reports for an attempt of a task.
    fn result(&self, task: &store::ImportTask, attempt: i64) -> ImportCommand {
        let job = self.job;
        let id = task.id;
        if !task.writes {
            let place = |vchannel| store::ImportPlace { vchannel, partition: 0, bytes: 9 };
            let file = |file: &store::ImportedFile| store::ImportedFile {
                rows: 2 * ROWS,
                memory_bytes: 18,
                disk_bytes: 7,
                places: vec![place(0), place(1)],
                ..file.clone()
            };
            let files = store::ImportedFiles { files: task.files.iter().map(file).collect() }.encode_to_vec();
            return ImportCommand::Scan(ScanImport { job, task: id, attempt, files });
        }
        let rows = ROWS * task.files.len() as i64;
        let segment = |(id, _): (i64, &store::ImportPlace)| {
            let files = files(rows, attempt).encode_to_vec();
            WrittenSegment { id, rows, manifest_path: String::new(), files }
        };
        let segments = (task.first_segment..).zip(&task.places).map(segment).collect();
        ImportCommand::Write(WriteImport { job, task: id, attempt, segments, is_last: true })
    }

    /// Assigns all tasks of the current stage to a node that finishes them.
    fn finish_tasks(&mut self) {
        for task in self.open_tasks() {
            let ImportReply::Assigned { attempt } = self.assign(task.id) else { panic!("not assigned") };
            let result = self.result(&task, attempt);
            assert_eq!(self.run(result), ImportReply::Done);
        }
    }

    fn segment_tasks(&self) -> Vec<store::Task> {
        let whole = self.world.view();
        let tasks = whole.tasks();
        let queue = tasks.queue(None, 100).unwrap();
        queue.into_iter().map(|(_, id)| tasks.task(id).unwrap().unwrap()).collect()
    }

    /// Sorts a segment or builds an index.
    fn finish_segment_task(&mut self, task: &store::Task) {
        let rows = self.world.view().segments().get(task.segment_id).unwrap().unwrap().rows;
        let made = match task.kind() {
            TaskKind::Sort => TaskOutput::Sorted(SortedSegment {
                rows,
                storage_version: 2,
                manifest_path: String::new(),
                files: files(rows, 1).encode_to_vec(),
            }),
            TaskKind::Index => TaskOutput::Index(BuiltIndex {
                files: vec!["part_0".into()],
                disk_bytes: 5,
                memory_bytes: 6,
                engine_version: 8,
                scalar_engine_version: 3,
            }),
            kind => panic!("{kind:?}"),
        };
        let assign = AssignTask { id: task.id, node: 3, node_revision: 9, log_id_count: 10 };
        self.world.run(Command::Task(TaskCommand::Assign(assign)));
        let finish = FinishTask { id: task.id, attempt: task.attempt + 1, output: made };
        self.world.run(Command::Task(TaskCommand::Finish(finish)));
    }

    fn finish_segment_tasks(&mut self) {
        while let Some(task) = self.segment_tasks().first().cloned() {
            self.finish_segment_task(&task);
        }
    }

    /// Returns the row counts of live segments, keyed by whether the segments are still hidden.
    fn rows(&self) -> BTreeMap<bool, i64> {
        let mut rows = BTreeMap::new();
        for segment in self.world.view().segments().by_collection(self.collection.id, None).unwrap() {
            if segment.state() != SegmentState::Dropped {
                *rows.entry(segment.importing).or_default() += segment.rows;
            }
        }
        rows
    }

    /// Assigns a task to a node and commits the first parts of its result. Returns the last reply.
    fn write_parts(&mut self, task: &store::ImportTask, parts: usize) -> ImportReply {
        let ImportReply::Assigned { attempt } = self.assign(task.id) else { panic!("not assigned") };
        let ImportCommand::Write(whole) = self.result(task, attempt) else { panic!("no segments") };
        let all: Vec<_> = whole.segments.chunks(IMPORT_SEGMENT_BATCH).collect();
        let mut reply = ImportReply::Done;
        for (n, segments) in all.iter().enumerate().take(parts) {
            let segments = segments.to_vec();
            let is_last = n + 1 == all.len();
            reply = self.run(ImportCommand::Write(WriteImport { segments, is_last, ..whole.clone() }));
        }
        reply
    }

    fn drop_all(&mut self) {
        while self.run(ImportCommand::Drop(DropImport { job: self.job })) == ImportReply::More {}
    }
}

/// Returns binlogs with `rows` rows in two column groups.
fn files(rows: i64, attempt: i64) -> store::SegmentFiles {
    let log = |log_id| Binlog {
        entries_num: rows,
        timestamp_from: TS + 1,
        timestamp_to: TS + 1,
        log_id,
        ..Binlog::default()
    };
    let group = |field_id, child_fields: &[i64]| FieldBinlog {
        field_id,
        binlogs: vec![log(attempt * 1000 + field_id)],
        child_fields: child_fields.to_vec(),
        format: String::new(),
    };
    let binlogs = vec![group(0, &[100, 0, 1]), group(101, &[101])];
    store::SegmentFiles { binlogs, ..store::SegmentFiles::default() }
}
