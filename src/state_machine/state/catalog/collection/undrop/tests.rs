//! Tests of undrop: what is restored, rejections, and races with garbage collection and late calls from nodes.

use roost_machine::kv::Txn;

use super::*;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::store::{PChannel, TaskKind};
use crate::state::cluster::journal;
use crate::state::data::garbage::DiscardRecords;
use crate::state::data::segment::DropChannel;
use crate::state::data::segment::{AllocSegment, FilesChange, SaveSegment};
use crate::state::data::task::put_index;
use crate::state::data::{garbage, segment};
use crate::state::engine::codec;
use crate::state::engine::limits::ERASE_BATCH;
use crate::state::engine::tables::{INDEX_TOTALS, PCHANNEL_ROWS, SEGMENT_SWEEPS, STREAMING};
use crate::state::keyspace::PutKey;
use crate::state::streaming::{orphan, pchannel, quarantine};
use crate::state::testing::segments::{flushed, write};
use crate::state::testing::*;
use crate::state::*;

const HOUR_MS: u64 = 3_600_000;
const TABLE_TAGS: [u8; 6] = [0x37, 0x38, 0x39, 0x3a, 0x3b, 0x3c];

/// A collection with two shards and an index, in a database of its own.
struct Fixture {
    world: World,
    old: store::Collection,
    partition: i64,
    index: i64,
}

impl Fixture {
    fn new() -> Self {
        let mut world = World::default();
        world.run(create_database("shelf"));
        let partitions = vec![DEFAULT_PARTITION.into(), "p".into()];
        let properties = vec![("k".into(), "v".into())];
        let create = CreateCollection { shards: 2, partitions, properties, ..create_collection("shelf", "books") };
        let Reply::CollectionCreated { collection_id: id, .. } = world.run(create) else { panic!("not created") };
        let reply = world.run(index_command(id, 101, "v"));
        let Reply::Index(IndexReply::Created { index_id: index, .. }) = reply else { panic!("{reply:?}") };
        let old = world.view().collection_by_id(id).unwrap().unwrap();
        let partition = world.view().partitions(id).unwrap()[0].id;
        Fixture { world, old, partition, index }
    }

