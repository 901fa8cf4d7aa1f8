//! Tests of the runs, of pauses, and of the way of records out of the state.

use roost_raft::kv::Txn;

use super::*;
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::pb::store::GarbageRunState;
use crate::state::segment;
use crate::state::tables::{CHECKPOINTS, SEGMENT_FILES};
use crate::state::testing::*;
use crate::state::{Command, Reply};

const HOUR_MS: u64 = 3_600_000;
const SCHEDULE: Schedule = Schedule { interval_ms: HOUR_MS, scan_interval_ms: 3 * HOUR_MS };

impl World {
    fn collect_at(&mut self, at_ms: u64, command: GarbageCommand) -> GarbageReply {
        match self.run_at(at_ms, None, Command::Garbage(command)) {
            Reply::Garbage(reply) => reply,
            reply => panic!("{reply:?}"),
        }
    }

    fn collect(&mut self, command: GarbageCommand) -> GarbageReply {
        self.collect_at(START_MS, command)
    }

    fn begun_at(&mut self, at_ms: u64) -> Option<i64> {
        match self.collect_at(at_ms, GarbageCommand::Begin(SCHEDULE)) {
            GarbageReply::Begun { run } => run,
            reply => panic!("{reply:?}"),
        }
    }

    fn garbage(&self) -> GarbageView<'_> {
        GarbageView::new(&self.tables)
    }

    fn write(&mut self, write: impl FnOnce(&mut Txn<'_>)) {
        let mut txn = Txn::new(&self.tables);
        write(&mut txn);
        let rows = txn.into_rows();
        self.tables.commit(rows);
    }

    /// Writes a segment that was dropped at the start, with rows up to timestamp 50.
    fn dropped(&mut self, collection: &store::Collection, id: i64, inputs: &[i64]) {
        let row = store::Segment {
            id,
            collection_id: collection.id,
            partition_id: 7,
            vchannel: collection.vchannels[0].clone(),
            state: SegmentState::Dropped.into(),
            dropped_at_ms: START_MS,
            dml_position: Some(MsgPosition { timestamp: 50, ..MsgPosition::default() }),
            compaction_from: inputs.to_vec(),
            ..store::Segment::default()
        };
        self.write(|txn| {
            segment::write(txn, &row).unwrap();
            SEGMENT_FILES.put(txn, &id, &store::SegmentFiles::default());
        });
    }

    fn save_up_to(&mut self, collection: &store::Collection, timestamp: u64) {
        let position = Some(MsgPosition { timestamp, ..MsgPosition::default() });
        self.write(|txn| CHECKPOINTS.put(txn, &collection.vchannels[0], &store::Checkpoint { position }));
    }

    fn discard_at(&mut self, at_ms: u64, segments: &[i64]) -> u32 {
        let discard = Discard { segments: segments.to_vec(), indexes: Vec::new(), drop_tolerance_ms: HOUR_MS };
        match self.collect_at(at_ms, GarbageCommand::Discard(discard)) {
            GarbageReply::Discarded { segments, .. } => segments,
            reply => panic!("{reply:?}"),
        }
    }
}

fn world() -> (World, store::Collection) {
    let mut world = World::default();
    let Reply::CollectionCreated { collection_id, .. } =
        world.run(Command::CreateCollection(create_collection("", "c")))
    else {
        panic!("not created");
    };
    let collection = world.view().collection_by_id(collection_id).unwrap().unwrap();
    assert_eq!(world.begun_at(START_MS), None);
    (world, collection)
}

fn pause(collection_id: i64, ticket: &str, for_ms: u64) -> GarbageCommand {
    GarbageCommand::Pause { collection_id, ticket: ticket.into(), for_ms }
}

fn resume(collection_id: i64, ticket: &str) -> GarbageCommand {
    GarbageCommand::Resume { collection_id, ticket: ticket.into() }
}

fn step(run: i64, collections: &[i64]) -> GarbageCommand {
    GarbageCommand::Step(Step { run, progress: Progress::default(), collections: collections.to_vec() })
}

