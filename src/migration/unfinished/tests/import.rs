//! Tests importing the unfinished broadcasts of a coordinator that was killed.

use prost::Message as _;
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::pb::etcd_meta::{CollectionInfo, DatabaseInfo};
use roost_state_machine::pb::index::FieldIndex;
use roost_state_machine::pb::internal::CredentialInfo;
use roost_state_machine::pb::messages::*;
use roost_state_machine::pb::milvus::{
    GrantEntity, GrantorEntity, ObjectEntity, PrivilegeEntity, PrivilegeGroupInfo, RoleEntity, UserEntity,
};
use roost_state_machine::pb::msg::{CreatePartitionRequest, DropPartitionRequest};
use roost_state_machine::pb::query::{CollectionLoadInfo, PartitionLoadInfo};
use roost_state_machine::state::{BroadcastReply, Reply};

use super::{
    ARTICLES, AckBroadcast, BroadcastCommand, BroadcastTask, BroadcastTaskState, CONTROL, Command, KeyMap, LATE_ID,
    LATE_TS, MetaKv, MigrationReport, ROOT, SHOP, World, ack, checkpoint, collection, kind_of, pending, put, replay,
    save, store, tasks,
};
use crate::catalog::path;
use crate::serving::{LOADED_PARTITIONS, LOADS};
use crate::testing::{message, paths, recorded, remove, report, run_export, run_import};

/// The prefixes of all keys that the recorded broadcasts wrote.
const WRITTEN: [&str; 17] = [
    "root-coord/database/db-info/4",
    path::COLLECTIONS,
    path::ALIASES,
    path::PARTITIONS,
    path::FIELDS,
    path::INDEXES,
    "root-coord/credential/users/alice",
    "root-coord/credential/users/bob",
    "root-coord/credential/roles/keeper",
    "root-coord/credential/roles/reader",
    "root-coord/credential/user-role-mapping/",
    "root-coord/credential/grantee-privileges/keeper/",
    "root-coord/credential/grantee-privileges/reader/",
    "root-coord/privilege-group/",
    "querycoord-",
    "queryCoord-ResourceGroup/batch",
    "datacoord-meta/channel-cp/",
];

fn reopen(keys: &mut KeyMap, id: i64, mut task: BroadcastTask, acks: usize) {
    task.set_state(BroadcastTaskState::Pending);
    task.acked_checkpoints.truncate(acks);
    task.acked_vchannel_bitmap.truncate(acks);
    save(keys, id, &task);
}

fn keys_with(task: &BroadcastTask) -> KeyMap {
    let mut keys = recorded();
    save(&mut keys, LATE_ID, task);
    keys
}

fn world_after(kind: MessageType, header: &impl prost::Message, body: &impl prost::Message) -> World {
    let (world, report) = run_import(&keys_with(&pending(kind, header, body, &[])));
    let is_named = |line: &String| line.contains(kind.as_str_name()) && line.contains("is finished");
    assert!(report.unfinished.lines.iter().any(is_named), "{report:?}");
    world
}

fn articles() -> CollectionInfo {
    message(&recorded(), &path::collection(1, ARTICLES))
}

fn grants(world: &World, role: &str) -> String {
    format!("{:?}", world.view().access().role_grants(role).unwrap())
}

/// Returns the keys that DDL and DCL write, in exported form. Omits the database creation time, and the load status,
/// because loads restart.
fn ddl_keys(keys: &KeyMap) -> KeyMap {
    let (mut keys, _) = run_export(&run_import(keys).0);
    let shop = DatabaseInfo { created_time: 0, ..message(&keys, &path::database(SHOP)) };
    put(&mut keys, &path::database(SHOP), shop.encode_to_vec());
    for path in paths(&keys, LOADS) {
        let load = CollectionLoadInfo { status: 0, ..message(&keys, &path) };
        put(&mut keys, &path, load.encode_to_vec());
    }
    for path in paths(&keys, LOADED_PARTITIONS) {
        let load = PartitionLoadInfo { status: 0, ..message(&keys, &path) };
        put(&mut keys, &path, load.encode_to_vec());
    }
    let is_below = |key: &[u8], prefix: &str| key.starts_with(format!("{ROOT}/meta/{prefix}").as_bytes());
    keys.retain(|key, _| ["root-coord/", path::INDEXES, "query"].iter().any(|prefix| is_below(key, prefix)));
    keys
}

