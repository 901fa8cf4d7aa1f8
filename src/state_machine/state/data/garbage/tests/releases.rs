//! Tests holds, which block deletions until an operator has reviewed a dry run.

use super::*;

impl World {
    /// Executes a dry run with these findings.
    fn review(&mut self, findings: ScanFindings) {
        let run = self.request_run(true);
        assert_eq!(self.begin_run_at(START_MS), Some(run));
        self.apply_gc(GarbageCommand::RecordFindings(ScanFindings { run, ..findings }));
        self.apply_gc(end(run));
    }

    fn is_held(&self) -> bool {
        !self.garbage().status().unwrap().held.is_empty()
    }
}

/// Returns a new cluster and its first id.
fn world_with_timed_ids() -> (World, i64) {
    let mut world = World::default();
    assert_eq!(world.begin_run_at(TODAY_MS), None);
    let Reply::IdsAllocated { first, .. } = world.run(alloc(1)) else { panic!("no ids") };
    (world, first)
}

#[test]
fn an_operator_releases_deletions_after_a_dry_run() {
    let mut world = World::default();
    world.run(alloc(1));
    // The cluster is older than garbage collection.
    assert_eq!(world.begin_run_at(START_MS + HOUR_MS), None);
    assert_ne!(world.garbage().status().unwrap().held, "");
    assert_eq!(world.begin_run_at(START_MS + 9 * HOUR_MS), None);
    world.run_rejected(Command::Garbage(GarbageCommand::Request(RequestGc { dry: false })));
    world.run_rejected(Command::Garbage(GarbageCommand::Release(ReleaseGc)));
    let dry_run = |world: &mut World, progress| {
        let GarbageReply::Requested { run } = world.apply_gc(GarbageCommand::Request(RequestGc { dry: true })) else {
            panic!()
        };
        assert_eq!(world.begin_run_at(START_MS), Some(run));
        assert_eq!(world.apply_gc(step(run, &[1])), GarbageReply::Stop, "a dry run never deletes files");
        world.apply_gc(GarbageCommand::End(EndGc { run, progress }));
    };
    let mut failed = GcProgress::default();
    failed.add_error("the store is down");
    dry_run(&mut world, failed);
    world.run_rejected(Command::Garbage(GarbageCommand::Release(ReleaseGc)));
    dry_run(&mut world, GcProgress::default());
    world.apply_gc(GarbageCommand::Release(ReleaseGc));
    assert_eq!(world.garbage().status().unwrap().held, "");
    assert!(world.begin_run_at(START_MS + 10 * HOUR_MS).is_some());

    // A restore sets the hold again, even in the middle of a run.
    world.write(|txn| hold_after_restore(txn, HOLD_RESTORED).unwrap());
    let run = world.begin_run_at(START_MS).unwrap();
    assert_eq!(world.apply_gc(step(run, &[1])), GarbageReply::Stop);
    world.run_rejected(Command::Garbage(GarbageCommand::Release(ReleaseGc)));
}

#[test]
fn a_clone_hold_overrides_other_holds() {
    let (mut world, _) = world_with_timed_ids();
    let hold = |reason: &str| GarbageCommand::Hold(HoldGc { reason: reason.to_owned() });
    world.apply_gc(hold("a neighbour"));
    world.review(ScanFindings::default());
    world.apply_gc(hold(HOLD_CLONED));
    world.apply_gc(hold("a neighbour"));
    assert!(world.garbage().has_clone().unwrap());
    world.run_rejected(Command::Garbage(GarbageCommand::Release(ReleaseGc)));
    world.review(ScanFindings::default());
    world.apply_gc(GarbageCommand::Release(ReleaseGc));
    assert!(!world.garbage().has_clone().unwrap());
}

#[test]
fn missing_files_forbid_a_release() {
    let (mut world, _) = world_with_timed_ids();
    let mut findings = ScanFindings::default();
    findings.add_missing("default.c", 6);
    world.review(findings);
    for command in [GarbageCommand::Release(ReleaseGc), GarbageCommand::Adopt(AdoptFiles)] {
        let reason = world.run_rejected(Command::Garbage(command)).reason();
        assert!(reason.contains("6 recorded files are missing") && reason.contains("default.c"), "{reason}");
    }
    world.review(ScanFindings::default());
    world.apply_gc(GarbageCommand::Release(ReleaseGc));
    let run = world.begin_run_at(TODAY_MS + HOUR_MS).unwrap();
    assert!(world.garbage().run(run).unwrap().unwrap().scan, "files may have vanished since the dry run");

    let mut failed = GcProgress::default();
    failed.add_error("the store is down");
    world.apply_gc(GarbageCommand::End(EndGc { run, progress: failed }));
    let run = world.begin_run_at(TODAY_MS + 2 * HOUR_MS).unwrap();
    assert!(world.garbage().run(run).unwrap().unwrap().scan, "the comparison is still owed");
}

#[test]
fn a_release_covers_only_the_foreign_files_of_its_dry_run() {
    let (mut world, first_id) = world_with_timed_ids();
    let foreign = |written_ms| {
        let mut findings = ScanFindings { listed_until_ms: written_ms, ..ScanFindings::default() };
        findings.add_foreign("insert_log/1/2/3/0/4", 9, written_ms);
        findings
    };
    let origin = |world: &World, written_ms| world.garbage().ownership().unwrap().origin(first_id - 1, written_ms);
    world.run_rejected(Command::Garbage(GarbageCommand::Adopt(AdoptFiles)));
    world.review(ScanFindings { foreign_active: true, ..foreign(TODAY_MS) });
    assert!(
        world.run_rejected(Command::Garbage(GarbageCommand::Release(ReleaseGc))).reason().contains("was writing files")
    );
    world.review(foreign(TODAY_MS));
    world.apply_gc(GarbageCommand::Release(ReleaseGc));
    world.review(foreign(TODAY_MS));
    assert_eq!((world.is_held(), origin(&world, TODAY_MS)), (false, FileOrigin::Foreign));

    world.apply_gc(GarbageCommand::Adopt(AdoptFiles));
    assert_eq!([TODAY_MS, TODAY_MS + 1].map(|ms| origin(&world, ms)), [FileOrigin::Adopted, FileOrigin::Foreign]);
    world.review(foreign(TODAY_MS + 1));
    assert!(world.is_held());
}