fn end(run: i64) -> GarbageCommand {
    GarbageCommand::End { run, progress: Progress::default() }
}

#[test]
fn runs_follow_the_schedule_and_continue_under_a_new_leader() {
    let (mut world, _) = world();
    assert!(!world.garbage().is_due(SCHEDULE).unwrap());
    assert_eq!(world.begun_at(START_MS + HOUR_MS - 1), None);
    let run = world.begun_at(START_MS + HOUR_MS).unwrap();
    assert!(!world.garbage().run(run).unwrap().unwrap().scan);
    assert_eq!(world.begun_at(START_MS + HOUR_MS), Some(run), "a new leader continues it");
    let mut progress = Progress { files: 3, failed_files: 1, ..Progress::default() };
    (0..100).for_each(|number| progress.fail(format!("{number}{}", "é".repeat(600))));
    world.collect(GarbageCommand::Step(Step { run, progress, collections: Vec::new() }));
    world.collect(end(run));
    let ended = world.garbage().run(run).unwrap().unwrap();
    assert_eq!((ended.state(), ended.files), (GarbageRunState::PartiallyFailed, 3));
    assert!(ended.errors.len() == 10 && ended.errors.iter().all(|error| error.len() <= 500));
    assert_eq!(world.collect(step(run, &[1])), GarbageReply::Over);
    let scan = world.begun_at(START_MS + 4 * HOUR_MS).unwrap();
    assert!(world.garbage().run(scan).unwrap().unwrap().scan);
    world.collect(end(scan));
    for _ in 0..120 {
        let GarbageReply::Asked { run } = world.collect(GarbageCommand::Ask { dry: true }) else { panic!() };
        assert_eq!(world.begun_at(START_MS), Some(run));
        world.collect(end(run));
    }
    let runs = world.garbage().runs().unwrap();
    assert_eq!((runs.len(), runs[0].id), (100, scan + 120));
    assert!(runs.iter().all(|run| run.state() == GarbageRunState::Completed));
}

#[test]
fn an_operator_releases_deletions_after_a_dry_run() {
    let mut world = World::default();
    world.run(alloc(1));
    // The cluster is older than garbage collection.
    assert_eq!(world.begun_at(START_MS + HOUR_MS), None);
    assert_ne!(world.garbage().status().unwrap().held, "");
    assert_eq!(world.begun_at(START_MS + 9 * HOUR_MS), None);
    world.rejected(Command::Garbage(GarbageCommand::Ask { dry: false }));
    world.rejected(Command::Garbage(GarbageCommand::Release));
    let dry_run = |world: &mut World, progress| {
        let GarbageReply::Asked { run } = world.collect(GarbageCommand::Ask { dry: true }) else { panic!() };
        assert_eq!(world.begun_at(START_MS), Some(run));
        assert_eq!(world.collect(step(run, &[1])), GarbageReply::Over, "a dry run never deletes files");
        world.collect(GarbageCommand::End { run, progress });
    };
    let mut failed = Progress::default();
    failed.fail("the store is down");
    dry_run(&mut world, failed);
    world.rejected(Command::Garbage(GarbageCommand::Release));
    dry_run(&mut world, Progress::default());
    world.collect(GarbageCommand::Release);
    assert_eq!(world.garbage().status().unwrap().held, "");
    assert!(world.begun_at(START_MS + 10 * HOUR_MS).is_some());

    // A restore holds them back again, also in the middle of a run.
    world.write(|txn| hold_back(txn, RESTORED).unwrap());
    let run = world.begun_at(START_MS).unwrap();
    assert_eq!(world.collect(step(run, &[1])), GarbageReply::Over);
    world.rejected(Command::Garbage(GarbageCommand::Release));
}

