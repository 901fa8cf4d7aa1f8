//! Tests of operator accounts.

use super::golden;
use crate::state::access::operator::{self, AccountChange, ChangeOperator, Role};
use crate::state::cluster::migration::BeginMigration;
use crate::state::engine::codec;
use crate::state::engine::tables::OPERATORS;
use crate::state::testing::World;
use crate::state::{Command, MigrationCommand, Reply};

fn change_operator(name: &str, change: AccountChange) -> Command {
    Command::Operator(ChangeOperator { name: name.into(), change })
}

fn add(name: &str) -> Command {
    change_operator(name, AccountChange::Add { role: Role::Viewer.into(), password_hash: "h".into() })
}

#[test]
fn wrong_changes_are_refused_with_their_cause() {
    let mut world = World::default();
    world.run(add("olga"));
    for (command, cause) in [
        (add("olga"), "exists already"),
        (add("a:b"), "letters, digits"),
        (add(""), "letters, digits"),
        (change_operator("vera", AccountChange::Remove), "there is no operator vera"),
        (change_operator("olga", AccountChange::Role(4)), "viewer, operator or admin"),
        (change_operator("olga", AccountChange::PasswordHash(String::new())), "hash"),
    ] {
        assert!(world.run_rejected(command).to_status().reason.contains(cause), "{cause}");
    }
}

#[test]
fn an_import_keeps_operators_and_lets_them_change() {
    let mut world = World::default();
    world.run(add("olga"));
    let begin =
        BeginMigration { digest: Default::default(), batches: 1, root: "by-dev".into(), description: String::new() };
    assert_eq!(world.run(Command::Migration(MigrationCommand::Begin(begin))), Reply::MigrationAck);
    assert_eq!(world.run(change_operator("olga", AccountChange::Role(Role::Admin.into()))), Reply::OperatorChanged);
    assert_eq!(operator::all(&world.tables).unwrap()[0].1.role(), Role::Admin);
}

#[test]
fn stored_bytes() {
    assert_eq!(add("a").to_string(), "add operator a: role viewer");
    let found = [
        ("add", codec::encode(&add("a")).unwrap()),
        ("remove", codec::encode(&change_operator("a", AccountChange::Remove)).unwrap()),
        ("role", codec::encode(&change_operator("a", AccountChange::Role(3))).unwrap()),
        ("hash", codec::encode(&change_operator("a", AccountChange::PasswordHash("h".into()))).unwrap()),
        ("changed", Reply::OperatorChanged.encode().unwrap()),
        ("key", OPERATORS.key(&"a".into())),
    ];
    let pinned = [
        ("add", "011d016100020168"),
        ("remove", "011d016101"),
        ("role", "011d01610206"),
        ("hash", "011d0161030168"),
        ("changed", "0120"),
        ("key", "0e61"),
    ];
    golden::check(&found, &pinned);
}
