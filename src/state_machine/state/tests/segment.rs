//! Tests of segments, including repeated and reordered reports from streaming nodes.

use proptest::prelude::*;
use roost_machine::kv::Txn;

use crate::error::Rejection;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::cluster::worker;
use crate::state::cluster::worker::SetWorkerPrefix;
use crate::state::data::segment::DropChannel;
use crate::state::data::segment::{
    AllocSegment, FilesChange, SaveCheckpoints, SaveSegment, SetSegmentState, WalPosition,
};
use crate::state::engine::tables::PCHANNEL_ROWS;
use crate::state::streaming::pchannel::{AssignPChannels, FinishAssignments};
use crate::state::testing::*;
use crate::state::*;

const SEGMENT: i64 = 5000;

/// A collection whose WALs are all owned by one streaming node.
struct Cluster {
    world: World,
    node: i64,
    collection: store::Collection,
    partition: i64,
}

impl Cluster {
    fn new() -> Self {
        const NODE: i64 = 3;
        let mut world = World::default();
        world.run(Command::CreateCollection(CreateCollection { shards: 1, ..create_collection("", "c") }));
        let database = world.view().database("").unwrap().unwrap();
        let collection = world.view().collection(database.id, "c").unwrap().unwrap();
        let partition = world.view().partitions(collection.id).unwrap()[0].id;
        let name = collection.pchannels[0].clone();
        let node = Some(store::StreamingNode { server_id: NODE, ..Default::default() });
        let mut txn = Txn::new(&world.tables);
        PCHANNEL_ROWS.put(&mut txn, &name.clone(), &store::PChannel { name, node, ..Default::default() });
        let rows = txn.into_rows();
        world.tables.commit(rows);
        Cluster { node: NODE, world, collection, partition }
    }

    fn vchannel(&self) -> String {
        self.collection.vchannels[0].clone()
    }

    fn run(&mut self, command: SegmentCommand) -> Result<SegmentReply, Rejection> {
        match self.world.run(Command::Segment(command)) {
            Reply::Segment(reply) => Ok(reply),
            Reply::Rejected(rejection) => Err(rejection),
            other => panic!("{other:?}"),
        }
    }

    /// Registers a streaming node, and returns its server id.
    fn register(&mut self, number: u8) -> i64 {
        let register = worker::RegisterWorker {
            request: vec![number],
            role: store::WorkerRole::StreamingNode.into(),
            address: format!("node:{number}"),
            version: "2.6.20".into(),
            hostname: String::new(),
            labels: Default::default(),
            capacity: None,
            ttl_s: 60,
        };
        match self.world.run(Command::Worker(WorkerCommand::Register(register))) {
            Reply::Worker(WorkerReply::Registered { server_id, .. }) => server_id,
            other => panic!("{other:?}"),
        }
    }

    fn pchannel(&self) -> store::PChannel {
        self.world.view().pchannel(&self.collection.pchannels[0]).unwrap().unwrap()
    }

    fn assign(&mut self, node: i64) {
        let store::PChannel { name, term, .. } = self.pchannel();
        self.world.run(Command::PChannel(PChannelCommand::Assign(AssignPChannels {
            assignments: vec![AssignPChannel { name, term, node }],
        })));
    }

    fn confirm_assignment(&mut self) {
        let store::PChannel { name, term, .. } = self.pchannel();
        self.world
            .run(Command::PChannel(PChannelCommand::AssignDone(FinishAssignments { accepted: vec![(name, term)] })));
    }

    fn alloc(&mut self, segment_id: i64) {
        let command = AllocSegment {
            segment_id,
            collection_id: self.collection.id,
            partition_id: self.partition,
            vchannel: self.vchannel(),
            storage_version: 2,
            created_by_streaming: true,
        };
        assert_eq!(self.run(SegmentCommand::Alloc(command)), Ok(SegmentReply::Done));
    }