fn assert_ends_as_recorded(keys: &KeyMap) {
    let actual = ddl_keys(keys);
    let expected = ddl_keys(&recorded());
    let only_in = |left: &KeyMap, other: &KeyMap| {
        let differing = left.iter().filter(|(key, value)| other.get(*key) != Some(value));
        differing.map(|(key, value)| format!("{} = {}", key.escape_ascii(), value.escape_ascii())).collect::<Vec<_>>()
    };
    assert_eq!(only_in(&actual, &expected), only_in(&expected, &actual));
}

#[test]
fn finishing_all_recorded_broadcasts_makes_the_recorded_cluster() {
    let mut keys = recorded();
    for prefix in WRITTEN.iter() {
        remove(&mut keys, prefix);
    }
    for (id, task) in tasks(&keys) {
        reopen(&mut keys, id, task, usize::MAX);
    }
    assert_ends_as_recorded(&keys);
}

#[test]
fn a_change_that_milvus_has_made_already_is_not_made_twice() {
    let mut keys = recorded();
    for (id, task) in tasks(&keys) {
        reopen(&mut keys, id, task, usize::MAX);
    }
    assert_ends_as_recorded(&keys);
    assert_eq!(run_import(&keys).0.view().broadcasts().totals().unwrap().pending, 0);
}

#[test]
fn finished_broadcasts_are_left_and_their_late_acknowledgements_are_accepted() {
    let keys = recorded();
    let (mut world, report) = run_import(&keys);
    assert_eq!(report.left["broadcasts that are finished"], 39);
    let acked =
        AckBroadcast { id: tasks(&keys)[0].0, checkpoints: vec![(CONTROL.to_owned(), Vec::new())], finish: true };
    let reply = world.run(Command::Broadcast(BroadcastCommand::Acked(acked)));
    assert_eq!(reply, Reply::Broadcast(BroadcastReply::Acked { left: None }));
}

#[test]
fn a_creation_goes_on_after_any_number_of_acknowledgements() {
    let (id, task) = tasks(&recorded()).swap_remove(1);
    assert_eq!(kind_of(&task), MessageType::CreateCollection);
    for acks in 0..=3_usize {
        let mut keys = recorded();
        for prefix in [path::collection(1, ARTICLES).as_str(), "datacoord-meta/", path::ALIASES, "querycoord-"] {
            remove(&mut keys, prefix);
        }
        reopen(&mut keys, id, task.clone(), acks);
        let (mut world, _) = run_import(&keys);
        let row = world.view().broadcasts().task(id).unwrap().unwrap();
        assert_eq!((row.unacked(), row.begun, row.is_pending()), (3 - acks, true, acks < 3));
        assert_eq!(collection(&world, 1, "articles").start_positions.len(), acks.saturating_sub(1));
        for channel in row.channels.iter() {
            ack(&mut world, id, &channel.vchannel, LATE_TS);
        }
        assert_eq!(world.view().broadcasts().totals().unwrap().pending, 0);
        for vchannel in collection(&world, 1, "articles").vchannels {
            assert!(world.view().segments().checkpoint(&vchannel).unwrap().is_some());
        }
    }
}

#[test]
fn a_drop_removes_load_rows_and_grants_and_stays_pending() {
    let header = DropCollectionMessageHeader { collection_id: ARTICLES, db_id: 1 };
    let task = pending(MessageType::DropCollection, &header, &(), &articles().virtual_channel_names);
    let mut keys = keys_with(&task);
    remove(&mut keys, &path::alias(1, "news"));
    let (world, _) = run_import(&keys);
    let view = world.view();
    assert!(view.collection(1, "articles").unwrap().is_none() && view.load(ARTICLES).unwrap().is_none());
    assert_eq!(view.segments().row_count(ARTICLES, &[]).unwrap(), 0);
    assert!(!grants(&world, "reader").contains("articles"));
    let row = view.broadcasts().task(LATE_ID).unwrap().unwrap();
    let carried = view.broadcasts().message(LATE_ID).unwrap().unwrap();
    let copy = super::message::MessageTemplate::new(&row, &carried).copy_for(CONTROL);
    assert_eq!((row.unacked(), &copy.properties["_h"]), (3, &task.message.unwrap().properties["_h"]));
}