#[test]
fn pauses_protect_their_collections_until_the_latest_end() {
    let (mut world, _) = world();
    let run = world.begun_at(START_MS + HOUR_MS).unwrap();
    let now_ms = START_MS + HOUR_MS;
    assert_eq!(world.collect(step(run, &[1, 2])), GarbageReply::Go);
    assert!(world.garbage().status().unwrap().step_until_ms > now_ms);
    world.collect(step(run, &[]));
    assert_eq!(world.garbage().status().unwrap().step_until_ms, 0);

    world.collect(pause(2, "a", 1000));
    world.collect(pause(2, "b", 5000));
    world.collect(pause(2, "b", 2000));
    assert_eq!(world.collect(step(run, &[1])), GarbageReply::Go);
    for collections in [&[1, 2][..], &[0]] {
        assert_eq!(world.collect(step(run, collections)), GarbageReply::Paused);
    }
    world.collect(resume(2, "a"));
    world.collect(resume(2, "unknown"));
    assert_eq!(world.garbage().pauses().unwrap(), [(2, "b".to_owned(), now_ms + 5000)]);
    assert_eq!(world.collect_at(now_ms + 4999, step(run, &[2])), GarbageReply::Paused);
    assert_eq!(world.collect_at(now_ms + 5000, step(run, &[2])), GarbageReply::Go);

    world.collect(pause(0, "all", HOUR_MS));
    assert_eq!(world.collect(step(run, &[1])), GarbageReply::Paused);
    world.collect(end(run));
    assert_eq!(world.begun_at(now_ms + HOUR_MS), None, "no run begins during a pause");
    assert!(world.begun_at(now_ms + HOUR_MS + 5000).is_some());
    (0..64).for_each(|ticket| _ = world.collect(pause(1, &ticket.to_string(), HOUR_MS)));
    world.rejected(Command::Garbage(pause(1, "one more", HOUR_MS)));
    world.rejected(Command::Garbage(pause(1, &"x".repeat(256), HOUR_MS)));
    world.collect(pause(1, "7", 2 * HOUR_MS));
}

#[test]
fn segments_are_discarded_when_nothing_can_return_to_them() {
    let (mut world, collection) = world();
    world.dropped(&collection, 1001, &[]);
    world.dropped(&collection, 1002, &[1001]);
    let later = START_MS + HOUR_MS;
    world.save_up_to(&collection, 49);
    assert_eq!(world.discard_at(later, &[1001]), 0, "a node would read its rows from the log again");
    world.save_up_to(&collection, 50);
    assert_eq!(world.discard_at(later, &[1002]), 0, "its input is still there");
    world.collect(pause(collection.id, "backup", 1000));
    assert_eq!(world.discard_at(later, &[1001]), 0, "the collection is paused");
    world.collect(resume(collection.id, "backup"));
    assert_eq!(world.discard_at(later, &[1001, 1002, 1003]), 2);
    assert!(world.view().segments().is_empty(collection.id, None).unwrap());
    assert!(!world.garbage().is_clean(collection.id, Some(7)).unwrap());
    assert_eq!(world.garbage().discarded_segments(Some(1001), 9).unwrap()[0].segment.as_ref().unwrap().id, 1002);

    let forget = Forget { segments: vec![1001, 1002, 1003], ..Forget::default() };
    world.collect(GarbageCommand::Forget(forget));
    assert!(world.garbage().is_clean(collection.id, Some(7)).unwrap());
    assert!(world.garbage().is_clean(collection.id, None).unwrap());
    let too_many = Discard { segments: (0..65).collect(), ..Discard::default() };
    world.rejected(Command::Garbage(GarbageCommand::Discard(too_many)));
}

#[test]
fn a_segment_is_kept_for_the_tolerance_and_while_it_lives() {
    let (mut world, collection) = world();
    world.save_up_to(&collection, 50);
    world.dropped(&collection, 1001, &[]);
    assert_eq!(world.discard_at(START_MS + HOUR_MS - 1, &[1001]), 0);
    let mut live = world.view().segments().get(1001).unwrap().unwrap();
    live.id = 1002;
    live.set_state(SegmentState::Flushed);
    world.write(|txn| segment::write(txn, &live).unwrap());
    let mut importing = world.view().segments().get(1001).unwrap().unwrap();
    (importing.id, importing.importing) = (1003, true);
    world.write(|txn| segment::write(txn, &importing).unwrap());
    assert_eq!(world.discard_at(START_MS + HOUR_MS, &[1001, 1002, 1003]), 1);
    assert!(world.view().segments().get(1002).unwrap().is_some());
    assert!(world.view().segments().get(1003).unwrap().is_some(), "its import has not ended");
}

