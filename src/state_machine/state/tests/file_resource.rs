//! Tests of file resources, and of the collections that use them.

use prost::Message;
use roost_machine::kv::Txn;

use super::golden;
use crate::error::Rejection;
use crate::pb::common::KeyValuePair;
use crate::pb::schema::{DataType, FieldSchema};
use crate::pb::store;
use crate::state::catalog::file_resource;
use crate::state::catalog::file_resource::{AddFileResource, RemoveFileResource};
use crate::state::catalog::file_resource::{FILE_RESOURCE_META, FILE_RESOURCE_USERS, FILE_RESOURCES};
use crate::state::cluster::worker;
use crate::state::engine::codec;
use crate::state::streaming::broadcast::AckBroadcast;
use crate::state::streaming::broadcast::BeginBroadcasts;
use crate::state::testing::imports::{enable_streaming, register_milvus3_node};
use crate::state::testing::*;
use crate::state::undrop::UndropCollection;
use crate::state::*;

pub fn add(name: &str, path: &str) -> Command {
    Command::FileResource(FileResourceCommand::Add(AddFileResource { name: name.into(), path: path.into() }))
}

pub fn remove(name: &str) -> Command {
    Command::FileResource(FileResourceCommand::Remove(RemoveFileResource { name: name.into() }))
}

