//! Tests exporting Roost's pending broadcasts.

use roost_state_machine::pb::messages::AlterCollectionMessageHeader;
use roost_state_machine::pb::msg::CreateCollectionRequest;
use roost_state_machine::pb::schema::{DataType, FieldSchema};
use roost_state_machine::state::CollectionChange;
use roost_state_machine::state::streaming::broadcast::BeginBroadcasts;
use roost_state_machine::state::testing::imports::register_milvus3_node;
use roost_state_machine::state::testing::{
    add_field, alter, change, create_collection, create_database, create_partition, create_with_text, drop_collection,
    field,
};

use super::*;
use crate::KvSink;
use crate::testing::{recorded, run_export, run_import};

fn world_after(commands: impl IntoIterator<Item = Command>) -> World {
    let (mut world, _) = run_import(&recorded());
    for command in commands {
        let reply = world.run(command);
        assert!(!matches!(reply, roost_state_machine::state::Reply::Rejected(_)), "{reply:?}");
    }
    world
}

fn create(name: &str) -> Command {
    Command::CreateCollection(create_collection("", name))
}

fn only_task(world: &World) -> (i64, BroadcastTask) {
    let mut pending_tasks = tasks(&run_export(world).0);
    assert_eq!(pending_tasks.len(), 1);
    pending_tasks.remove(0)
}

fn locks(task: &BroadcastTask) -> Vec<(String, bool)> {
    let header: BroadcastHeader = property(task, message::BROADCAST_HEADER);
    header.resource_keys.into_iter().map(|key| (key.key, key.shared)).collect()
}

fn refusals(world: &World) -> Vec<String> {
    let mut report = MigrationReport::default();
    super::super::export(&world.view(), &mut KvSink::new(ROOT, &mut |_| Ok(())), &mut report).unwrap();
    report.refusals.lines
}

#[test]
fn messages_that_nodes_ignore_are_skipped() {
    let world = world_after([create_database("more"), alter("articles", &[("k", "v")], &[])]);
    let (keys, report) = run_export(&world);
    assert!(tasks(&keys).is_empty());
    assert_eq!(report.left["pending messages on which no node acts"], 2);
}

#[test]
fn a_half_delivered_message_keeps_its_id_and_acknowledgements_there_and_back() {
    let mut world = world_after([create_partition("articles", "fr")]);
    let id = world.view().broadcasts().pending_ids_for(ARTICLES, 1).unwrap()[0];
    let first = collection(&world, 1, "articles").vchannels.remove(0);
    ack(&mut world, id, &first, LATE_TS);
    let (found_id, task) = only_task(&world);
    assert_eq!((found_id, kind_of(&task)), (id, MessageType::CreatePartition));
    assert_eq!(task.acked_vchannel_bitmap, [1, 0, 0]);
    assert_eq!(task.acked_checkpoints, [checkpoint(LATE_TS), Default::default(), Default::default()]);
    assert_eq!(locks(&task), [("default".into(), true), ("default:articles".into(), false), (String::new(), true)]);
    let properties = &task.message.as_ref().unwrap().properties;
    assert!(properties.keys().eq(["_bh", "_h", "_t", "_v"]) && properties["_v"] == "1", "{properties:?}");
    let (again, _) = run_import(&run_export(&world).0);
    assert_eq!(again.view().broadcasts().task(id).unwrap().unwrap().unacked(), 2);
    assert_eq!(again.view().partitions(ARTICLES).unwrap().len(), 4);
}

#[test]
fn alter_collection_exports_only_its_schema_change() {
    let added = FieldSchema { nullable: true, ..field(0, "added", DataType::Int64) }.encode_to_vec();
    let add = change(CollectionChange::AddField(add_field("articles", added)));
    let (_, task) = only_task(&world_after([add, alter("articles", &[("k", "v")], &[])]));
    assert_eq!(property::<AlterCollectionMessageHeader>(&task, message::HEADER).update_mask.unwrap().paths, ["schema"]);
}

#[test]
fn a_collection_that_no_node_has_seen_is_created_as_it_is_now() {
    let commands = [create("new"), create_partition("new", "a"), create_partition("new", "b")];
    let mut without_nodes = World::default();
    for command in commands.iter() {
        _ = without_nodes.run(command.clone());
    }
    for world in [without_nodes, world_after(commands)] {
        let (_, task) = only_task(&world);
        let row = collection(&world, 1, "new");
        let header: BroadcastHeader = property(&task, message::BROADCAST_HEADER);
        assert_eq!(header.vchannels, [row.vchannels[0].as_str(), CONTROL]);
        let body = CreateCollectionRequest::decode(task.message.unwrap().payload.as_slice()).unwrap();
        assert_eq!(body.partition_names, ["_default", "a", "b"]);
        assert!(body.collection_schema.unwrap().properties.iter().any(|pair| pair.key == "consistency_level"));
    }
}

#[test]
fn a_text_field_is_refused_only_without_storage_v3() {
    for (has_milvus3, apply_version, is_refused) in [(false, 12, true), (true, 11, true), (true, 12, false)] {
        let mut world = World::default();
        if has_milvus3 {
            register_milvus3_node(&mut world);
        }
        world.run(create_with_text("new"));
        world.store_apply_version(apply_version);
        let found = refusals(&world);
        assert_eq!(found.len(), usize::from(is_refused), "{found:?}");
        assert!(found.iter().all(|line| line.contains("has a Text field")), "{found:?}");
    }
}

#[test]
fn a_drop_does_not_lock_the_name_of_a_new_collection() {
    let pending_tasks = tasks(&run_export(&world_after([drop_collection("", "empty"), create("empty")])).0);
    let kinds: Vec<_> = pending_tasks.iter().map(|(_, task)| (kind_of(task), locks(task).len())).collect();
    assert_eq!(kinds, [(MessageType::DropCollection, 1), (MessageType::CreateCollection, 3)]);
}

#[test]
fn messages_whose_order_matters_are_refused() {
    let world = world_after([create_partition("articles", "fr"), create_partition("articles", "it")]);
    assert!(refusals(&world)[0].contains("default.articles have not reached its WALs: start the streaming nodes"));
    let mut world = world_after([create("new")]);
    let id = world.view().broadcasts().pending_ids_for(collection(&world, 1, "new").id, 1).unwrap()[0];
    world.run(Command::Broadcast(BroadcastCommand::Begin(BeginBroadcasts { ids: vec![id] })));
    assert!(refusals(&world).is_empty());
    world.run(create_partition("new", "a"));
    assert_eq!(refusals(&world).len(), 1, "a node may have the creation without the partition");
}