#[test]
fn a_new_partition_of_a_loaded_collection_is_loaded() {
    let header = CreatePartitionMessageHeader { collection_id: ARTICLES, partition_id: LATE_ID + 1 };
    let body = CreatePartitionRequest { partition_name: "fr".into(), ..Default::default() };
    let world = world_after(MessageType::CreatePartition, &header, &body);
    assert_eq!(world.view().partition(ARTICLES, "fr").unwrap().unwrap().id, LATE_ID + 1);
    assert!(world.view().load(ARTICLES).unwrap().unwrap().partitions.is_empty(), "these are not loaded");
}

#[test]
fn a_dropped_partition_is_gone() {
    let partition_id = 471_221_620_495_877_217;
    let header = DropPartitionMessageHeader { collection_id: ARTICLES, partition_id };
    let world = world_after(MessageType::DropPartition, &header, &DropPartitionRequest::default());
    assert!(!world.view().has_partition(ARTICLES, partition_id).unwrap());
    assert_eq!(world.view().partitions(ARTICLES).unwrap().len(), 2);
}

#[test]
fn a_renamed_collection_takes_its_grants_along() {
    let mut header = AlterCollectionMessageHeader { db_id: 1, collection_id: ARTICLES, ..Default::default() };
    header.update_mask.get_or_insert_default().paths = vec!["db".into(), "collection_name".into()];
    let db_name = "shop".into();
    let collection_name = "texts".into();
    let updates = Some(AlterCollectionMessageUpdates { db_id: SHOP, db_name, collection_name, ..Default::default() });
    let mut keys =
        keys_with(&pending(MessageType::AlterCollection, &header, &AlterCollectionMessageBody { updates }, &[]));
    remove(&mut keys, &path::alias(1, "news"));
    put(&mut keys, &format!("{}reader/Collection/shop.texts", crate::access::path::GRANTEES), b"early".to_vec());
    put(&mut keys, &format!("{}early/PrivilegeCompaction", crate::access::path::PRIVILEGES), b"root".to_vec());
    let (world, _) = run_import(&keys);
    assert_eq!(collection(&world, SHOP, "texts").id, ARTICLES);
    let grants = grants(&world, "reader");
    assert!(grants.contains("texts") && !grants.contains("articles"), "{grants}");
    assert!(grants.contains("Search") && grants.contains("Compaction"), "{grants}");
}

#[test]
fn a_dropped_field_takes_its_index_along() {
    let orders = 471_221_620_496_558_365;
    let index = 471_221_620_496_718_397;
    let field_id = message::<FieldIndex>(&recorded(), &path::index(orders, index)).index_info.unwrap().field_id;
    let dropped_field_ids = vec![field_id];
    let header =
        AlterCollectionMessageHeader { db_id: SHOP, collection_id: orders, dropped_field_ids, ..Default::default() };
    let body = AlterCollectionMessageBody { updates: Some(AlterCollectionMessageUpdates::default()) };
    let (world, _) = run_import(&keys_with(&pending(MessageType::AlterCollection, &header, &body, &[])));
    let left = world.view().indexes(orders).unwrap();
    assert!(left.len() == 1 && left[0].id != index);
}