    /// Returns the change from the segment's present files to `files`, at time `ts`.
    fn save(&self, segment_id: i64, files: &store::SegmentFiles, ts: u64) -> SaveSegment {
        let view = self.world.view();
        let base = view.segments().get(segment_id).unwrap().map_or(0, |row| row.files_revision);
        SaveSegment {
            segment_id,
            collection_id: self.collection.id,
            partition_id: self.partition,
            vchannel: self.vchannel(),
            node: self.node,
            level: SegmentLevel::L1.into(),
            storage_version: 2,
            flushed: false,
            dropped: false,
            unsorted: true,
            files: FilesChange::between(base, &view.segments().files(segment_id).unwrap(), files),
            checkpoint: Some(position(ts)),
            start_positions: vec![(segment_id, position(1))],
            manifest_path: String::new(),
        }
    }

    fn report(&mut self, save: SaveSegment) -> Result<SegmentReply, Rejection> {
        self.run(SegmentCommand::Save(Box::new(save)))
    }

    fn checkpoint(&mut self, ts: u64) {
        let positions = vec![(self.vchannel(), position(ts))];
        let command = SaveCheckpoints { node: self.node, positions };
        assert_eq!(self.run(SegmentCommand::Checkpoints(command)), Ok(SegmentReply::Done));
    }

    /// Returns a segment, and checks that its vchannel lists the same row, once.
    fn segment(&self, id: i64) -> store::Segment {
        let whole = self.world.view();
        let segments = whole.segments();
        let row = segments.get(id).unwrap().unwrap();
        let mut listed = segments.by_channel(&row.vchannel).unwrap();
        listed.retain(|copy| copy.id == id);
        assert_eq!(listed, std::slice::from_ref(&row));
        row
    }

    fn rows(&self) -> i64 {
        self.world.view().segments().row_count(self.collection.id, &[]).unwrap()
    }

    fn checkpoint_ts(&self) -> Option<u64> {
        self.world.view().segments().checkpoint(&self.vchannel()).unwrap().map(|position| position.timestamp)
    }
}

fn position(ts: u64) -> WalPosition {
    WalPosition::from_proto(&MsgPosition { msg_id: vec![7], timestamp: ts, wal_name: 1, ..Default::default() })
}

/// Returns the files after this many saves of 10 rows in two groups. The last save merges the statistics.
fn files(saves: i64, merged: bool) -> store::SegmentFiles {
    let log = |log_id| Binlog { log_id, entries_num: 10, log_size: 100, memory_size: 90, ..Default::default() };
    let group = |field_id: i64| FieldBinlog {
        field_id,
        binlogs: (1..=saves).map(|save| log(field_id * 100 + save)).collect(),
        child_fields: vec![field_id],
        format: String::new(),
    };
    let mut statistics = group(100);
    statistics.binlogs.extend(merged.then(|| log(1)));
    store::SegmentFiles { binlogs: vec![group(0), group(101)], statslogs: vec![statistics], ..Default::default() }
}

#[test]
fn events_tell_segments_that_can_be_compacted_from_others() {
    let mut cluster = Cluster::new();
    cluster.alloc(SEGMENT);
    let collection_id = cluster.collection.id;
    let mut events = |id, saves, change: fn(&mut SaveSegment)| {
        let mut save = cluster.save(id, &files(saves, false), 10);
        change(&mut save);
        cluster.world.apply(&entry(START_MS, None, Command::Segment(SegmentCommand::Save(Box::new(save))))).1
    };
    let unsorted = || Event::UnsortedSegmentsChanged { collection_id };
    assert_eq!(events(SEGMENT, 1, |_| {}), [unsorted()]);
    assert_eq!(events(SEGMENT, 2, |save| save.flushed = true), [unsorted(), Event::SortQueued]);
    let is_l0 = events(SEGMENT + 1, 1, |save| save.level = SegmentLevel::L0.into());
    assert_eq!(is_l0, [Event::SegmentsChanged { collection_id }]);
}

