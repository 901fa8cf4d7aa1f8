//! Tests of aborting an import, and of who owns the files after an import or an export.

use super::*;
use crate::state::access::{Grant, GrantKey, ObjectType};
use crate::state::cluster::migration::{AbortMigration, ClearMigration, FailMigration, FinishMigration, PrepareExport};
use crate::state::data::garbage::{EndGc, HoldGc, ReleaseGc, RequestGc};
use crate::state::data::garbage::{FileOrigin, GarbageView, GcSchedule};
use crate::state::engine::limits::LIMIT_OVERRIDE;
use crate::state::streaming::quarantine;
use crate::state::{GarbageCommand, GarbageReply};

fn origin(world: &World, id: i64, written_ms: u64) -> FileOrigin {
    GarbageView::new(&world.tables).ownership().unwrap().origin(id, written_ms)
}

fn gc_hold_reason(world: &World) -> String {
    GarbageView::new(&world.tables).status().unwrap().held
}

/// Completes a dry run, after which an operator may release garbage collection.
fn review(world: &mut World) {
    let Reply::Garbage(GarbageReply::Requested { run }) =
        world.run(Command::Garbage(GarbageCommand::Request(RequestGc { dry: true })))
    else {
        panic!("not asked");
    };
    world.run(Command::Garbage(GarbageCommand::Begin(GcSchedule { interval_ms: 1, scan_interval_ms: 1 })));
    world.run(Command::Garbage(GarbageCommand::End(EndGc { run, progress: Default::default() })));
}

fn release(world: &mut World) -> Result<Reply, Rejection> {
    world.run(Command::Garbage(GarbageCommand::Release(ReleaseGc))).into_result()
}

#[test]
fn an_abort_at_any_step_leaves_an_empty_cluster_that_takes_another_import() {
    LIMIT_OVERRIDE.set(Some(4));
    for steps in 1..=5 {
        let (mut world, prepared) = after(steps);
        run(&mut world, MigrationCommand::Abort(AbortMigration)).unwrap();
        assert_rejected(&mut world, MigrationCommand::Begin(prepared.begin.clone()), "it is being aborted");
        assert_rejected(&mut world, MigrationCommand::Add(prepared.batches[0].clone()), "was aborted");
        let mut clearings = 0;
        while row(&world).is_in_progress() {
            assert!(matches!(world.run_rejected(alloc(1)), Rejection::NotReady { .. }));
            run(&mut world, MigrationCommand::Abort(AbortMigration)).unwrap();
            run(&mut world, MigrationCommand::Clear(ClearMigration)).unwrap();
            clearings += 1;
        }
        assert!(steps < 3 || clearings > 8, "{clearings} steps");
        assert_consistent(&world);
        assert_eq!(world.view().databases(None, 9).unwrap(), empty().view().databases(None, 9).unwrap());
        assert_eq!(world.view().access().user("root").unwrap().unwrap().password_hash, "own");
        assert_eq!(value(&world, "woodpecker/version"), None);
        assert_eq!(world.view().tso_bound_ms().unwrap(), 0);
        assert_eq!(actions(&world, journal::MIGRATION), ["began", "aborted"]);
        assert_eq!(origin(&world, NEXT_ID - 1, START_MS), FileOrigin::Foreign, "Milvus goes on with its files");
        world.run(alloc(1)).into_result().unwrap();
        import(&mut world, ROOT, records()).unwrap();
    }
    LIMIT_OVERRIDE.set(None);
}

#[test]
fn an_abort_puts_back_what_operators_had_changed() {
    let mut world = World::with_workers();
    let key = GrantKey {
        role: "public".into(),
        object_type: ObjectType::Global,
        database: "*".into(),
        object: "*".into(),
        privilege: "PrivilegeListAliases".into(),
    };
    let grants = vec![Grant { key, grantor: "root".into(), of_group: false }];
    world.run(Command::Access(AccessCommand::CreateRoot(CreateRoot { password_hash: "own".into(), grants })));
    world.run(alter_database("default", &[("a", "b")], &[])).into_result().unwrap();
    let changed = |world: &World| {
        let view = world.view();
        let access = view.access();
        (access.user("root").unwrap(), access.role_grants("public").unwrap(), view.databases(None, 9).unwrap())
    };
    let before = changed(&world);
    for command in PreparedImport::new(ROOT, records()).commands() {
        run(&mut world, command).unwrap();
    }
    assert!(changed(&world).1.is_empty() && !before.1.is_empty());
    run(&mut world, MigrationCommand::Abort(AbortMigration)).unwrap();
    run(&mut world, MigrationCommand::Clear(ClearMigration)).unwrap();
    assert_eq!(changed(&world), before);
    assert_consistent(&world);
}

