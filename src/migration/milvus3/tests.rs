//! Tests migrating the recorded cluster, extended with the keys and fields of Milvus 3.0.

use prost::Message;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::data::{SegmentInfo, SnapshotInfo};
use roost_state_machine::pb::etcd_meta::CollectionInfo;
use roost_state_machine::pb::index::SegmentIndex;
use roost_state_machine::pb::internal::FileResourceInfo;
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::pb::store;
use roost_state_machine::pb::streaming::StreamingVersion;
use roost_state_machine::state::Command;
use roost_state_machine::state::access::{ANY, AccessCommand, Grant, GrantKey, ObjectType};
use roost_state_machine::state::catalog::file_resource;
use roost_state_machine::state::cluster::worker;
use roost_state_machine::state::data::collection_snapshot::{IngestBatch, SnapshotCommand, SnapshotView};
use roost_state_machine::state::testing::World;

use super::unsupported::{IndexBuild, RestoreJob};
use super::{RESTORES, resources};
use crate::testing::{KeyMap, key, message, paths, put, recorded, report, run_export, run_import};
use crate::{catalog, data};

const COLLECTION: i64 = 471_221_620_495_877_213;

type Change = fn(&mut KeyMap);

fn milvus3_keys() -> KeyMap {
    let mut keys = recorded();
    put(&mut keys, "session/version", "3.0.0".into());
    put(&mut keys, "streamingcoord-meta/version", StreamingVersion { version: 3 }.encode_to_vec());
    keys
}

/// Returns the first path under a prefix that contains the collection id.
fn first_path(keys: &KeyMap, prefix: &str) -> String {
    paths(keys, prefix).into_iter().find(|path| path.contains(&COLLECTION.to_string())).unwrap()
}

/// Appends protobuf fields to the value of the collection's first key under a prefix.
fn extend(keys: &mut KeyMap, prefix: &str, more: &impl Message) {
    append(keys, prefix, &more.encode_to_vec());
}

fn append(keys: &mut KeyMap, prefix: &str, encoded: &[u8]) {
    let path = first_path(keys, prefix);
    keys.get_mut(&key(&path)).unwrap().extend(encoded);
}

fn pair(key: &str, value: &str) -> KeyValuePair {
    KeyValuePair { key: key.into(), value: value.into() }
}

fn set_property(keys: &mut KeyMap, key: &str, value: &str) {
    let more = CollectionInfo { properties: vec![pair(key, value)], ..CollectionInfo::default() };
    extend(keys, catalog::path::COLLECTIONS, &more);
}

fn add_field(keys: &mut KeyMap, data_type: DataType, type_params: Vec<KeyValuePair>) {
    let data_type = data_type.into();
    let field = FieldSchema { field_id: 200, name: "added".into(), data_type, type_params, ..FieldSchema::default() };
    put(keys, &catalog::path::field(COLLECTION, 200), field.encode_to_vec());
}

fn used_features(world: &World) -> Vec<String> {
    worker::first_uses(world.view().as_ref()).unwrap().into_iter().map(|(name, _)| name).collect()
}

#[test]
fn a_cluster_without_new_features_can_return_to_2_6() {
    let (world, _) = run_import(&milvus3_keys());
    assert!(used_features(&world).is_empty());
    assert_eq!(run_export(&world).0[&key("session/version")], b"2.6.20");
}

#[test]
fn a_ttl_field_that_2_6_has_ignored_is_left_out() {
    let mut keys = recorded();
    set_property(&mut keys, "ttl_field", "expiry");
    let (world, told) = run_import(&keys);
    assert!(told.changed.lines.iter().any(|line| line.contains("ttl_field had no effect")), "{told:?}");
    let row = world.view().collection_by_id(COLLECTION).unwrap().unwrap();
    assert!(row.properties.iter().all(|property| property.key != "ttl_field"));
}

#[test]
fn a_wildcard_grant_names_newer_privileges_only_if_2_6_is_ruled_out() {
    let mut used = milvus3_keys();
    set_property(&mut used, "max_field_id", "150");
    for (keys, has_newer) in [(milvus3_keys(), false), (used, true)] {
        let (mut world, _) = run_import(&keys);
        let [role, database, object, privilege] = ["keeper", "shop", "c", ANY].map(str::to_owned);
        let key = GrantKey { role, object_type: ObjectType::Collection, database, object, privilege };
        world.run(Command::Access(AccessCommand::Grant(Grant { key, grantor: "root".into(), of_group: false })));
        assert_eq!(run_export(&world).0.keys().any(|key| key.ends_with(b"/PrivilegeCreateSnapshot")), has_newer);
    }
}

