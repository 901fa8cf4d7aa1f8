//! Random commands about the catalogue, loads and access.

use prost::Message;

use super::dice::Dice;
use crate::pb::schema::{DataType, FieldSchema};
use crate::pb::store::DroppedState;
use crate::state::access::*;
use crate::state::collection::undrop::{DROPPED, TendDropped, UndropCollection, UndropView};
use crate::state::tables::*;
use crate::state::testing::*;
use crate::state::tests::access::{bind, change_group, create_group, create_role, create_user, grant, key, root};
use crate::state::*;

/// Collections and aliases share their names.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const GROUPS: [&str; 4] = [DEFAULT_GROUP, "g", "h", "i"];

fn limits() -> Limits {
    Limits { max_databases: 2, max_collections: 3, max_partitions: 3, ..Limits::default() }
}

fn database(dice: &mut Dice<'_>) -> String {
    dice.name(&["", "", "", "", "", "x", "y"])
}

/// Returns the database and the name of a collection.
fn existing(dice: &mut Dice<'_>) -> Option<(String, String)> {
    let collection = dice.collection()?;
    Some((DATABASES.get(&dice.world.tables, &collection.database_id).unwrap()?.name, collection.name))
}

pub fn databases_and_collections(dice: &mut Dice<'_>) -> Option<Command> {
    let (database, name, ts, limits) = (database(dice), dice.name(&NAMES), dice.ts, limits());
    Some(match dice.below(24) {
        0 | 1 => Command::CreateDatabase(CreateDatabase { name: database, properties: Vec::new(), ts, limits }),
        2 => drop_database(&database),
        3 => alter_database(&database, &[("k", &name)], &[]),
        4..=10 => {
            let create =
                CreateCollection { shards: 1 + dice.below(2), ts, limits, ..create_collection(&database, &name) };
            Command::CreateCollection(create)
        }
        11 => drop_one(dice)?,
        12 => {
            let change = ConditionalChange::Drop(DropCollection { database, name });
            Command::Conditional(Conditional { revision: dice.collection()?.revision, change })
        }
        13..=16 => erase_collection(dice.row(&DROPPING)?.0.1),
        17..=19 => {
            let (new_database, new_name) = (database, name);
            let (database, name) = existing(dice)?;
            change(CollectionChange::Rename(RenameCollection { database, name, new_database, new_name, ts, limits }))
        }
        20 => change(CollectionChange::Truncate(truncate_collection(&name, ts))),
        21 => {
            let added = FieldSchema { nullable: true, ..field(0, &dice.name(&["f", "g"]), DataType::Int64) };
            change(CollectionChange::AddField(add_field(&name, added.encode_to_vec())))
        }
        22 => change(CollectionChange::EnableDynamicField(enable_dynamic_field(&name))),
        _ => alter(&name, &[("k", &database)], &[]),
    })
}

/// Drops a collection, or an alias that is in the way.
fn drop_one(dice: &mut Dice<'_>) -> Option<Command> {
    let collection = dice.collection()?;
    let database = DATABASES.get(&dice.world.tables, &collection.database_id).unwrap()?.name;
    Some(match COLLECTION_ALIASES.page(&dice.world.tables, &collection.id, None, 1).unwrap().pop() {
        Some(((_, alias), _)) => drop_alias(&database, &alias),
        None => drop_collection(&database, &collection.name),
    })
}

pub fn dropped_collections(dice: &mut Dice<'_>) -> Option<Command> {
    let Some((collection_id, row)) = dice.row(&DROPPED).filter(|_| !dice.one_in(30)) else {
        return drop_one(dice).filter(|_| dice.one_in(4));
    };
    let (name, ts, limits) = (dice.name(&NAMES), dice.ts, limits());
    let is_unsettled = UndropView::new(&dice.world.tables).unsettled(collection_id).unwrap().is_some();
    Some(change(match dice.below(8) {
        0 | 1 if is_unsettled => CollectionChange::Erase(EraseCollection { collection_id }),
        2..=6 if is_unsettled => return super::cluster::deliver(dice),
        0..=4 if row.state() == DroppedState::Kept => {
            CollectionChange::Undrop(UndropCollection { collection_id, name, ts, limits })
        }
        _ => CollectionChange::TendDropped(TendDropped { collection_id, drop_tolerance_ms: 600_000, limits }),
    }))
}

/// Partitions, aliases and indexes.
pub fn parts(dice: &mut Dice<'_>) -> Option<Command> {
    let ((database, collection), name, ts) = (existing(dice)?, dice.name(&NAMES), dice.ts);
    let collection_id = dice.collection()?.id;
    Some(match dice.below(16) {
        0..=2 => Command::CreatePartition(CreatePartition { database, collection, name, ts, limits: limits() }),
        3 | 4 => Command::DropPartition(DropPartition { database, collection, name }),
        5 => create_alias(&database, &name, &collection),
        6 => alter_alias(&database, &name, &collection),
        7..=9 => drop_alias(&database, &name),
        10..=13 => {
            let field = dice.pick(&[100, 101, 101, 102])?;
            Command::Index(IndexCommand::Create(CreateIndex { ts, ..index_of(collection_id, field, &name) }))
        }
        _ => Command::Index(IndexCommand::Drop(DropIndex { collection_id, name })),
    })
}

