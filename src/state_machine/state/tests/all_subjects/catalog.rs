//! Generates random catalog, load and access commands.

use prost::Message;

use super::picker::Picker;
use crate::pb::schema::{DataType, FieldSchema};
use crate::pb::store::DroppedState;
use crate::state::access::SweepGrants;
use crate::state::access::*;
use crate::state::catalog::collection::CloseCollection;
use crate::state::catalog::collection::undrop::{AdvanceDropped, DROPPED, UndropCollection, UndropView};
use crate::state::engine::tables::*;
use crate::state::serving::{
    CompleteReplicas, ConfigureLoads, CreateResourceGroup, DropResourceGroup, PlaceNodes, ReleaseIdle, SetBalance,
    SetSlowSwitches, TransferNodes, UpdateResourceGroups, WakeCollection,
};
use crate::state::testing::*;
use crate::state::tests::access::{bind, change_group, create_group, create_role, create_user, grant, key, root};
use crate::state::*;

/// Collections and aliases share one namespace.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const GROUPS: [&str; 4] = [DEFAULT_GROUP, "g", "h", "i"];

fn limits() -> DdlLimits {
    DdlLimits { max_databases: 2, max_collections: 3, max_partitions: 3, ..DdlLimits::default() }
}

fn database(picker: &mut Picker<'_>) -> String {
    picker.name(&["", "", "", "", "", "x", "y"])
}

/// Returns the database and the name of a collection.
fn existing(picker: &mut Picker<'_>) -> Option<(String, String)> {
    let collection = picker.collection()?;
    Some((DATABASES.get(&picker.world.tables, &collection.database_id).unwrap()?.name, collection.name))
}

pub fn databases_and_collections(picker: &mut Picker<'_>) -> Option<Command> {
    let database = database(picker);
    let name = picker.name(&NAMES);
    let ts = picker.ts;
    let limits = limits();
    Some(match picker.below(24) {
        0 | 1 => Command::CreateDatabase(CreateDatabase { name: database, properties: Vec::new(), ts, limits }),
        2 => drop_database(&database),
        3 => alter_database(&database, &[("k", &name)], &[]),
        4..=10 => {
            let create =
                CreateCollection { shards: 1 + picker.below(2), ts, limits, ..create_collection(&database, &name) };
            Command::CreateCollection(create)
        }
        11 => drop_one(picker)?,
        12 => {
            let change = ConditionalChange::Drop(DropCollection { database, name });
            Command::Conditional(ConditionalCommand { revision: picker.collection()?.revision, change })
        }
        13..=16 => erase_collection(picker.row(&DROPPING)?.0.1),
        17..=19 => {
            let new_database = database;
            let new_name = name;
            let (database, name) = existing(picker)?;
            change(CollectionChange::Rename(RenameCollection { database, name, new_database, new_name, ts, limits }))
        }
        20 => change(CollectionChange::Truncate(truncate_collection(&name, ts))),
        21 => {
            let added = FieldSchema { nullable: true, ..field(0, &picker.name(&["f", "g"]), DataType::Int64) };
            change(CollectionChange::AddField(add_field(&name, added.encode_to_vec())))
        }
        22 => change(CollectionChange::EnableDynamicField(enable_dynamic_field(&name))),
        _ => alter(&name, &[("k", &database)], &[]),
    })
}

/// Drops a collection, or an alias that prevents the drop.
fn drop_one(picker: &mut Picker<'_>) -> Option<Command> {
    let collection = picker.collection()?;
    let database = DATABASES.get(&picker.world.tables, &collection.database_id).unwrap()?.name;
    Some(match COLLECTION_ALIASES.page(&picker.world.tables, &collection.id, None, 1).unwrap().pop() {
        Some(((_, alias), _)) => drop_alias(&database, &alias),
        None => drop_collection(&database, &collection.name),
    })
}

pub fn dropped_collections(picker: &mut Picker<'_>) -> Option<Command> {
    let Some((collection_id, row)) = picker.row(&DROPPED).filter(|_| !picker.one_in(30)) else {
        return drop_one(picker).filter(|_| picker.one_in(4));
    };
    let name = picker.name(&NAMES);
    let ts = picker.ts;
    let limits = limits();
    let is_unsettled = UndropView::new(&picker.world.tables).pending_drop_reason(collection_id).unwrap().is_some();
    let is_held = closing::held_drop(&picker.world.tables, collection_id).unwrap().is_some();
    Some(change(match picker.below(8) {
        0..=3 if is_held => CollectionChange::Close(CloseCollection { collection_id, is_flushed: !picker.one_in(4) }),
        0 | 1 if is_unsettled => CollectionChange::Erase(EraseCollection { collection_id }),
        2..=6 if is_unsettled => return super::cluster::deliver(picker),
        0..=4 if row.state() == DroppedState::Kept => {
            CollectionChange::Undrop(UndropCollection { collection_id, name, ts, limits })
        }
        _ => CollectionChange::AdvanceDropped(AdvanceDropped { collection_id, drop_tolerance_ms: 600_000, limits }),
    }))
}