/// Returns a text field whose analyzer reads a resource.
pub fn field_using(resource: &str) -> FieldSchema {
    let file = format!(r#"{{"type": "remote", "resource_name": "{resource}", "file_name": "a.txt"}}"#);
    let analyzer = format!(r#"{{"tokenizer": "standard", "filter": [{{"type": "stop", "stop_words_file": {file}}}]}}"#);
    let params = [("max_length", "9"), ("enable_analyzer", "true"), ("analyzer_params", analyzer.as_str())];
    let type_params = params.map(|(key, value)| KeyValuePair { key: key.into(), value: value.into() }).into();
    FieldSchema { type_params, nullable: true, ..field(102, &format!("of_{resource}"), DataType::VarChar) }
}

pub fn create_using(name: &str, resource: &str) -> Command {
    let mut declared = schema(name);
    declared.fields.push(field_using(resource));
    Command::CreateCollection(CreateCollection { schema: declared.encode_to_vec(), ..create_collection("", name) })
}

fn with_words() -> World {
    let mut world = World::default();
    register_milvus3_node(&mut world);
    assert_eq!(world.run(add("words", "a.txt")), Reply::FileResourceSet { changed: true });
    world
}

fn ids(world: &World) -> Vec<i64> {
    file_resource::list(&world.tables).unwrap().resources.iter().map(|resource| resource.id).collect()
}

fn used_by(world: &World, name: &str) -> Vec<i64> {
    assert_eq!(check::run(&world.tables, &|| false).unwrap().findings, []);
    let row = world.view().collection(DEFAULT_DATABASE_ID, name).unwrap().unwrap();
    row.decoded_schema().unwrap().file_resource_ids
}

/// Makes all WALs acknowledge the next message about a collection, and returns its task.
fn deliver(world: &mut World, collection_id: i64) -> store::BroadcastTask {
    let id = world.view().broadcasts().pending_ids_for(collection_id, 1).unwrap()[0];
    let task = world.view().broadcasts().task(id).unwrap().unwrap();
    let checkpoints = task.channels.iter().map(|channel| (channel.vchannel.clone(), Vec::new())).collect();
    world.run(Command::Broadcast(BroadcastCommand::Begin(BeginBroadcasts { ids: vec![id] })));
    world.run(Command::Broadcast(BroadcastCommand::Acked(AckBroadcast { id, checkpoints, finish: true })));
    task
}

#[test]
fn only_a_change_raises_the_version() {
    assert!(World::default().run_rejected(add("words", "a.txt")).reason().contains("needs Milvus 3.0"));
    let mut world = with_words();
    let first = file_resource::version(&world.tables).unwrap();
    for repeated in [add("words", "a.txt"), remove("other")] {
        assert_eq!(world.run(repeated), Reply::FileResourceSet { changed: false });
    }
    assert_eq!(
        world.run_rejected(add("words", "b.txt")).reason(),
        "file resource words already exists: invalid parameter"
    );
    assert_eq!(world.run_rejected(add("", "b.txt")).code(), 1101);
    assert_eq!(file_resource::version(&world.tables).unwrap(), first);
    world.run(remove("words"));
    assert!(file_resource::version(&world.tables).unwrap() > first && ids(&world).is_empty());
    assert!(!worker::is_rollback_blocked(&world.tables).unwrap());
}

#[test]
fn a_resource_stays_while_a_collection_uses_it() {
    let mut world = with_words();
    assert!(world.run_rejected(create_using("a", "other")).reason().starts_with("file resource other not found"));
    world.run(create_using("a", "words"));
    assert!(matches!(world.run(create_using("a", "words")), Reply::CollectionCreated { existed: true, .. }));
    world.run(create_collection("", "b"));
    world.run(add_field("b", field_using("words").encode_to_vec()));
    assert_eq!([used_by(&world, "a"), used_by(&world, "b")], [ids(&world), ids(&world)]);
    assert!(worker::is_rollback_blocked(&world.tables).unwrap());
    for (name, uses) in [("a", 2), ("b", 1)] {
        let expected = format!("file resource words is still in use: {uses}: invalid parameter");
        assert_eq!(world.run_rejected(remove("words")).reason(), expected);
        world.run(drop_collection("", name));
    }
    assert_eq!(world.run(remove("words")), Reply::FileResourceSet { changed: true });
}

#[test]
fn a_resource_stays_until_the_nodes_have_read_the_drop() {
    let mut world = with_words();
    let mut txn = Txn::new(&world.tables);
    enable_streaming(&mut txn);
    let rows = txn.into_rows();
    world.tables.commit(rows);
    let Reply::CollectionCreated { collection_id, .. } = world.run(create_using("a", "words")) else { panic!() };
    deliver(&mut world, collection_id);
    world.run(drop_collection("", "a"));
    assert!(matches!(world.run_rejected(remove("words")), Rejection::Unavailable { .. }));
    assert!(file_resource::is_any_needed(&world.tables).unwrap());
    assert!(deliver(&mut world, collection_id).ack_sync_up);
    assert!(!file_resource::is_any_needed(&world.tables).unwrap());
    assert_eq!(world.run(remove("words")), Reply::FileResourceSet { changed: true });
}

#[test]
fn a_dropped_collection_returns_only_with_its_resources() {
    let mut world = with_words();
    let Reply::CollectionCreated { collection_id, .. } = world.run(create_using("a", "words")) else { panic!() };
    world.run(drop_collection("", "a"));
    world.run(remove("words"));
    let undrop = UndropCollection { collection_id, name: "a".into(), ts: TS + 9, limits: DdlLimits::default() };
    let undrop = change(CollectionChange::Undrop(undrop));
    assert!(world.run_rejected(undrop.clone()).reason().starts_with("file resource words not found"));
    world.run(add("words", "a.txt"));
    world.run(undrop);
    assert_eq!(used_by(&world, "a"), ids(&world));
}

#[test]
fn stored_bytes() {
    let found = [
        ("add", codec::encode(&add("a", "p")).unwrap()),
        ("remove", codec::encode(&remove("a")).unwrap()),
        ("set", Reply::FileResourceSet { changed: true }.encode().unwrap()),
        ("resource", FILE_RESOURCES.key(&"a".into())),
        ("book", FILE_RESOURCE_META.key(&())),
        ("user", FILE_RESOURCE_USERS.key(&(1, 2))),
    ];
    let pinned = [
        ("add", "011e0001610170"),
        ("remove", "011e010161"),
        ("set", "012101"),
        ("resource", "9a61"),
        ("book", "9b"),
        ("user", "9c80000000000000018000000000000002"),
    ];
    golden::check(&found, &pinned);
}
