//! Tests of commands that hit broken invariants, and of the consistency checks that detect them.

use std::io;

use roost_machine::kv::{KeyRange, MemTables, Read, Space, Txn, Visitor};
use roost_machine::machine::{ApplyContext, Machine};

use super::golden;
use crate::pb::common::{IndexState, SegmentState};
use crate::pb::store;
use crate::state::data::history::TIMELINE;
use crate::state::data::segment;
use crate::state::engine::codec;
use crate::state::engine::disarm::DisarmAlarm;
use crate::state::engine::invariant::{ApplyGuard, PANICKED, alarms, catches_panics, is_violation};
use crate::state::engine::tables::*;
use crate::state::testing::*;
use crate::state::*;

const CONTEXT: ApplyContext = ApplyContext { index: 77, term: 1, leader: 1, apply_version: 9 };

fn edit(world: &mut World, change: impl FnOnce(&mut Txn<'_>)) {
    let mut txn = Txn::new(&world.tables);
    change(&mut txn);
    let rows = txn.into_rows();
    world.tables.commit(rows);
}

/// Returns a world in which the drop of collection `a` fails after it has written several rows.
fn miscounted_world() -> World {
    let mut world = World::default();
    world.run(Command::CreateCollection(create_collection("", "a")));
    edit(&mut world, |txn| DATABASE_USAGE.delete(txn, &DEFAULT_DATABASE_ID));
    world
}

/// Applies commands that share one Raft log entry.
fn apply(world: &mut World, commands: Vec<(Option<RequestId>, Command)>) -> (Vec<Reply>, Vec<Event>) {
    let mut replies = Vec::new();
    let mut events = Vec::new();
    edit(world, |txn| {
        for (request, command) in commands {
            let entry = entry(START_MS, request, command).encode().unwrap();
            replies.push(Reply::decode(&Roost.apply(&CONTEXT, &entry, txn, &mut events).unwrap()).unwrap());
        }
    });
    (replies, events)
}

fn raised_alarms(world: &World) -> Vec<(String, u64)> {
    alarms(&world.tables).unwrap().into_iter().map(|(name, row)| (name, row.count)).collect()
}

#[test]
fn only_the_broken_command_of_an_entry_is_undone() {
    let mut world = miscounted_world();
    let mut without = miscounted_world();
    let before = (None, create_database("x"));
    let after = (None, create_database("y"));
    let (replies, events) = apply(&mut world, vec![before.clone(), (None, drop_collection("", "a")), after.clone()]);
    assert_eq!(replies.iter().map(is_violation).collect::<Vec<_>>(), [false, true, false]);
    assert_eq!(events, apply(&mut without, vec![before, after]).1);
    let invariant = "table database use, key 228000000000000001: the row is missing, but another row refers to it";
    let alarm = store::BrokenInvariant { first_index: 77, invariant: invariant.into(), last_index: 77, count: 1 };
    assert_eq!(alarms(&world.tables).unwrap(), [("drop_collection".to_owned(), alarm)]);
    apply(&mut world, vec![(None, Command::Disarm(DisarmAlarm { command: "drop_collection".into() }))]);
    assert_eq!(world.rows(), without.rows());
}

#[test]
fn repeats_share_one_alarm_and_a_duplicate_is_never_executed() {
    let mut world = miscounted_world();
    let drop = |sequence| (Some(request(sequence)), drop_collection("", "a"));
    let (first, _) = apply(&mut world, (1..=50).map(drop).collect());
    assert_eq!(raised_alarms(&world), [("drop_collection".to_owned(), 50)]);
    let repaired = store::DatabaseUse { collections: 1, aliases: 0 };
    edit(&mut world, |txn| DATABASE_USAGE.put(txn, &DEFAULT_DATABASE_ID, &repaired));
    let (later, _) = apply(&mut world, vec![drop(1), drop(51)]);
    assert_eq!(later[0], first[0]);
    assert!(matches!(later[1], Reply::CollectionDropped { collection_id: Some(_) }));
}

#[test]
fn a_broken_step_around_the_command_does_not_reject_all_commands() {
    let mut world = World::default();
    world.run(alloc(1));
    edit(&mut world, |txn| {
        CLOCK.put(txn, &(), &store::Clock { now_ms: START_MS, next_sweep_ms: 1, retired: 1, ..Default::default() });
        txn.put(Space::STATE, JOURNAL_HEAD.key(&()), [0xff]);
    });
    let (replies, _) = apply(&mut world, vec![(None, extend(START_MS + 9)), (Some(request(1)), alloc(1))]);
    assert!(!replies.iter().any(is_violation), "{replies:?}");
    assert_eq!(world.view().tso_bound_ms().unwrap(), START_MS + 9);
    assert_eq!(raised_alarms(&world), [("election_event".to_owned(), 1), ("reply_cleanup".to_owned(), 1)]);
}

#[test]
fn an_overflow_or_any_error_is_a_rejection() {
    let tables = MemTables::default();
    let mut txn = Txn::new(&tables);
    let mut events = Vec::new();
    let mut guard = ApplyGuard { txn: &mut txn, events: &mut events, index: 5, rules: Rules::at(9) };
    let overflowed = guard.run("a", |guard| {
        assert!(catches_panics());
        guard.txn.put(Space::KEYS, "k", "v");
        guard.events.push(Event::GarbageChanged);
        Ok(guard.index - 6)
    });
    assert!(overflowed.unwrap().unwrap_err().to_string().contains(PANICKED));
    let failed = guard.run("b", |_| Err::<(), _>(io::Error::from(io::ErrorKind::StorageFull)));
    assert!(failed.unwrap().is_err(), "only the storage can report its failure");
    assert!(!catches_panics() && events.is_empty() && txn.is_suspect());
    assert_eq!(txn.get(Space::KEYS, b"k").unwrap(), None);
}

/// Tables whose scans fail, and whose other reads fail after the clock's row.
struct FailingDisk;

impl Read for FailingDisk {
    fn get(&self, _: Space, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        if key == CLOCK.key(&()) { Ok(None) } else { Err(io::Error::other("bad sector")) }
    }

    fn scan(&self, _: Space, _: KeyRange<'_>, _: bool, _: &mut Visitor<'_>) -> io::Result<()> {
        Err(io::Error::other("bad sector"))
    }
}

#[test]
fn a_failure_of_the_disk_stops_the_node_even_if_a_command_ignores_it() {
    let entry = entry(START_MS, None, alloc(1)).encode().unwrap();
    let error = Roost.apply(&CONTEXT, &entry, &mut Txn::new(&FailingDisk), &mut Vec::new()).unwrap_err();
    assert_eq!(error.to_string(), "bad sector");
    let mut guard =
        ApplyGuard { txn: &mut Txn::new(&FailingDisk), events: &mut Vec::new(), index: 5, rules: Rules::at(9) };
    assert!(guard.run("a", |guard| Ok(DATABASES.page(guard.txn, &(), None, 1).is_ok())).is_err());
    assert!(check::run(&FailingDisk, &|| false).is_err());
}

#[test]
fn the_checks_notice_the_loss_of_any_row_of_a_collection() {
    let mut whole = World::default();
    whole.run(Command::CreateCollection(create_collection("", "a")));
    whole.run(create_alias("", "b", "a"));
    assert_eq!(check::run(&whole.tables, &|| false).unwrap().findings, []);
    let unrelated = [CLOCK.tag(), ID_COUNTER.tag(), TIMELINE.tag()];
    for key in whole.rows().into_keys().filter(|key| !unrelated.contains(&key[0])) {
        let mut world = whole.clone();
        edit(&mut world, |txn| txn.delete(Space::STATE, key.clone()));
        assert_ne!(check::run(&world.tables, &|| false).unwrap().findings, [], "{key:02x?}");
    }
}

#[test]
fn a_report_is_bounded_and_a_stopped_check_invents_nothing() {
    let mut world = miscounted_world();
    assert_eq!(check::run(&world.tables, &|| true).unwrap(), check::CheckReport::default());
    edit(&mut world, |txn| (0..150).for_each(|id| txn.put(Space::STATE, SEGMENT_FILES.key(&id), [0xff])));
    let report = check::run(&world.tables, &|| false).unwrap();
    assert_eq!((report.findings.len(), report.omitted, report.is_complete), (check::MAX_FINDINGS, 51, true));
    assert_eq!((report.findings[0].table, report.findings[0].key.as_str()), ("database use", "1"));
}

#[test]
fn a_segment_with_an_index_stays_flushed_so_that_its_index_stays_counted() {
    for (apply_version, findings) in [(9, 1), (10, 0)] {
        let mut world = World { apply_version, ..World::default() };
        world.run(Command::CreateCollection(create_collection("", "a")));
        let collection = world.view().collection(DEFAULT_DATABASE_ID, "a").unwrap().unwrap();
        world.run(Command::Index(IndexCommand::Create(index_command(collection.id, 101, "v"))));
        let (row, files) = segments::flushed(5, &collection, 2000);
        let (collection_id, index_id) = INDEXES.page(&world.tables, &(), None, 1).unwrap()[0].0;
        let state = IndexState::Finished.into();
        let built = store::SegmentIndex { segment_id: 5, collection_id, index_id, state, ..Default::default() };
        edit(&mut world, |txn| segment::insert(txn, &row, &files, &[built]).unwrap());
        for state in [SegmentState::Sealed, SegmentState::Flushed] {
            let set = segment::SetSegmentState { segments: vec![5], state: state.into() };
            world.run(Command::Segment(SegmentCommand::SetState(set)));
        }
        assert_eq!(check::run(&world.tables, &|| false).unwrap().findings.len(), findings);
    }
}

#[test]
fn stored_bytes() {
    let found = [
        ("disarm", codec::encode(&Command::Disarm(DisarmAlarm { command: "c".into() })).unwrap()),
        ("disarmed", Reply::Disarmed.encode().unwrap()),
        ("broken invariant", BROKEN_INVARIANTS.key(&"c".into())),
    ];
    golden::check(&found, &[("disarm", "01190163"), ("disarmed", "011c"), ("broken invariant", "0763")]);
}
