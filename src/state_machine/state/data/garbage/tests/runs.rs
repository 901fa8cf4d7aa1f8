//! Tests when runs start and how long their rows are retained.

use super::*;
use crate::pb::store::GarbageRunState;

impl World {
    /// Completes more dry runs than are retained while a paused run waits, and returns the paused run.
    fn overtaken_run(&mut self) -> i64 {
        self.apply_gc(pause(0, "backup", HOUR_MS));
        let waiting = self.request_run(false);
        for _ in 0..120 {
            let run = self.request_run(true);
            assert_eq!(self.begin_run_at(START_MS), Some(run));
            self.apply_gc(end(run));
        }
        waiting
    }
}

#[test]
fn runs_follow_the_schedule_and_continue_under_a_new_leader() {
    let (mut world, _) = world();
    assert!(!world.garbage().is_due(SCHEDULE).unwrap());
    assert_eq!(world.begin_run_at(START_MS + HOUR_MS - 1), None);
    let run = world.begin_run_at(START_MS + HOUR_MS).unwrap();
    assert!(!world.garbage().run(run).unwrap().unwrap().scan);
    assert_eq!(world.begin_run_at(START_MS + HOUR_MS), Some(run), "a new leader continues it");
    let mut progress = GcProgress { files: 3, failed_files: 1, ..GcProgress::default() };
    for number in 0..100 {
        progress.add_error(format!("{number}{}", "é".repeat(600)));
    }
    world.apply_gc(GarbageCommand::Step(GcStep { run, progress, collections: Vec::new() }));
    world.apply_gc(end(run));
    let ended = world.garbage().run(run).unwrap().unwrap();
    assert_eq!((ended.state(), ended.files), (GarbageRunState::PartiallyFailed, 3));
    assert!(ended.errors.len() == 10 && ended.errors.iter().all(|error| error.len() <= 500));
    assert_eq!(world.apply_gc(step(run, &[1])), GarbageReply::Stop);
    let scan = world.begin_run_at(START_MS + 4 * HOUR_MS).unwrap();
    assert!(world.garbage().run(scan).unwrap().unwrap().scan);
    world.apply_gc(end(scan));
    for _ in 0..120 {
        let GarbageReply::Requested { run } = world.apply_gc(GarbageCommand::Request(RequestGc { dry: true })) else {
            panic!()
        };
        assert_eq!(world.begin_run_at(START_MS), Some(run));
        world.apply_gc(end(run));
    }
    let runs = world.garbage().runs().unwrap();
    assert_eq!((runs.len(), runs[0].id), (100, scan + 120));
    assert!(runs.iter().all(|run| run.state() == GarbageRunState::Completed));
}

#[test]
fn a_pending_run_outlives_the_retention_limit() {
    let (mut world, _) = world();
    let waiting = world.overtaken_run();
    world.apply_gc(resume(0, "backup"));
    assert_eq!(world.begin_run_at(START_MS), Some(waiting));
    world.apply_gc(end(waiting));
    assert_eq!(world.garbage().run(waiting).unwrap().unwrap().state(), GarbageRunState::Completed);
    world.request_run(true);
    assert_eq!((world.garbage().run(waiting).unwrap(), world.garbage().runs().unwrap().len()), (None, 100));
}

#[test]
fn a_run_deleted_by_apply_version_9_is_skipped() {
    for version in [9, 10] {
        let (mut world, _) = world();
        world.apply_version = 9;
        let lost = world.overtaken_run();
        assert_eq!(world.begin_run_at(START_MS), None);
        let open = world.garbage().status().unwrap().open;
        assert_eq!((world.garbage().run(lost).unwrap(), open), (None, vec![lost]), "old entries have their results");

        world.apply_version = version;
        let later = world.request_run(false);
        world.apply_gc(resume(0, "backup"));
        assert_eq!(world.begin_run_at(START_MS), Some(later));
        assert_eq!(world.garbage().status().unwrap().open, [later]);
    }
}