/// Partitions, aliases and indexes.
pub fn parts(picker: &mut Picker<'_>) -> Option<Command> {
    let (database, collection) = existing(picker)?;
    let name = picker.name(&NAMES);
    let ts = picker.ts;
    let collection_id = picker.collection()?.id;
    Some(match picker.below(16) {
        0..=2 => Command::CreatePartition(CreatePartition { database, collection, name, ts, limits: limits() }),
        3 | 4 => Command::DropPartition(DropPartition { database, collection, name }),
        5 => create_alias(&database, &name, &collection),
        6 => alter_alias(&database, &name, &collection),
        7..=9 => drop_alias(&database, &name),
        10..=13 => {
            let field = picker.pick(&[100, 101, 101, 102])?;
            Command::Index(IndexCommand::Create(CreateIndex { ts, ..index_command(collection_id, field, &name) }))
        }
        _ => Command::Index(IndexCommand::Drop(DropIndex { collection_id, name })),
    })
}

/// Replacements of indexes: their beginnings, steps and cancellations.
pub fn replacements(picker: &mut Picker<'_>) -> Option<Command> {
    let ((collection_id, index_id), row) = picker.row(&INDEXES)?;
    let switching = ReplacementStep::Switching { copies: 2, switched_copies: 1, wait_reason: "r".into() };
    let step = picker.pick(&[ReplacementStep::Cut, ReplacementStep::Built, switching, ReplacementStep::Switched])?;
    Some(match picker.below(12) {
        0 => DropIndex { collection_id, name: row.name }.into(),
        1..=4 => {
            let mut index = CreateIndex { ts: picker.ts, ..index_command(collection_id, row.field_id, "") };
            index.index_params.push(("M".into(), picker.name(&["8", "16", "32"])));
            ReplaceIndex { index: Box::new(index) }.into()
        }
        _ => AdvanceReplacement { collection_id, index_id, step }.into(),
    })
}

pub fn loads(picker: &mut Picker<'_>) -> Option<Command> {
    let collection_id = picker.collection()?.id;
    let ts = picker.ts;
    let partitions = vec![picker.partition_of(collection_id)?];
    let replicas = vec![picker.name(&GROUPS)];
    Some(match picker.below(16) {
        0 | 1 => Command::Load(LoadCommand::Collection(LoadCollection { replicas, ts, ..load_command(collection_id) })),
        2 => {
            let load = LoadPartitions { collection_id, partitions, replicas, fields: vec![100, 101], ts };
            Command::Load(LoadCommand::Partitions(load))
        }
        3 => Command::Load(LoadCommand::ReleaseCollection(ReleaseCollection { collection_id })),
        4 => Command::Load(LoadCommand::ReleasePartitions(ReleasePartitions { collection_id, partitions, ts })),
        5 => Command::Serving(ServingCommand::ChangeReplicas(ChangeReplicas { collection_id, groups: replicas, ts })),
        6 => {
            let settings = Some(LoadSettings { replicas: 1, groups: replicas });
            Command::Serving(ServingCommand::ConfigureLoads(ConfigureLoads {
                collections: vec![collection_id],
                settings,
            }))
        }
        7 => {
            let (collection_id, load) = picker.row(&LOADS)?;
            let source = load.replicas.first()?.resource_group.clone();
            let target = picker.name(&GROUPS);
            let transfer = TransferReplicas { collection_id, source, target, count: 1, ts };
            Command::Serving(ServingCommand::TransferReplicas(transfer))
        }
        8 => {
            let (collection_id, load) = picker.row(&LOADS)?;
            Command::Serving(ServingCommand::CompleteReplicas(CompleteReplicas {
                collection_id,
                load_ts: load.updated_ts,
            }))
        }
        9 => {
            let (collection_id, load) = picker.row(&LOADS)?;
            let give_up = AbortLoad { collection_id, load_ts: load.updated_ts, partitions, reason: "r".into() };
            Command::Load(LoadCommand::Abort(give_up))
        }
        10 => Command::Serving(ServingCommand::SetSlowSwitches(SetSlowSwitches {
            collection_id,
            are_slow: picker.one_in(2),
        })),
        11 => {
            let (collection_id, load) = picker.row(&LOADS)?;
            Command::Serving(ServingCommand::ReleaseIdle(ReleaseIdle { collection_id, load_ts: load.updated_ts }))
        }
        12 => Command::Serving(ServingCommand::Wake(WakeCollection { collection_id, ts })),
        15 => {
            let (collection_id, load) = picker.row(&LOADS)?;
            Command::Serving(ServingCommand::ConfirmChanges(ConfirmChanges {
                collection_id,
                load_ts: load.updated_ts,
                min_version: ts.cast_signed(),
                releases: partitions,
                ..Default::default()
            }))
        }
        _ => {
            let (collection_id, load) = picker.row(&LOADS)?;
            let target = Some(ServedTarget { version: ts.cast_signed(), channels: Vec::new(), partitions });
            let record = RecordServing { collection_id, load_ts: load.updated_ts, target, ..Default::default() };
            Command::Serving(ServingCommand::Record(record))
        }
    })
}