#[test]
fn checkpoints_of_missing_collections_are_deleted_after_their_segments() {
    let (mut world, collection) = world();
    world.save_up_to(&collection, 50);
    world.dropped(&collection, 1001, &[]);
    let vchannel = collection.vchannels[0].clone();
    let forget = |world: &mut World| {
        let forget = Forget { vchannels: vec![vchannel.clone()], ..Forget::default() };
        world.collect(GarbageCommand::Forget(forget));
        world.view().segments().checkpoint(&vchannel).unwrap().is_none()
    };
    assert!(!forget(&mut world), "the collection exists");
    world.run(drop_collection("", "c"));
    // A late report of a node may leave a checkpoint.
    world.save_up_to(&collection, 60);
    assert!(!forget(&mut world), "a segment is left");
    assert_eq!(world.discard_at(START_MS + HOUR_MS, &[1001]), 1);
    assert!(!forget(&mut world), "its files are left");
    world.collect(GarbageCommand::Forget(Forget { segments: vec![1001], ..Forget::default() }));
    assert_eq!(world.garbage().unused_channels().unwrap(), std::slice::from_ref(&vchannel));
    assert!(forget(&mut world));
}

impl World {
    fn ask(&mut self, dry: bool) -> i64 {
        let GarbageReply::Asked { run } = self.collect(GarbageCommand::Ask { dry }) else { panic!("not asked") };
        run
    }

    /// Executes a dry run with these findings.
    fn review(&mut self, findings: Findings) {
        let run = self.ask(true);
        assert_eq!(self.begun_at(START_MS), Some(run));
        self.collect(GarbageCommand::Found(Findings { run, ..findings }));
        self.collect(end(run));
    }

    fn is_held(&self) -> bool {
        !self.garbage().status().unwrap().held.is_empty()
    }

    /// Lets more dry runs than are kept pass a paused run, and returns that run.
    fn overtaken_run(&mut self) -> i64 {
        self.collect(pause(0, "backup", HOUR_MS));
        let waiting = self.ask(false);
        for _ in 0..120 {
            let run = self.ask(true);
            assert_eq!(self.begun_at(START_MS), Some(run));
            self.collect(end(run));
        }
        waiting
    }
}

#[test]
fn a_waiting_run_keeps_its_row_however_many_pass_it() {
    let (mut world, _) = world();
    let waiting = world.overtaken_run();
    world.collect(resume(0, "backup"));
    assert_eq!(world.begun_at(START_MS), Some(waiting));
    world.collect(end(waiting));
    assert_eq!(world.garbage().run(waiting).unwrap().unwrap().state(), GarbageRunState::Completed);
    world.ask(true);
    assert_eq!((world.garbage().run(waiting).unwrap(), world.garbage().runs().unwrap().len()), (None, 100));
}

#[test]
fn a_run_whose_row_version_9_has_deleted_is_dropped_when_its_turn_comes() {
    for version in [9, 10] {
        let (mut world, _) = world();
        world.apply_version = 9;
        let lost = world.overtaken_run();
        assert_eq!(world.begun_at(START_MS), None);
        let open = world.garbage().status().unwrap().open;
        assert_eq!((world.garbage().run(lost).unwrap(), open), (None, vec![lost]), "old entries have their results");

        world.apply_version = version;
        let later = world.ask(false);
        world.collect(resume(0, "backup"));
        assert_eq!(world.begun_at(START_MS), Some(later));
        assert_eq!(world.garbage().status().unwrap().open, [later]);
    }
}

/// Ids begin at the time only if the clock is far from zero.
const TODAY_MS: u64 = 1_800_000_000_000;

/// Returns a new cluster and its first id.
fn world_of_today() -> (World, i64) {
    let mut world = World::default();
    assert_eq!(world.begun_at(TODAY_MS), None);
    let Reply::IdsAllocated { first, .. } = world.run(alloc(1)) else { panic!("no ids") };
    (world, first)
}

