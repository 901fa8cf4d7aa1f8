//! Model test: runs random flushes, deletes, sorts and compactions, whose results may arrive late or never. After each
//! step, the recovery info must cover every row exactly once, and no replaced segment may return.

mod node;

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index as Pick, select};
use prost::Message;
use roost_raft::kv::Txn;
use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::data::{Binlog, FieldBinlog, SegmentInfo};
use roost_state_machine::pb::msg::MsgPosition;
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::pb::store::{self, TaskKind};
use roost_state_machine::state::data::task::{AssignTask, CompactionSpec, FinishTask};
use roost_state_machine::state::data::task::{FailTask, PlanCompactions};
use roost_state_machine::state::testing::segments::write;
use roost_state_machine::state::testing::*;
use roost_state_machine::state::{CollectionChange, Command, IndexCommand, Reply, TaskCommand, TaskReply};

use super::{SuccessorDeletes, recovery_info, to_outline};

/// A key, and when it was written or deleted.
type Row = (i64, u64);

const PARTITIONS: [&str; 2] = ["one", "two"];
/// Each model row is reported as this many rows, so that two are enough to get an index.
const ROW_WEIGHT: i64 = 600;

#[derive(Clone, Debug)]
enum Op {
    /// Also deletes older rows with these keys.
    Insert {
        partition: usize,
        keys: Vec<i64>,
    },
    Flush(Pick),
    Delete(Vec<i64>),
    /// Queues a compaction of the segments that the bit mask selects.
    Compact {
        kind: TaskKind,
        partition: usize,
        mask: u8,
    },
    /// A node gets a task, and computes its result at once.
    Assign(Pick),
    /// A result arrives. Another copy of it may arrive later.
    Finish {
        which: Pick,
        again: bool,
    },
    Fail(Pick),
    DropPartition(usize),
    /// Adds a vector field, and perhaps its index.
    AddVectors(bool),
}

fn step() -> impl Strategy<Value = Op> {
    let keys = || vec(0..24_i64, 1..6);
    let kinds = select(
        &[TaskKind::Merge, TaskKind::Merge, TaskKind::Cluster, TaskKind::L0Compaction, TaskKind::L0Compaction][..],
    );
    prop_oneof![
        6 => (0..2_usize, keys()).prop_map(|(partition, keys)| Op::Insert { partition, keys }),
        5 => any::<Pick>().prop_map(Op::Flush),
        4 => keys().prop_map(Op::Delete),
        6 => (kinds, 0..2_usize, any::<u8>())
            .prop_map(|(kind, partition, mask)| Op::Compact { kind, partition, mask }),
        12 => any::<Pick>().prop_map(Op::Assign),
        10 => (any::<Pick>(), any::<bool>()).prop_map(|(which, again)| Op::Finish { which, again }),
        1 => any::<Pick>().prop_map(Op::Fail),
        1 => (0..2_usize).prop_map(Op::DropPartition),
        1 => any::<bool>().prop_map(Op::AddVectors),
    ]
}

struct Cluster {
    world: World,
    collection: store::Collection,
    partitions: [i64; 2],
    ts: u64,
    /// The rows that queries must find, with their partition.
    live_rows: BTreeMap<i64, (u64, i64)>,
    /// The content of all files.
    binlogs: BTreeMap<i64, Vec<Row>>,
    /// Segments that have no files yet, with their partition.
    growing: BTreeMap<i64, (i64, Vec<Row>)>,
    /// Task results that nodes have computed.
    results: Vec<FinishTask>,
    /// The segments that queries read at the last check, and those that they have stopped reading.
    searched: BTreeSet<i64>,
    retired: BTreeSet<i64>,
}

fn is_deleted(row: &Row, deletes: &[Row]) -> bool {
    deletes.iter().any(|(key, ts)| *key == row.0 && row.1 < *ts)
}

impl Cluster {
    fn new() -> Self {
        let mut world = World::default();
        let reply = world.run(Command::CreateCollection(create_collection("", "books")));
        let Reply::CollectionCreated { collection_id, .. } = reply else { panic!("{reply:?}") };
        world.run(Command::Index(IndexCommand::Create(index_command(collection_id, 101, "v"))));
        let collection = world.view().collection_by_id(collection_id).unwrap().unwrap();
        let mut cluster = Cluster {
            world,
            collection,
            partitions: [0; 2],
            ts: TS,
            live_rows: Default::default(),
            binlogs: Default::default(),
            growing: Default::default(),
            results: Default::default(),
            searched: Default::default(),
            retired: Default::default(),
        };
        cluster.partitions = [0, 1].map(|number| cluster.create_partition(number));
        cluster
    }

