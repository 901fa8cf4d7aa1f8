//! Tests of restores to a moment: which definition and segments it has, trims, and the window.

use prost::Message;

use super::*;
use crate::pb::common::{SegmentLevel, SegmentState};
use crate::pb::data::{Binlog, FieldBinlog};
use crate::pb::store::{RestoreStage, TaskKind};
use crate::state::RewindClock;
use crate::state::catalog::collection::AdvanceDropped;
use crate::state::data::garbage::DiscardRecords;
use crate::state::data::history::{HISTORIES, PruneHistory, RecordLead, VERSIONS};
use crate::state::data::import::WrittenSegment;
use crate::state::data::task::*;
use crate::state::engine::tables::CHECKPOINTS;
use crate::state::testing::imports::enable_streaming;

const WINDOW_MS: u64 = 1000;

/// All times here are milliseconds after the creation of `books`, on the clock and in timestamps.
fn ts(ms: u64) -> u64 {
    (TS_MS + ms) << LOGICAL_BITS
}

fn logs(first_ms: u64, last_ms: u64, log_id: i64) -> Vec<FieldBinlog> {
    let log =
        Binlog { log_id, entries_num: 5, timestamp_from: ts(first_ms), timestamp_to: ts(last_ms), ..Binlog::default() };
    vec![FieldBinlog { binlogs: vec![log], ..FieldBinlog::default() }]
}

impl Fixture {
    fn at(&mut self, ms: u64, command: impl Into<Command>) -> Reply {
        self.run_at(TS_MS + ms, command.into())
    }

    /// Adds what a streaming node has written to the first shard between these times.
    fn put_written(&mut self, id: i64, level: SegmentLevel, first_ms: u64, last_ms: u64) {
        let vchannel = &self.books.vchannels[0];
        let mut row = store::Segment {
            level: level.into(),
            vchannel: vchannel.clone(),
            start_position: position_at(vchannel, ts(first_ms)),
            dml_position: position_at(vchannel, ts(last_ms)),
            ..self.sorted(id)
        };
        let mut files = store::SegmentFiles::default();
        if level == SegmentLevel::L0 {
            (row.rows, row.deleted_rows, files.deltalogs) = (0, 5, logs(first_ms, last_ms, id));
        } else {
            (row.rows, files.binlogs) = (5, logs(first_ms, last_ms, id));
        }
        self.edit(|txn| segment::insert(txn, &row, &files, &[]).unwrap());
    }

    fn save_until(&mut self, ms: u64) {
        for vchannel in self.books.vchannels.clone() {
            let position = position_at(&vchannel, ts(ms));
            self.edit(|txn| CHECKPOINTS.put(txn, &vchannel, &store::Checkpoint { position }));
        }
    }

    fn compact(&mut self, ms: u64, kind: TaskKind, inputs: &[i64], output: impl Fn(&store::Task) -> TaskOutput) {
        let spec = CompactionSpec {
            kind: kind.into(),
            collection_id: self.books.id,
            partition_id: self.partitions[0],
            vchannel: self.books.vchannels[0].clone(),
            inputs: inputs.to_vec(),
            max_bytes: 1 << 30,
            request: 0,
        };
        let reply = self.at(ms, PlanCompactions { plans: vec![spec] });
        let Reply::Task(TaskReply::Planned { tasks }) = reply else { panic!("{reply:?}") };
        let id = tasks[0];
        self.at(ms, AssignTask { id, node: 5, node_revision: 1, log_id_count: 10 });
        let task = self.world.view().tasks().task(id).unwrap().unwrap();
        let finish = FinishTask { id, attempt: task.attempt, output: output(&task) };
        assert_eq!(self.at(ms, finish), Reply::Task(TaskReply::Done));
    }

    /// Returns the id of the output.
    fn merge_at(&mut self, ms: u64, inputs: &[i64]) -> i64 {
        let files = store::SegmentFiles { binlogs: logs(1, 2, 77), ..Default::default() }.encode_to_vec();
        let content = SortedSegment { rows: 5, storage_version: 2, manifest_path: String::new(), files };
        let merged = |id| vec![CompactedSegment { id, is_sorted: true, content: content.clone() }];
        self.compact(ms, TaskKind::Merge, inputs, |task| TaskOutput::Compacted(merged(task.first_segment)));
        self.world.view().segments().get(inputs[0]).unwrap().unwrap().compacted_to[0]
    }