#[test]
fn each_feature_that_blocks_rollback_is_recorded() {
    let cases: [(Change, &str); 5] = [
        (|keys| set_property(keys, "max_field_id", "150"), "dropping a field"),
        (|keys| set_property(keys, "ttl_field", "expiry"), "TTL by entity"),
        (|keys| _ = keys.insert(b"by-dev/woodpecker/instance".to_vec(), Vec::new()), "Woodpecker below the root path"),
        (
            |keys| extend(keys, data::path::SEGMENTS, &SegmentInfo { commit_timestamp: 9, ..Default::default() }),
            "an import in two phases",
        ),
        (
            |keys| {
                let newer = SegmentIndex { current_scalar_index_version: 4, ..SegmentIndex::default() };
                extend(keys, data::path::SEGMENT_INDEXES, &newer);
            },
            "a newer index version",
        ),
    ];
    for (change, name) in cases {
        let mut keys = milvus3_keys();
        change(&mut keys);
        let (world, told) = run_import(&keys);
        assert_eq!(used_features(&world), [name]);
        assert!(told.changed.lines.iter().any(|line| line.ends_with(name)), "{told:?}");
        let (back, _) = run_export(&world);
        assert_eq!(back[&key("session/version")], b"3.0.0");
        let segment = first_path(&keys, data::path::SEGMENTS);
        let commit = |keys: &KeyMap| message::<SegmentInfo>(keys, &segment).commit_timestamp;
        assert_eq!(commit(&back), commit(&keys));
    }
}

#[test]
fn file_resources_move_in_both_directions_with_their_users() {
    let mut keys = milvus3_keys();
    let resource = FileResourceInfo { name: "words".into(), path: "words/a.txt".into(), id: 7 };
    let path = format!("{}7", resources::PREFIX);
    put(&mut keys, &path, resource.encode_to_vec());
    put(&mut keys, resources::VERSION, "1".into());
    let analyzer = r#"{"filter": [{"stop_words_file": {"type": "remote", "resource_name": "words"}}]}"#;
    add_field(&mut keys, DataType::VarChar, vec![pair("enable_analyzer", "true"), pair("analyzer_params", analyzer)]);

    let (world, told) = run_import(&keys);
    assert_eq!(used_features(&world), ["an analyzer with a file resource"]);
    assert_eq!((told.moved["file resources"], told.unknown.is_empty()), (1, true));
    assert_eq!(file_resource::collections_using(world.view().as_ref(), 7).unwrap(), [COLLECTION]);
    let (back, _) = run_export(&world);
    assert_eq!(message::<FileResourceInfo>(&back, &path), resource);
    let info: CollectionInfo = message(&back, &first_path(&back, catalog::path::COLLECTIONS));
    assert_eq!(info.schema.unwrap().file_resource_ids, [7]);
}

#[test]
fn each_feature_that_roost_lacks_is_named() {
    let cases: [(Change, &str); 8] = [
        (|keys| set_property(keys, "rls.enabled", "true"), "row-level security"),
        (|keys| extend(keys, data::path::SEGMENT_INDEXES, &IndexBuild { store_path_version: 1 }), "index_v1"),
        // Field 2, the schema, with its field 11.
        (|keys| append(keys, catalog::path::COLLECTIONS, b"\x12\x03\x5a\x01s"), "external collections"),
        // The fields 18, 19 and 99.
        (|keys| append(keys, catalog::path::FIELDS, b"\x92\x01\x02\x08\x05"), "nested types"),
        (|keys| append(keys, catalog::path::FIELDS, b"\x98\x01\x01"), "nullable elements"),
        (|keys| append(keys, catalog::path::FIELDS, b"\x98\x06\x01"), "field 99 of FieldSchema"),
        (|keys| extend(keys, catalog::path::FIELDS, &FieldSchema { element_type: 28, ..Default::default() }), "Date"),
        (
            |keys| {
                let restore = RestoreJob { collection_name: "c".into(), state: 2 };
                put(keys, &format!("{RESTORES}1"), restore.encode_to_vec());
            },
            "a snapshot is being restored into c",
        ),
    ];
    for (change, name) in cases {
        let mut keys = milvus3_keys();
        change(&mut keys);
        let refusals = report(&keys).refusals.lines;
        assert!(matches!(&refusals[..], [only] if only.contains(name)), "{name}: {refusals:?}");
    }
}

#[test]
fn a_snapshot_stops_deletions_in_its_collection_until_the_leader_has_read_it() {
    let mut keys = milvus3_keys();
    let info = SnapshotInfo { id: 2, collection_id: COLLECTION, name: "s".into(), ..Default::default() };
    put(&mut keys, &format!("{}{COLLECTION}/2", super::snapshots::PREFIX), info.encode_to_vec());
    let (mut world, _) = run_import(&keys);
    assert!(world.view().garbage().is_paused(COLLECTION).unwrap());

    let segment = world.view().segments().by_collection(COLLECTION, None).unwrap().remove(0);
    let id = segment.id;
    let collection = world.view().collection_by_id(COLLECTION).unwrap();
    let partitions = world.view().partitions(COLLECTION).unwrap();
    let batch = store::SnapshotBatch {
        definition: Some(store::SnapshotDefinition { collection, partitions, indexes: Vec::new() }),
        segments: vec![store::SnapshotSegment { segment: Some(segment), ..Default::default() }],
    };
    let ingest = IngestBatch { id: 2, batch: batch.encode_to_vec(), is_last: true };
    world.run(Command::CollectionSnapshot(SnapshotCommand::Ingest(ingest)));
    assert!(SnapshotView::new(world.view().as_ref()).is_referenced(id).unwrap());
    assert!(!world.view().garbage().is_paused(COLLECTION).unwrap());
}
