//! Tests of the WAL messages that catalog changes broadcast to streaming nodes.

use prost::Message;

use super::*;
use crate::pb::messages::{
    AlterCollectionMessageBody, AlterCollectionMessageHeader, AlterPrivilegeMessageHeader, AlterUserMessageBody,
    CreateCollectionMessageHeader, CreateIndexMessageBody, CreateIndexMessageHeader, DropCollectionMessageHeader,
    MessageType, RestoreRbacMessageBody,
};
use crate::pb::msg::CreateCollectionRequest;
use crate::pb::store;
use crate::state::access::*;
use crate::state::engine::limits::MAX_PENDING_BROADCASTS;
use crate::state::engine::tables;
use crate::state::engine::tables::{BROADCAST_TOTALS, STREAMING};
use crate::state::streaming::broadcast::AnnounceCollections;
use crate::state::streaming::broadcast::message;
use crate::state::testing::imports::enable_streaming;
use crate::state::tests::access::{bind, change_group, create_group, create_role, grant, key, root};

/// Returns a world that has had a streaming node.
fn streaming() -> World {
    let mut world = World::default();
    world.run(alloc(1));
    enable(&mut world);
    world
}

pub fn enable(world: &mut World) {
    put(world, enable_streaming);
}

/// Assigns a pchannel, but leaves the existing collections unannounced.
pub fn assign_first_channel(world: &mut World) {
    put(world, |txn| {
        let control_channel = "by-dev-rootcoord-dml_0".to_owned();
        let row = store::Streaming { ever_enabled: true, control_channel, ..Default::default() };
        STREAMING.put(txn, &(), &row);
    });
}

