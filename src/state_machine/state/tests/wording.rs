//! Tests that a rejection's message is stored for duplicate requests, but is not part of the state hash.

use roost_machine::kv::{Space, Txn};
use roost_machine::machine::{ApplyContext, Machine};

use super::released_logs::state_hash;
use crate::state::engine::disarm::DisarmAlarm;
use crate::state::engine::invariant::{ApplyGuard, alarms};
use crate::state::engine::limits::{REPLY_GC_THRESHOLD, SESSION_IDLE_MS};
use crate::state::engine::tables::REPLIES;
use crate::state::engine::violation::violation;
use crate::state::testing::*;
use crate::state::*;

/// Returns a world that has rejected a database name. Two names simulate the differing messages of two binaries.
fn after_rejecting(name: &str, apply_version: u32) -> World {
    let mut world = World { apply_version, ..World::default() };
    world.run_at(START_MS, Some(request(0)), create_database(name)).into_result().unwrap_err();
    world
}

#[test]
fn nodes_that_word_a_rejection_differently_have_one_hash() {
    let hash = |name: &str, version| state_hash(&after_rejecting(name, version));
    assert_ne!(hash("a!", 10), hash("b!", 10));
    assert_eq!(hash("a!", 11), hash("b!", 11));
    assert_eq!(hash("a!", 11), hash(&"long!".repeat(40), 11));
    assert_ne!(hash("a!", 11), hash("default", 11), "the codes differ");
}

/// The size of a batched entry decides how many of its commands are executed.
#[test]
fn the_length_of_a_wording_does_not_count_in_an_entry() {
    let counted = |name: &str| {
        let world = World::default();
        let mut txn = Txn::new(&world.tables);
        let context = ApplyContext { index: 1, term: 1, leader: 1, apply_version: 11 };
        let entry = entry(START_MS, Some(request(0)), create_database(name)).encode().unwrap();
        let reply = Roost.apply(&context, &entry, &mut txn, &mut Vec::new()).unwrap();
        txn.bytes() + Roost.counted_bytes(11, &reply)
    };
    assert_eq!(counted("a!"), counted(&"long!".repeat(40)));
}

#[test]
fn duplicates_get_the_message_of_either_version_until_it_is_deleted() {
    let acknowledged = RequestId { acked_below: REPLY_GC_THRESHOLD, ..request(REPLY_GC_THRESHOLD) };
    let restarted = RequestId { boot: 8, ..request(0) };
    for (at_ms, last) in [(START_MS, Some(acknowledged)), (START_MS, Some(restarted)), (3 * SESSION_IDLE_MS, None)] {
        let mut world = World::default();
        let mut first = Vec::new();
        for (sequence, apply_version) in [(0, 10), (1, 11)] {
            world.apply_version = apply_version;
            first.push(world.run_at(START_MS, Some(request(sequence)), create_database(&"long!".repeat(40))));
        }
        let copies = [0, 1].map(|sequence| world.run_at(START_MS, Some(request(sequence)), alloc(1)));
        assert_eq!(first, copies);
        assert_eq!(world.tables.len(Space::VERSIONS), 1);
        world.run_at(at_ms, last, alloc(1));
        assert_eq!(world.count(REPLIES.tag()), 0);
        assert_eq!(world.tables.len(Space::VERSIONS), 0);
    }
}

#[test]
fn an_alarm_keeps_its_wording_outside_the_hash() {
    let alarmed = |invariant: &str| {
        let mut world = World::default();
        let mut txn = Txn::new(&world.tables);
        let mut guard = ApplyGuard { txn: &mut txn, events: &mut Vec::new(), index: 1, rules: Rules::at(11) };
        guard.run("a", |_| Err::<(), _>(violation(invariant.to_owned(), None))).unwrap().unwrap_err();
        let rows = txn.into_rows();
        world.tables.commit(rows);
        world
    };
    let mut world = alarmed("one wording");
    assert_eq!(state_hash(&world), state_hash(&alarmed("another")));
    assert_eq!(alarms(&world.tables).unwrap()[0].1.invariant, "one wording");
    world.run(Command::Disarm(DisarmAlarm { command: "a".into() }));
    assert_eq!(world.tables.len(Space::VERSIONS), 0);
}

#[test]
fn the_checks_detect_an_orphaned_code_or_message() {
    let sound = after_rejecting("a!", 11);
    let findings = |world: &World| check::run(&world.tables, &|| false).unwrap().findings.len();
    assert_eq!(findings(&sound), 0);
    for (space, first_byte) in [(Space::STATE, REPLIES.tag()), (Space::VERSIONS, 0)] {
        let mut world = sound.clone();
        world.tables.delete_range(space, &[first_byte], &[first_byte + 1]);
        assert_eq!(findings(&world), 1, "{space:?}");
    }
}