    fn restore_at(&self, ms: u64, new_name: &str) -> Box<RestoreMoment> {
        let restore = RestoreSnapshot {
            collection_id: self.books.id,
            name: String::new(),
            database: String::new(),
            new_name: new_name.into(),
            ts: ts(500),
            limits: DdlLimits::default(),
        };
        Box::new(RestoreMoment { at_ms: TS_MS + ms, drop_tolerance_ms: WINDOW_MS, restore })
    }

    /// Begins a restore at 500, and takes its snapshot.
    fn plan_moment(&mut self, ms: u64) -> store::RestoreJob {
        let reply = self.at(500, self.restore_at(ms, &format!("at_{ms}")));
        let Reply::CollectionCreated { collection_id: job, .. } = reply else { panic!("{reply:?}") };
        self.save_until(500);
        self.at(500, CutSnapshot { id: self.job(job).snapshot_id, cut: Default::default() });
        self.run_due_steps(TS_MS + 500);
        self.job(job)
    }

    /// Returns the id of each segment of the moment, its number of deletes, and whether it must be trimmed.
    fn members_at(&self, ms: u64) -> Vec<(i64, i64, bool)> {
        let view = self.world.view();
        let past = view.history().collection(self.books.id).unwrap().unwrap();
        let (moment, definition) = view.history().check(&past, TS_MS + ms, WINDOW_MS, TS_MS + 500).unwrap();
        let source = MomentSource::new(&definition, moment).unwrap();
        let all = view.segments().by_collection(self.books.id, None).unwrap().into_iter();
        let members = all.filter_map(|row| source.member(&self.world.tables, row).unwrap());
        let summary = |member: store::SnapshotSegment| {
            let deletes = member.files.unwrap().deltalogs.into_iter().flat_map(|group| group.binlogs);
            (member.segment.unwrap().id, deletes.map(|log| log.entries_num).sum(), member.needs_trim)
        };
        members.map(summary).collect()
    }

    #[track_caller]
    fn refusal_at(&mut self, now_ms: u64, ms: u64) -> String {
        match self.at(now_ms, self.restore_at(ms, "refused")) {
            Reply::Rejected(reason) => reason.to_string(),
            reply => panic!("{reply:?}"),
        }
    }
}

#[test]
fn a_moment_has_the_inputs_of_later_compactions_without_their_deletes() {
    let mut fixture = Fixture::new();
    fixture.put_written(1, SegmentLevel::L1, 10, 20);
    fixture.put_written(2, SegmentLevel::L1, 30, 50);
    fixture.put_written(3, SegmentLevel::L0, 60, 80);
    let files = store::SegmentFiles { deltalogs: logs(60, 80, 9), ..Default::default() }.encode_to_vec();
    let deletes = TaskOutput::Deletes(vec![WrittenDeletes { segment_id: 1, files }]);
    fixture.compact(100, TaskKind::L0Compaction, &[3], |_| deletes.clone());
    let merged = fixture.merge_at(200, &[1, 2]);

    assert_eq!(fixture.members_at(9), []);
    assert_eq!(fixture.members_at(20), [(1, 0, false)]);
    assert_eq!(fixture.members_at(49), [(1, 0, false), (2, 0, true)]);
    assert_eq!(fixture.members_at(70), [(1, 0, false), (2, 0, false), (3, 5, true)]);
    assert_eq!(fixture.members_at(99), [(1, 0, false), (2, 0, false), (3, 5, false)]);
    assert_eq!(fixture.members_at(100), [(1, 5, false), (2, 0, false)]);
    assert_eq!(fixture.members_at(200), [(merged, 0, false)]);
}