    fn edit(&mut self, change: impl FnOnce(&mut Txn<'_>)) {
        let mut txn = Txn::new(&self.world.tables);
        change(&mut txn);
        let rows = txn.into_rows();
        self.world.tables.commit(rows);
    }

    /// Returns a sorted segment on the shard given by its id modulo the shard count.
    fn sorted_segment(&self, id: i64) -> store::Segment {
        let vchannel = self.old.vchannels[usize::from(id % 2 == 1)].clone();
        let at = |timestamp| Some(MsgPosition { msg_id: vec![1], timestamp, ..MsgPosition::default() });
        let start_position = at(TS + 1);
        let dml_position = at(TS + 9);
        let partition_id = self.partition;
        let plain = flushed(id, &self.old, 2000).0;
        store::Segment { vchannel, partition_id, start_position, dml_position, sorted: true, invisible: false, ..plain }
    }

    /// Writes a segment and queues its tasks.
    fn put(&mut self, row: store::Segment) {
        let files = flushed(row.id, &self.old, 2000).1;
        self.edit(|txn| drop(write(txn, &row, &files)));
    }

    fn put_indexed(&mut self, ids: std::ops::Range<i64>) {
        for row in ids.map(|id| self.sorted_segment(id)).collect::<Vec<_>>() {
            let built = store::SegmentIndex {
                segment_id: row.id,
                index_id: self.index,
                collection_id: row.collection_id,
                build_id: row.id + 1_000_000,
                rows: row.rows,
                state: IndexState::Finished.into(),
                ..store::SegmentIndex::default()
            };
            let files = flushed(row.id, &self.old, 2000).1;
            self.edit(|txn| {
                segment::insert(txn, &row, &files, &[]).unwrap();
                put_index(txn, &built).unwrap();
            });
        }
    }

    fn drop_as(&mut self, name: &str) {
        self.world.run(drop_collection("shelf", name));
        while self.world.run(erase_collection(self.old.id)) == (Reply::CollectionErased { more: true }) {}
    }

    fn undrop_command(&self, name: &str) -> UndropCollection {
        UndropCollection { collection_id: self.old.id, name: name.into(), ts: TS + 99, limits: DdlLimits::default() }
    }

    fn undrop(&mut self, name: &str) {
        let reply = self.world.run(self.undrop_command(name));
        assert_eq!(reply, Reply::CollectionCreated { collection_id: self.old.id, existed: false });
    }

    #[track_caller]
    fn assert_rejected(&mut self, command: UndropCollection, expected: &str) {
        let before = self.world.data_rows();
        let text = self.world.run_rejected(command).to_string();
        assert!(text.contains(expected), "{text}");
        assert_eq!(self.world.data_rows(), before);
    }

    /// Executes the leader's steps until none is due.
    fn run_due_steps(&mut self, at_ms: u64) {
        self.world.run_at(at_ms, None, alloc(1));
        while let [collection_id] = UndropView::new(&self.world.tables).due(HOUR_MS, 1).unwrap()[..] {
            let step = AdvanceDropped { collection_id, drop_tolerance_ms: HOUR_MS, limits: DdlLimits::default() };
            self.world.run_at(at_ms, None, change(CollectionChange::AdvanceDropped(step)));
        }
    }

    fn discard(&mut self, segments: &[i64], indexes: &[(i64, i64)]) -> (u32, u32) {
        let discard = DiscardRecords { segments: segments.to_vec(), indexes: indexes.to_vec(), drop_tolerance_ms: 0 };
        match self.world.run(Command::Garbage(GarbageCommand::Discard(discard))) {
            Reply::Garbage(GarbageReply::Discarded { segments, indexes }) => (segments, indexes),
            reply => panic!("{reply:?}"),
        }
    }

    fn collection(&self) -> Option<store::Collection> {
        self.world.view().collection_by_id(self.old.id).unwrap()
    }

    fn segment(&self, id: i64) -> store::Segment {
        self.world.view().segments().get(id).unwrap().unwrap()
    }

    fn rows(&self) -> i64 {
        self.world.view().segments().row_count(self.old.id, &[]).unwrap()
    }

    fn indexed(&self) -> i64 {
        INDEX_TOTALS.get_or_default(&self.world.tables, &(self.old.id, self.index)).unwrap().finished_segments
    }

    fn tasks(&self) -> Vec<store::Task> {
        let whole = self.world.view();
        let tasks = whole.tasks();
        tasks.queue(None, 100).unwrap().into_iter().map(|(_, id)| tasks.task(id).unwrap().unwrap()).collect()
    }

    fn retained_counts(&self) -> [usize; 6] {
        TABLE_TAGS.map(|tag| self.world.count(tag))
    }
}

#[test]
fn a_collection_returns_with_its_ids_on_new_channels_again_and_again() {
    let mut fixture = Fixture::new();
    fixture.put_indexed(5000..5004);
    let id = fixture.old.id;
    let totals = fixture.world.view().totals().unwrap();
    let partitions = fixture.world.view().partitions(id).unwrap();
    let mut last = fixture.old.clone();
    for (round, name) in [(1, "books"), (2, "tomes")] {
        fixture.drop_as("books");
        assert_eq!(fixture.discard(&[], &[(5000, fixture.index)]), (0, 0), "the index waits with its segment");
        fixture.undrop(name);
        let new = fixture.collection().unwrap();
        assert_eq!((new.name.as_str(), new.decoded_schema().unwrap().name.as_str()), (name, name));
        assert_eq!((&new.properties, new.created_ts, new.updated_ts), (&last.properties, TS, TS + 99));
        assert!(new.pchannels.iter().all(|pchannel| !last.pchannels.contains(pchannel)), "{new:?}");
        for shard in 0..2 {
            assert_eq!(new.vchannels[shard], format!("{}_{id}v{}", new.pchannels[shard], 2 * round + shard));
            let segment = fixture.segment(5000 + i64::try_from(shard).unwrap());
            assert_eq!((&segment.vchannel, segment.state()), (&new.vchannels[shard], SegmentState::Flushed));
            let start = segment.start_position.unwrap();
            assert!(start.timestamp == TS + 1 && !segment::is_seekable(&start));
        }
        assert_eq!(fixture.world.view().partitions(id).unwrap(), partitions);
        assert_eq!((fixture.world.view().totals().unwrap(), fixture.rows(), fixture.indexed()), (totals, 8000, 4));
        assert_eq!((fixture.tasks(), fixture.retained_counts()), (Vec::new(), [0; 6]));
        last = new;
    }
    let events = journal::page(&fixture.world.tables, 0, 1000).unwrap();
    let event = events.last().unwrap();
    assert_eq!((event.action.as_str(), event.detail.as_str()), ("undropped", "dropped as books"));
}

#[test]
fn only_saved_rows_that_belonged_to_the_collection_return() {
    let mut fixture = Fixture::new();
    let truncate = TruncateCollection { database: "shelf".into(), ..truncate_collection("books", TS) };
    fixture.world.run(truncate);
    let early = Some(MsgPosition { timestamp: TS - 1, ..MsgPosition::default() });
    fixture.put_indexed(1..2);
    fixture.put(store::Segment { level: SegmentLevel::L0.into(), partition_id: -1, ..fixture.sorted_segment(2) });
    fixture.put(store::Segment { state: SegmentState::Importing.into(), ..fixture.sorted_segment(3) });
    fixture.put(store::Segment { state: SegmentState::Dropped.into(), compacted: true, ..fixture.sorted_segment(4) });
    fixture.put(store::Segment { importing: true, ..fixture.sorted_segment(5) });
    fixture.put(store::Segment { start_position: early, ..fixture.sorted_segment(6) });
    fixture.put(store::Segment { partition_id: 7, ..fixture.sorted_segment(7) });
    let swept = (fixture.old.id, 7);
    fixture.edit(|txn| SEGMENT_SWEEPS.put(txn, &swept, &store::SegmentSweep { after: 6 }));
    fixture.drop_as("books");
    assert_eq!(fixture.discard(&[3], &[]), (1, 0), "a segment that is not kept ends nothing");
    fixture.undrop("books");
    let live = [1, 2, 4, 5, 6, 7].map(|id| fixture.segment(id).state() != SegmentState::Dropped);
    assert_eq!(live, [true, true, false, false, true, false], "rows that come after a truncation may have old times");
    assert_eq!(fixture.discard(&[4], &[]), (1, 0), "no checkpoint of a retired vchannel is awaited");
}

#[test]
fn a_truncation_overtaken_by_the_drop_still_excludes_its_rows() {
    let mut fixture = Fixture::new();
    let truncate = TruncateCollection { database: "shelf".into(), ..truncate_collection("books", TS) };
    fixture.world.run(truncate);
    let at = |timestamp| Some(MsgPosition { timestamp, ..MsgPosition::default() });
    for (id, ts) in [(1, TS - 1), (2, TS + 1)] {
        fixture.put(store::Segment { start_position: at(ts), dml_position: at(ts), ..fixture.sorted_segment(id) });
    }
    for vchannel in fixture.old.vchannels.clone() {
        fixture.edit(|txn| {
            crate::state::engine::tables::TRUNCATIONS.put(txn, &vchannel, &store::Truncation { until_ts: TS })
        });
    }
    fixture.drop_as("books");
    fixture.undrop("books");
    assert_eq!([1, 2].map(|id| fixture.segment(id).state() != SegmentState::Dropped), [false, true]);
}

#[test]
fn unfinished_tasks_are_requeued_on_the_new_vchannels() {
    let mut fixture = Fixture::new();
    fixture.put(store::Segment { sorted: false, invisible: true, ..fixture.sorted_segment(5000) });
    fixture.put(fixture.sorted_segment(5001));
    let before = fixture.tasks();
    fixture.drop_as("books");
    fixture.undrop("books");
    let after = fixture.tasks();
    let vchannels = fixture.collection().unwrap().vchannels;
    let found: Vec<_> = after.iter().map(|task| (task.kind(), &task.vchannel)).collect();
    assert_eq!(found, [(TaskKind::Sort, &vchannels[0]), (TaskKind::Index, &vchannels[1])]);
    assert!(before.len() == 2 && before.iter().all(|old| after.iter().all(|new| new.id != old.id)));
}

#[test]
fn late_calls_about_a_retired_vchannel_change_nothing_live() {
    let mut fixture = Fixture::new();
    fixture.put_indexed(5000..5002);
    fixture.drop_as("books");
    fixture.undrop("books");
    let collection_id = fixture.old.id;
    let partition_id = fixture.partition;
    let vchannel = fixture.old.vchannels[0].clone();
    let name = fixture.old.pchannels[0].clone();
    let node = store::StreamingNode { server_id: 3, ..Default::default() };
    let owned = store::PChannel { name: name.clone(), node: Some(node), ..Default::default() };
    fixture.edit(|txn| PCHANNEL_ROWS.put(txn, &name, &owned));
    let before = fixture.world.data_rows();
    fixture.world.run(Command::Segment(SegmentCommand::DropChannel(DropChannel { vchannel: vchannel.clone() })));
    let none = store::SegmentFiles::default();
    let save = SaveSegment {
        segment_id: 5000,
        collection_id,
        partition_id,
        vchannel: vchannel.clone(),
        node: 3,
        level: SegmentLevel::L1.into(),
        storage_version: 2,
        flushed: true,
        dropped: true,
        unsorted: true,
        files: FilesChange::between(0, &none, &none),
        checkpoint: None,
        start_positions: Vec::new(),
        manifest_path: String::new(),
    };
    let saved = fixture.world.run(Command::Segment(SegmentCommand::Save(Box::new(save))));
    assert_eq!(saved, Reply::Segment(SegmentReply::Done));
    assert_eq!(fixture.world.data_rows(), before);
    let storage_version = 2;
    let created_by_streaming = true;
    let late =
        AllocSegment { segment_id: 9, collection_id, partition_id, vchannel, storage_version, created_by_streaming };
    fixture.world.run(Command::Segment(SegmentCommand::Alloc(late)));
    assert_eq!(fixture.segment(9).state(), SegmentState::Dropped);
}

#[test]
fn the_first_discarded_segment_expires_the_collection() {
    let mut fixture = Fixture::new();
    fixture.put_indexed(5000..5300);
    fixture.drop_as("books");
    fixture.run_due_steps(START_MS + 2 * HOUR_MS);
    assert_eq!(fixture.retained_counts(), [1, 1, 2, 1, 300, 0], "it stays as long as its files");
    assert_eq!(fixture.discard(&[5299], &[]), (1, 0));
    fixture.assert_rejected(fixture.undrop_command("books"), "too late");
    fixture.run_due_steps(START_MS + 2 * HOUR_MS);
    assert_eq!(fixture.retained_counts(), [0; 6]);
    assert_eq!(fixture.discard(&[], &[(5000, fixture.index)]), (0, 1));
}

#[test]
fn a_collection_without_segments_is_forgotten_after_the_tolerance() {
    let mut fixture = Fixture::new();
    fixture.drop_as("books");
    fixture.run_due_steps(START_MS + HOUR_MS - 1);
    assert_eq!(fixture.retained_counts(), [1, 1, 2, 1, 0, 1]);
    fixture.run_due_steps(START_MS + HOUR_MS);
    assert_eq!(fixture.retained_counts(), [0; 6]);
}

#[test]
fn a_large_collection_returns_in_steps_or_not_at_all() {
    let mut fixture = Fixture::new();
    let count = i64::try_from(4 * ERASE_BATCH + 9).unwrap();
    fixture.put_indexed(5000..5000 + count);
    fixture.world.run(drop_collection("shelf", "books"));
    fixture.assert_rejected(fixture.undrop_command("books"), "still being dropped");
    // A streaming node may be faster than the leader's steps.
    let vchannel = fixture.old.vchannels[0].clone();
    fixture.world.run(Command::Segment(SegmentCommand::DropChannel(DropChannel { vchannel })));
    fixture.drop_as("books");

    fixture.undrop("books");
    assert_eq!((fixture.collection(), fixture.indexed()), (None, i64::try_from(ERASE_BATCH).unwrap()));
    assert_eq!(fixture.discard(&[4999 + count], &[]), (0, 0), "garbage collection waits");
    fixture.assert_rejected(fixture.undrop_command("tomes"), "is running");
    fixture.world.run(create_collection("shelf", "books"));
    fixture.run_due_steps(START_MS);
    let row = UndropView::new(&fixture.world.tables).get(fixture.old.id).unwrap().unwrap();
    assert_eq!((row.state(), row.segments, row.rows), (DroppedState::Kept, count, 2000 * count));
    assert!(row.failure.contains("choose a new name"), "{row:?}");
    assert_eq!(super::DROPPED.get(&fixture.world.tables, &row.id).unwrap().unwrap().failure, "1100", "as it is hashed");
    assert_eq!((fixture.collection(), fixture.rows(), fixture.world.count(0xdd)), (None, 0, 0));

    fixture.undrop("tomes");
    fixture.run_due_steps(START_MS);
    assert_eq!((fixture.collection().unwrap().name.as_str(), fixture.rows()), ("tomes", 2000 * count));
    assert_eq!((fixture.indexed(), fixture.retained_counts(), fixture.tasks()), (count, [0; 6], Vec::new()));
}

#[test]
fn rejections_change_nothing() {
    let mut fixture = Fixture::new();
    fixture.put_indexed(5000..5002);
    fixture.assert_rejected(fixture.undrop_command("books"), "no such dropped collection");
    fixture.drop_as("books");
    fixture.assert_rejected(fixture.undrop_command("no name"), "no name");
    let limits = DdlLimits { max_general_capacity: 3, ..DdlLimits::default() };
    fixture.assert_rejected(UndropCollection { limits, ..fixture.undrop_command("books") }, "capacity");
    fixture.world.run(drop_database("shelf"));
    fixture.assert_rejected(fixture.undrop_command("books"), "create it again");
    fixture.world.run(create_database("shelf"));
    fixture.world.run(create_collection("shelf", "books"));
    fixture.world.run(create_alias("shelf", "tomes", "books"));
    fixture.assert_rejected(fixture.undrop_command("books"), "choose a new name");
    fixture.assert_rejected(fixture.undrop_command("tomes"), "choose a new name");
    fixture.undrop("volumes");
    let database = fixture.world.view().database("shelf").unwrap().unwrap();
    assert_eq!(fixture.collection().unwrap().database_id, database.id);
}

#[test]
fn a_drop_must_reach_the_wals_first() {
    let mut fixture = Fixture::new();
    let streaming = store::Streaming { ever_enabled: true, control_channel: pchannel_name(0), ..Default::default() };
    fixture.edit(|txn| STREAMING.put(txn, &(), &streaming));
    fixture.drop_as("books");
    fixture.assert_rejected(fixture.undrop_command("books"), "not acknowledged");
}

#[test]
fn older_apply_versions_retain_nothing() {
    let mut fixture = Fixture::new();
    fixture.put_indexed(5000..5002);
    fixture.world.apply_version = 9;
    fixture.drop_as("books");
    assert_eq!(fixture.retained_counts(), [0; 6]);
}

#[test]
fn stored_bytes() {
    let hex = |bytes: Vec<u8>| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    let limits = DdlLimits {
        max_databases: 3,
        max_collections: 4,
        max_collections_per_database: 5,
        max_partitions: 6,
        max_shards: 7,
        max_general_capacity: 8,
    };
    let undrop = CollectionChange::Undrop(UndropCollection { collection_id: -1, name: "n".into(), ts: 2, limits });
    let run_due_steps =
        CollectionChange::AdvanceDropped(AdvanceDropped { collection_id: -1, drop_tolerance_ms: 2, limits });
    for (command, golden) in [(undrop, "010a0801016e02030405060708"), (run_due_steps, "010a090102030405060708")] {
        assert_eq!(hex(codec::encode(&change(command)).unwrap()), golden);
    }
    let one = "8000000000000001";
    let two = "8000000000000002";
    assert_eq!([DROPPED.key(&1), DEFINITIONS.key(&1)].map(hex), [format!("37{one}"), format!("38{one}")]);
    let parts = [KEPT_PARTITIONS.key(&(1, 2)), KEPT_INDEXES.key(&(1, 2)), KEPT_SEGMENTS.key(&(1, 2))];
    assert_eq!(parts.map(hex), ["39", "3a", "3b"].map(|tag| format!("{tag}{one}{two}")));
    assert_eq!(hex(DUE.key(&(1, 2))), format!("3c0000000000000001{two}"));
}

#[test]
fn an_undrop_waits_for_the_replay_and_takes_no_pchannel_of_an_orphan() {
    use crate::state::keyspace::KeyspaceCommand;
    use crate::state::streaming::orphan::OrphanAction;
    use prost::Message;

    let mut fixture = Fixture::new();
    fixture.world.store_apply_version(fixture.world.apply_version);
    fixture.drop_as("books");
    fixture.edit(|txn| {
        let log = crate::pb::etcd::api::PutRequest { key: b"woodpecker/logs/a".to_vec(), ..Default::default() };
        keyspace::put_all(txn, &mut Vec::new(), 0, vec![log]).unwrap();
        quarantine::begin(txn).unwrap();
        garbage::hold_after_restore(txn, garbage::HOLD_RESTORED).unwrap();
    });
    fixture.assert_rejected(fixture.undrop_command("books"), "have not replayed");
    fixture
        .world
        .run(Command::Keyspace(KeyspaceCommand::Put(PutKey { request: quarantine::end_marker(TS).encode_to_vec() })));
    fixture.world.run(quarantine::end_command());
    fixture.edit(|txn| {
        let ahead = PChannel { name: "ahead".into(), last_assigned_ms: u64::MAX, ..Default::default() };
        PCHANNEL_ROWS.put(txn, &ahead.name, &ahead);
        assert!(orphan::may_have_unknown(txn).unwrap(), "a pchannel without a node is not replayed");
        let assigning = PChannel { node: Some(store::StreamingNode::default()), ..ahead };
        PCHANNEL_ROWS.put(txn, &assigning.name, &assigning);
    });
    assert!(!orphan::may_have_unknown(&fixture.world.tables).unwrap(), "it got its node after the restore");
    fixture.edit(|txn| PCHANNEL_ROWS.delete(txn, &"ahead".to_owned()));

    assert_eq!(orphan::record_command(&fixture.world.tables, &fixture.old.vchannels[0]).unwrap(), None);
    let orphans: Vec<_> =
        (0..PCHANNELS).map(|number| format!("{}_{}v2", pchannel_name(number), fixture.old.id)).collect();
    for vchannel in &orphans {
        fixture.world.run(orphan::record_command(&fixture.world.tables, vchannel).unwrap().unwrap());
        assert_eq!(orphan::decide_action(&fixture.world.tables, vchannel).unwrap(), OrphanAction::Keep);
    }
    fixture.assert_rejected(fixture.undrop_command("books"), "release garbage collection");
    for vchannel in &orphans[7..9] {
        fixture.world.run(orphan::remove_command(&fixture.world.tables, vchannel).unwrap().unwrap());
    }
    fixture.undrop("books");
    assert_eq!(fixture.collection().unwrap().pchannels, [pchannel_name(7), pchannel_name(8)]);
    assert_eq!(orphan::decide_action(&fixture.world.tables, &orphans[7]).unwrap(), OrphanAction::Untrack);
}

#[test]
fn an_undrop_resumed_after_a_restore_starts_at_the_recovery_checkpoint() {
    use crate::pb::common::{MessageId, WalName};
    use crate::pb::etcd::api::PutRequest;
    use prost::Message;

    let mut fixture = Fixture::new();
    fixture.put_indexed(5000..5000 + i64::try_from(2 * ERASE_BATCH).unwrap());
    fixture.drop_as("books");
    fixture.undrop("books");
    assert!(UndropView::new(&fixture.world.tables).has_running_undrop().unwrap());
    fixture.edit(|txn| {
        let message_id = Some(MessageId { id: "17".into(), wal_name: WalName::Test.into() });
        let value = pchannel::RecoveryCheckpoint { message_id, time_tick: TS }.encode_to_vec();
        let key = |number| format!("/meta/streamingnode-meta/wal/{}/consume-checkpoint", pchannel_name(number));
        let keys = (0..PCHANNELS).map(key).chain(["woodpecker/logs/a".to_owned()]);
        let puts = keys.map(|key| PutRequest { key: key.into(), value: value.clone(), ..Default::default() });
        keyspace::put_all(txn, &mut Vec::new(), 0, puts.collect()).unwrap();
        quarantine::begin(txn).unwrap();
    });
    fixture.run_due_steps(START_MS);
    assert!(!UndropView::new(&fixture.world.tables).has_running_undrop().unwrap());
    for vchannel in fixture.collection().unwrap().vchannels {
        let start = fixture.world.view().segments().checkpoint(&vchannel).unwrap().unwrap();
        assert_eq!((start.msg_id, start.timestamp), (b"17".to_vec(), TS + 99));
    }
}
