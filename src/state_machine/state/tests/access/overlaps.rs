//! Tests of passwords that overlap.

use roost_machine::kv::Txn;
use roost_machine::machine::Machine;

use super::*;
use crate::state::cluster::backup::BeginBackup;
use crate::state::cluster::backup::removals::{self, REMOVALS};

const HOUR_MS: u64 = 3_600_000;

fn step(step: RotationStep) -> RotatePassword {
    RotatePassword { user: "ann".into(), is_unrestricted: false, step }
}

fn replace(password_hash: &str) -> RotatePassword {
    step(RotationStep::Replace { password_hash: password_hash.into(), overlap_ms: HOUR_MS })
}

fn end(only_if_due: bool) -> EndOverlap {
    EndOverlap { user: "ann".into(), only_if_due }
}

fn update(password_hash: &str) -> UpdateUser {
    let password_hash = Some(password_hash.into());
    UpdateUser { name: "ann".into(), password_hash, description: None, verified_generation: None }
}

fn with_ann() -> World {
    let mut world = World::default();
    world.store_apply_version(Roost::APPLY_VERSION);
    world.access(create_user("ann"));
    world.run(update("first"));
    world
}

/// Returns the current and the previous hash.
fn hashes(world: &World) -> Vec<String> {
    let view = world.view();
    let current = view.access().user("ann").unwrap().map(|row| row.password_hash);
    let previous = view.access().previous_password("ann").unwrap().map(|row| row.password_hash);
    current.into_iter().chain(previous).collect()
}

#[test]
fn an_overlap_ends_at_its_time_and_no_second_one_cuts_it_short() {
    let mut world = with_ann();
    world.run(step(RotationStep::Announce));
    world.run(step(RotationStep::Route));
    assert_eq!(hashes(&world), ["first", "first"]);
    world.run(replace("second"));
    world.run(step(RotationStep::Announce));
    assert!(world.run_rejected(replace("third")).reason().contains("two passwords already"));
    let until_ms = world.view().access().previous_password("ann").unwrap().unwrap().until_ms;
    world.run_at(until_ms - 1, None, end(true));
    assert_eq!(hashes(&world), ["second", "first"]);
    world.run_at(until_ms, None, end(true));
    assert_eq!(hashes(&world), ["second"]);
}

#[test]
fn any_other_change_of_the_password_ends_the_overlap_at_proxies_too() {
    let enders: [(Command, &[&str]); 3] = [
        (end(false).into(), &["second"]),
        (update("third").into(), &["third"]),
        (DropUser { name: "ann".into() }.into(), &[]),
    ];
    for (command, expected) in enders {
        let mut world = with_ann();
        world.run(replace("second"));
        let (_, events) = world.apply(&entry(START_MS, None, command));
        assert_eq!(hashes(&world), expected);
        assert!(events.contains(&Event::Access(AccessEvent::User { name: stand_in("ann") })));
    }
}

#[test]
fn a_restore_revives_no_password() {
    let mut world = with_ann();
    world.run(replace("second"));
    world.run(BeginBackup { series: 1 });
    let mut restored = world.clone();
    world.run_at(START_MS + 2 * HOUR_MS, None, end(true));
    world.run_at(START_MS + 2 * HOUR_MS, None, replace("third"));
    let removals = REMOVALS.rows(&world.tables, &(), None, usize::MAX).unwrap();
    let mut txn = Txn::new(&restored.tables);
    removals::replay(&mut txn, &removals).unwrap();
    let rows = txn.into_rows();
    restored.tables.commit(rows);
    assert_eq!(hashes(&restored), ["third", "second"]);
}