#[test]
fn a_cluster_owns_the_ids_that_it_has_assigned_since_its_creation_or_restore() {
    let mut world = World::default();
    world.begun_at(TODAY_MS);
    let now_ms = TODAY_MS + HOUR_MS;
    let Reply::IdsAllocated { first, .. } = world.run_at(now_ms, None, alloc(10)) else { panic!("no ids") };
    let origins = |world: &World, ids: [i64; 4]| ids.map(|id| world.garbage().ownership().unwrap().origin(id, now_ms));
    let ids = [first - 1, first, first + 9, first + 10];
    assert_eq!(origins(&world, ids), [Origin::Foreign, Origin::Own, Origin::Own, Origin::Foreign]);

    world.write(|txn| hold_back(txn, RESTORED).unwrap());
    let Reply::IdsAllocated { first: later, .. } = world.run(alloc(1)) else { panic!("no ids") };
    let ids = [first, first + 9, later - 1, later];
    assert_eq!(origins(&world, ids), [Origin::Foreign, Origin::Foreign, Origin::Foreign, Origin::Own]);
}

#[test]
fn an_upgraded_cluster_owns_the_ids_since_its_creation() {
    let mut world = World { apply_version: 9, ..World::default() };
    let Reply::IdsAllocated { first, .. } = world.run_at(TODAY_MS, None, alloc(10)) else { panic!("no ids") };
    assert_eq!(OWNERSHIP.get(&world.tables, &()).unwrap(), None, "older binaries must get the same state");
    let ownership = world.garbage().ownership().unwrap();
    assert_eq!([first - 1, first].map(|id| ownership.origin(id, TODAY_MS)), [Origin::Foreign, Origin::Own]);
}

#[test]
fn missing_files_forbid_a_release() {
    let (mut world, _) = world_of_today();
    let mut findings = Findings::default();
    findings.add_missing("default.c", 6);
    world.review(findings);
    for command in [GarbageCommand::Release, GarbageCommand::Adopt] {
        let reason = world.rejected(Command::Garbage(command)).reason();
        assert!(reason.contains("6 recorded files are missing") && reason.contains("default.c"), "{reason}");
    }
    world.review(Findings::default());
    world.collect(GarbageCommand::Release);
    let run = world.begun_at(TODAY_MS + HOUR_MS).unwrap();
    assert!(world.garbage().run(run).unwrap().unwrap().scan, "files may have vanished since the dry run");

    let mut failed = Progress::default();
    failed.fail("the store is down");
    world.collect(GarbageCommand::End { run, progress: failed });
    let run = world.begun_at(TODAY_MS + 2 * HOUR_MS).unwrap();
    assert!(world.garbage().run(run).unwrap().unwrap().scan, "the comparison is still owed");
}

#[test]
fn a_release_covers_only_the_foreign_files_of_its_dry_run() {
    let (mut world, first_id) = world_of_today();
    let foreign = |written_ms| {
        let mut findings = Findings { listed_until_ms: written_ms, ..Findings::default() };
        findings.add_foreign("insert_log/1/2/3/0/4", 9, written_ms);
        findings
    };
    let origin = |world: &World, written_ms| world.garbage().ownership().unwrap().origin(first_id - 1, written_ms);
    world.rejected(Command::Garbage(GarbageCommand::Adopt));
    world.review(Findings { foreign_active: true, ..foreign(TODAY_MS) });
    assert!(world.rejected(Command::Garbage(GarbageCommand::Release)).reason().contains("was writing files"));
    world.review(foreign(TODAY_MS));
    world.collect(GarbageCommand::Release);
    world.review(foreign(TODAY_MS));
    assert_eq!((world.is_held(), origin(&world, TODAY_MS)), (false, Origin::Foreign));

    world.collect(GarbageCommand::Adopt);
    assert_eq!([TODAY_MS, TODAY_MS + 1].map(|ms| origin(&world, ms)), [Origin::Adopted, Origin::Foreign]);
    world.review(foreign(TODAY_MS + 1));
    assert!(world.is_held());
}
