//! Tests of collection snapshots: what they retain and for how long, restores, and the stored bytes.

mod bundles;
mod cut;
mod golden;
mod lifecycle;
mod moments;
mod restores;

use roost_machine::kv::Txn;

use super::worker::registration;
use crate::pb::common::IndexState;
use crate::pb::msg::MsgPosition;
use crate::pb::store::{self, WorkerRole};
use crate::state::data::collection_snapshot::*;
use crate::state::data::collection_snapshot::{AdvanceSnapshot, DropSnapshot};
use crate::state::data::{segment, task};
use crate::state::engine::limits::LIMIT_OVERRIDE;
use crate::state::testing::segments::flushed;
use crate::state::testing::*;
use crate::state::*;

const ROWS: i64 = 2000;
/// The checkpoint of both shards. The segments are older.
const CHECKPOINT_TS: u64 = TS + 100;
/// A segment's build id is its id plus this offset.
const BUILD_ID_OFFSET: i64 = 1_000_000;

/// A collection with two shards, two partitions and an index, in a cluster with a data node of Milvus 3.0.
struct Fixture {
    world: World,
    books: store::Collection,
    partitions: Vec<i64>,
    index: i64,
}

fn position_at(vchannel: &str, timestamp: u64) -> Option<MsgPosition> {
    Some(MsgPosition { channel_name: vchannel.into(), msg_id: vec![1], timestamp, ..MsgPosition::default() })
}

impl Fixture {
    /// Lowers the batch limits, so that each Raft entry handles at most three rows.
    fn new() -> Self {
        LIMIT_OVERRIDE.set(Some(3));
        let mut world = World::with_workers();
        world.register(RegisterWorker { version: "3.0.0".into(), ..registration("data", WorkerRole::DataNode) });
        let partitions = vec![DEFAULT_PARTITION.into(), "p".into()];
        let create = CreateCollection { shards: 2, partitions, ..create_collection("", "books") };
        let reply = world.run(Command::CreateCollection(create));
        let Reply::CollectionCreated { collection_id: id, .. } = reply else { panic!("{reply:?}") };
        let reply = world.run(Command::Index(IndexCommand::Create(index_command(id, 101, "v"))));
        let Reply::Index(IndexReply::Created { index_id: index, .. }) = reply else { panic!("{reply:?}") };
        let books = world.view().collection_by_id(id).unwrap().unwrap();
        let partitions = world.view().partitions(id).unwrap().iter().map(|partition| partition.id).collect();
        let mut fixture = Fixture { world, books: books.clone(), partitions, index };
        for vchannel in &books.vchannels {
            fixture.edit(|txn| segment::init_checkpoint(txn, &position_at(vchannel, CHECKPOINT_TS).unwrap()).unwrap());
        }
        fixture
    }

