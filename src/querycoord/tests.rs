//! Tests of how a load request's fields and replicas are resolved.

use roost_cluster::raft_node::RaftNode;
use roost_config::QueryConfig;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::schema::{CollectionSchema, DataType, FieldSchema, StructArrayFieldSchema};
use roost_state_machine::pb::store;

use super::fields::select_by_name;
use super::progress::partition_ids;

fn replicas(
    number: i32,
    groups: &[String],
    row: &store::Collection,
    database: &store::Database,
) -> Result<Vec<String>, Rejection> {
    super::load::replica_groups(number, groups, row, database, &QueryConfig::default().cluster_replicas())
}

fn field(id: i64, name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema { field_id: id, name: name.into(), data_type: data_type.into(), ..FieldSchema::default() }
}

fn schema() -> CollectionSchema {
    let key = FieldSchema { is_primary_key: true, ..field(100, "id", DataType::Int64) };
    let mut cold = field(102, "cold", DataType::VarChar);
    cold.type_params.push(KeyValuePair { key: "field.skipLoad".into(), value: "true".into() });
    let dynamic = FieldSchema { is_dynamic: true, ..field(103, "$meta", DataType::Json) };
    let members = vec![field(105, "clips[v]", DataType::ArrayOfVector), field(106, "clips[n]", DataType::Array)];
    let clips = StructArrayFieldSchema { field_id: 104, name: "clips".into(), fields: members, ..Default::default() };
    let system = field(0, "RowID", DataType::Int64);
    CollectionSchema {
        fields: vec![key, field(101, "vector", DataType::FloatVector), cold, dynamic, system],
        struct_array_fields: vec![clips],
        ..CollectionSchema::default()
    }
}

fn select(names: &[&str], skip_dynamic: bool) -> Result<Vec<i64>, String> {
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    select_by_name(&schema(), &names, skip_dynamic).map_err(|rejection| rejection.reason())
}

#[test]
fn the_number_of_partitions_in_a_request_is_limited() {
    let raft = roost_cluster::testing::SoloRaftNode::new();
    let view = raft.view().unwrap();
    let names = |count| vec!["p".to_owned(); count];
    let refused = |count| partition_ids(&view, 1, &names(count), "_default").unwrap_err().to_string();
    assert!(refused(65_536).starts_with("partition not found[partition=p]"), "{}", refused(65_536));
    assert!(refused(65_537).starts_with("65537 names in one request"), "{}", refused(65_537));
}

#[test]
fn all_fields_are_loaded_except_those_that_skip_it() {
    assert_eq!(select(&[], false).unwrap(), [100, 101, 103, 105, 106]);
    assert_eq!(select(&[], true).unwrap(), [100, 101, 105, 106]);
}

#[test]
fn named_fields_must_hold_the_keys_and_a_vector() {
    assert_eq!(select(&["id", "vector"], false).unwrap(), [100, 101, 103]);
    assert_eq!(select(&["id", "clips"], true).unwrap(), [100, 105, 106]);
    assert_eq!(select(&["id", "cold", "vector"], true).unwrap(), [100, 102, 101]);
    for (names, text) in [
        (&["vector"][..], "load field list [vector] does not contain primary key field id"),
        (&["id", "cold"][..], "load field list [id cold] does not contain vector field"),
        (&["id", "RowID"][..], "failed to get field schema by name: fieldName(RowID) not found"),
        (&["id", "nowhere"][..], "failed to get field schema by name: fieldName(nowhere) not found"),
    ] {
        assert_eq!(select(names, true).unwrap_err(), format!("{text}: invalid parameter"));
    }
    for (set, what) in [
        ((|field| field.is_partition_key = true) as fn(&mut FieldSchema), "partition key"),
        (|field| field.is_clustering_key = true, "clustering key"),
    ] {
        let mut keyed = schema();
        set(&mut keyed.fields[2]);
        let text = select_by_name(&keyed, &["id".into(), "vector".into()], true).unwrap_err().reason();
        assert_eq!(text, format!("load field list [id vector] does not contain {what} field cold: invalid parameter"));
    }
}

#[test]
fn replicas_are_the_requests_or_the_collections_own() {
    const GROUP: &str = "__default_resource_group";
    let property = |key: &str, value: &str| store::Property { key: key.into(), value: value.into() };
    let plain = store::Collection::default();
    let three = store::Collection {
        properties: vec![property("collection.replica.number", "3"), property("collection.resource_groups", GROUP)],
        ..store::Collection::default()
    };
    let none = store::Database::default();
    let two = store::Database {
        properties: vec![property("database.replica.number", "2"), property("database.resource_groups", "a, b")],
        ..store::Database::default()
    };
    let count = |number, row| replicas(number, &[], row, &none).unwrap().len();
    assert_eq!((count(0, &plain), count(-4, &plain), count(2, &plain)), (1, 1, 2));
    assert_eq!((count(0, &three), count(1, &three)), (3, 1));
    // The settings are used only for a request that has neither a number nor groups.
    assert_eq!(replicas(0, &[], &plain, &two).unwrap(), ["a", "b"]);
    assert_eq!(replicas(3, &[], &plain, &two).unwrap(), [GROUP; 3]);
    assert_eq!(replicas(0, &["c".to_owned()], &plain, &two).unwrap(), ["c"]);
    assert_eq!(replicas(0, &[], &three, &two).unwrap().len(), 3);
    let groups = |count: usize| vec![GROUP.to_owned(); count];
    assert_eq!(replicas(2, &groups(2), &plain, &none).unwrap(), groups(2));
    assert_eq!(replicas(3, &groups(1), &plain, &none).unwrap(), groups(3));
    for (number, groups, code, text) in [
        (
            3,
            groups(2),
            1100,
            "replica=[3] resource group=[__default_resource_group,__default_resource_group], resource group num can \
             only be 0, 1 or same as replica number: invalid parameter",
        ),
        (129, vec![], 1100, "the number of replicas must be in 1..=128, got 129: invalid parameter"),
        (i32::MAX, vec![], 1100, "the number of replicas must be in 1..=128, got 2147483647: invalid parameter"),
    ] {
        let rejection = replicas(number, &groups, &plain, &none).unwrap_err();
        assert_eq!((rejection.code(), rejection.reason()), (code, text.to_owned()));
    }
}

#[test]
fn the_replicas_of_the_cluster_come_last_unless_they_are_forced() {
    let plain = store::Collection::default();
    let property = store::Property { key: "collection.replica.number".into(), value: "3".into() };
    let three = store::Collection { properties: vec![property], ..store::Collection::default() };
    let chosen = |number, row: &store::Collection, groups: &[&str], force_replicas| {
        let resource_groups = groups.iter().map(ToString::to_string).collect();
        let cluster =
            QueryConfig { replicas: 2, resource_groups, force_replicas, ..QueryConfig::default() }.cluster_replicas();
        super::load::replica_groups(number, &[], row, &store::Database::default(), &cluster).unwrap()
    };
    assert_eq!(chosen(0, &plain, &["a", "b"], false), ["a", "b"]);
    assert_eq!(chosen(0, &three, &["a"], false), ["a"; 3]);
    assert_eq!(chosen(1, &plain, &["a"], false), [roost_state_machine::state::DEFAULT_GROUP]);
    assert_eq!(chosen(1, &three, &["a"], true), ["a"; 2]);
    assert_eq!(chosen(1, &plain, &[], true).len(), 1, "without groups nothing is forced");
}