    fn create_partition(&mut self, number: usize) -> i64 {
        match self.world.run(create_partition("books", PARTITIONS[number])) {
            Reply::PartitionCreated { partition_id, .. } => partition_id,
            reply => panic!("{reply:?}"),
        }
    }

    fn next_id(&mut self) -> i64 {
        match self.world.run(alloc(1)) {
            Reply::IdsAllocated { first, .. } => first,
            reply => panic!("{reply:?}"),
        }
    }

    fn run_task(&mut self, command: TaskCommand) -> TaskReply {
        match self.world.run(Command::Task(command)) {
            Reply::Task(reply) => reply,
            reply => panic!("{reply:?}"),
        }
    }

    /// Writes a binlog and returns its metadata.
    fn write_binlog(&mut self, log_id: i64, rows: Vec<Row>) -> FieldBinlog {
        let times = || rows.iter().map(|(_, ts)| *ts);
        let log = Binlog {
            log_id,
            entries_num: i64::try_from(rows.len()).unwrap() * ROW_WEIGHT,
            timestamp_from: times().min().unwrap(),
            timestamp_to: times().max().unwrap(),
            ..Binlog::default()
        };
        assert_eq!(self.binlogs.insert(log_id, rows), None, "file {log_id} was written twice");
        FieldBinlog { binlogs: vec![log], ..FieldBinlog::default() }
    }

    fn read_binlogs(&self, groups: &[FieldBinlog]) -> Vec<Row> {
        groups.iter().flat_map(|group| &group.binlogs).flat_map(|log| self.binlogs[&log.log_id].clone()).collect()
    }

    fn files(&self, segment_id: i64) -> store::SegmentFiles {
        self.world.view().segments().files(segment_id).unwrap()
    }

    /// Writes a segment as a streaming node reports it.
    fn save(&mut self, segment: store::Segment, rows: &[Row], files: &store::SegmentFiles) {
        let at = |timestamp| {
            let channel_name = self.collection.vchannels[0].clone();
            Some(MsgPosition { channel_name, timestamp, ..MsgPosition::default() })
        };
        let segment = store::Segment {
            collection_id: self.collection.id,
            vchannel: self.collection.vchannels[0].clone(),
            start_position: at(rows.iter().map(|(_, ts)| *ts).min().unwrap()),
            dml_position: at(rows.iter().map(|(_, ts)| *ts).max().unwrap()),
            ..segment
        };
        let rows = {
            let mut txn = Txn::new(&self.world.tables);
            write(&mut txn, &segment, files);
            txn.into_rows()
        };
        self.world.tables.commit(rows);
    }

    fn insert(&mut self, partition: usize, mut keys: Vec<i64>) {
        keys.sort_unstable();
        keys.dedup();
        let ts = self.ts;
        let partition_id = self.partitions[partition];
        self.delete(keys.clone());
        let open = self.growing.iter().find(|(_, (own, _))| *own == partition_id).map(|(id, _)| *id);
        let id = open.unwrap_or_else(|| self.next_id());
        let (_, rows) = self.growing.entry(id).or_insert((partition_id, Vec::new()));
        rows.extend(keys.iter().map(|key| (*key, ts)));
        let rows = rows.clone();
        self.live_rows.extend(keys.into_iter().map(|key| (key, (ts, partition_id))));
        let state = SegmentState::Growing.into();
        let level = SegmentLevel::L1.into();
        let segment = store::Segment { id, partition_id, state, level, ..store::Segment::default() };
        self.save(segment, &rows, &store::SegmentFiles::default());
    }

    fn flush(&mut self, id: i64) {
        let (partition_id, rows) = self.growing.remove(&id).unwrap();
        let log_id = self.next_id();
        let binlogs = vec![self.write_binlog(log_id, rows.clone())];
        let segment = store::Segment {
            id,
            partition_id,
            state: SegmentState::Flushed.into(),
            level: SegmentLevel::L1.into(),
            rows: i64::try_from(rows.len()).unwrap() * ROW_WEIGHT,
            invisible: true,
            ..store::Segment::default()
        };
        self.save(segment, &rows, &store::SegmentFiles { binlogs, ..store::SegmentFiles::default() });
    }

