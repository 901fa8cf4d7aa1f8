//! Tests of revisions and of conditional changes.

use roost_machine::kv::Txn;

use crate::state::engine::tables::COLLECTIONS;
use crate::state::testing::*;
use crate::state::*;

/// Returns the revision of the collection with the first id.
fn revision(world: &World) -> u64 {
    world.view().collection_in_any_state(100).unwrap().unwrap().revision()
}

fn at_revision(revision: u64, change: ConditionalChange) -> Command {
    Command::Conditional(ConditionalCommand { revision, change })
}

fn create() -> ConditionalChange {
    ConditionalChange::Create(create_collection("", "books"))
}

fn set(key: &str, value: &str) -> ConditionalChange {
    match alter("books", &[(key, value)], &[]) {
        Command::AlterCollectionProperties(command) => ConditionalChange::Properties(command),
        other => panic!("{other}"),
    }
}

fn drop_named(name: &str) -> ConditionalChange {
    ConditionalChange::Drop(DropCollection { database: String::new(), name: name.into() })
}

/// Returns a world with the collection `books`, created by the second Raft log entry.
fn with_books() -> World {
    let mut world = World::default();
    world.run(extend(1));
    world.run(create().into_command());
    assert_eq!(world.view().collection(1, "books").unwrap().unwrap().revision(), 2);
    world
}

#[test]
fn every_visible_change_is_a_new_revision() {
    let mut world = World::default();
    world.run(create().into_command());
    world.run(create_collection("", "maps"));
    for command in [
        alter("books", &[("a", "b")], &[]),
        change(CollectionChange::Settings(alter_settings("books", "about"))),
        change(CollectionChange::EnableDynamicField(enable_dynamic_field("books"))),
        change(CollectionChange::AlterField(alter_field("books", "vector", &[("mmap.enabled", "true")], &[]))),
        change(CollectionChange::Truncate(truncate_collection("books", TS + 1))),
        create_partition("books", "p"),
        drop_partition("books", "p"),
        create_alias("", "tomes", "books"),
        alter_alias("", "tomes", "maps"),
        alter_alias("", "tomes", "books"),
        drop_alias("", "tomes"),
        change(CollectionChange::Rename(rename_collection("books", "volumes"))),
    ] {
        let line = command.to_string();
        let reply = world.run(command);
        assert!(!matches!(reply, Reply::Rejected(_)), "{line}: {reply:?}");
        assert_eq!(revision(&world), world.index, "{line}");
    }
    // A command without a change creates no revision.
    let last = revision(&world);
    world.run(create_partition("volumes", "_default"));
    world.run(alter("volumes", &[("a", "b")], &[]));
    assert_eq!(revision(&world), last);
}

#[test]
fn a_change_is_made_only_at_its_revision() {
    let mut world = World::default();
    // Creates the default database.
    world.run(extend(1));
    let refused = |world: &mut World, command: Command| {
        let before = world.data_rows();
        let error = world.run_rejected(command);
        assert_eq!(world.data_rows(), before);
        (error.code(), error.reason())
    };
    let text = |actual: u64, expected: u64| {
        (1100, format!("collection books is at revision {actual}, not {expected}: invalid parameter"))
    };
    assert_eq!(refused(&mut world, at_revision(1, create())), text(0, 1));
    assert_eq!(world.run(at_revision(0, create())), Reply::CollectionCreated { collection_id: 100, existed: false });
    assert_eq!(refused(&mut world, at_revision(0, create())), text(3, 0));
    let changed = Reply::CollectionAltered { collection_id: 100, changed: true };
    assert_eq!(world.run(at_revision(3, set("a", "b"))), changed);
    assert_eq!(refused(&mut world, at_revision(3, set("a", "c"))), text(5, 3));
    let described = ConditionalChange::Settings(alter_settings("books", "about"));
    assert_eq!(world.run(at_revision(5, described)), changed);
    let dynamic = ConditionalChange::EnableDynamicField(enable_dynamic_field("books"));
    assert_eq!(refused(&mut world, at_revision(5, dynamic.clone())), text(7, 5));
    assert_eq!(world.run(at_revision(7, dynamic)), changed);
    world.run(create_partition("books", "p"));
    assert_eq!(refused(&mut world, at_revision(9, drop_named("books"))), text(10, 9));
    assert_eq!(world.run(at_revision(10, drop_named("books"))), Reply::CollectionDropped { collection_id: Some(100) });
    assert_eq!(refused(&mut world, at_revision(10, drop_named("books"))), text(0, 10));
    // Other reasons for a rejection still apply.
    let nowhere = ConditionalChange::Drop(DropCollection { database: "x".into(), name: "books".into() });
    assert_eq!(refused(&mut world, at_revision(0, nowhere)).0, 800);
}

