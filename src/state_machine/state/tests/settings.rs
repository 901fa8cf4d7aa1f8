//! Tests of the cluster's settings.

use super::golden;
use super::keyspace::support::put_command;
use super::worker::{ROOT, set_root};
use crate::pb::etcd::api::PutRequest;
use crate::state::cluster::journal;
use crate::state::cluster::settings::{self, ChangeSettings, SettingUpdate};
use crate::state::engine::codec;
use crate::state::engine::tables::{SETTINGS, SETTINGS_META};
use crate::state::testing::*;
use crate::state::{Command, Event, Reply, check};

fn changes(all: &[(&str, Option<&str>)]) -> Vec<SettingUpdate> {
    all.iter().map(|(name, value)| ((*name).to_owned(), value.map(str::to_owned))).collect()
}

fn change(revision: u64, own: &[(&str, Option<&str>)], milvus: &[(&str, Option<&str>)]) -> Command {
    Command::Settings(ChangeSettings { revision, root: ROOT.into(), own: changes(own), milvus: changes(milvus) })
}

fn put(key: &str) -> Command {
    Command::Keyspace(put_command(&PutRequest { key: key.into(), value: "v".into(), ..Default::default() }))
}

fn world_with_root(apply_version: u32) -> World {
    let mut world = World::default();
    world.run(set_root(ROOT));
    World { apply_version, ..world }
}

fn values(world: &World) -> Vec<String> {
    let stored = settings::read(&world.tables, ROOT).unwrap();
    stored.values.iter().map(|value| format!("{}={}", value.name, value.text)).collect()
}

fn events(world: &World) -> Vec<String> {
    let mut events = journal::page(&world.tables, 0, 100).unwrap();
    events.retain(|event| event.kind == journal::SETTING);
    events.iter().map(|event| format!("{} {}", event.action, event.subject)).collect()
}

#[test]
fn values_of_both_kinds_are_read_in_the_order_of_their_writing() {
    let mut world = world_with_root(10);
    world.run(change(0, &[("z", Some("1")), ("gone", Some("2"))], &[("y", Some("3")), ("lost", Some("4"))]));
    world.run(put(&format!("{ROOT}/config/x/w")));
    world.run(change(1, &[("a", Some("5")), ("gone", None), ("never", None)], &[("lost", None), ("never", None)]));
    assert_eq!(values(&world), ["y=3", "z=1", "x/w=v", "a=5"]);
    let told = ["set y", "set lost", "set z", "set gone", "set x/w", "unset lost", "set a", "unset gone"];
    assert_eq!(events(&world), told);
    assert_eq!(check::run(&world.tables, &|| false).unwrap().findings, []);
}

#[test]
fn a_change_that_was_checked_against_older_settings_changes_nothing() {
    let mut world = world_with_root(10);
    world.run(change(0, &[("a", Some("1"))], &[]));
    world.run_rejected(change(0, &[("b", Some("2"))], &[("c", Some("3"))]));
    world.run_rejected(change(1, &[("b", Some("2"))], &[("", Some("3"))]));
    assert_eq!(values(&world), ["a=1"]);
}

#[test]
fn other_keys_wake_no_subscriber_and_older_versions_write_no_event() {
    let mut world = world_with_root(9);
    let (_, emitted) = world.apply(&entry(START_MS, None, put("app/config/a")));
    assert!(emitted.iter().all(Event::is_non_session_key_change));
    let (_, emitted) = world.apply(&entry(START_MS, None, put(&format!("{ROOT}/config/a"))));
    assert!(emitted.contains(&Event::SettingChanged { name: "a".into(), is_set: true }));
    assert!(events(&world).is_empty());
}

#[test]
fn stored_bytes() {
    let own = changes(&[("a", Some("b"))]);
    let command = ChangeSettings { revision: 7, root: "r".into(), own, milvus: changes(&[("c", None)]) };
    assert_eq!(command.to_string(), "change settings set=a unset=c");
    let found = [
        ("change", codec::encode(&Command::Settings(command)).unwrap()),
        ("changed", Reply::SettingsChanged.encode().unwrap()),
        ("book", SETTINGS_META.key(&())),
        ("setting", SETTINGS.key(&"a".into())),
    ];
    let pinned =
        [("change", "011b07017201016101016201016300"), ("changed", "011e"), ("book", "08"), ("setting", "0961")];
    golden::check(&found, &pinned);
}