#[test]
fn files_that_milvus_writes_after_its_keys_were_read_are_foreign() {
    let day_ms = 24 * 3_600_000;
    for (began_ms, last_own_ms) in [(BOUND_MS + day_ms, BOUND_MS + 60_000), (BOUND_MS + 9, BOUND_MS + 9)] {
        let mut world = empty();
        world.run_at(began_ms, None, alloc(1));
        import(&mut world, ROOT, records()).unwrap();
        let origins = [last_own_ms, last_own_ms + 1].map(|written_ms| origin(&world, NEXT_ID - 1, written_ms));
        assert_eq!(origins, [FileOrigin::Own, FileOrigin::Foreign]);
        let Reply::IdsAllocated { first, .. } = world.run(alloc(1)) else { panic!("no ids") };
        assert_eq!(origin(&world, first, began_ms + day_ms), FileOrigin::Own);
    }
}

#[test]
fn a_failed_verification_allows_only_an_abort() {
    let (mut world, prepared) = after(5);
    let digest = prepared.begin.digest;
    run(&mut world, MigrationCommand::Fail(FailMigration { digest, problems: vec!["wrong".into()] })).unwrap();
    for again in prepared.commands() {
        run(&mut world, again).unwrap();
    }
    assert_eq!((row(&world).phase(), row(&world).problems), (Phase::Failed, vec!["wrong".to_owned()]));
    assert_rejected(&mut world, MigrationCommand::Finish(FinishMigration { digest }), "is not being verified");
    run(&mut world, MigrationCommand::Abort(AbortMigration)).unwrap();
    run(&mut world, MigrationCommand::Clear(ClearMigration)).unwrap();
    assert_eq!(row(&world).phase(), Phase::None);
}

#[test]
fn nothing_but_an_aborted_import_is_cleared() {
    let mut unimported = empty();
    unimported.run(create_database("d"));
    run(&mut unimported, MigrationCommand::Abort(AbortMigration)).unwrap();
    let mut imported = empty();
    import(&mut imported, ROOT, records()).unwrap();
    assert_rejected(&mut imported, MigrationCommand::Abort(AbortMigration), "cannot be aborted");
    for mut world in [unimported, imported, after(3).0] {
        let before = world.data_rows();
        run(&mut world, MigrationCommand::Clear(ClearMigration)).unwrap();
        assert!(world.data_rows() == before);
    }
}

#[test]
fn the_imported_files_are_the_clusters_own_and_wait_for_an_operator() {
    let mut world = empty();
    review(&mut world);
    let old_id = 1 << 55;
    assert_eq!(origin(&world, old_id, 1), FileOrigin::Foreign);
    import(&mut world, ROOT, records()).unwrap();
    assert_eq!([5, old_id, NEXT_ID - 1].map(|id| origin(&world, id, 1)), [FileOrigin::Own; 3]);
    assert_eq!(origin(&world, NEXT_ID, START_MS), FileOrigin::Foreign, "Milvus was started again");
    assert_eq!(migration::cluster_created_ms(&world.tables).unwrap(), START_MS, "the cluster's marker keeps its name");
    assert!(gc_hold_reason(&world).contains("imported"));
    assert!(release(&mut world).is_err());
    review(&mut world);
    release(&mut world).unwrap();
    assert_eq!(gc_hold_reason(&world), "");
}

#[test]
fn an_export_holds_garbage_collection_back_until_a_later_dry_run() {
    let mut world = empty();
    world.run(Command::Garbage(GarbageCommand::Hold(HoldGc { reason: "earlier".into() })));
    review(&mut world);
    run(&mut world, MigrationCommand::PrepareExport(PrepareExport)).unwrap();
    assert!(gc_hold_reason(&world).contains("exported"));
    assert!(release(&mut world).is_err());
    world.register(registration("r", WorkerRole::QueryNode));
    assert_rejected(&mut world, MigrationCommand::PrepareExport(PrepareExport), "processes of Milvus are registered");
}

#[test]
fn an_import_of_woodpeckers_logs_begins_a_quarantine_since_apply_version_12() {
    let seconds = |apply_version, name: &str| {
        let mut world = World { apply_version, ..empty() };
        import(&mut world, ROOT, vec![key(name, "1")]).unwrap();
        quarantine::duration(&world.tables).unwrap().map(|length| length.as_secs())
    };
    assert_eq!(seconds(12, "woodpecker/logs/a"), Some(0));
    assert_eq!(seconds(11, "woodpecker/logs/a"), None);
    assert_eq!(seconds(12, "woodpecker/version"), None);
}