#[test]
fn of_two_changes_at_the_same_revision_one_is_rejected() {
    let mut world = with_books();
    for shared in [false, true] {
        let mut world = world.clone();
        assert!(matches!(world.run(at_revision(2, set("by", "one"))), Reply::CollectionAltered { changed: true, .. }));
        // Commands in the same Raft log entry share its index.
        world.index -= u64::from(shared);
        assert_eq!(world.run_rejected(at_revision(2, set("by", "two"))).code(), 1100);
    }
    // An unconditional change creates a revision as well.
    world.run(alter("books", &[("by", "three")], &[]));
    assert_eq!(world.run_rejected(at_revision(2, set("by", "one"))).code(), 1100);
}

#[test]
fn a_new_collection_with_the_same_name_has_another_revision() {
    let mut world = with_books();
    world.run(drop_collection("", "books"));
    world.run(create().into_command());
    assert_eq!(world.run_rejected(at_revision(2, drop_named("books"))).code(), 1100);
    assert!(world.view().collection(1, "books").unwrap().is_some());
}

#[test]
fn an_alias_stands_for_its_collection() {
    let mut world = with_books();
    world.run(create_alias("", "tomes", "books"));
    let command = AlterCollectionProperties {
        database: String::new(),
        collection: "tomes".into(),
        set: vec![("a".into(), "b".into())],
        delete: Vec::new(),
        ts: TS,
    };
    let alter = ConditionalChange::Properties(command);
    assert_eq!(world.run_rejected(at_revision(2, alter.clone())).code(), 1100);
    assert!(matches!(world.run(at_revision(3, alter)), Reply::CollectionAltered { changed: true, .. }));
    let refused = world.run_rejected(at_revision(5, drop_named("tomes")));
    assert!(refused.reason().contains("cannot drop the collection via alias"), "{}", refused.reason());
}

#[test]
fn a_duplicate_gets_the_first_reply() {
    let mut world = with_books();
    let alter = entry(START_MS, Some(request(1)), at_revision(2, set("a", "b")));
    let late = entry(START_MS, Some(request(2)), at_revision(2, set("a", "c")));
    let done = world.apply(&alter).0;
    let refused = world.apply(&late).0;
    let facts = world.data_rows();
    assert_eq!(Reply::decode(&done).unwrap(), Reply::CollectionAltered { collection_id: 100, changed: true });
    assert!(matches!(Reply::decode(&refused).unwrap(), Reply::Rejected(_)));
    for (copy, first) in [(&alter, &done), (&late, &refused), (&alter, &done)] {
        assert_eq!(world.apply(copy).0, *first);
    }
    assert_eq!(world.data_rows(), facts);
}

#[test]
fn a_collection_of_an_older_version_has_a_revision() {
    let mut world = World::default();
    world.run(create().into_command());
    world.run(alter("books", &[("a", "b")], &[]));
    let mut row = world.view().collection(1, "books").unwrap().unwrap();
    row.revision = 0;
    let mut txn = Txn::new(&world.tables);
    COLLECTIONS.put(&mut txn, &row.id, &row);
    let rows = txn.into_rows();
    world.tables.commit(rows);
    assert_eq!(revision(&world), 1);
    world.run(at_revision(1, set("a", "c")));
    assert_eq!(revision(&world), 3);
}
