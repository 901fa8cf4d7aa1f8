//! Tests key classification and the reporting of unknown keys and fields.

use prost::Message;
use roost_state_machine::pb::query::ResourceGroup;

use super::fields::Layouts;
use super::kinds::KeyKinds;
use crate::kinds::Action;
use crate::serving::GROUPS;
use crate::testing::{key, message, put, recorded, report};

/// Field 99, encoded with the varint value 1.
const NEW_FIELD: [u8; 3] = [0x98, 0x06, 0x01];

#[test]
fn every_kind_is_listed_once_with_a_defined_message() {
    let kinds = KeyKinds::all();
    assert!(kinds.list().is_sorted_by(|prev, next| prev.prefix < next.prefix), "a prefix is listed twice");
    let mut layouts = Layouts::new().unwrap();
    for kind in kinds.list() {
        if let Action::Decode(name) = kind.action {
            layouts.unknown_fields(name, &[]).unwrap();
        }
    }
}

#[test]
fn the_longest_prefix_decides() {
    let kinds = KeyKinds::all();
    assert!(matches!(kinds.action(b"session/id"), Some(Action::Read)));
    assert!(matches!(kinds.action(b"session/idle-1"), Some(Action::Skip(_))));
    assert!(kinds.action(b"sessions").is_none());
}

#[test]
fn unknown_keys_are_named_but_not_those_of_other_clusters() {
    let mut keys = recorded();
    put(&mut keys, "new-feature/1", Vec::new());
    keys.insert(b"by-dev/other/\xff".to_vec(), Vec::new());
    keys.insert(b"by-dev-2/meta/new-feature/1".to_vec(), Vec::new());
    assert_eq!(report(&keys).unknown.lines, ["by-dev/meta/new-feature/1", "by-dev/other/\\xff"]);
}

#[test]
fn unknown_fields_are_named_once_at_any_depth() {
    let mut keys = recorded();
    let path = format!("{GROUPS}batch");
    let mut group: ResourceGroup = message(&keys, &path);
    let config = [group.config.take().unwrap().encode_to_vec(), NEW_FIELD.to_vec()].concat();
    let mut value = group.encode_to_vec();
    prost::encoding::bytes::encode(4, &config, &mut value);
    put(&mut keys, &path, value);
    for name in ["batch", "__default_resource_group"] {
        keys.get_mut(&key(&format!("{GROUPS}{name}"))).unwrap().extend(NEW_FIELD);
    }
    let prefix = "by-dev/meta/queryCoord-ResourceGroup";
    let expected = [
        format!("field 99 of milvus.proto.query.ResourceGroup (2 keys, such as {prefix}/__default_resource_group)"),
        format!("field 99 of milvus.proto.rg.ResourceGroupConfig (key {prefix}/batch)"),
    ];
    assert_eq!(report(&keys).unknown.lines, expected);
}