    fn edit(&mut self, change: impl FnOnce(&mut Txn<'_>)) {
        let mut txn = Txn::new(&self.world.tables);
        change(&mut txn);
        let rows = txn.into_rows();
        self.world.tables.commit(rows);
    }

    /// Returns a sorted segment of the default partition. Its shard is its id modulo the shard count.
    fn sorted(&self, id: i64) -> store::Segment {
        let vchannel = self.books.vchannels[usize::from(id % 2 == 1)].clone();
        let start_position = position_at(&vchannel, TS + 1);
        let dml_position = position_at(&vchannel, TS + 9);
        let partition_id = self.partitions[0];
        let plain = flushed(id, &self.books, ROWS).0;
        store::Segment { vchannel, partition_id, start_position, dml_position, sorted: true, invisible: false, ..plain }
    }

    /// Writes a segment, with a finished index if it is indexable.
    fn put(&mut self, row: store::Segment) {
        let built = store::SegmentIndex {
            segment_id: row.id,
            index_id: self.index,
            collection_id: row.collection_id,
            build_id: row.id + BUILD_ID_OFFSET,
            rows: row.rows,
            state: IndexState::Finished.into(),
            version: 1,
            files: vec!["HNSW".into()],
            ..store::SegmentIndex::default()
        };
        let indexes = Vec::from_iter((row.sorted && task::is_indexable(&row)).then_some(built));
        let files = flushed(row.id, &self.books, ROWS).1;
        self.edit(|txn| segment::insert(txn, &row, &files, &indexes).unwrap());
    }

    fn put_sorted(&mut self, ids: std::ops::Range<i64>) {
        for id in ids {
            self.put(self.sorted(id));
        }
    }

    /// Executes a command, and checks that all tables are consistent afterwards.
    fn run_at(&mut self, at_ms: u64, command: Command) -> Reply {
        let reply = self.world.run_at(at_ms, None, command);
        assert_eq!(check::run(&self.world.tables, &|| false).unwrap().findings, []);
        reply
    }

    #[track_caller]
    fn run(&mut self, command: SnapshotCommand) -> SnapshotReply {
        match self.run_at(START_MS, Command::CollectionSnapshot(command)) {
            Reply::CollectionSnapshot(reply) => reply,
            reply => panic!("{reply:?}"),
        }
    }

    #[track_caller]
    fn error_code(&mut self, command: SnapshotCommand) -> i32 {
        self.world.run_rejected(Command::CollectionSnapshot(command)).code()
    }

    fn create_command(&self, name: &str, protection_ms: u64) -> SnapshotCommand {
        let collection_id = self.books.id;
        let name = name.to_owned();
        SnapshotCommand::Create(CreateSnapshot { collection_id, name, description: String::new(), protection_ms })
    }

    fn take_snapshot(&mut self, name: &str) {
        self.run(self.create_command(name, 0));
        self.run_due_steps(START_MS);
    }

    fn drop_command(&self, name: &str) -> SnapshotCommand {
        SnapshotCommand::Drop(DropSnapshot { collection_id: self.books.id, name: name.into() })
    }

    /// Executes the leader's steps until none is due.
    fn run_due_steps(&mut self, at_ms: u64) {
        while let [id] = self.snapshots().due(at_ms, 1).unwrap()[..] {
            let reply =
                self.run_at(at_ms, Command::CollectionSnapshot(SnapshotCommand::Advance(AdvanceSnapshot { id })));
            assert_eq!(reply, Reply::CollectionSnapshot(SnapshotReply::Done));
        }
    }

    fn drop_collection(&mut self, name: &str) {
        let reply = self.run_at(START_MS, drop_collection("", name));
        let Reply::CollectionDropped { collection_id: Some(id) } = reply else { panic!("{reply:?}") };
        while self.world.run(erase_collection(id)) == (Reply::CollectionErased { more: true }) {}
    }

    fn snapshots(&self) -> SnapshotView<'_> {
        SnapshotView::new(&self.world.tables)
    }

    /// Returns the segments that any snapshot holds.
    fn retained_segments(&self) -> Vec<i64> {
        (0..100).filter(|id| self.snapshots().is_referenced(*id).unwrap()).collect()
    }

    /// Counts the rows of all tables of snapshots and restores.
    fn snapshot_row_count(&self) -> usize {
        (UNREAD.tag()..=EXPORTS.tag()).map(|tag| self.world.count(tag)).sum()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        LIMIT_OVERRIDE.set(None);
    }
}

#[test]
fn the_checks_detect_dangling_snapshot_and_segment_references() {
    let mut fixture = Fixture::new();
    fixture.put(store::Segment { files_revision: 1, ..fixture.sorted(1) });
    let create = CreateSnapshot {
        collection_id: fixture.books.id,
        name: "s".into(),
        description: String::new(),
        protection_ms: 0,
    };
    fixture.world.run(Command::CollectionSnapshot(SnapshotCommand::Create(create)));
    fixture.edit(|txn| {
        let members = &crate::state::data::collection_snapshot::SNAPSHOT_SEGMENTS;
        let (key, mut member) = members.page(txn, &(), None, 1).unwrap().remove(0);
        member.segment.as_mut().unwrap().rows -= 1;
        members.put(txn, &key, &member);
        crate::state::engine::tables::SEGMENT_FILES.delete(txn, &1);
    });
    let findings = check::run(&fixture.world.tables, &|| false).unwrap().findings;
    assert_eq!(Vec::from_iter(findings.iter().map(|finding| finding.table)), ["collection snapshot", "segment"]);
}
