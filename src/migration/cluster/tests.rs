//! Tests of the version, the counters and the copied keys.

use prost::Message;
use roost_state_machine::pb::common::{MessageId, WalName};
use roost_state_machine::pb::etcd::api::PutRequest;
use roost_state_machine::state::cluster::settings::ChangeSettings;
use roost_state_machine::state::keyspace::PutKey;
use roost_state_machine::state::keyspace::{self, KeyspaceCommand};
use roost_state_machine::state::streaming::pchannel::RecoveryCheckpoint;
use roost_state_machine::state::testing::World;
use roost_state_machine::state::{Command, LOGICAL_BITS};

use super::woodpecker::LogMeta;
use crate::MetaKv;
use crate::testing::{KeyMap, ROOT, key, paths, put, recorded, remove, report, run_export, run_import};

/// The year 2100.
const FUTURE_MS: u64 = 4_102_444_800_000;
const ID_KEYS: [&str; 3] =
    ["by-dev/kv/gid/idTimestamp", "by-dev/kv/querycoord-id-allocator/idTimestamp", "by-dev/meta/idTimestamp"];
const TIMESTAMP_KEY: &str = "by-dev/kv/gid/timestamp";

fn with_future_bound(key: &str) -> KeyMap {
    let mut keys = recorded();
    keys.insert(key.into(), (FUTURE_MS * 1_000_000 + 1).to_be_bytes().to_vec());
    keys
}

fn saved_ms(keys: &KeyMap, key: &str) -> u64 {
    u64::from_be_bytes(keys[key.as_bytes()].as_slice().try_into().unwrap()) / 1_000_000
}

fn failure(keys: &KeyMap) -> String {
    crate::import(keys, ROOT, &mut Vec::new()).unwrap_err().to_string()
}

fn value(world: &World, key: &[u8]) -> Option<Vec<u8>> {
    keyspace::get(world.view().as_ref(), key).unwrap().map(|row| row.value)
}

#[test]
fn ids_go_on_above_every_allocator_in_both_directions() {
    for late in ID_KEYS {
        let (world, _) = run_import(&with_future_bound(late));
        let next = world.view().next_id().unwrap().unsigned_abs();
        assert!(next >> LOGICAL_BITS > FUTURE_MS, "{late}");
        let (keys, _) = run_export(&world);
        assert!(ID_KEYS.iter().all(|key| saved_ms(&keys, key) << LOGICAL_BITS > next), "{late}");
    }
}

#[test]
fn timestamps_go_on_above_the_old_ones_in_both_directions() {
    let (world, _) = run_import(&with_future_bound(TIMESTAMP_KEY));
    let bound_ms = world.view().tso_bound_ms().unwrap();
    assert!(bound_ms > FUTURE_MS);
    assert!(saved_ms(&run_export(&world).0, TIMESTAMP_KEY) >= bound_ms);
}

#[test]
fn keys_without_timestamps_are_refused() {
    let mut keys = recorded();
    keys.remove(TIMESTAMP_KEY.as_bytes());
    let refusals = report(&keys).refusals.lines;
    assert!(refusals[0].starts_with("there is no key by-dev/kv/gid/timestamp: "), "{refusals:?}");
}

#[test]
fn other_versions_are_refused_by_name() {
    let mut keys = recorded();
    for version in ["2.5.20", "2.6.13", "3.1.0"] {
        put(&mut keys, "session/version", version.into());
        let expected = format!("the metadata is that of Milvus {version}, but Roost serves 2.6.14 to 3.0.x");
        assert_eq!(failure(&keys), expected);
    }
    remove(&mut keys, "session/version");
    assert!(failure(&keys).contains("an older Milvus than Roost serves"));
}

#[test]
fn sessions_are_named_and_only_their_counter_moves() {
    let keys = recorded();
    let names = crate::sessions(&MetaKv::new(&keys, ROOT)).unwrap();
    assert_eq!(names.len(), 10);
    assert!(names.contains(&"streamingnode-2".to_owned()));
    let (back, _) = run_export(&run_import(&keys).0);
    assert_eq!(paths(&back, "session/"), ["session/id", "session/version"]);
    assert!(String::from_utf8_lossy(&back[&key("session/id")]).parse::<i64>().unwrap() >= 6);
}

#[test]
fn the_keys_of_streaming_nodes_and_settings_come_back_unchanged() {
    let keys = recorded();
    let (back, _) = run_export(&run_import(&keys).0);
    let own = paths(&keys, "streamingnode-meta/");
    assert_eq!(paths(&back, "streamingnode-meta/"), own);
    assert!(own.iter().all(|path| back[&key(path)] == keys[&key(path)]));
    assert_eq!(back[b"by-dev/config/mqtype".as_slice()], b"rocksmq");
}

