//! Tests catalog migration with keys recorded from a real cluster, older Milvus layouts, and catalogs created by Roost.

use prost::Message;
use roost_milvus::schema::client_schema;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::etcd_meta::{
    AliasInfo, CollectionInfo, CollectionState, DatabaseInfo, PartitionInfo, PartitionState,
};
use roost_state_machine::pb::index::FieldIndex;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::schema::{
    CollectionSchema, DataType, FieldSchema, FunctionSchema, FunctionType, StructArrayFieldSchema,
};
use roost_state_machine::pb::store;
use roost_state_machine::state::engine::limits::{ERASE_BATCH, MAX_ALIASES};
use roost_state_machine::state::testing::{self as commands, World, field};
use roost_state_machine::state::{Command, CreateCollection, IndexCommand, Reply};
use serde_json::{Value, json};

use super::path;
use crate::ReportLines;
use crate::testing::{KeyMap, ROOT, message, put, recorded, remove, report, run_export, run_import};

const SHOP: i64 = 471_221_620_495_877_209;
const ARTICLES: i64 = 471_221_620_495_877_213;
const EMPTY: i64 = 471_221_620_496_398_292;
const ORDERS: i64 = 471_221_620_496_558_365;
const GONE: i64 = 471_221_620_496_718_411;
/// An id that the recorded cluster has allocated and no longer uses.
const UNUSED: i64 = 471_221_620_495_877_001;

#[track_caller]
fn assert_mentions(notes: &ReportLines, text: &str) {
    assert!(notes.lines.iter().any(|line| line.contains(text)), "{text:?} is not in {notes:#?}");
}

fn pair(key: &str, value: &str) -> KeyValuePair {
    KeyValuePair { key: key.into(), value: value.into() }
}

fn edit<M: Message + Default>(keys: &mut KeyMap, path: &str, change: impl FnOnce(&mut M)) {
    let mut value = message(keys, path);
    change(&mut value);
    put(keys, path, value.encode_to_vec());
}

fn put_alias(keys: &mut KeyMap, name: &str, collection_id: i64) {
    let info = AliasInfo { alias_name: name.into(), collection_id, db_id: 1, ..AliasInfo::default() };
    put(keys, &path::alias(1, name), info.encode_to_vec());
}

fn row(world: &World, id: i64) -> store::Collection {
    world.view().collection_by_id(id).unwrap().unwrap()
}

fn to_json(properties: &[store::Property]) -> Value {
    properties.iter().map(|property| (property.key.clone(), property.value.clone())).collect()
}

fn assert_described(row: &store::Collection, expected: &Value) {
    let schema = client_schema(&row.decoded_schema().unwrap());
    let actual = json!({
        "collection_id": row.id, "consistency_level": row.consistency, "created_timestamp": row.created_ts,
        "update_timestamp": row.updated_ts, "enable_dynamic_field": schema.enable_dynamic_field,
        "num_partitions": row.partitions, "num_shards": row.shards, "properties": to_json(&row.properties),
    });
    for (key, value) in actual.as_object().unwrap() {
        assert_eq!(*value, expected[key], "{key} of {}", row.name);
    }
    let fields = schema.fields.iter().map(|field| json!([field.field_id, field.name, field.data_type, field.nullable]));
    let listed = expected["fields"].as_array().unwrap().iter();
    let listed = listed.map(|item| json!([item["field_id"], item["name"], item["type"], item["nullable"] == true]));
    assert_eq!(fields.collect::<Value>(), listed.collect::<Value>());
}

#[test]
fn the_recorded_cluster_has_what_its_clients_saw() {
    let expected: Value = serde_json::from_str(include_str!("../../../tests/takeover/expected.json")).unwrap();
    let (world, report) = run_import(&recorded());
    let view = world.view();
    for database in view.databases(None, 10).unwrap() {
        let expected = &expected[&database.name];
        let mut properties = to_json(&database.properties);
        properties["name"] = database.name.into();
        assert_eq!(properties, expected["properties"]);
        let rows = view.collections(database.id, None, 10).unwrap();
        assert!(rows.iter().map(|row| &row.name).eq(expected["collections"].as_object().unwrap().keys()));
        for row in rows {
            let expected = &expected["collections"][&row.name];
            assert_described(&row, &expected["describe"]);
            assert_eq!(json!(view.aliases_of(&row).unwrap()), expected["aliases"]["aliases"]);
            let partitions = view.partitions_of(&row).unwrap().into_iter().map(|partition| partition.name);
            assert_eq!(partitions.collect::<Value>(), expected["partitions"]);
            let indexes = view.indexes(row.id).unwrap();
            assert_eq!(indexes.len(), expected["indexes"].as_object().unwrap().len());
            for index in indexes {
                for item in &index.user_params {
                    assert_eq!(expected["indexes"][&index.name][&item.key], item.value);
                }
            }
        }
    }
    let moved = ["databases", "collections", "partitions", "aliases", "indexes"].map(|kind| report.moved[kind]);
    assert_eq!(moved, [2, 4, 8, 2, 6]);
    assert_mentions(&report.unfinished, &format!("collection gone (id {GONE}) is being dropped"));
    assert!(!view.has_collection(GONE).unwrap());
    let created_ms = view.database_by_id(SHOP).unwrap().unwrap().created_utc_ms();
    assert!(row(&world, ORDERS).created_utc_ms().abs_diff(created_ms) < 60_000);
}

