//! Tests that a restore revives no right that was removed after its backup.

use roost_machine::kv::{MemTables, Txn};
use roost_machine::machine::Machine;

use super::{bind, change_group, create_group, create_role, create_user, grant, key, root};
use crate::state::access::operator::{self, AccountChange, ChangeOperator, Role};
use crate::state::access::*;
use crate::state::cluster::backup::removals::{self, REMOVALS};
use crate::state::cluster::backup::{BACKUPS, BackupCommand};
use crate::state::cluster::backup::{BeginBackup, KeepBackup, RemoveBackup};
use crate::state::testing::*;
use crate::state::{CollectionChange, Command, Roost, check};

fn change_operator(name: &str, change: AccountChange) -> Command {
    Command::Operator(ChangeOperator { name: name.into(), change })
}

fn backed_up() -> World {
    let mut world = World::default();
    world.store_apply_version(Roost::APPLY_VERSION);
    world.run(Command::CreateCollection(create_collection("", "books")));
    let member = [("Load", Some(PrivilegeLevel::Collection))];
    let setup = [root(), create_user("eve"), create_user("bob"), create_role("reader"), create_role("gone")];
    for step in setup.into_iter().chain([create_group("g"), change_group("g", &member, true)]) {
        world.access(step);
    }
    world.access(bind("bob", "reader", true));
    for (role, privilege) in [("reader", "PrivilegeSearch"), ("reader", "PrivilegeQuery"), ("gone", "PrivilegeQuery")] {
        world.access(AccessCommand::Grant(grant(key(role, "books", privilege), false)));
    }
    world.access(AccessCommand::Grant(grant(key("reader", "books", "g"), true)));
    world.run(change_operator("ann", AccountChange::Add { role: Role::Admin.into(), password_hash: "h".into() }));
    world.run(Command::Backup(BackupCommand::Begin(BeginBackup { series: 1 })));
    world
}

fn restore(backup: &mut MemTables, later: &World) {
    let rows = REMOVALS.page(&later.tables, &(), None, usize::MAX).unwrap();
    let mut txn = Txn::new(backup);
    removals::replay(&mut txn, &Vec::from_iter(rows.into_iter().map(|(_, removal)| removal))).unwrap();
    let rows = txn.into_rows();
    backup.commit(rows);
    assert_eq!(check::run(backup, &|| false).unwrap().findings, []);
}

#[test]
fn removals_outlast_a_restore_whatever_has_happened_to_their_objects() {
    let mut world = backed_up();
    world.run(change(CollectionChange::Rename(rename_collection("books", "novels"))));
    world.access(AccessCommand::Revoke(Revoke { key: key("reader", "novels", "PrivilegeSearch") }));
    world.run(drop_collection("", "novels"));
    // The drop has ended the grants that would prevent these two.
    world.access(AccessCommand::DropRole(DropRole { name: "gone".into(), force: false }));
    world.access(AccessCommand::DropGroup(DropPrivilegeGroup { name: "g".into() }));
    world.access(AccessCommand::DropUser(DropUser { name: "eve".into() }));
    world.access(bind("bob", "reader", false));
    let update = UpdateUser { name: ROOT.into(), password_hash: None, description: None, verified_generation: None };
    world.access(create_user("later"));
    world.access(AccessCommand::UpdateUser(UpdateUser { password_hash: Some("new".into()), ..update }));
    world.run(change_operator("ann", AccountChange::Remove));

    let mut restored = backed_up().tables;
    restore(&mut restored, &world);
    let access = AccessView::new(&restored);
    let users = access.users(None, 9).unwrap();
    let hashes = Vec::from_iter(users.iter().map(|(name, row)| (name.as_str(), row.password_hash.as_str())));
    assert_eq!(hashes, [("bob", "hash of bob"), (ROOT, "new")]);
    assert!(access.user_roles("bob").unwrap().is_empty() && access.role("gone").unwrap().is_none());
    let grants = Vec::from_iter(access.role_grants("reader").unwrap().into_iter().map(|(key, _)| key.privilege));
    assert_eq!(grants, ["PrivilegeQuery", "g"], "the collection returns with the grants that nobody has revoked");
    assert!(access.group("g").unwrap().unwrap().privileges.is_empty());
    assert_eq!(operator::all(&restored).unwrap(), []);
}

#[test]
fn a_condition_is_replayed_only_on_its_own_collection() {
    let query = |collection: &str| key("reader", collection, "PrivilegeQuery");
    let set = |collection: &str, condition: &str| {
        AccessCommand::SetCondition(SetCondition { key: query(collection), condition: condition.into() })
    };
    let mut world = backed_up();
    world.run(Command::CreateCollection(create_collection("", "maps")));
    world.access(AccessCommand::Grant(grant(query("maps"), false)));
    world.access(set("books", "false"));
    world.access(set("maps", "false"));
    let mut restored = world.tables.clone();
    world.run(change(CollectionChange::Rename(rename_collection("books", "novels"))));
    world.run(change(CollectionChange::Rename(rename_collection("maps", "books"))));
    world.access(set("books", ""));

    restore(&mut restored, &world);
    let condition = |collection: &str| AccessView::new(&restored).grant(&query(collection)).unwrap().unwrap().condition;
    assert_eq!([condition("books"), condition("maps")], ["false", ""]);
}

#[test]
fn removals_are_kept_only_as_long_as_an_older_backup() {
    let mut world = backed_up();
    let (name, row) = BACKUPS.page(&world.tables, &(), None, 1).unwrap().remove(0);
    let row = crate::pb::store::Backup { ended_ms: 1, ..row };
    world.run(Command::Backup(BackupCommand::Keep(KeepBackup { backup: prost::Message::encode_to_vec(&row) })));
    world.access(AccessCommand::DropUser(DropUser { name: "eve".into() }));
    assert_eq!(world.count(REMOVALS.tag()), 1);
    world.run(Command::Backup(BackupCommand::Remove(RemoveBackup { name })));
    world.access(AccessCommand::DropUser(DropUser { name: "bob".into() }));
    assert_eq!(world.count(REMOVALS.tag()), 0);
}
