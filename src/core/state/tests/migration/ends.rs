//! The abort of an import, and who owns the files after an import and an export.

use super::*;
use crate::state::garbage::{GarbageView, Origin, Schedule};
use crate::state::limits::SCALED_TO;
use crate::state::{GarbageCommand, GarbageReply};

fn origin(world: &World, id: i64, written_ms: u64) -> Origin {
    GarbageView::new(&world.tables).ownership().unwrap().origin(id, written_ms)
}

fn held(world: &World) -> String {
    GarbageView::new(&world.tables).status().unwrap().held
}

/// Completes a dry run, after which an operator may release garbage collection.
fn review(world: &mut World) {
    let Reply::Garbage(GarbageReply::Asked { run }) = world.run(Command::Garbage(GarbageCommand::Ask { dry: true }))
    else {
        panic!("not asked");
    };
    world.run(Command::Garbage(GarbageCommand::Begin(Schedule { interval_ms: 1, scan_interval_ms: 1 })));
    world.run(Command::Garbage(GarbageCommand::End { run, progress: Default::default() }));
}

fn release(world: &mut World) -> Result<Reply, Rejection> {
    world.run(Command::Garbage(GarbageCommand::Release)).into_result()
}

#[test]
fn an_abort_at_any_step_leaves_an_empty_cluster_that_takes_another_import() {
    SCALED_TO.set(Some(4));
    for steps in 1..=5 {
        let (mut world, prepared) = after(steps);
        run(&mut world, MigrationCommand::Abort).unwrap();
        assert_refused(&mut world, MigrationCommand::Begin(prepared.begin.clone()), "it is being aborted");
        assert_refused(&mut world, MigrationCommand::Add(prepared.batches[0].clone()), "was aborted");
        let mut clearings = 0;
        while row(&world).is_open() {
            assert!(matches!(world.rejected(alloc(1)), Rejection::NotReady { .. }));
            run(&mut world, MigrationCommand::Abort).unwrap();
            run(&mut world, MigrationCommand::Clear).unwrap();
            clearings += 1;
        }
        assert!(steps < 3 || clearings > 8, "{clearings} steps");
        assert_sound(&world);
        assert_eq!(world.view().databases(None, 9).unwrap(), empty().view().databases(None, 9).unwrap());
        assert_eq!(world.view().access().user("root").unwrap(), None);
        assert_eq!(value(&world, "woodpecker/version"), None);
        assert_eq!(world.view().tso_bound_ms().unwrap(), 0);
        assert_eq!(actions(&world, journal::MIGRATION), ["began", "aborted"]);
        assert_eq!(origin(&world, NEXT_ID - 1, START_MS), Origin::Foreign, "Milvus goes on with its files");
        world.run(alloc(1)).into_result().unwrap();
        import(&mut world, ROOT, records()).unwrap();
    }
    SCALED_TO.set(None);
}

#[test]
fn only_an_abort_leads_on_after_a_failed_verification() {
    let (mut world, prepared) = after(5);
    let digest = prepared.begin.digest;
    run(&mut world, MigrationCommand::Fail { digest, problems: vec!["wrong".into()] }).unwrap();
    prepared.commands().into_iter().for_each(|again| run(&mut world, again).unwrap());
    assert_eq!((row(&world).phase(), row(&world).problems), (Phase::Failed, vec!["wrong".to_owned()]));
    assert_refused(&mut world, MigrationCommand::Finish { digest }, "is not being verified");
    run(&mut world, MigrationCommand::Abort).unwrap();
    run(&mut world, MigrationCommand::Clear).unwrap();
    assert_eq!(row(&world).phase(), Phase::None);
}

#[test]
fn nothing_but_an_aborted_import_is_cleared() {
    let mut unimported = empty();
    unimported.run(create_database("d"));
    run(&mut unimported, MigrationCommand::Abort).unwrap();
    let mut imported = empty();
    import(&mut imported, ROOT, records()).unwrap();
    assert_refused(&mut imported, MigrationCommand::Abort, "cannot be aborted");
    for mut world in [unimported, imported, after(3).0] {
        let before = world.facts();
        run(&mut world, MigrationCommand::Clear).unwrap();
        assert!(world.facts() == before);
    }
}

#[test]
fn the_imported_files_are_the_clusters_own_and_wait_for_an_operator() {
    let mut world = empty();
    review(&mut world);
    let old_id = 1 << 55;
    assert_eq!(origin(&world, old_id, 1), Origin::Foreign);
    import(&mut world, ROOT, records()).unwrap();
    assert_eq!([5, old_id, NEXT_ID - 1].map(|id| origin(&world, id, 1)), [Origin::Own; 3]);
    assert_eq!(origin(&world, NEXT_ID, START_MS), Origin::Foreign, "Milvus was started again");
    assert_eq!(migration::founded_ms(&world.tables).unwrap(), START_MS, "the cluster's marker keeps its name");
    assert!(held(&world).contains("imported"));
    assert!(release(&mut world).is_err());
    review(&mut world);
    release(&mut world).unwrap();
    assert_eq!(held(&world), "");
}

#[test]
fn an_export_holds_garbage_collection_back_until_a_later_dry_run() {
    let mut world = empty();
    world.run(Command::Garbage(GarbageCommand::Hold { reason: "earlier".into() }));
    review(&mut world);
    run(&mut world, MigrationCommand::PrepareExport).unwrap();
    assert!(held(&world).contains("exported"));
    assert!(release(&mut world).is_err());
    world.register(registration("r", WorkerRole::QueryNode));
    assert_refused(&mut world, MigrationCommand::PrepareExport, "processes of Milvus are registered");
}