/// Returns the catalog keys without the dropped collection and without the details that a round trip may change: list
/// order, alias creation times, and the nanoseconds of database creation times.
fn normalize(keys: &KeyMap) -> Vec<(String, String)> {
    let sort = |pairs: &mut Vec<KeyValuePair>| pairs.sort_by(|first, second| first.key.cmp(&second.key));
    let shown = |(key, value): (&Vec<u8>, &Vec<u8>)| {
        let path = std::str::from_utf8(key).ok()?.split_once("/meta/")?.1;
        let value = value.as_slice();
        let text = match path::KINDS.iter().find(|kind| path.starts_with(kind.prefix))?.prefix {
            path::DATABASES => {
                let info = DatabaseInfo::decode(value).unwrap();
                format!("{:?}", DatabaseInfo { created_time: info.created_time / super::NS_PER_MS, ..info })
            }
            path::COLLECTIONS => {
                let mut info = CollectionInfo::decode(value).unwrap();
                sort(&mut info.properties);
                info.start_positions.sort_by(|first, second| first.key.cmp(&second.key));
                format!("{info:?}")
            }
            path::ALIASES => format!("{:?}", AliasInfo { created_time: 0, ..AliasInfo::decode(value).unwrap() }),
            path::INDEXES => {
                let mut index = FieldIndex::decode(value).unwrap();
                let info = index.index_info.as_mut().unwrap();
                sort(&mut info.index_params);
                sort(&mut info.user_index_params);
                format!("{index:?}")
            }
            _ => value.escape_ascii().to_string(),
        };
        (!path.contains(&GONE.to_string())).then(|| (path.to_owned(), text))
    };
    keys.iter().filter_map(shown).collect()
}

#[test]
fn export_restores_the_original_keys() {
    let (keys, _) = run_export(&run_import(&recorded()).0);
    assert_eq!(normalize(&keys), normalize(&recorded()));
    assert!(normalize(&keys).len() > 50);
}

#[test]
fn an_imported_collection_equals_its_declaration() {
    let (world, _) = run_import(&recorded());
    let schema = row(&world, ARTICLES).decoded_schema().unwrap();
    let ids: Vec<i64> = schema.fields.iter().map(|field| field.field_id).collect();
    assert_eq!(ids, [100, 101, 102, 103, 104, 105, 0, 1]);
    assert_eq!(schema.db_name, "");
}