/// Returns the recorded keys plus `paths` under a Woodpecker prefix. Every Woodpecker log has id 7.
fn with_woodpecker(prefix: &str, paths: &[&str]) -> KeyMap {
    let mut keys = recorded();
    let value = LogMeta { log_id: 7 }.encode_to_vec();
    keys.extend(paths.iter().map(|path| (format!("{prefix}{path}").into_bytes(), value.clone())));
    keys
}

#[test]
fn only_this_clusters_woodpecker_logs_are_imported_without_locks_and_readers() {
    let own = ["logs/by-dev-rootcoord-dml_1", "logs/by-dev-rootcoord-dml_1/segments/1", "cleaning/7/1", "logidgen"];
    let left = ["logs/by-dev-rootcoord-dml_1/lock/694d", "readers/7/r", "logs/other-rootcoord-dml_1", "cleaning/8/1"];
    for prefix in
        ["woodpecker/", "by-dev/woodpecker/", "by-dev/wal/", "by-dev/woodpecker/a/", "by-dev/", "by-dev/meta/wp/"]
    {
        let (world, report) = run_import(&with_woodpecker(prefix, &[own, left].concat()));
        assert_eq!(report.moved["keys of Woodpecker"], 4, "{prefix}");
        assert_eq!(report.unknown.lines, [""; 0]);
        assert!(left.iter().all(|path| value(&world, format!("{prefix}{path}").as_bytes()).is_none()));
        let (back, _) = run_export(&world);
        assert_eq!(back[&key("session/version")] == b"3.0.0", prefix != "woodpecker/");
        assert!(own.iter().all(|path| back.contains_key(format!("{prefix}{path}").as_bytes())));
    }
}

#[test]
fn a_cluster_on_another_wal_imports_no_woodpecker_keys() {
    let report = report(&with_woodpecker("woodpecker/", &["logs/other-rootcoord-dml_1", "logidgen"]));
    assert_eq!(report.left["keys of Woodpecker that belong to other clusters"], 2);
}

#[test]
fn the_wal_type_in_a_checkpoint_overrides_the_setting() {
    let mut keys = recorded();
    keys.insert(b"by-dev/config/mqtype".to_vec(), b"kafka".to_vec());
    assert!(report(&keys).needs.wals.contains("rocksmq"));
    for number in 0..16 {
        open_on(&mut keys, number, WalName::Kafka);
    }
    assert_eq!(Vec::from_iter(report(&keys).needs.wals), ["kafka"]);
}

fn open_on(keys: &mut KeyMap, number: u8, wal: WalName) {
    let message_id = Some(MessageId { id: "1".into(), wal_name: wal.into() });
    let path = format!("streamingnode-meta/wal/by-dev-rootcoord-dml_{number}/consume-checkpoint");
    keys.insert(key(&path), RecoveryCheckpoint { message_id, time_tick: 1 }.encode_to_vec());
}

#[test]
fn a_channel_on_woodpecker_needs_its_keys() {
    let mut keys = with_woodpecker("by-dev/wal/", &["logs/by-dev-rootcoord-dml_10"]);
    open_on(&mut keys, 10, WalName::WoodPecker);
    assert_eq!(report(&keys).refusals.lines, [""; 0]);
    open_on(&mut keys, 1, WalName::WoodPecker);
    let refusals = report(&keys).refusals.lines;
    assert!(refusals[0].contains("have no keys (1, such as logs/by-dev-rootcoord-dml_1)"), "{refusals:?}");
}

#[test]
fn a_wal_switch_is_refused() {
    let mut keys = recorded();
    let checkpoint = key("streamingnode-meta/wal/by-dev-rootcoord-dml_3/consume-checkpoint");
    prost::encoding::bytes::encode(6, &Vec::new(), keys.get_mut(&checkpoint).unwrap());
    let refusals = report(&keys).refusals.lines;
    assert!(refusals[0].starts_with("a WAL switch is in progress"), "{refusals:?}");
}

#[test]
fn an_export_names_the_settings_and_keys_that_stay() {
    let (mut world, _) = run_import(&recorded());
    let foreign = PutRequest { key: b"app/key".to_vec(), ..PutRequest::default() };
    world.run(Command::Keyspace(KeyspaceCommand::Put(PutKey { request: foreign.encode_to_vec() })));
    let revision = roost_state_machine::state::cluster::settings::read(world.view().as_ref(), ROOT).unwrap().revision;
    let own = vec![("query.replicas".to_owned(), Some("2".to_owned()))];
    world.run(Command::Settings(ChangeSettings { revision, root: ROOT.to_owned(), own, milvus: Vec::new() }));
    let (keys, report) = run_export(&world);
    assert!(!keys.contains_key(b"app/key".as_slice()));
    assert_eq!(report.left["keys of the etcd API that are not Milvus'"], 1);
    assert!(report.changed.lines.iter().any(|line| line.starts_with("the setting query.replicas stays behind")));
}