pub fn resource_groups(picker: &mut Picker<'_>) -> Option<Command> {
    let name = picker.name(&GROUPS);
    let other = picker.name(&GROUPS);
    let nodes = picker.below(2).cast_signed();
    let transfer_from = Vec::from_iter(picker.one_in(3).then(|| other.clone()));
    let transfer_to = Vec::new();
    let node_labels = Vec::new();
    let config = GroupConfig { requests: nodes, limits: nodes, transfer_from, transfer_to, node_labels };
    Some(Command::Serving(match picker.below(7) {
        0 | 1 => ServingCommand::CreateGroup(CreateResourceGroup { name, config }),
        2 => ServingCommand::UpdateGroups(UpdateResourceGroups { groups: vec![(name, config)] }),
        3 => ServingCommand::DropGroup(DropResourceGroup { name }),
        4 => ServingCommand::TransferNodes(TransferNodes { source: name, target: other, count: 1 }),
        5 => ServingCommand::SetBalance(SetBalance { policy: None, suspended: Some(nodes == 0) }),
        _ => ServingCommand::PlaceNodes(PlaceNodes),
    }))
}

pub fn roles_and_grants(picker: &mut Picker<'_>) -> Option<Command> {
    let user = picker.name(&["t", "u", "v", "w"]);
    let role = picker.name(&["r", "r", "s", PUBLIC]);
    let group = picker.name(&["g", "h"]);
    let of_group = picker.one_in(4);
    let privilege = if of_group { group.clone() } else { picker.name(&["PrivilegeLoad", "PrivilegeQuery", ANY]) };
    let key = key(&role, &picker.name(&["a", "a", "b", "c", ANY]), &privilege);
    Some(Command::Access(match picker.below(32) {
        0 => root(),
        1..=3 => create_user(&user),
        4 => AccessCommand::DropUser(DropUser { name: user }),
        5..=7 => create_role(&role),
        8 => AccessCommand::DropRole(DropRole { name: role, force: !picker.one_in(4) }),
        9..=13 => bind(&user, &role, !picker.one_in(5)),
        14..=22 => AccessCommand::Grant(grant(key, of_group)),
        23 => AccessCommand::Revoke(Revoke { key }),
        24 => create_group(&group),
        25 => AccessCommand::DropGroup(DropPrivilegeGroup { name: group }),
        26 => change_group(&group, &[("Load", Some(PrivilegeLevel::Collection))], picker.one_in(2)),
        27 => AccessCommand::Restore(RestoreRbac {
            users: vec![RestoredUser { name: user, password_hash: "hash".into(), roles: vec![role.clone()] }],
            roles: vec![(role, String::new())],
            grants: vec![grant(key, of_group)],
            groups: Vec::new(),
            max_users: 4,
            max_roles: 4,
        }),
        _ => AccessCommand::Sweep(SweepGrants),
    }))
}

pub fn ceilings_and_overlaps(picker: &mut Picker<'_>) -> Option<Command> {
    let database = database(picker);
    let user = picker.name(&["t", "u"]);
    Some(match picker.below(8) {
        0..=2 => {
            let groups = picker.some(&GROUPS, 2).into_iter().map(str::to_owned).collect();
            SetCeilings { database, amounts: Vec::new(), resource_groups: Some(groups) }.into()
        }
        3 | 4 => {
            let ceiling = picker.pick(&[Ceiling::Memory, Ceiling::Collections])?;
            let amount = picker.pick(&[None, None, Some(2), Some(1000)])?;
            SetCeilings { database, amounts: vec![(ceiling, amount)], resource_groups: None }.into()
        }
        5 | 6 => {
            let replace = RotationStep::Replace { password_hash: "next".into(), overlap_ms: 5000 };
            let step = picker.pick(&[RotationStep::Announce, RotationStep::Route, replace])?;
            RotatePassword { user, is_unrestricted: false, step }.into()
        }
        _ => EndOverlap { user, only_if_due: picker.one_in(2) }.into(),
    })
}