fn function(id: i64, name: &str, output: i64) -> FunctionSchema {
    let r#type = FunctionType::TextEmbedding.into();
    FunctionSchema { id, name: name.into(), r#type, output_field_ids: vec![output], ..FunctionSchema::default() }
}

#[test]
fn a_catalog_created_by_roost_survives_a_round_trip() {
    let (mut world, _) = run_import(&recorded());
    let mut schema = commands::schema("own");
    schema.fields[1].is_function_output = true;
    schema.functions.push(function(100, "embed", 101));
    let fields = vec![field(103, "parts[size]", DataType::Array)];
    let parts = StructArrayFieldSchema { field_id: 102, name: "parts".into(), fields, ..Default::default() };
    schema.struct_array_fields.push(parts);
    let create =
        CreateCollection { schema: schema.encode_to_vec(), shards: 2, ..commands::create_collection("", "own") };
    let Reply::CollectionCreated { collection_id: id, .. } = world.run(Command::CreateCollection(create)) else {
        panic!("not created");
    };
    for command in [
        commands::create_database("later"),
        commands::create_partition("own", "second"),
        commands::create_alias("", "mine", "own"),
        commands::alter("own", &[("collection.ttl.seconds", "9")], &[]),
        Command::Index(IndexCommand::Create(commands::index_command(id, 103, "of_member"))),
    ] {
        assert!(!matches!(world.run(command), Reply::Rejected(_)));
    }
    let (keys, report) = run_export(&world);
    assert_eq!(report.left["creators of collections, which Milvus does not record"], 1);
    let (again, _) = run_import(&keys);
    let plain = |world| store::Collection { revision: 0, created_by: String::new(), ..row(world, id) };
    assert_eq!(plain(&again), plain(&world));
    assert_eq!(again.view().partitions(id).unwrap(), world.view().partitions(id).unwrap());
    assert_eq!(again.view().indexes(id).unwrap(), world.view().indexes(id).unwrap());
    assert_eq!(again.view().alias(1, "mine").unwrap(), Some(id));
    assert_eq!(again.view().databases(None, 10).unwrap(), world.view().databases(None, 10).unwrap());
}

#[test]
fn milvus_finishes_a_drop_without_touching_a_reused_name() {
    let (mut world, _) = run_import(&recorded());
    for number in 0..ERASE_BATCH {
        world.run(commands::create_partition("empty", &format!("p{number}")));
    }
    world.run(commands::drop_collection("", "empty"));
    world.run(commands::drop_collection("shop", "orders"));
    let close =
        roost_state_machine::state::catalog::collection::CloseCollection { collection_id: ORDERS, is_flushed: false };
    world.run(commands::change(roost_state_machine::state::CollectionChange::Close(close)));
    assert_eq!(world.view().dropping(None, 10).unwrap(), [(1, EMPTY)]);
    let (keys, report) = run_export(&world);
    assert_mentions(&report.unfinished, &format!("{EMPTY} is being dropped"));
    // The second collection has no catalog row left, but still has segments.
    for id in [EMPTY, ORDERS] {
        let info: CollectionInfo = message(&keys, &path::collection(1, id));
        assert_eq!(info.state(), CollectionState::CollectionDropping);
        assert_eq!(info.schema.unwrap().name, format!("dropped-{id}"));
    }
    assert_eq!(run_import(&keys).1.moved["collections"], 2);
}

#[test]
fn unfinished_parts_count_as_dropped() {
    let mut keys = recorded();
    edit(&mut keys, &path::collection(1, EMPTY), |info: &mut CollectionInfo| {
        info.set_state(CollectionState::CollectionCreating);
    });
    let state = PartitionState::PartitionDropping.into();
    let namesake = PartitionInfo { partition_id: UNUSED, partition_name: "en".into(), state, ..Default::default() };
    put(&mut keys, &path::partition(ARTICLES, UNUSED), namesake.encode_to_vec());
    put_alias(&mut keys, "dangling", EMPTY);
    let (world, report) = run_import(&keys);
    assert!(!world.view().has_collection(EMPTY).unwrap());
    assert_eq!(row(&world, ARTICLES).partitions, 3);
    assert_mentions(&report.unfinished, "collection empty (id 471221620496398292) was never completed");
    assert_mentions(&report.unfinished, &format!("partition en (id {UNUSED}) of collection default.articles"));
    assert_mentions(&report.changed, "alias dangling is left out");
    assert_eq!(report.left["fields, functions, partitions and indexes of dropped collections"], 18);
}

#[test]
fn older_layouts_give_the_same_rows() {
    let expected = run_import(&recorded()).0;
    let partition = expected.view().partitions(EMPTY).unwrap().remove(0);
    let mut keys = recorded();
    let mut info: CollectionInfo = message(&keys, &path::collection(1, EMPTY));
    info.schema = Some(row(&expected, EMPTY).decoded_schema().unwrap());
    info.partition_i_ds.push(partition.id);
    info.partition_names.push(partition.name.clone());
    info.partition_created_timestamps.push(partition.created_ts);
    info.shard_infos.clear();
    let info = CollectionInfo { db_id: 0, shards_num: 0, ..info };
    put(&mut keys, &format!("{}{EMPTY}", path::OLD_COLLECTIONS), info.encode_to_vec());
    put(&mut keys, &path::collection(1, EMPTY), crate::keys::TOMBSTONE.to_vec());
    remove(&mut keys, &path::children(path::FIELDS, EMPTY));
    remove(&mut keys, &path::children(path::PARTITIONS, EMPTY));
    put(&mut keys, "snapshots/root-coord/collection/7_ts9", b"anything".to_vec());

    let old = AliasInfo { alias_name: "old".into(), collection_id: ARTICLES, ..AliasInfo::default() };
    put(&mut keys, &format!("{}old", path::OLD_ALIASES), old.encode_to_vec());
    let schema = Some(CollectionSchema { name: "oldest".into(), ..CollectionSchema::default() });
    let oldest = CollectionInfo { id: ARTICLES, schema, ..CollectionInfo::default() };
    put(&mut keys, &format!("{}oldest", path::OLDEST_ALIASES), oldest.encode_to_vec());

    let (world, report) = run_import(&keys);
    let plain = |world| store::Collection { revision: 0, ..row(world, EMPTY) };
    assert_eq!(plain(&world), plain(&expected));
    assert_eq!(world.view().partitions(EMPTY).unwrap(), [partition]);
    assert_eq!(world.view().aliases_of(&row(&world, ARTICLES)).unwrap(), ["news", "old", "oldest"]);
    assert!(report.unknown.is_empty(), "{:?}", report.unknown);
}

#[test]
fn a_dropped_function_stays_dropped() {
    let mut keys = recorded();
    let output = FieldSchema { is_function_output: true, ..message(&keys, &path::field(EMPTY, 101)) };
    put(&mut keys, &path::field(EMPTY, 101), output.encode_to_vec());
    for item in [function(101, "live", 101), function(102, "dropped", 104)] {
        put(&mut keys, &path::function(EMPTY, item.id), item.encode_to_vec());
    }
    let (world, report) = run_import(&keys);
    assert_eq!(row(&world, EMPTY).decoded_schema().unwrap().functions, [function(101, "live", 101)]);
    assert_mentions(&report.changed, "function dropped (id 102)");

    put(&mut keys, &path::function(EMPTY, 100), function(100, "rival", 101).encode_to_vec());
    let refusals = crate::testing::report(&keys).refusals;
    assert_mentions(&refusals, &format!("functions rival (by-dev/meta/{}) and live", path::function(EMPTY, 100)));
}

#[test]
fn quotas_and_properties_without_effect_do_not_stop_an_import() {
    let mut keys = recorded();
    edit(&mut keys, &path::database(SHOP), |info: &mut DatabaseInfo| {
        info.properties.extend([pair("database.max.collections", "1"), pair("ttl_field", "t")]);
    });
    let (world, report) = run_import(&keys);
    assert_eq!(world.view().collection_count(SHOP).unwrap(), 2);
    assert_mentions(&report.changed, "database shop: \"database.max.collections\" has several values");
}

#[test]
fn what_roost_cannot_serve_is_refused_by_name() {
    let mut keys = recorded();
    edit(&mut keys, &path::database(SHOP), |info: &mut DatabaseInfo| info.properties.push(pair("cipher.ezID", "7")));
    edit(&mut keys, &path::collection(1, EMPTY), |info: &mut CollectionInfo| {
        let schema = info.schema.as_mut().unwrap();
        schema.enable_namespace = true;
        schema.name = "articles".into();
    });
    remove(&mut keys, &path::field(ORDERS, 102));
    edit(&mut keys, &path::collection(SHOP, ORDERS), |info: &mut CollectionInfo| {
        info.properties.push(pair("huge", &"x".repeat(1 << 17)));
    });
    put_alias(&mut keys, "articles", ARTICLES);
    for number in 0..MAX_ALIASES {
        put_alias(&mut keys, &format!("a{number}"), ARTICLES);
    }
    let refusals = report(&keys).refusals;
    for text in [
        "database shop: Roost does not support encryption",
        "collection default.articles: Roost does not support namespaces",
        "collection default.articles: two collections have this name",
        "index by_text of collection shop.orders: there is no field 102",
        "collection shop.orders: Roost cannot hold it",
        "alias default.articles: a collection has the same name",
        "collection default.articles: drop all but 1024 of its aliases",
    ] {
        assert_mentions(&refusals, text);
    }
}

#[test]
fn the_state_rejects_a_repeated_or_a_dangling_record() {
    let mut records = Vec::new();
    crate::import(&recorded(), ROOT, &mut records).unwrap();
    let is_own = |record: &Subject| matches!(record, Subject::Catalogue(_) | Subject::Access(_));
    let first = records.iter().position(is_own).unwrap();
    let last = records.iter().rposition(is_own).unwrap();
    let rejection = |before: &[Subject], record: &Subject| {
        let records = before.iter().chain([record]).cloned().collect();
        commands::migration::import(&mut World::default(), ROOT, records).err().map(|reason| reason.to_string())
    };
    // Skip the first record, which replaces the default database.
    for index in first + 1..=last {
        let reason = rejection(&records[..=index], &records[index]).unwrap();
        assert!(reason.contains("is taken") || reason.contains("exists already"), "{reason}");
    }
    // The last record is a grant, and the fourth holds partitions.
    for index in [first + 3, last] {
        assert!(rejection(&records[..first], &records[index]).unwrap().contains("is refused"));
    }
}