#[test]
fn a_segment_is_created_saved_and_flushed() {
    let mut cluster = Cluster::new();
    cluster.alloc(SEGMENT);
    cluster.alloc(SEGMENT);
    assert_eq!(cluster.segment(SEGMENT).state(), SegmentState::Growing);
    let first = cluster.save(SEGMENT, &files(1, false), 10);
    assert_eq!(cluster.report(first.clone()), Ok(SegmentReply::Done));
    assert_eq!(cluster.report(first), Ok(SegmentReply::Conflict), "made of files that are not the last ones");
    let last = SaveSegment { flushed: true, ..cluster.save(SEGMENT, &files(3, true), 30) };
    assert!(last.files.binlogs.iter().all(|group| group.kept == 1), "the log has what is new");
    assert_eq!(cluster.report(last.clone()), Ok(SegmentReply::Done));
    assert_eq!(cluster.report(last), Ok(SegmentReply::Done), "the answer was lost");
    let row = cluster.segment(SEGMENT);
    assert_eq!((row.state(), row.rows, row.invisible, row.disk_bytes), (SegmentState::Flushed, 30, true, 1000));
    assert_eq!(cluster.world.view().segments().files(SEGMENT).unwrap(), files(3, true));
    assert_eq!(cluster.rows(), 30);
    // Replaying the WAL changes nothing.
    cluster.alloc(SEGMENT);
    assert_eq!(cluster.segment(SEGMENT), row);
    // A segment without rows is dropped.
    cluster.alloc(SEGMENT + 1);
    let empty = SaveSegment { flushed: true, ..cluster.save(SEGMENT + 1, &files(0, false), 40) };
    assert_eq!(cluster.report(empty), Ok(SegmentReply::Done));
    assert_eq!(cluster.segment(SEGMENT + 1).state(), SegmentState::Dropped);
}

#[test]
fn a_format_is_stored_only_once_all_members_know_the_field() {
    let mut reported = files(1, false);
    reported.binlogs[0].format = "parquet".into();
    for (apply_version, stored) in [(9, files(1, false)), (10, reported.clone())] {
        let mut cluster = Cluster::new();
        cluster.world.apply_version = apply_version;
        cluster.alloc(SEGMENT);
        assert_eq!(cluster.report(cluster.save(SEGMENT, &reported, 10)), Ok(SegmentReply::Done));
        assert_eq!(cluster.world.view().segments().files(SEGMENT).unwrap(), stored);
    }
}

#[test]
fn only_the_wal_owner_can_report() {
    let mut cluster = Cluster::new();
    cluster.alloc(SEGMENT);
    let foreign = SaveSegment { node: cluster.node + 1, ..cluster.save(SEGMENT, &files(1, false), 10) };
    assert_eq!(cluster.report(foreign).unwrap_err().code(), 500);
    let positions = vec![(cluster.vchannel(), position(9))];
    let foreign = SaveCheckpoints { node: cluster.node + 1, positions };
    assert_eq!(cluster.run(SegmentCommand::Checkpoints(foreign)).unwrap_err().code(), 500);
    let unknown = cluster.save(SEGMENT + 1, &files(1, false), 10);
    assert_eq!(cluster.report(unknown.clone()).unwrap_err().code(), 600);
    // An L0 segment is created by its first save.
    let deletes = SaveSegment { level: SegmentLevel::L0.into(), partition_id: -1, flushed: true, ..unknown };
    assert_eq!(cluster.report(deletes), Ok(SegmentReply::Done));
    assert_eq!(cluster.segment(SEGMENT + 1).state(), SegmentState::Flushed);
    assert_eq!(cluster.checkpoint_ts(), None);
    for (ts, saved) in [(20, 20), (10, 20), (30, 30)] {
        cluster.checkpoint(ts);
        assert_eq!(cluster.checkpoint_ts(), Some(saved), "it never goes back");
    }
}

#[test]
fn a_previous_owner_cannot_pass_its_rejected_save_when_the_channel_returns() {
    let mut cluster = Cluster::new();
    cluster.alloc(SEGMENT);
    cluster.world.run(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() })));
    let first = cluster.register(1);
    let second = cluster.register(2);
    cluster.node = first;
    cluster.assign(first);
    cluster.confirm_assignment();
    cluster.checkpoint(5);

    cluster.assign(second);
    let save = cluster.save(SEGMENT, &files(1, false), 10);
    assert_eq!(cluster.report(save.clone()).unwrap_err().code(), 500);
    cluster.assign(first);
    let past_the_save = SaveCheckpoints { node: first, positions: vec![(cluster.vchannel(), position(20))] };
    assert!(matches!(cluster.run(SegmentCommand::Checkpoints(past_the_save)), Err(Rejection::NotReady { .. })));
    assert!(matches!(cluster.report(save.clone()), Err(Rejection::NotReady { .. })));
    assert_eq!(cluster.checkpoint_ts(), Some(5));

    cluster.confirm_assignment();
    assert_eq!(cluster.report(save), Ok(SegmentReply::Done));

    // If the WAL supports fencing, a move completes even if the unresponsive owner never releases it.
    cluster.assign(second);
    cluster.confirm_assignment();
    cluster.assign(first);
    let from_old_instance = SaveCheckpoints { node: first, positions: vec![(cluster.vchannel(), position(20))] };
    assert!(matches!(cluster.run(SegmentCommand::Checkpoints(from_old_instance)), Err(Rejection::NotReady { .. })));
}

