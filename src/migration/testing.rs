//! Test helpers: the etcd keys recorded from a real cluster, and in-process import and export.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::test_runner::{Config, RngSeed};
use prost::Message;
use roost_state_machine::state::testing::{World, migration};
use serde::Deserialize;

use crate::{KvSink, MigrationReport};

pub(crate) type KeyMap = BTreeMap<Vec<u8>, Vec<u8>>;

pub(crate) const ROOT: &str = "by-dev";

#[derive(Deserialize)]
struct Line {
    key: String,
    text: Option<String>,
    base64: Option<String>,
}

/// Returns all keys that a running Milvus 2.6.20 had in its etcd.
pub(crate) fn recorded() -> KeyMap {
    let pair = |line: &str| {
        let Line { key, text, base64 } = serde_json::from_str(line).unwrap();
        (key.into_bytes(), text.map_or_else(|| STANDARD.decode(base64.unwrap()).unwrap(), String::into_bytes))
    };
    include_str!("../../tests/takeover/keys.jsonl").lines().map(pair).collect()
}

/// Returns the settings of a property test that tries the same cases in every run.
pub(crate) fn seeded_config(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(2620), failure_persistence: None, ..Config::default() }
}

/// Returns the full key for a path relative to `meta/`.
pub(crate) fn key(path: &str) -> Vec<u8> {
    format!("{ROOT}/meta/{path}").into_bytes()
}

pub(crate) fn put(keys: &mut KeyMap, path: &str, value: Vec<u8>) {
    keys.insert(key(path), value);
}

pub(crate) fn remove(keys: &mut KeyMap, prefix: &str) {
    let prefix = key(prefix);
    keys.retain(|key, _| !key.starts_with(&prefix));
}

pub(crate) fn message<M: Message + Default>(keys: &KeyMap, path: &str) -> M {
    let value = keys.get(&key(path));
    assert!(value.is_some(), "there is no key {path}");
    M::decode(value.unwrap().as_slice()).unwrap()
}

pub(crate) fn paths(keys: &KeyMap, prefix: &str) -> Vec<String> {
    let meta_prefix = key("");
    let paths = keys.keys().filter_map(|key| key.strip_prefix(meta_prefix.as_slice()));
    paths.map(|path| String::from_utf8_lossy(path).into_owned()).filter(|path| path.starts_with(prefix)).collect()
}

/// Translates the keys without applying the records.
pub(crate) fn report(keys: &KeyMap) -> MigrationReport {
    crate::import(keys, ROOT, &mut Vec::new()).unwrap()
}

/// Imports the keys, asserts that there are no refusals, and returns the verified state.
pub(crate) fn run_import(keys: &KeyMap) -> (World, MigrationReport) {
    let mut records = Vec::new();
    let report = crate::import(keys, ROOT, &mut records).unwrap();
    assert!(report.refusals.is_empty(), "{:#?}", report.refusals);
    let mut world = World::default();
    migration::import(&mut world, ROOT, records).unwrap();
    (world, report)
}

pub(crate) fn run_export(world: &World) -> (KeyMap, MigrationReport) {
    let mut keys = KeyMap::new();
    let mut write = |(key, value): (Vec<u8>, Vec<u8>)| {
        assert!(!keys.contains_key(&key), "{} is written twice", key.escape_ascii());
        keys.insert(key, value);
        Ok(())
    };
    let report = crate::export(&world.view(), &mut KvSink::new(ROOT, &mut write)).unwrap();
    (keys, report)
}
