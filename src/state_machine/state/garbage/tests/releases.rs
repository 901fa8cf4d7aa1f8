//! Deletions that are held back until an operator has seen a dry run.

use super::*;

impl World {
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
}

/// Returns a new cluster and its first id.
fn world_of_today() -> (World, i64) {
    let mut world = World::default();
    assert_eq!(world.begun_at(TODAY_MS), None);
    let Reply::IdsAllocated { first, .. } = world.run(alloc(1)) else { panic!("no ids") };
    (world, first)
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
fn no_other_hold_hides_a_twin() {
    let (mut world, _) = world_of_today();
    let hold = |reason: &str| GarbageCommand::Hold { reason: reason.to_owned() };
    world.collect(hold("a neighbour"));
    world.review(Findings::default());
    world.collect(hold(TWIN));
    world.collect(hold("a neighbour"));
    assert!(world.garbage().has_twin().unwrap());
    world.rejected(Command::Garbage(GarbageCommand::Release));
    world.review(Findings::default());
    world.collect(GarbageCommand::Release);
    assert!(!world.garbage().has_twin().unwrap());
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