#[test]
fn dropped_segments_keep_their_records() {
    let mut cluster = Cluster::new();
    let save = |cluster: &mut Cluster, id: i64, ts| {
        cluster.alloc(id);
        let save = SaveSegment { flushed: true, ..cluster.save(id, &files(1, true), ts) };
        assert_eq!(cluster.report(save), Ok(SegmentReply::Done));
    };
    save(&mut cluster, SEGMENT, 10);
    let command = SetSegmentState { segments: vec![SEGMENT, 1], state: SegmentState::Dropped.into() };
    assert_eq!(cluster.run(SegmentCommand::SetState(command)), Ok(SegmentReply::Done));
    assert_eq!((cluster.segment(SEGMENT).state(), cluster.rows()), (SegmentState::Dropped, 0));
    cluster.world.run(create_partition("c", "p"));
    let kept = cluster.partition;
    cluster.partition = cluster.world.view().partition(cluster.collection.id, "p").unwrap().unwrap().id;
    save(&mut cluster, SEGMENT + 1, 10);
    cluster.partition = kept;
    save(&mut cluster, SEGMENT + 2, 10);
    cluster.world.run(drop_partition("c", "p"));
    assert_eq!(cluster.segment(SEGMENT + 1).state(), SegmentState::Dropped);
    assert_eq!(cluster.rows(), 10, "the other partition's");
    // The WAL is replayed after the drop.
    cluster.world.run(drop_collection("", "c"));
    cluster.alloc(SEGMENT + 3);
    let vchannel = cluster.vchannel();
    assert_eq!(
        cluster.run(SegmentCommand::DropChannel(DropChannel { vchannel: vchannel.clone() })),
        Ok(SegmentReply::Done)
    );
    assert_eq!(cluster.run(SegmentCommand::DropChannel(DropChannel { vchannel })), Ok(SegmentReply::Done));
    for id in SEGMENT..=SEGMENT + 3 {
        assert_eq!(cluster.segment(id).state(), SegmentState::Dropped, "{id}");
    }
    assert_eq!((cluster.rows(), cluster.checkpoint_ts()), (0, None));
    let view = cluster.world.view();
    assert!(!view.segments().is_empty(cluster.collection.id, None).unwrap(), "their files are still there");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A node saves a segment four times, and flushes it with the last save. Saves may be late, repeated, or based on
    /// outdated files. Outdated saves are computed again, as the service does.
    #[test]
    fn repeated_and_reordered_saves_lose_no_row_and_count_none_twice(
        order in proptest::collection::vec((1_i64..=4, any::<bool>()), 1..24),
    ) {
        let mut cluster = Cluster::new();
        cluster.alloc(SEGMENT);
        let last = 4;
        let mut furthest = 0;
        let mut early: Option<(i64, SaveSegment)> = None;
        for (number, is_made_early) in order {
            let make = |cluster: &Cluster| {
                let save = cluster.save(SEGMENT, &files(number, number == last), 10 * number as u64);
                SaveSegment { flushed: number == last, ..save }
            };
            let save = make(&cluster);
            if is_made_early {
                early.get_or_insert((number, save));
                continue;
            }
            prop_assert_eq!(cluster.report(save), Ok(SegmentReply::Done));
            furthest = furthest.max(number);
            if let Some((number, save)) = early.take()
                && cluster.report(save) == Ok(SegmentReply::Done)
            {
                furthest = furthest.max(number);
            }
            let row = cluster.segment(SEGMENT);
            prop_assert_eq!((row.rows, cluster.rows()), (10 * furthest, 10 * furthest));
            prop_assert_eq!(cluster.world.view().segments().files(SEGMENT).unwrap(), files(furthest, furthest == last));
            prop_assert_eq!(row.state() == SegmentState::Flushed, furthest == last);
        }
    }
}