pub fn loads(dice: &mut Dice<'_>) -> Option<Command> {
    let (collection_id, ts) = (dice.collection()?.id, dice.ts);
    let (partitions, replicas) = (vec![dice.partition_of(collection_id)?], vec![dice.name(&GROUPS)]);
    Some(match dice.below(13) {
        0 | 1 => Command::Load(LoadCommand::Collection(LoadCollection { replicas, ts, ..load_of(collection_id) })),
        2 => {
            let load = LoadPartitions { collection_id, partitions, replicas, fields: vec![100, 101], ts };
            Command::Load(LoadCommand::Partitions(load))
        }
        3 => Command::Load(LoadCommand::ReleaseCollection(ReleaseCollection { collection_id })),
        4 => Command::Load(LoadCommand::ReleasePartitions(ReleasePartitions { collection_id, partitions, ts })),
        5 => Command::Serving(ServingCommand::ChangeReplicas(ChangeReplicas { collection_id, groups: replicas, ts })),
        6 => {
            let settings = Some(LoadSettings { replicas: 1, groups: replicas });
            Command::Serving(ServingCommand::ConfigureLoads { collections: vec![collection_id], settings })
        }
        7 => {
            let (collection_id, load) = dice.row(&LOADS)?;
            let (source, target) = (load.replicas.first()?.resource_group.clone(), dice.name(&GROUPS));
            let transfer = TransferReplicas { collection_id, source, target, count: 1, ts };
            Command::Serving(ServingCommand::TransferReplicas(transfer))
        }
        8 => {
            let (collection_id, load) = dice.row(&LOADS)?;
            Command::Serving(ServingCommand::CompleteReplicas { collection_id, load_ts: load.updated_ts })
        }
        9 => {
            let (collection_id, load) = dice.row(&LOADS)?;
            let give_up = GiveUpLoad { collection_id, load_ts: load.updated_ts, partitions, reason: "r".into() };
            Command::Load(LoadCommand::GiveUp(give_up))
        }
        10 => Command::Serving(ServingCommand::SetSlowSwitches { collection_id, are_slow: dice.one_in(2) }),
        _ => {
            let (collection_id, load) = dice.row(&LOADS)?;
            let target = Some(ServedTarget { version: ts.cast_signed(), channels: Vec::new(), partitions });
            let record = RecordServing { collection_id, load_ts: load.updated_ts, target, ..Default::default() };
            Command::Serving(ServingCommand::Record(record))
        }
    })
}

pub fn resource_groups(dice: &mut Dice<'_>) -> Option<Command> {
    let (name, other, nodes) = (dice.name(&GROUPS), dice.name(&GROUPS), dice.below(2).cast_signed());
    let transfer_from = Vec::from_iter(dice.one_in(3).then(|| other.clone()));
    let (transfer_to, node_labels) = (Vec::new(), Vec::new());
    let config = GroupConfig { requests: nodes, limits: nodes, transfer_from, transfer_to, node_labels };
    Some(Command::Serving(match dice.below(7) {
        0 | 1 => ServingCommand::CreateGroup { name, config },
        2 => ServingCommand::UpdateGroups { groups: vec![(name, config)] },
        3 => ServingCommand::DropGroup { name },
        4 => ServingCommand::TransferNodes { source: name, target: other, count: 1 },
        5 => ServingCommand::SetBalance { policy: None, suspended: Some(nodes == 0) },
        _ => ServingCommand::PlaceNodes,
    }))
}

pub fn roles_and_grants(dice: &mut Dice<'_>) -> Option<Command> {
    let (user, role) = (dice.name(&["t", "u", "v", "w"]), dice.name(&["r", "r", "s", PUBLIC]));
    let (group, of_group) = (dice.name(&["g", "h"]), dice.one_in(4));
    let privilege = if of_group { group.clone() } else { dice.name(&["PrivilegeLoad", "PrivilegeQuery", ANY]) };
    let key = key(&role, &dice.name(&["a", "a", "b", "c", ANY]), &privilege);
    Some(Command::Access(match dice.below(32) {
        0 => root(),
        1..=3 => create_user(&user),
        4 => AccessCommand::DropUser(DropUser { name: user }),
        5..=7 => create_role(&role),
        8 => AccessCommand::DropRole(DropRole { name: role, force: !dice.one_in(4) }),
        9..=13 => bind(&user, &role, !dice.one_in(5)),
        14..=22 => AccessCommand::Grant(grant(key, of_group)),
        23 => AccessCommand::Revoke(Revoke { key }),
        24 => create_group(&group),
        25 => AccessCommand::DropGroup(DropGroup { name: group }),
        26 => change_group(&group, &[("Load", Some(PrivilegeLevel::Collection))], dice.one_in(2)),
        27 => AccessCommand::Restore(Restore {
            users: vec![RestoredUser { name: user, password_hash: "hash".into(), roles: vec![role.clone()] }],
            roles: vec![(role, String::new())],
            grants: vec![grant(key, of_group)],
            groups: Vec::new(),
            max_users: 4,
            max_roles: 4,
        }),
        _ => AccessCommand::Sweep,
    }))
}