#[test]
fn a_truncation_drops_the_rows_of_each_shard_that_has_it() {
    let vchannels = articles().virtual_channel_names;
    let header = TruncateCollectionMessageHeader { db_id: 1, collection_id: ARTICLES, segment_ids: Vec::new() };
    let mut task = pending(MessageType::TruncateCollection, &header, &(), &vchannels);
    let untouched = run_import(&recorded()).0;
    let now = |vchannel: &str| untouched.view().segments().checkpoint(vchannel).unwrap().unwrap().timestamp;
    task.acked_checkpoints = vec![checkpoint(0), checkpoint(now(&vchannels[0]))];
    let mut keys = keys_with(&task);
    let mut info = articles();
    info.properties.push(KeyValuePair { key: "collection.on.truncating".into(), value: "1".into() });
    put(&mut keys, &path::collection(1, ARTICLES), info.encode_to_vec());
    let (mut world, _) = run_import(&keys);
    let rows = |world: &World| world.view().segments().row_count(ARTICLES, &[]).unwrap();
    assert!((1..rows(&untouched)).contains(&rows(&world)));
    assert_eq!(collection(&world, 1, "articles").properties, collection(&untouched, 1, "articles").properties);
    ack(&mut world, LATE_ID, &vchannels[1], now(&vchannels[1]));
    assert_eq!(rows(&world), 0);
}

#[test]
fn databases_aliases_and_indexes_change() {
    let properties = vec![KeyValuePair { key: "k".into(), value: "v".into() }];
    let header = AlterDatabaseMessageHeader { db_name: "shop".into(), db_id: SHOP };
    let world = world_after(
        MessageType::AlterDatabase,
        &header,
        &AlterDatabaseMessageBody { properties, ..Default::default() },
    );
    assert_eq!(world.view().database("shop").unwrap().unwrap().properties[0].key, "k");
    let header = DropDatabaseMessageHeader { db_name: "shop".into(), db_id: SHOP };
    let keys = keys_with(&pending(MessageType::DropDatabase, &header, &(), &[]));
    let settled = replay(&MetaKv::new(&keys, ROOT), &mut MigrationReport::default()).unwrap();
    assert!(settled.keys.get(&path::database(SHOP)).unwrap().is_none());
    let header = DropAliasMessageHeader { db_id: 1, alias: "news".into(), ..Default::default() };
    assert_eq!(world_after(MessageType::DropAlias, &header, &()).view().alias(1, "news").unwrap(), None);
    let orders = 471_221_620_496_558_365;
    let index = 471_221_620_496_718_397;
    let header = DropIndexMessageHeader { collection_id: orders, index_ids: vec![index] };
    let left = world_after(MessageType::DropIndex, &header, &()).view().indexes(orders).unwrap();
    assert!(left.len() == 1 && left[0].id != index);
    let mut altered: FieldIndex = message(&recorded(), &path::index(orders, index));
    altered.index_info.as_mut().unwrap().index_name = "other".into();
    let world = world_after(
        MessageType::AlterIndex,
        &AlterIndexMessageHeader { collection_id: orders, index_ids: vec![index] },
        &AlterIndexMessageBody { field_indexes: vec![altered] },
    );
    assert!(world.view().indexes(orders).unwrap().iter().any(|row| row.name == "other"));
}