#[test]
fn only_the_trimmed_copy_is_revealed() {
    let mut fixture = Fixture::new();
    fixture.put_written(1, SegmentLevel::L1, 10, 50);
    let job = fixture.plan_moment(30).id;
    let task = |fixture: &Fixture| fixture.snapshots().task(job, 0).unwrap().unwrap();
    fixture.at(500, ClaimCopy { job, task: 0 });
    let whole = FinishCopy { job, task: 0, attempt: task(&fixture).attempt };
    assert_eq!(fixture.at(500, whole), Reply::CollectionSnapshot(SnapshotReply::Gone));
    assert_eq!(task(&fixture).end_ts, ts(31) - 1);

    let mut finishes = Vec::new();
    for node in [5, 6] {
        fixture.at(500, AssignTrim { job, task: 0, node, node_revision: 1 });
        let store::RestoreTask { attempt, copies, .. } = task(&fixture);
        let files = store::SegmentFiles { binlogs: logs(10, 30, 8), ..Default::default() }.encode_to_vec();
        let output = WrittenSegment { id: copies[1].target, rows: 5, manifest_path: String::new(), files };
        finishes.push(FinishTrim { finish: FinishCopy { job, task: 0, attempt }, output });
    }
    assert_eq!(fixture.at(500, finishes[0].clone()), Reply::CollectionSnapshot(SnapshotReply::Gone));
    assert_eq!(fixture.at(500, finishes[1].clone()), Reply::CollectionSnapshot(SnapshotReply::Done));
    fixture.run_due_steps(TS_MS + 500);

    assert_eq!(fixture.job(job).stage(), RestoreStage::Completed);
    let live = Vec::from_iter(fixture.segments_in(job, SegmentState::Flushed).iter().map(|row| row.id));
    assert_eq!(live, [finishes[1].output.id]);
    assert_eq!(fixture.segments_in(job, SegmentState::Dropped).len(), 2);
    assert_eq!(fixture.retained_segments(), [0; 0]);
}

#[test]
fn the_snapshot_waits_until_the_files_have_the_moment() {
    let mut fixture = Fixture::new();
    fixture.edit(enable_streaming);
    let Reply::CollectionCreated { collection_id: job, .. } = fixture.at(50, fixture.restore_at(30, "copy")) else {
        panic!("not begun")
    };
    let cut = CutSnapshot { id: fixture.job(job).snapshot_id, cut: Default::default() };
    fixture.save_until(30);
    assert_eq!(fixture.at(50, cut.clone()), Reply::CollectionSnapshot(SnapshotReply::Gone));
    fixture.save_until(31);
    assert_eq!(fixture.at(50, cut), Reply::CollectionSnapshot(SnapshotReply::Done));
}

#[test]
fn a_moment_has_its_own_definition() {
    let mut fixture = Fixture::new();
    fixture.save_until(100);
    fixture.at(100, drop_partition("books", "p"));
    fixture.at(110, DropIndex { collection_id: fixture.books.id, name: "v".into() });
    fixture.at(120, alter("books", &[("mmap.enabled", "true")], &[]));
    let summary = |fixture: &mut Fixture, ms| {
        let id = fixture.plan_moment(ms).id;
        let view = fixture.world.view();
        let is_altered = view.collection_by_id(id).unwrap().unwrap().properties != fixture.books.properties;
        (view.partitions(id).unwrap().len(), view.indexes(id).unwrap().len(), is_altered)
    };
    assert_eq!(summary(&mut fixture, 99), (2, 1, false));
    assert_eq!(summary(&mut fixture, 100), (1, 1, false));
    assert_eq!(summary(&mut fixture, 110), (1, 0, false));
    assert_eq!(summary(&mut fixture, 120), (1, 0, true));
}

#[test]
fn a_name_is_that_of_the_moment() {
    let mut fixture = Fixture::new();
    fixture.at(100, rename_collection("books", "novels"));
    let reply = fixture.at(200, CreateCollection { ts: ts(200), ..create_collection("", "books") });
    let Reply::CollectionCreated { collection_id: second, .. } = reply else { panic!("{reply:?}") };
    fixture.at(300, drop_collection("", "books"));
    let view = fixture.world.view();
    let timeline = view.history().timeline().unwrap().unwrap();
    let find = |ms| view.history().find("default", "books", timeline.moment(TS_MS + ms)).unwrap();
    assert_eq!([99, 100, 200, 300].map(find), [Some(fixture.books.id), None, Some(second), None]);
}

#[test]
fn a_moment_whose_writes_a_drop_may_have_lost_is_refused() {
    let mut fixture = Fixture::new();
    let written = store::Segment { partition_id: fixture.partitions[1], ..fixture.sorted(1) };
    fixture.edit(|txn| segment::insert(txn, &written, &Default::default(), &[]).unwrap());
    fixture.save_until(60);
    fixture.at(100, drop_partition("books", "p"));
    let refusal = fixture.refusal_at(200, 80);
    assert!(refusal.contains("the last moment before is 2024-11-22T03:17:03.059Z"), "{refusal}");
    assert_ne!(fixture.plan_moment(59).stage(), RestoreStage::Failed);
    assert_eq!(fixture.plan_moment(100).stage(), RestoreStage::Completed);
}

