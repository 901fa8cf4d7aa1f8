//! End-to-end tests of import and export.

use proptest::prelude::*;
use roost_state_machine::state::testing::World;

use crate::testing::{KeyMap, ROOT, recorded, report, run_export, run_import};

#[test]
fn every_key_and_field_of_the_recorded_cluster_is_known() {
    let (_, report) = run_import(&recorded());
    assert_eq!(report.unknown.lines, [""; 0]);
    assert_eq!(report.moved["collections"], 4);
}

#[test]
fn import_and_export_report_the_same_counts() {
    let (world, moved_in) = run_import(&recorded());
    let (_, moved_out) = run_export(&world);
    assert_eq!(moved_out.refusals.lines, [""; 0]);
    assert_eq!(moved_out.moved, moved_in.moved);
}

#[test]
fn an_export_can_be_imported_again() {
    let (first, _) = run_export(&run_import(&recorded()).0);
    let (world, report) = run_import(&first);
    assert_eq!(report.unknown.lines, [""; 0]);
    let (second, _) = run_export(&world);
    let without_counters = |keys: KeyMap| {
        let is_counter = |key: &[u8]| key.to_ascii_lowercase().ends_with(b"timestamp");
        let pairs = keys.into_iter().filter(|(key, _)| !is_counter(key));
        pairs.map(|(key, value)| (String::from_utf8(key).unwrap(), value)).collect::<Vec<_>>()
    };
    assert_eq!(without_counters(second), without_counters(first));
}

#[test]
fn an_export_of_an_empty_cluster_has_only_known_keys() {
    let (keys, _) = run_export(&World::default());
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

/// A way to corrupt one key.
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

    /// If a dry run succeeds, the cluster must not reject the real import.
    #[test]
    fn damaged_keys_are_refused_or_give_a_valid_state(key in any::<prop::sample::Index>(), damage in damage()) {
        let keys = damaged(key, &damage);
        if crate::import(&keys, ROOT, &mut Vec::new()).is_ok_and(|report| report.refusals.is_empty()) {
            run_export(&run_import(&keys).0);
        }
    }
}