    /// Deletes the keys that exist. Deletes within a single partition get their own segment.
    fn delete(&mut self, keys: Vec<i64>) {
        let mut deletes = BTreeMap::<i64, Vec<Row>>::new();
        for key in keys {
            if let Some((_, partition)) = self.live_rows.remove(&key) {
                let of = if key % 3 == 0 { -1 } else { partition };
                deletes.entry(of).or_default().push((key, self.ts));
            }
        }
        for (partition_id, rows) in deletes {
            let id = self.next_id();
            let log_id = self.next_id();
            let deltalogs = vec![self.write_binlog(log_id, rows.clone())];
            let state = SegmentState::Flushed.into();
            let level = SegmentLevel::L0.into();
            let segment = store::Segment { id, partition_id, state, level, ..store::Segment::default() };
            self.save(segment, &rows, &store::SegmentFiles { deltalogs, ..store::SegmentFiles::default() });
        }
    }

    /// Queues a compaction of some flushed segments. The command may be rejected.
    fn compact(&mut self, kind: TaskKind, partition_id: i64, mask: u8) {
        let is_l0 = kind == TaskKind::L0Compaction;
        let mut segments = self.world.view().segments().by_collection(self.collection.id, Some(partition_id)).unwrap();
        segments.retain(|row| {
            row.state() == SegmentState::Flushed && (row.level() == SegmentLevel::L0) == is_l0 && !row.invisible
        });
        let is_chosen = |(number, _): &(usize, store::Segment)| mask >> (number % 8) & 1 == 1;
        let compact = CompactionSpec {
            kind: kind.into(),
            collection_id: self.collection.id,
            partition_id,
            vchannel: self.collection.vchannels[0].clone(),
            inputs: segments.into_iter().enumerate().filter(is_chosen).map(|(_, row)| row.id).collect(),
            max_bytes: 1 << 30,
            request: 0,
        };
        self.run_task(TaskCommand::Compact(PlanCompactions { plans: vec![compact] }));
    }

    fn tasks(&self) -> Vec<i64> {
        self.world.view().tasks().queue(None, 1000).unwrap().into_iter().map(|(_, id)| id).collect()
    }

    fn assign(&mut self, id: i64) {
        let assign = AssignTask { id, node: 3, node_revision: 9, log_id_count: 1000 };
        if let TaskReply::Assigned { attempt } = self.run_task(TaskCommand::Assign(assign)) {
            let task = self.world.view().tasks().task(id).unwrap().unwrap();
            let made = self.execute(&task);
            self.results.push(FinishTask { id, attempt, output: made });
        }
    }

    fn run(&mut self, op: Op) {
        self.ts += 10;
        match op {
            Op::Insert { partition, keys } => self.insert(partition, keys),
            Op::Flush(which) => {
                let growing: Vec<i64> = self.growing.keys().copied().collect();
                if !growing.is_empty() {
                    self.flush(*which.get(&growing));
                }
            }
            Op::Delete(keys) => self.delete(keys),
            Op::Compact { kind, partition, mask } => {
                let of_all = kind == TaskKind::L0Compaction && mask % 2 == 0;
                self.compact(kind, if of_all { -1 } else { self.partitions[partition] }, mask);
            }
            Op::Assign(which) => {
                let tasks = self.tasks();
                if !tasks.is_empty() {
                    self.assign(*which.get(&tasks));
                }
            }
            Op::Finish { which, again } if !self.results.is_empty() => {
                let result = self.results.remove(which.index(self.results.len()));
                self.results.extend(again.then(|| result.clone()));
                self.run_task(TaskCommand::Finish(result));
            }
            Op::Fail(which) => {
                let tasks = self.tasks();
                if !tasks.is_empty() {
                    let task = self.world.view().tasks().task(*which.get(&tasks)).unwrap().unwrap();
                    let id = task.id;
                    let attempt = task.attempt;
                    let reason = "no such file".to_owned();
                    self.run_task(TaskCommand::Fail(FailTask { id, attempt, reason }));
                }
            }
            Op::DropPartition(number) => {
                self.world.run(drop_partition("books", PARTITIONS[number]));
                let dropped = self.partitions[number];
                self.live_rows.retain(|_, (_, partition)| *partition != dropped);
                self.growing.retain(|_, (partition, _)| *partition != dropped);
                self.partitions[number] = self.create_partition(number);
            }
            Op::AddVectors(is_indexed) => self.add_vectors(is_indexed),
            Op::Finish { .. } => {}
        }
    }