#[test]
fn the_drop_of_an_empty_partition_loses_no_moment() {
    let mut fixture = Fixture::new();
    fixture.save_until(60);
    fixture.at(100, drop_partition("books", "p"));
    assert_eq!(fixture.plan_moment(80).stage(), RestoreStage::Completed);
}

#[test]
fn a_rewind_of_the_clock_keeps_the_lead_that_goes_on() {
    let mut fixture = Fixture::new();
    fixture.at(100, RecordLead { since_ms: TS_MS + 100, start_ms: TS_MS + 3000 });
    fixture.at(200, RewindClock { to_ms: TS_MS });
    let timeline = fixture.world.view().history().timeline().unwrap().unwrap();
    assert_eq!(timeline.since_ms, TS_MS + 200);
    assert!(timeline.moment(TS_MS + 300).end_ts > ts(3000));
}

#[test]
fn the_window_of_the_database_keeps_segments_and_versions() {
    let mut fixture = Fixture::new();
    fixture.put_written(1, SegmentLevel::L1, 10, 20);
    fixture.at(50, alter("books", &[("mmap.enabled", "true")], &[]));
    fixture.merge_at(100, &[1]);
    fixture.save_until(100);
    let set_window = |ms| SetCeilings { amounts: vec![(Ceiling::History, ms)], ..SetCeilings::default() };
    let discard = DiscardRecords { segments: vec![1], indexes: Vec::new(), drop_tolerance_ms: WINDOW_MS };
    let prune = PruneHistory { collections: vec![fixture.books.id], drop_tolerance_ms: WINDOW_MS };
    let collect = |fixture: &mut Fixture, ms| {
        fixture.at(ms, discard.clone());
        fixture.at(ms, prune.clone());
        (fixture.world.view().segments().get(1).unwrap().is_some(), fixture.world.count(VERSIONS.tag()))
    };
    assert!(fixture.refusal_at(1040, 30).contains("the earliest moment is 2024-11-22T03:17:03.040Z"));
    assert!(fixture.refusal_at(1040, 1041).contains("in the future"));
    fixture.at(1040, set_window(Some(2000)));
    assert_eq!(collect(&mut fixture, 2049), (true, 1));
    assert_eq!(collect(&mut fixture, 2099), (true, 0));
    assert_eq!(collect(&mut fixture, 2100), (false, 0));

    fixture.at(2100, set_window(Some(9000)));
    assert!(fixture.refusal_at(2100, 99).contains("the earliest moment is 2024-11-22T03:17:03.100Z"));
}

#[test]
fn garbage_collection_that_overtakes_a_restore_fails_it() {
    let mut fixture = Fixture::new();
    fixture.put_written(1, SegmentLevel::L1, 10, 20);
    fixture.merge_at(100, &[1]);
    fixture.save_until(100);
    let Reply::CollectionCreated { collection_id: job, .. } = fixture.at(1000, fixture.restore_at(30, "copy")) else {
        panic!("not begun")
    };
    fixture.at(1100, DiscardRecords { segments: vec![1], indexes: Vec::new(), drop_tolerance_ms: WINDOW_MS });
    fixture.at(1100, CutSnapshot { id: fixture.job(job).snapshot_id, cut: Default::default() });
    fixture.run_due_steps(TS_MS + 1100);
    assert_eq!(fixture.job(job).stage(), RestoreStage::Failed);
    assert_eq!(fixture.world.view().collection_by_id(job).unwrap(), None);
}

#[test]
fn too_many_changes_end_the_oldest_moments_and_the_last_drop_ends_all() {
    let mut fixture = Fixture::new();
    for ms in [10, 20, 30, 40] {
        fixture.at(ms, alter("books", &[("note", &ms.to_string())], &[]));
    }
    assert!(fixture.refusal_at(50, 9).contains("the earliest moment is 2024-11-22T03:17:03.010Z"));
    fixture.drop_collection("books");
    let limits = DdlLimits::default();
    let expire = AdvanceDropped { collection_id: fixture.books.id, drop_tolerance_ms: WINDOW_MS, limits };
    while fixture.at(2000, expire.clone()) == (Reply::CollectionErased { more: true }) {}
    assert_eq!([HISTORIES.tag(), VERSIONS.tag()].map(|tag| fixture.world.count(tag)), [0, 0]);
}
