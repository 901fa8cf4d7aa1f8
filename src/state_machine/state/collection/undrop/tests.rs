//! Tests of what comes back, of refusals, and of races with garbage collection and with late calls of nodes.

use roost_raft::kv::Txn;

use super::*;
use crate::pb::common::{IndexState, SegmentLevel, SegmentState};
use crate::pb::msg::MsgPosition;
use crate::pb::store::TaskKind;
use crate::state::garbage::Discard;
use crate::state::limits::ERASED_ROWS;
use crate::state::segment::{AllocSegment, FilesChange, SaveSegment};
use crate::state::tables::{INDEX_TOTALS, PCHANNEL_ROWS, SEGMENT_SWEEPS, STREAMING};
use crate::state::task::put_index;
use crate::state::testing::segments::{flushed, write};
use crate::state::testing::*;
use crate::state::*;

const HOUR_MS: u64 = 3_600_000;
const TAGS: [u8; 6] = [0x37, 0x38, 0x39, 0x3a, 0x3b, 0x3c];

/// A collection with two shards and an index, in a database of its own.
struct Shelf {
    world: World,
    old: store::Collection,
    partition: i64,
    index: i64,
}

impl Shelf {
    fn new() -> Self {
        let mut world = World::default();
        world.run(create_database("shelf"));
        let partitions = vec![DEFAULT_PARTITION.into(), "p".into()];
        let properties = vec![("k".into(), "v".into())];
        let create = CreateCollection { shards: 2, partitions, properties, ..create_collection("shelf", "books") };
        let Reply::CollectionCreated { collection_id: id, .. } = world.run(Command::CreateCollection(create)) else {
            panic!("not created")
        };
        let reply = world.run(Command::Index(IndexCommand::Create(index_of(id, 101, "v"))));
        let Reply::Index(IndexReply::Created { index_id: index, .. }) = reply else { panic!("{reply:?}") };
        let old = world.view().collection_by_id(id).unwrap().unwrap();
        let partition = world.view().partitions(id).unwrap()[0].id;
        Shelf { world, old, partition, index }
    }