    fn add_vectors(&mut self, is_indexed: bool) {
        let name = format!("added_{}", self.ts);
        let added = FieldSchema { nullable: true, ..field(0, &name, DataType::SparseFloatVector) };
        self.world.run(change(CollectionChange::AddField(add_field("books", added.encode_to_vec()))));
        let row = self.world.view().collection_by_id(self.collection.id).unwrap().unwrap();
        let fields = row.decoded_schema().unwrap().fields;
        if let Some(added) = fields.iter().find(|field| is_indexed && field.name == name) {
            self.world.run(Command::Index(IndexCommand::Create(index_command(row.id, added.field_id, &name))));
        }
    }

    /// Compares what query nodes read with the rows that exist.
    fn check(&mut self) {
        let view = self.world.view();
        let found = recovery_info(&view, self.collection.id, &[]).unwrap();
        let [channel] = &found.channels[..] else { panic!("{found:?}") };
        let deletes =
            channel.level_zero_segment_ids.iter().flat_map(|id| self.read_binlogs(&self.files(*id).deltalogs));
        let deletes: Vec<Row> = deletes.collect();
        let mut shown = Vec::new();
        for id in channel.unflushed_segment_ids.iter().chain(&channel.flushed_segment_ids) {
            let files = self.files(*id);
            let mut own = self.read_binlogs(&files.deltalogs);
            own.extend(self.read_binlogs(&SuccessorDeletes::read(&view, *id, "").unwrap().deltalogs));
            own.extend(&deletes);
            let rows = self.growing.get(id).map_or_else(|| self.read_binlogs(&files.binlogs), |(_, rows)| rows.clone());
            shown.extend(rows.into_iter().filter(|row| !is_deleted(row, &own)));
        }
        shown.sort_unstable();
        let live_rows: Vec<Row> = self.live_rows.iter().map(|(key, (ts, _))| (*key, *ts)).collect();
        assert_eq!(shown, live_rows, "{channel:?}");
        let searched = BTreeSet::from_iter(channel.flushed_segment_ids.iter().copied());
        assert!(searched.is_disjoint(&self.retired), "a handoff was reversed: {channel:?}");
        self.retired.extend(self.searched.difference(&searched));
        self.searched = searched;
    }

    /// Finishes all tasks, and compacts all deletes into the segments that hold their rows.
    fn settle(&mut self) {
        for id in self.growing.keys().copied().collect::<Vec<_>>() {
            self.flush(id);
        }
        for partition_id in [-1, self.partitions[0], self.partitions[1]] {
            self.finish_all();
            self.compact(TaskKind::L0Compaction, partition_id, u8::MAX);
        }
        self.finish_all();
        let segments = self.world.view().segments().by_collection(self.collection.id, None).unwrap();
        let is_left = |row: &store::Segment| row.state() == SegmentState::Flushed && !row.sorted;
        assert!(!segments.iter().any(is_left), "{segments:?}");
    }

    fn finish_all(&mut self) {
        for _ in 0..1000 {
            let tasks = self.tasks();
            if tasks.is_empty() {
                return;
            }
            for id in tasks {
                self.results.clear();
                self.assign(id);
                if let Some(result) = self.results.pop() {
                    self.run_task(TaskCommand::Finish(result));
                }
                self.check();
            }
        }
        panic!("some tasks wait for each other: {:?}", self.tasks());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn every_row_is_shown_once(steps in vec(step(), 1..120)) {
        let mut cluster = Cluster::new();
        for op in steps {
            cluster.run(op);
            cluster.check();
        }
        cluster.settle();
        cluster.check();
    }
}

#[test]
fn milvus_reads_an_outline_as_a_segment() {
    let row = store::Segment {
        id: 11,
        collection_id: 12,
        partition_id: 13,
        rows: 14,
        level: SegmentLevel::L2.into(),
        sorted: true,
        manifest_path: "m".into(),
        ..Default::default()
    };
    let expected = SegmentInfo {
        id: 11,
        collection_id: 12,
        partition_id: 13,
        insert_channel: "v".into(),
        num_of_rows: 14,
        level: SegmentLevel::L2.into(),
        is_sorted: true,
        manifest_path: "m".into(),
        ..Default::default()
    };
    assert_eq!(to_outline(&row, "v").encode_to_vec(), expected.encode_to_vec());
}