#[test]
fn unfinished_removals_are_completed() {
    let user_entity = Some(UserEntity { name: "bob".into() });
    let role_entity = Some(RoleEntity { name: "reader".into(), ..Default::default() });
    let world = world_after(MessageType::DropUser, &DropUserMessageHeader { user_name: "bob".into() }, &());
    assert_eq!(world.view().access().role_users("reader").unwrap(), ["alice"]);
    assert!(world.view().access().user("bob").unwrap().is_none());
    let world = world_after(
        MessageType::DropRole,
        &DropRoleMessageHeader { role_name: "reader".into(), force_drop: true },
        &(),
    );
    assert_eq!(world.view().access().user_roles("bob").unwrap(), ["keeper"]);
    assert_eq!(grants(&world, "reader"), "[]");
    let role_binding = Some(RoleBinding { user_entity: user_entity.clone(), role_entity: role_entity.clone() });
    let world = world_after(MessageType::DropUserRole, &DropUserRoleMessageHeader { role_binding }, &());
    assert_eq!(world.view().access().user_roles("bob").unwrap(), ["keeper"]);
    let entity = Some(GrantEntity {
        role: role_entity,
        object: Some(ObjectEntity { name: "Collection".into() }),
        object_name: "articles".into(),
        grantor: Some(GrantorEntity { user: user_entity, privilege: Some(PrivilegeEntity { name: "Search".into() }) }),
        db_name: String::new(),
    });
    let left = grants(&world_after(MessageType::DropPrivilege, &DropPrivilegeMessageHeader { entity }, &()), "reader");
    assert!(left.contains("shop") && !left.contains("articles"), "{left}");
    let privileges = vec![PrivilegeEntity { name: "Delete".into() }];
    let privilege_group_info = Some(PrivilegeGroupInfo { group_name: "writers".into(), privileges });
    let world =
        world_after(MessageType::DropPrivilegeGroup, &DropPrivilegeGroupMessageHeader { privilege_group_info }, &());
    assert_eq!(world.view().access().group("writers").unwrap().unwrap().privileges.len(), 2);
    let world = world_after(
        MessageType::DropLoadConfig,
        &DropLoadConfigMessageHeader { db_id: 1, collection_id: ARTICLES },
        &(),
    );
    assert!(world.view().load(ARTICLES).unwrap().is_none());
    let header = DropResourceGroupMessageHeader { resource_group_name: "batch".into() };
    assert!(
        !world_after(MessageType::DropResourceGroup, &header, &())
            .view()
            .resource_groups()
            .unwrap()
            .contains_key("batch")
    );
}

#[test]
fn a_new_description_keeps_the_password() {
    let info = CredentialInfo { username: "bob".into(), description: Some("new".into()), ..Default::default() };
    let world = world_after(MessageType::AlterUser, &(), &AlterUserMessageBody { credential_info: Some(info) });
    let bob = |world: &World| world.view().access().user("bob").unwrap().unwrap();
    assert_eq!(bob(&world), store::User { description: "new".into(), ..bob(&run_import(&recorded()).0) });
}

#[test]
fn broadcasts_without_effect_are_reported_as_not_done() {
    let import = store::ImportMessage { job_id: 77, ..Default::default() };
    for kind in [MessageType::Import, MessageType::FlushAll, MessageType::RestoreRbac] {
        let (world, report) = run_import(&keys_with(&pending(kind, &(), &import, &[])));
        assert!(report.unfinished.lines[0].contains("is not done"), "{report:?}");
        assert_eq!(world.view().broadcasts().totals().unwrap().pending, 0);
    }
}

#[test]
fn what_roost_cannot_finish_is_refused() {
    let plain = |kind| pending(kind, &(), &(), &[]);
    let mut encrypted = plain(MessageType::DropAlias);
    encrypted.message.as_mut().unwrap().properties.insert("_ch".into(), String::new());
    let restored = BroadcastTask { acked_checkpoints: vec![checkpoint(LATE_TS)], ..plain(MessageType::RestoreRbac) };
    let foreign = BroadcastTask { state: BroadcastTaskState::Replicated.into(), ..plain(MessageType::DropAlias) };
    for (task, reason) in [
        (plain(MessageType::AlterWal), "the WAL type"),
        (plain(MessageType::AlterReplicateConfig), "does not replicate"),
        (plain(MessageType::Insert), "does not know this type"),
        (encrypted, "encrypted"),
        (restored, "may be restored"),
        (foreign, "another cluster"),
    ] {
        let refusals = report(&keys_with(&task)).refusals.lines;
        assert!(
            refusals.len() == 1 && refusals[0].contains(reason) && refusals[0].contains("start Milvus"),
            "{refusals:?}"
        );
    }
}

#[test]
fn a_damaged_task_is_named() {
    let keys = keys_with(&pending(MessageType::CreateIndex, &(), &(), &[]));
    let error = replay(&MetaKv::new(&keys, ROOT), &mut MigrationReport::default()).err().unwrap().to_string();
    assert!(error.contains(&format!("broadcast-task/{LATE_ID}")) && error.contains("no valid index"), "{error}");
}
