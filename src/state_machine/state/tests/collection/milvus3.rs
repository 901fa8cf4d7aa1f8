//! Tests of schema changes that need Milvus 3.0 nodes.

use prost::Message;

use crate::pb::messages::{AlterCollectionMessageBody, AlterCollectionMessageHeader, MessageType};
use crate::pb::schema::{DataType, FieldSchema};
use crate::pb::store::{self, WorkerRole};
use crate::state::cluster::worker;
use crate::state::streaming::broadcast::message;
use crate::state::testing::*;
use crate::state::tests::broadcast::outbox::enable;
use crate::state::tests::worker::registration;
use crate::state::*;

/// Returns a world with a node of this version, and the collection `books` with the added fields 102 and 103.
fn world(version: &str) -> World {
    let mut world = World::with_workers();
    world.register(RegisterWorker { version: version.into(), ..registration("a", WorkerRole::DataNode) });
    world.run(create_collection("", "books"));
    world.run(add("year", DataType::Int64));
    world.run(add("until", DataType::Timestamptz));
    enable(&mut world);
    world
}

fn add(name: &str, data_type: DataType) -> Command {
    let added = FieldSchema { nullable: true, ..field(0, name, data_type) };
    change(CollectionChange::AddField(add_field("books", added.encode_to_vec())))
}

fn drop_field(name: &str) -> Command {
    drop_part("books", SchemaPart::Field(name.into()))
}

fn books(world: &World) -> store::Collection {
    world.view().collection(1, "books").unwrap().unwrap()
}

/// Returns the only pending message about a change of the collection.
fn pending_message(world: &World) -> (AlterCollectionMessageHeader, AlterCollectionMessageBody) {
    let mut tasks = world.view().broadcasts().tasks(None, usize::MAX).unwrap();
    tasks.retain(|task| task.is_pending() && task.message_type == i32::from(MessageType::AlterCollection));
    assert_eq!(tasks.len(), 1);
    let carried = world.view().broadcasts().message(tasks[0].id).unwrap().unwrap();
    let header = carried.properties.iter().find(|property| property.key == message::HEADER).unwrap();
    (message::decode_header(&header.value).unwrap(), Message::decode(carried.payload.as_slice()).unwrap())
}

#[test]
fn a_dropped_field_leaves_its_indexes_and_its_load_and_keeps_its_id() {
    let mut world = world("3.0.0");
    let id = books(&world).id;
    for (field_id, name) in [(101, "vector"), (103, "until")] {
        world.run(index_command(id, field_id, name));
    }
    let load = LoadCollection { fields: vec![100, 101, 102, 103], ..load_command(id) };
    world.run(Command::Load(LoadCommand::Collection(load)));
    world.run(drop_field("until"));
    let indexed: Vec<i64> = world.view().indexes(id).unwrap().iter().map(|index| index.field_id).collect();
    assert_eq!(indexed, [101]);
    assert_eq!(world.view().load(id).unwrap().unwrap().fields, [100, 101, 102]);
    world.run(add("until", DataType::Int64));
    assert_eq!(books(&world).decoded_schema().unwrap().fields.last().unwrap().field_id, 104);
    for command in [alter("books", &[("max_field_id", "101")], &[]), alter("books", &[], &["max_field_id"])] {
        assert!(world.run_rejected(command).reason().contains("reserved collection property"));
    }
}

#[test]
fn a_message_names_the_dropped_fields_of_those_that_it_replaces() {
    let mut world = world("3.0.0");
    world.run(drop_field("until"));
    world.run(drop_field("year"));
    world.run(alter("books", &[("k", "v")], &[]));
    let (header, body) = pending_message(&world);
    assert_eq!(header.dropped_field_ids, [102, 103]);
    assert_eq!(header.update_mask.unwrap().paths, ["properties", "schema"]);
    assert_eq!(body.updates.unwrap().schema.unwrap().version, 4);
}

#[test]
fn a_field_for_expiry_reaches_nodes_in_a_schema_of_the_same_version() {
    let mut world = world("3.0.0");
    world.run(alter("books", &[("ttl_field", "until")], &[]));
    let (header, body) = pending_message(&world);
    assert_eq!(header.update_mask.unwrap().paths, ["properties", "schema"]);
    let schema = body.updates.unwrap().schema.unwrap();
    assert_eq!(schema.version, 2);
    assert!(schema.properties.iter().any(|pair| pair.key == "ttl_field"));
}

#[test]
fn only_a_successful_change_blocks_rollback() {
    let mut world = world("3.0.0");
    let has_ended = |world: &World| worker::is_rollback_blocked(&world.tables).unwrap();
    assert_eq!(world.run_rejected(drop_field("id")).code(), 1100);
    assert_eq!(world.run_rejected(alter("books", &[("ttl_field", "year")], &[])).code(), 1100);
    assert!(!has_ended(&world));
    world.run(drop_field("year"));
    assert!(has_ended(&world));
}

#[test]
fn an_older_node_disables_the_features() {
    let mut world = world("2.6.20");
    assert!(books(&world).properties.iter().all(|property| property.key != "max_field_id"));
    for command in [drop_field("year"), add_struct_field("books", Vec::new())] {
        assert_eq!(world.run_rejected(command).code(), 10);
    }
    assert_eq!(world.run_rejected(alter("books", &[("warmup.vectorIndex", "async")], &[])).code(), 10);
}

#[test]
fn a_collection_from_before_the_upgrade_can_be_created_again() {
    let mut world = World::with_workers();
    let create = || Command::CreateCollection(create_collection("", "books"));
    world.run(create());
    world.register(RegisterWorker { version: "3.0.0".into(), ..registration("a", WorkerRole::DataNode) });
    world.run(alter_field("books", "id", &[("field.description", "d")], &[]));
    world.run(alter_field("books", "id", &[("field.description", "")], &[]));
    assert!(books(&world).properties.iter().any(|property| property.key == "max_field_id"));
    assert!(matches!(world.run(create()), Reply::CollectionCreated { existed: true, .. }));
}

#[test]
fn a_function_arrives_with_its_field_and_index_or_not_at_all() {
    let mut world = world("3.0.0");
    let command = |add| change(CollectionChange::AddFunctionField(Box::new(add)));
    let before = books(&world);
    world.run(index_command(before.id, 101, "taken"));
    assert_eq!(world.run_rejected(command(add_function_field(&before, "taken"))).code(), 1100);
    assert_eq!(books(&world), before);

    world.run(command(add_function_field(&before, "words")));
    assert_eq!(backfilled_fields(&books(&world).decoded_schema().unwrap()), [104]);
    assert_eq!(world.view().indexes(before.id).unwrap().last().unwrap().field_id, 104);
    assert_eq!(books(&world).hidden_outputs().unwrap(), [104]);
    let outdated = world.run_rejected(command(add_function_field(&before, "more")));
    assert!(outdated.reason().contains("the schema has changed"));
}

#[test]
fn a_text_field_blocks_rollback_before_it_has_rows() {
    for command in [create_with_text("articles"), add("body", DataType::Text)] {
        let mut world = world("3.0.0");
        assert!(!worker::is_rollback_blocked(world.view().as_ref()).unwrap());
        world.run(command);
        assert!(worker::is_rollback_blocked(world.view().as_ref()).unwrap());
    }
}