    fn edit(&mut self, change: impl FnOnce(&mut Txn<'_>)) {
        let mut txn = Txn::new(&self.world.tables);
        change(&mut txn);
        let rows = txn.into_rows();
        self.world.tables.commit(rows);
    }

    /// Returns a sorted segment, on the shard that its id leaves.
    fn sorted(&self, id: i64) -> store::Segment {
        let vchannel = self.old.vchannels[usize::from(id % 2 == 1)].clone();
        let at = |timestamp| Some(MsgPosition { msg_id: vec![1], timestamp, ..MsgPosition::default() });
        let (start_position, dml_position, partition_id) = (at(TS + 1), at(TS + 9), self.partition);
        let plain = flushed(id, &self.old, 2000).0;
        store::Segment { vchannel, partition_id, start_position, dml_position, sorted: true, invisible: false, ..plain }
    }

    /// Writes a segment and queues its tasks.
    fn put(&mut self, row: store::Segment) {
        let files = flushed(row.id, &self.old, 2000).1;
        self.edit(|txn| drop(write(txn, &row, &files)));
    }

    fn put_indexed(&mut self, ids: std::ops::Range<i64>) {
        for row in ids.map(|id| self.sorted(id)).collect::<Vec<_>>() {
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
        UndropCollection { collection_id: self.old.id, name: name.into(), ts: TS + 99, limits: Limits::default() }
    }

    fn undrop(&mut self, name: &str) {
        let reply = self.world.run(change(CollectionChange::Undrop(self.undrop_command(name))));
        assert_eq!(reply, Reply::CollectionCreated { collection_id: self.old.id, existed: false });
    }

    #[track_caller]
    fn refused(&mut self, command: UndropCollection, expected: &str) {
        let before = self.world.facts();
        let text = self.world.rejected(change(CollectionChange::Undrop(command))).to_string();
        assert!(text.contains(expected), "{text}");
        assert_eq!(self.world.facts(), before);
    }

    /// Executes the leader's steps until none is due.
    fn tend(&mut self, at_ms: u64) {
        self.world.run_at(at_ms, None, alloc(1));
        while let [collection_id] = UndropView::new(&self.world.tables).due(HOUR_MS, 1).unwrap()[..] {
            let step = TendDropped { collection_id, drop_tolerance_ms: HOUR_MS, limits: Limits::default() };
            self.world.run_at(at_ms, None, change(CollectionChange::TendDropped(step)));
        }
    }

    fn discard(&mut self, segments: &[i64], indexes: &[(i64, i64)]) -> (u32, u32) {
        let discard = Discard { segments: segments.to_vec(), indexes: indexes.to_vec(), drop_tolerance_ms: 0 };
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
        self.world.view().segments().rows(self.old.id, &[]).unwrap()
    }

    fn indexed(&self) -> i64 {
        INDEX_TOTALS.get_or_default(&self.world.tables, &(self.old.id, self.index)).unwrap().finished_segments
    }

    fn tasks(&self) -> Vec<store::Task> {
        let whole = self.world.view();
        let tasks = whole.tasks();
        tasks.queue(None, 100).unwrap().into_iter().map(|(_, id)| tasks.task(id).unwrap().unwrap()).collect()
    }

    fn remembered(&self) -> [usize; 6] {
        TAGS.map(|tag| self.world.count(tag))
    }
}

#[test]
fn a_collection_returns_with_its_ids_on_new_channels_again_and_again() {
    let mut shelf = Shelf::new();
    shelf.put_indexed(5000..5004);
    let (id, totals) = (shelf.old.id, shelf.world.view().totals().unwrap());
    let partitions = shelf.world.view().partitions(id).unwrap();
    let mut last = shelf.old.clone();
    for (round, name) in [(1, "books"), (2, "tomes")] {
        shelf.drop_as("books");
        assert_eq!(shelf.discard(&[], &[(5000, shelf.index)]), (0, 0), "the index waits with its segment");
        shelf.undrop(name);
        let new = shelf.collection().unwrap();
        assert_eq!((new.name.as_str(), new.decoded_schema().unwrap().name.as_str()), (name, name));
        assert_eq!((&new.properties, new.created_ts, new.updated_ts), (&last.properties, TS, TS + 99));
        assert!(new.pchannels.iter().all(|pchannel| !last.pchannels.contains(pchannel)), "{new:?}");
        for shard in 0..2 {
            assert_eq!(new.vchannels[shard], format!("{}_{id}v{}", new.pchannels[shard], 2 * round + shard));
            let segment = shelf.segment(5000 + i64::try_from(shard).unwrap());
            assert_eq!((&segment.vchannel, segment.state()), (&new.vchannels[shard], SegmentState::Flushed));
            let start = segment.start_position.unwrap();
            assert!(start.timestamp == TS + 1 && !segment::is_seekable(&start));
        }
        assert_eq!(shelf.world.view().partitions(id).unwrap(), partitions);
        assert_eq!((shelf.world.view().totals().unwrap(), shelf.rows(), shelf.indexed()), (totals, 8000, 4));
        assert_eq!((shelf.tasks(), shelf.remembered()), (Vec::new(), [0; 6]));
        last = new;
    }
    let events = journal::page(&shelf.world.tables, 0, 1000).unwrap();
    let event = events.last().unwrap();
    assert_eq!((event.action.as_str(), event.detail.as_str()), ("undropped", "dropped as books"));
}

#[test]
fn only_flushed_rows_that_belonged_to_the_collection_return() {
    let mut shelf = Shelf::new();
    let truncate = TruncateCollection { database: "shelf".into(), ..truncate_collection("books", TS) };
    shelf.world.run(change(CollectionChange::Truncate(truncate)));
    let early = Some(MsgPosition { timestamp: TS - 1, ..MsgPosition::default() });
    shelf.put_indexed(1..2);
    shelf.put(store::Segment { level: SegmentLevel::L0.into(), partition_id: -1, ..shelf.sorted(2) });
    shelf.put(store::Segment { state: SegmentState::Growing.into(), ..shelf.sorted(3) });
    shelf.put(store::Segment { state: SegmentState::Dropped.into(), compacted: true, ..shelf.sorted(4) });
    shelf.put(store::Segment { importing: true, ..shelf.sorted(5) });
    shelf.put(store::Segment { start_position: early, ..shelf.sorted(6) });
    shelf.put(store::Segment { partition_id: 7, ..shelf.sorted(7) });
    let swept = (shelf.old.id, 7);
    shelf.edit(|txn| SEGMENT_SWEEPS.put(txn, &swept, &store::SegmentSweep { after: 6 }));
    shelf.drop_as("books");
    assert_eq!(shelf.discard(&[3], &[]), (1, 0), "a segment that is not kept ends nothing");
    shelf.undrop("books");
    let live = [1, 2, 4, 5, 6, 7].map(|id| shelf.segment(id).state() != SegmentState::Dropped);
    assert_eq!(live, [true, true, false, false, true, false], "rows that come after a truncation may have old times");
    assert_eq!(shelf.discard(&[4], &[]), (1, 0), "no checkpoint of a retired vchannel is awaited");
}

#[test]
fn a_truncation_that_the_drop_has_overtaken_keeps_its_rows_away() {
    let mut shelf = Shelf::new();
    let truncate = TruncateCollection { database: "shelf".into(), ..truncate_collection("books", TS) };
    shelf.world.run(change(CollectionChange::Truncate(truncate)));
    let at = |timestamp| Some(MsgPosition { timestamp, ..MsgPosition::default() });
    for (id, ts) in [(1, TS - 1), (2, TS + 1)] {
        shelf.put(store::Segment { start_position: at(ts), dml_position: at(ts), ..shelf.sorted(id) });
    }
    for vchannel in shelf.old.vchannels.clone() {
        shelf.edit(|txn| crate::state::tables::TRUNCATIONS.put(txn, &vchannel, &store::Truncation { until_ts: TS }));
    }
    shelf.drop_as("books");
    shelf.undrop("books");
    assert_eq!([1, 2].map(|id| shelf.segment(id).state() != SegmentState::Dropped), [false, true]);
}

#[test]
fn unfinished_tasks_are_ordered_again_on_the_new_vchannels() {
    let mut shelf = Shelf::new();
    shelf.put(store::Segment { sorted: false, invisible: true, ..shelf.sorted(5000) });
    shelf.put(shelf.sorted(5001));
    let before = shelf.tasks();
    shelf.drop_as("books");
    shelf.undrop("books");
    let (after, vchannels) = (shelf.tasks(), shelf.collection().unwrap().vchannels);
    let found: Vec<_> = after.iter().map(|task| (task.kind(), &task.vchannel)).collect();
    assert_eq!(found, [(TaskKind::Sort, &vchannels[0]), (TaskKind::Index, &vchannels[1])]);
    assert!(before.len() == 2 && before.iter().all(|old| after.iter().all(|new| new.id != old.id)));
}

#[test]
fn late_calls_about_a_retired_vchannel_change_nothing_live() {
    let mut shelf = Shelf::new();
    shelf.put_indexed(5000..5002);
    shelf.drop_as("books");
    shelf.undrop("books");
    let (collection_id, partition_id, vchannel) = (shelf.old.id, shelf.partition, shelf.old.vchannels[0].clone());
    let (name, node) = (shelf.old.pchannels[0].clone(), store::StreamingNode { server_id: 3, ..Default::default() });
    let owned = store::PChannel { name: name.clone(), node: Some(node), ..Default::default() };
    shelf.edit(|txn| PCHANNEL_ROWS.put(txn, &name, &owned));
    let before = shelf.world.facts();
    shelf.world.run(Command::Segment(SegmentCommand::DropChannel { vchannel: vchannel.clone() }));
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
        saved: None,
        begins: Vec::new(),
        manifest_path: String::new(),
    };
    let saved = shelf.world.run(Command::Segment(SegmentCommand::Save(Box::new(save))));
    assert_eq!(saved, Reply::Segment(SegmentReply::Done));
    assert_eq!(shelf.world.facts(), before);
    let (storage_version, created_by_streaming) = (2, true);
    let late =
        AllocSegment { segment_id: 9, collection_id, partition_id, vchannel, storage_version, created_by_streaming };
    shelf.world.run(Command::Segment(SegmentCommand::Alloc(late)));
    assert_eq!(shelf.segment(9).state(), SegmentState::Dropped);
}

#[test]
fn the_first_discarded_segment_ends_the_chance_and_the_rest_is_forgotten() {
    let mut shelf = Shelf::new();
    shelf.put_indexed(5000..5300);
    shelf.drop_as("books");
    shelf.tend(START_MS + 2 * HOUR_MS);
    assert_eq!(shelf.remembered(), [1, 1, 2, 1, 300, 0], "it stays as long as its files");
    assert_eq!(shelf.discard(&[5299], &[]), (1, 0));
    shelf.refused(shelf.undrop_command("books"), "too late");
    shelf.tend(START_MS + 2 * HOUR_MS);
    assert_eq!(shelf.remembered(), [0; 6]);
    assert_eq!(shelf.discard(&[], &[(5000, shelf.index)]), (0, 1));
}

#[test]
fn a_collection_without_segments_is_forgotten_after_the_tolerance() {
    let mut shelf = Shelf::new();
    shelf.drop_as("books");
    shelf.tend(START_MS + HOUR_MS - 1);
    assert_eq!(shelf.remembered(), [1, 1, 2, 1, 0, 1]);
    shelf.tend(START_MS + HOUR_MS);
    assert_eq!(shelf.remembered(), [0; 6]);
}

#[test]
fn a_large_collection_returns_in_steps_or_not_at_all() {
    let mut shelf = Shelf::new();
    let count = i64::try_from(4 * ERASED_ROWS + 9).unwrap();
    shelf.put_indexed(5000..5000 + count);
    shelf.world.run(drop_collection("shelf", "books"));
    shelf.refused(shelf.undrop_command("books"), "still being dropped");
    // A streaming node may be faster than the leader's steps.
    let vchannel = shelf.old.vchannels[0].clone();
    shelf.world.run(Command::Segment(SegmentCommand::DropChannel { vchannel }));
    shelf.drop_as("books");

    shelf.undrop("books");
    assert_eq!((shelf.collection(), shelf.indexed()), (None, i64::try_from(ERASED_ROWS).unwrap()));
    assert_eq!(shelf.discard(&[4999 + count], &[]), (0, 0), "garbage collection waits");
    shelf.refused(shelf.undrop_command("tomes"), "is running");
    shelf.world.run(Command::CreateCollection(create_collection("shelf", "books")));
    shelf.tend(START_MS);
    let row = UndropView::new(&shelf.world.tables).get(shelf.old.id).unwrap().unwrap();
    assert_eq!((row.state(), row.segments, row.rows), (DroppedState::Kept, count, 2000 * count));
    assert!(row.failure.contains("choose a new name"), "{row:?}");
    assert_eq!(super::DROPPED.get(&shelf.world.tables, &row.id).unwrap().unwrap().failure, "1100", "as it is hashed");
    assert_eq!((shelf.collection(), shelf.rows(), shelf.world.count(0xdd)), (None, 0, 0));

    shelf.undrop("tomes");
    shelf.tend(START_MS);
    assert_eq!((shelf.collection().unwrap().name.as_str(), shelf.rows()), ("tomes", 2000 * count));
    assert_eq!((shelf.indexed(), shelf.remembered(), shelf.tasks()), (count, [0; 6], Vec::new()));
}

#[test]
fn refusals_change_nothing() {
    let mut shelf = Shelf::new();
    shelf.put_indexed(5000..5002);
    shelf.refused(shelf.undrop_command("books"), "no such dropped collection");
    shelf.drop_as("books");
    shelf.refused(shelf.undrop_command("no name"), "no name");
    let limits = Limits { max_general_capacity: 3, ..Limits::default() };
    shelf.refused(UndropCollection { limits, ..shelf.undrop_command("books") }, "capacity");
    shelf.world.run(drop_database("shelf"));
    shelf.refused(shelf.undrop_command("books"), "create it again");
    shelf.world.run(create_database("shelf"));
    shelf.world.run(Command::CreateCollection(create_collection("shelf", "books")));
    shelf.world.run(create_alias("shelf", "tomes", "books"));
    shelf.refused(shelf.undrop_command("books"), "choose a new name");
    shelf.refused(shelf.undrop_command("tomes"), "choose a new name");
    shelf.undrop("volumes");
    let database = shelf.world.view().database("shelf").unwrap().unwrap();
    assert_eq!(shelf.collection().unwrap().database_id, database.id);
}

#[test]
fn a_drop_must_be_in_the_logs_first() {
    let mut shelf = Shelf::new();
    let streaming = store::Streaming { ever_enabled: true, control_channel: pchannel_name(0), ..Default::default() };
    shelf.edit(|txn| STREAMING.put(txn, &(), &streaming));
    shelf.drop_as("books");
    shelf.refused(shelf.undrop_command("books"), "not acknowledged");
}

#[test]
fn older_apply_versions_remember_nothing() {
    let mut shelf = Shelf::new();
    shelf.put_indexed(5000..5002);
    shelf.world.apply_version = SINCE - 1;
    shelf.drop_as("books");
    assert_eq!(shelf.remembered(), [0; 6]);
}

#[test]
fn stored_bytes() {
    let hex = |bytes: Vec<u8>| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    let limits = Limits {
        max_databases: 3,
        max_collections: 4,
        max_collections_per_database: 5,
        max_partitions: 6,
        max_shards: 7,
        max_general_capacity: 8,
    };
    let undrop = CollectionChange::Undrop(UndropCollection { collection_id: -1, name: "n".into(), ts: 2, limits });
    let tend = CollectionChange::TendDropped(TendDropped { collection_id: -1, drop_tolerance_ms: 2, limits });
    for (command, golden) in [(undrop, "010a0801016e02030405060708"), (tend, "010a090102030405060708")] {
        assert_eq!(change(command.clone()).min_apply_version(), SINCE);
        assert_eq!(hex(codec::encode(&change(command)).unwrap()), golden);
    }
    let (one, two) = ("8000000000000001", "8000000000000002");
    assert_eq!([DROPPED.key(&1), DEFINITIONS.key(&1)].map(hex), [format!("37{one}"), format!("38{one}")]);
    let parts = [KEPT_PARTITIONS.key(&(1, 2)), KEPT_INDEXES.key(&(1, 2)), KEPT_SEGMENTS.key(&(1, 2))];
    assert_eq!(parts.map(hex), ["39", "3a", "3b"].map(|tag| format!("{tag}{one}{two}")));
    assert_eq!(hex(DUE.key(&(1, 2))), format!("3c0000000000000001{two}"));
}

#[test]
fn an_undrop_waits_for_the_replay_and_takes_no_pchannel_of_an_orphan() {
    use crate::state::keyspace::KeyspaceCommand;
    use crate::state::orphan::OrphanFate;
    use prost::Message;

    let mut shelf = Shelf::new();
    shelf.drop_as("books");
    shelf.edit(|txn| {
        let log = crate::pb::etcd::api::PutRequest { key: b"woodpecker/logs/a".to_vec(), ..Default::default() };
        keyspace::put_all(txn, &mut Vec::new(), 0, vec![log]).unwrap();
        quarantine::begin(txn).unwrap();
        garbage::hold_back(txn, garbage::RESTORED).unwrap();
    });
    shelf.refused(shelf.undrop_command("books"), "have not replayed");
    shelf.world.run(Command::Keyspace(KeyspaceCommand::Put(quarantine::record_end(TS).encode_to_vec())));
    shelf.world.run(quarantine::end());

    assert_eq!(orphan::created(&shelf.world.tables, &shelf.old.vchannels[0]).unwrap(), None);
    let orphans: Vec<_> =
        (0..PCHANNELS).map(|number| format!("{}_{}v2", pchannel_name(number), shelf.old.id)).collect();
    for vchannel in &orphans {
        shelf.world.run(orphan::created(&shelf.world.tables, vchannel).unwrap().unwrap());
        assert_eq!(orphan::fate(&shelf.world.tables, vchannel).unwrap(), OrphanFate::Keep);
    }
    shelf.refused(shelf.undrop_command("books"), "release garbage collection");
    for vchannel in &orphans[7..9] {
        shelf.world.run(orphan::dropped(&shelf.world.tables, vchannel).unwrap().unwrap());
    }
    shelf.undrop("books");
    assert_eq!(shelf.collection().unwrap().pchannels, [pchannel_name(7), pchannel_name(8)]);
    assert_eq!(orphan::fate(&shelf.world.tables, &orphans[7]).unwrap(), OrphanFate::Forget);
}

#[test]
fn an_undrop_that_a_restored_backup_has_begun_starts_before_the_replay() {
    use crate::pb::common::{MessageId, WalName};
    use crate::pb::etcd::api::PutRequest;
    use prost::Message;

    let mut shelf = Shelf::new();
    shelf.put_indexed(5000..5000 + i64::try_from(2 * ERASED_ROWS).unwrap());
    shelf.drop_as("books");
    shelf.undrop("books");
    assert!(UndropView::new(&shelf.world.tables).is_any_returning().unwrap());
    shelf.edit(|txn| {
        let message_id = Some(MessageId { id: "17".into(), wal_name: WalName::Test.into() });
        let value = pchannel::RecoveryCheckpoint { message_id, time_tick: TS }.encode_to_vec();
        let key = |number| format!("/meta/streamingnode-meta/wal/{}/consume-checkpoint", pchannel_name(number));
        let keys = (0..PCHANNELS).map(key).chain(["woodpecker/logs/a".to_owned()]);
        let puts = keys.map(|key| PutRequest { key: key.into(), value: value.clone(), ..Default::default() });
        keyspace::put_all(txn, &mut Vec::new(), 0, puts.collect()).unwrap();
        quarantine::begin(txn).unwrap();
    });
    shelf.tend(START_MS);
    assert!(!UndropView::new(&shelf.world.tables).is_any_returning().unwrap());
    for vchannel in shelf.collection().unwrap().vchannels {
        let start = shelf.world.view().segments().checkpoint(&vchannel).unwrap().unwrap();
        assert_eq!((start.msg_id, start.timestamp), (b"17".to_vec(), TS + 99));
    }
}