/// Writes rows without a command.
pub(super) fn put(world: &mut World, edit: impl FnOnce(&mut roost_machine::kv::Txn<'_>)) {
    let mut txn = roost_machine::kv::Txn::new(&world.tables);
    edit(&mut txn);
    let rows = txn.into_rows();
    world.tables.commit(rows);
}

impl World {
    fn create_named(&mut self, name: &str) -> i64 {
        let create = CreateCollection { shards: 2, ..create_collection("", name) };
        match self.run(Command::CreateCollection(create)) {
            Reply::CollectionCreated { collection_id, .. } => collection_id,
            reply => panic!("{reply:?}"),
        }
    }

    fn pending(&self) -> Vec<store::BroadcastTask> {
        let tasks = self.view().broadcasts().tasks(None, usize::MAX).unwrap();
        tasks.into_iter().filter(store::BroadcastTask::is_pending).collect()
    }

    fn kinds(&self) -> Vec<MessageType> {
        self.pending().iter().map(|row| MessageType::try_from(row.message_type).unwrap()).collect()
    }

    /// Returns the header and the body of a task's message.
    fn decode_message<H: Message + Default, B: Message + Default>(&self, id: i64) -> (H, B) {
        let carried = self.view().broadcasts().message(id).unwrap().unwrap();
        let header = carried.properties.iter().find(|property| property.key == message::HEADER).unwrap();
        (message::decode_header(&header.value).unwrap(), B::decode(carried.payload.as_slice()).unwrap())
    }

    /// Delivers every message to every vchannel.
    fn deliver(&mut self) {
        while !self.pending().is_empty() {
            self.begin_all();
            for row in self.pending() {
                let vchannels: Vec<&str> = row.channels.iter().map(|channel| channel.vchannel.as_str()).collect();
                // Tasks that have not begun are rejected.
                self.run(command(acked(row.id, &vchannels, true)));
            }
        }
    }

    /// Begins every pending task that is not blocked.
    fn begin_all(&mut self) {
        let ids: Vec<i64> = self.pending().iter().map(|row| row.id).collect();
        self.begin_tasks(&ids);
    }
}

#[test]
fn no_messages_before_the_first_streaming_node() {
    let mut world = World::default();
    world.create_named("c");
    world.run(drop_collection("", "c"));
    assert_eq!(world.count(0xC0), 0);
}

#[test]
fn only_older_apply_versions_announce_a_collection_to_the_control_channel() {
    for (apply_version, copies) in [(9, 2), (10, 0)] {
        let mut world = World { apply_version, ..streaming() };
        world.create_named("c");
        world.run(create_partition("c", "p"));
        let channels = world.pending().into_iter().flat_map(|task| task.channels);
        assert_eq!(channels.filter(|channel| message::is_control_channel(&channel.vchannel)).count(), copies);
    }
}

#[test]
fn a_new_collection_is_announced_to_its_channels() {
    let mut world = streaming();
    let id = world.create_named("c");
    let task = &world.pending()[0];
    assert!(task.own && task.subject_id == id);
    let channels: Vec<&str> = task.channels.iter().map(|channel| channel.vchannel.as_str()).collect();
    let row = world.view().collection_by_id(id).unwrap().unwrap();
    assert_eq!(channels, row.vchannels);
    assert_eq!(task.keys.len(), 3);
    let (header, body): (CreateCollectionMessageHeader, CreateCollectionRequest) = world.decode_message(task.id);
    assert_eq!((header.collection_id, header.partition_ids.len(), header.db_id), (id, 1, 1));
    assert_eq!((body.db_name.as_str(), body.virtual_channel_names), ("default", row.vchannels));
    assert_eq!(body.collection_schema.unwrap().fields.len(), 2);
}

#[test]
fn rejected_commands_leave_no_messages() {
    let mut world = streaming();
    world.create_named("c");
    let before = world.data_rows();
    world.run_rejected(create_database("default"));
    world.run_rejected(create_partition("nowhere", "p"));
    assert_eq!(world.data_rows(), before);
}

#[test]
fn a_drop_cancels_messages_that_have_not_begun() {
    let mut world = streaming();
    let id = world.create_named("c");
    world.run(create_partition("c", "p"));
    world.run(alter("c", &[("k", "v")], &[]));
    assert_eq!(
        world.kinds(),
        [MessageType::CreateCollection, MessageType::CreatePartition, MessageType::AlterCollection]
    );
    world.run(drop_collection("", "c"));
    assert!(world.pending().is_empty(), "nodes never heard of it");
    assert_eq!([0xC0, 0xC1, 0xC2, 0xC3, 0xC4].map(|tag| world.count(tag)), [0; 5]);
    let id = (world.create_named("c") != id).then(|| world.pending()[0].id).unwrap();
    world.begin_all();
    world.run(create_partition("c", "p"));
    world.run(drop_collection("", "c"));
    assert_eq!(world.kinds(), [MessageType::CreateCollection, MessageType::DropCollection]);
    let drop = world.pending()[1].clone();
    assert!(drop.awaits_flush && drop.id > id, "after its creation");
    let (header, _): (DropCollectionMessageHeader, store::Present) = world.decode_message(drop.id);
    assert_eq!(header.collection_id, world.pending()[0].subject_id);
}

#[test]
fn no_message_overtakes_the_creation_of_a_collection_that_is_older_than_the_nodes() {
    let truncate = change(CollectionChange::Truncate(truncate_collection("c", TS + 1)));
    let evolve = change(CollectionChange::EnableDynamicField(enable_dynamic_field("c")));
    for (later, kind) in [(truncate, MessageType::TruncateCollection), (evolve, MessageType::AlterCollection)] {
        let mut world = World::default();
        world.run(alloc(1));
        let id = world.create_named("c");
        assign_first_channel(&mut world);
        world.run(later);
        world.run(command(BroadcastCommand::Announce(AnnounceCollections { ids: vec![id], is_all: true })));
        assert_eq!(world.kinds(), [MessageType::CreateCollection, kind]);
    }
}

#[test]
fn a_rename_keeps_the_order_of_its_collection_and_waits_for_no_other() {
    let mut world = streaming();
    world.create_named("held");
    world.create_named("free");
    world.deliver();
    world.run(change(CollectionChange::Truncate(truncate_collection("held", TS + 1))));
    world.begin_all();
    for (old, new) in [("free", "freed"), ("held", "moved")] {
        world.run(change(CollectionChange::Rename(rename_collection(old, new))));
    }
    world.run(drop_collection("", "moved"));
    world.begin_all();
    let begun: Vec<_> = world.pending().iter().map(|task| (task.kind(), task.begun)).collect();
    let expected = [
        (MessageType::TruncateCollection, true),
        (MessageType::AlterCollection, true),
        (MessageType::AlterCollection, false),
        (MessageType::DropCollection, false),
    ];
    assert_eq!(begun, expected);
}

#[test]
fn a_newer_alteration_replaces_older_ones() {
    let mut world = streaming();
    world.create_named("c");
    world.begin_all();
    world.run(alter("c", &[("k", "v")], &[]));
    world.run(change(CollectionChange::Settings(alter_settings("c", "d"))));
    world.run(change(CollectionChange::EnableDynamicField(enable_dynamic_field("c"))));
    assert_eq!(world.kinds(), [MessageType::CreateCollection, MessageType::AlterCollection]);
    let id = world.pending()[1].id;
    let (header, body): (AlterCollectionMessageHeader, AlterCollectionMessageBody) = world.decode_message(id);
    assert_eq!(header.update_mask.unwrap().paths, ["description", "properties", "schema"]);
    let updates = body.updates.unwrap();
    assert_eq!((updates.description.as_str(), updates.collection_name.as_str()), ("d", "c"));
    assert!(updates.properties.iter().any(|pair| pair.key == "k") && updates.schema.unwrap().enable_dynamic_field);
    // A rename locks other resources, so its message is not merged.
    world.run(change(CollectionChange::Rename(rename_collection("c", "e"))));
    assert_eq!(world.pending().len(), 2);
    world.run(alter("e", &[("k", "w")], &[]));
    assert_eq!(world.pending().len(), 3);
    let (header, _): (AlterCollectionMessageHeader, AlterCollectionMessageBody) =
        world.decode_message(world.pending()[1].id);
    assert!(header.update_mask.unwrap().paths.contains(&"collection_name".to_owned()));
    // An alteration without a change sends no message.
    world.run(alter("e", &[("k", "w")], &[]));
    assert_eq!(world.pending().len(), 3);
}

#[test]
fn every_kind_of_change_is_announced() {
    use MessageType as M;
    let mut world = streaming();
    let steps: Vec<(Command, &[M])> = vec![
        (create_database("d"), &[M::CreateDatabase]),
        (alter_database("d", &[("k", "v")], &[]), &[M::AlterDatabase]),
        (drop_database("d"), &[M::DropDatabase]),
        (Command::CreateCollection(create_collection("", "c")), &[M::CreateCollection]),
        (create_alias("", "a", "c"), &[M::AlterAlias]),
        (drop_alias("", "a"), &[M::DropAlias]),
        (create_partition("c", "p"), &[M::CreatePartition]),
        (drop_partition("c", "p"), &[M::DropPartition]),
        (change(CollectionChange::Truncate(truncate_collection("c", TS + 1))), &[M::TruncateCollection]),
        (alter("c", &[("k", "v")], &[]), &[M::AlterCollection]),
    ];
    for (command, expected) in steps {
        world.run(command.clone()).into_result().unwrap();
        assert_eq!(world.kinds(), expected, "{command}");
        world.deliver();
    }
    let id = world.view().collection(1, "c").unwrap().unwrap().id;
    world.run(Command::Index(IndexCommand::Create(index_command(id, 101, "i"))));
    assert_eq!(world.kinds(), [M::CreateIndex]);
    world.deliver();
    world.run(load_command(id));
    assert_eq!(world.kinds(), [M::AlterLoadConfig]);
    world.run(ReleaseCollection { collection_id: id });
    assert_eq!(world.kinds(), [M::DropLoadConfig], "unbegun messages are cancelled");
    world.run(drop_collection("", "c"));
    assert_eq!(world.kinds(), [M::DropCollection]);
}

/// Simulates the counts after many changes without a node, which would take long to create.
#[test]
fn too_many_pending_messages_block_additions_but_not_removals() {
    let mut world = streaming();
    world.create_named("c");
    world.begin_all();
    let mut totals = world.view().broadcasts().totals().unwrap();
    totals.pending = MAX_PENDING_BROADCASTS;
    put(&mut world, |txn| BROADCAST_TOTALS.put(txn, &(), &totals));
    let refused = world.run_rejected(Command::CreateCollection(create_collection("", "d")));
    assert!(refused.reason().contains("wait for streaming nodes"), "{}", refused.reason());
    assert!(world.view().collection(1, "d").unwrap().is_none());
    world.run(drop_collection("", "c")).into_result().unwrap();
    assert_eq!(world.kinds(), [MessageType::CreateCollection, MessageType::DropCollection]);
}

#[test]
fn an_index_is_announced_with_all_parameters() {
    let mut world = streaming();
    let id = world.create_named("c");
    world.deliver();
    world.run(Command::Index(IndexCommand::Create(index_command(id, 101, "i"))));
    let task = world.pending().remove(0);
    assert_eq!((task.channels.len(), task.channels[0].vchannel.as_str()), (1, "by-dev-rootcoord-dml_0_vcchan"));
    let keys: Vec<(u32, &str, bool)> = task.keys.iter().map(|key| (key.domain, key.key.as_str(), key.shared)).collect();
    assert_eq!(keys, [(2, "default:c", false), (3, "default", true), (127, "", true)]);
    let (header, body): (CreateIndexMessageHeader, CreateIndexMessageBody) = world.decode_message(task.id);
    let index = tables::INDEXES.page(&world.tables, &id, None, 9).unwrap().remove(0).1;
    assert_eq!((header.db_id, header.collection_id, header.field_id), (1, id, 101));
    assert_eq!((header.index_id, header.index_name.as_str()), (index.id, "i"));
    let told = body.field_index.unwrap();
    let info = told.index_info.unwrap();
    assert_eq!((told.create_time, told.deleted, info.index_id, info.collection_id), (TS, false, index.id, id));
    assert_eq!((info.type_params.len(), info.index_params.len(), info.user_index_params.len()), (1, 2, 2));
    // Messages that have not begun are cancelled when the object they describe is dropped.
    let alter = AlterIndex {
        collection_id: id,
        index_id: index.id,
        name: "i".into(),
        set: vec![("mmap.enabled".into(), "true".into())],
        delete: Vec::new(),
        ts: TS,
    };
    world.run(Command::Index(IndexCommand::Alter(alter)));
    assert_eq!(world.kinds(), [MessageType::CreateIndex, MessageType::AlterIndex]);
    let drop = Command::Index(IndexCommand::Drop(DropIndex { collection_id: id, name: "i".into() }));
    world.run(drop.clone());
    assert!(world.pending().is_empty());
    world.run(Command::Index(IndexCommand::Create(index_command(id, 101, "i"))));
    world.deliver();
    world.run(drop);
    assert_eq!(world.kinds(), [MessageType::DropIndex]);
}

#[test]
fn changes_of_access_are_announced_one_after_the_other() {
    use MessageType as M;
    let mut world = World::default();
    world.access(root());
    enable(&mut world);
    let create = AccessCommand::CreateUser(CreateUser {
        name: "u".into(),
        password_hash: "hash".into(),
        description: "d".into(),
        max_users: 100,
    });
    let of_group = key("r", "c", "g");
    let restore = RestoreRbac {
        users: vec![RestoredUser { name: "v".into(), password_hash: "h".into(), roles: vec!["s".into()] }],
        roles: vec![("s".into(), "t".into())],
        grants: vec![grant(key("s", "c", "PrivilegeLoad"), false)],
        groups: vec![("h".into(), vec![GroupMember { name: "Load".into(), level: Some(PrivilegeLevel::Collection) }])],
        max_users: 100,
        max_roles: 100,
    };
    let load: &[(&str, Option<PrivilegeLevel>)] = &[("Load", Some(PrivilegeLevel::Collection))];
    let steps: Vec<(AccessCommand, &[M])> = vec![
        (create, &[M::AlterUser]),
        (create_role("r"), &[M::AlterRole]),
        (bind("u", "r", true), &[M::AlterUserRole]),
        (bind("u", "r", true), &[]),
        (create_group("g"), &[M::AlterPrivilegeGroup]),
        (change_group("g", load, true), &[M::AlterPrivilegeGroup]),
        (AccessCommand::Grant(grant(of_group.clone(), true)), &[M::AlterPrivilege]),
        (AccessCommand::Grant(grant(of_group.clone(), true)), &[]),
        (AccessCommand::Revoke(Revoke { key: of_group.clone() }), &[M::DropPrivilege]),
        (AccessCommand::Revoke(Revoke { key: of_group }), &[]),
        (change_group("g", load, false), &[M::DropPrivilegeGroup]),
        (AccessCommand::DropGroup(DropPrivilegeGroup { name: "g".into() }), &[M::DropPrivilegeGroup]),
        (bind("u", "r", false), &[M::DropUserRole]),
        (AccessCommand::DropRole(DropRole { name: "r".into(), force: true }), &[M::DropRole]),
        (AccessCommand::DropUser(DropUser { name: "u".into() }), &[M::DropUser]),
        (AccessCommand::DropUser(DropUser { name: "u".into() }), &[]),
        (AccessCommand::Restore(restore), &[M::RestoreRbac]),
    ];
    let mut told = Vec::new();
    for (asked, expected) in steps {
        world.access(asked.clone());
        assert_eq!(world.kinds(), expected, "{asked}");
        for task in world.pending() {
            assert_eq!(task.channels.len(), 1);
            let keys: Vec<(u32, bool)> = task.keys.iter().map(|key| (key.domain, key.shared)).collect();
            assert_eq!(keys, [(4, false), (127, true)]);
            told.push((task.id, world.view().broadcasts().message(task.id).unwrap().unwrap()));
        }
        world.deliver();
    }
    let body = |at: usize| told[at].1.payload.clone();
    let credential = AlterUserMessageBody::decode(body(0).as_slice()).unwrap().credential_info.unwrap();
    assert_eq!((credential.username.as_str(), credential.encrypted_password.as_str()), ("u", "hash"));
    let header = told[5].1.properties.iter().find(|property| property.key == message::HEADER).unwrap();
    let granted: AlterPrivilegeMessageHeader = message::decode_header(&header.value).unwrap();
    let entity = granted.entity.unwrap();
    assert_eq!(entity.grantor.unwrap().privilege.unwrap().name, "PrivilegeGroupg");
    assert_eq!((entity.object.unwrap().name.as_str(), entity.object_name.as_str()), ("Collection", "c"));
    let meta = RestoreRbacMessageBody::decode(told.last().unwrap().1.payload.as_slice()).unwrap().rbac_meta.unwrap();
    assert_eq!((meta.users.len(), meta.roles.len(), meta.grants.len(), meta.privilege_groups.len()), (1, 1, 1, 1));
    assert_eq!((meta.users[0].password.as_str(), meta.users[0].roles[0].name.as_str()), ("h", "s"));
}

#[test]
fn unchecked_messages_are_not_assumed_to_be_sent() {
    let mut world = streaming();
    let id = world.create_named("c");
    for n in 0..1023 {
        world.run(create_partition("c", &format!("p{n}")));
    }
    world.run(alter("c", &[("k", "v")], &[]));
    assert_eq!(world.pending().len(), 1025, "one more than one change looks at");
    world.run(drop_collection("", "c"));
    let kinds = world.kinds();
    assert_eq!(kinds, [MessageType::CreateCollection, MessageType::AlterCollection, MessageType::DropCollection]);
    assert!(world.pending().iter().all(|task| task.subject_id == id));
}

#[test]
fn the_drop_of_a_known_alias_is_sent_even_if_its_collection_is_dropped() {
    let mut world = streaming();
    world.create_named("c");
    world.run(create_alias("", "a", "c"));
    world.deliver();
    world.run(drop_alias("", "a"));
    world.run(alter("c", &[("k", "v")], &[]));
    world.run(drop_collection("", "c"));
    assert_eq!(world.kinds(), [MessageType::DropAlias, MessageType::DropCollection]);
}
