//! Both directions as a whole.

use proptest::prelude::*;
use roost_core::state::testing::World;

use crate::testing::{KeyMap, ROOT, exported, imported, recorded, report};

#[test]
fn every_key_and_field_of_the_recorded_cluster_is_known() {
    let (_, report) = imported(&recorded());
    assert_eq!(report.unknown.lines, [""; 0]);
    assert_eq!(report.moved["collections"], 4);
}

#[test]
fn the_way_back_moves_as_many_things() {
    let (world, moved_in) = imported(&recorded());
    let (_, moved_out) = exported(&world);
    assert_eq!(moved_out.refusals.lines, [""; 0]);
    assert_eq!(moved_out.moved, moved_in.moved);
}

#[test]
fn an_export_can_be_imported_again() {
    let (first, _) = exported(&imported(&recorded()).0);
    let (world, report) = imported(&first);
    assert_eq!(report.unknown.lines, [""; 0]);
    let (second, _) = exported(&world);
    let without_counters = |keys: KeyMap| {
        let is_counter = |key: &[u8]| key.to_ascii_lowercase().ends_with(b"timestamp");
        let pairs = keys.into_iter().filter(|(key, _)| !is_counter(key));
        pairs.map(|(key, value)| (String::from_utf8(key).unwrap(), value)).collect::<Vec<_>>()
    };
    assert_eq!(without_counters(second), without_counters(first));
}

#[test]
fn an_export_of_an_empty_cluster_has_only_known_keys() {
    let (keys, _) = exported(&World::default());
    assert_eq!(report(&keys).unknown.lines, [""; 0]);
}

#[test]
fn the_same_keys_give_the_same_records() {
    let records = || {
        let mut records = Vec::new();
        crate::import(&recorded(), ROOT, &mut records).unwrap();
        records
    };
    assert_eq!(records(), records());
}

/// What can happen to one key.
#[derive(Clone, Debug)]
enum Damage {
    Removed,
    Cut(prop::sample::Index),
    Changed(prop::sample::Index, u8),
}

fn damage() -> impl Strategy<Value = Damage> {
    let cut = any::<prop::sample::Index>().prop_map(Damage::Cut);
    let changed = any::<(prop::sample::Index, u8)>().prop_map(|(at, byte)| Damage::Changed(at, byte));
    prop_oneof![Just(Damage::Removed), cut, changed]
}

fn damaged(key: prop::sample::Index, damage: &Damage) -> KeyMap {
    let mut keys = recorded();
    let key = keys.keys().nth(key.index(keys.len())).unwrap().clone();
    let mut value = keys.remove(&key).unwrap();
    match damage {
        Damage::Cut(at) if !value.is_empty() => value.truncate(at.index(value.len())),
        Damage::Changed(at, byte) if !value.is_empty() => *at.get_mut(&mut value) = *byte,
        _ => return keys,
    }
    keys.insert(key, value);
    keys
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A dry run must not promise an import that the cluster then rejects.
    #[test]
    fn damaged_keys_are_refused_or_give_a_sound_state(key in any::<prop::sample::Index>(), damage in damage()) {
        let keys = damaged(key, &damage);
        if crate::import(&keys, ROOT, &mut Vec::new()).is_ok_and(|report| report.refusals.is_empty()) {
            exported(&imported(&keys).0);
        }
    }
}
