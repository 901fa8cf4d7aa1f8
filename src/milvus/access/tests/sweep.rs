//! Tests that an incrementally updated policy equals a freshly loaded one, even while grants wait for the sweeper.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use roost_state_machine::state::CollectionChange;
use roost_state_machine::state::access::SweepGrants;
use roost_state_machine::state::access::{
    AccessCommand, BindRole, CreateRole, CreateUser, DropRole, Grant, GrantKey, ObjectType, Revoke,
};
use roost_state_machine::state::engine::limits::GRANT_BATCH;
use roost_state_machine::state::testing::{create_collection, drop_collection, rename_collection};

use super::*;

/// More grants than one command touches.
const MANY_GRANTS: usize = GRANT_BATCH + 6;
const USER: &str = "u";

#[derive(Clone, Debug)]
enum Op {
    Fill(&'static str, &'static str, usize),
    Revoke(&'static str, &'static str),
    /// The role is dropped, created again and granted to the user again.
    Renew(&'static str),
    Create(&'static str),
    Drop(&'static str),
    Rename(&'static str, &'static str),
    Sweep,
}

fn role() -> impl Strategy<Value = &'static str> {
    proptest::sample::select(&["r", "s"][..])
}

fn name() -> impl Strategy<Value = &'static str> {
    proptest::sample::select(&["a", "b", "c"][..])
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        3 => (role(), name(), prop_oneof![Just(MANY_GRANTS), Just(2)]).prop_map(|(role, name, count)| {
            Op::Fill(role, name, count)
        }),
        2 => (role(), name()).prop_map(|(role, name)| Op::Revoke(role, name)),
        1 => role().prop_map(Op::Renew),
        2 => name().prop_map(Op::Create),
        2 => name().prop_map(Op::Drop),
        4 => (name(), name()).prop_map(|(from, to)| Op::Rename(from, to)),
        3 => Just(Op::Sweep),
    ]
}

fn grant_key(role: &str, object: &str, number: usize) -> GrantKey {
    GrantKey {
        role: role.into(),
        object_type: ObjectType::Collection,
        database: "default".into(),
        object: object.into(),
        privilege: format!("p{number}"),
    }
}

fn grant_command(role: &str, object: &str, number: usize) -> Command {
    let key = grant_key(role, object, number);
    Command::Access(AccessCommand::Grant(Grant { key, grantor: ROOT.into(), of_group: false }))
}

fn recreate_role(role: &str) -> [Command; 3] {
    let drop = AccessCommand::DropRole(DropRole { name: role.into(), force: true });
    let create = CreateRole { name: role.into(), description: String::new(), max_roles: 10 };
    let bind = BindRole { user: USER.into(), role: role.into(), bind: true };
    [drop, AccessCommand::CreateRole(create), AccessCommand::BindRole(bind)].map(Command::Access)
}

fn commands(op: &Op) -> Vec<Command> {
    match *op {
        Op::Fill(role, name, count) => (0..count).map(|number| grant_command(role, name, number)).collect(),
        Op::Revoke(role, name) => {
            vec![Command::Access(AccessCommand::Revoke(Revoke { key: grant_key(role, name, 0) }))]
        }
        Op::Renew(role) => recreate_role(role).into(),
        Op::Create(name) => vec![Command::CreateCollection(create_collection("", name))],
        Op::Drop(name) => vec![drop_collection("", name)],
        Op::Rename(from, to) => {
            vec![Command::Collection(CollectionChange::Rename(rename_collection(from, to)))]
        }
        Op::Sweep => vec![Command::Access(AccessCommand::Sweep(SweepGrants))],
    }
}

/// The grants of each of the user's roles.
fn grants_by_role(policy_cache: &PolicyCache) -> BTreeMap<String, Vec<GrantKey>> {
    let policy = policy_cache.current().unwrap();
    let user = policy.user(USER).unwrap().clone();
    let of = |role: &Arc<crate::access::policy::RolePolicy>| {
        (role.name.to_string(), role.grants().iter().map(|(key, _)| GrantKey::clone(key)).collect())
    };
    user.roles.iter().map(of).collect()
}

async fn check_ops(ops: Vec<Op>) {
    let fixture = fixture(auth_enabled()).await;
    let user = CreateUser { name: USER.into(), password_hash: "h".into(), description: String::new(), max_users: 10 };
    let first = [Command::Access(AccessCommand::CreateUser(user))];
    let first = first.into_iter().chain(recreate_role("r")).chain(recreate_role("s"));
    for command in first.chain(commands(&Op::Create("a"))) {
        // Dropping a missing role fails, which is fine here.
        let _ = fixture.proposer.propose_internal(1, command).await;
    }
    assert_eq!(grants_by_role(&fixture.policy_cache).len(), 2);
    for op in ops {
        for command in commands(&op) {
            // Commands on missing objects fail, which is fine here.
            let _ = fixture.proposer.propose_internal(1, command).await;
        }
        let read = PolicyCache::new(fixture.raft.clone(), Default::default());
        assert_eq!(grants_by_role(&fixture.policy_cache), grants_by_role(&read), "{op:?}");
        let reply = |cache: &PolicyCache| cache.for_proxies().unwrap().reply(Vec::new());
        assert_eq!(reply(&fixture.policy_cache), reply(&read), "{op:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn incremental_policy_equals_reloaded_policy(ops in vec(op(), 1..16)) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(check_ops(ops));
    }
}
