//! Tests drops and renames that affect more grants than one command may change, against a model that changes all at
//! once.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::state::access::SweepGrants;
use crate::state::engine::limits::{BINDING_BATCH, GRANT_BATCH};

/// More grants than one command may change.
const MANY: usize = GRANT_BATCH + 6;
const USERS: usize = BINDING_BATCH + 6;

#[derive(Clone, Debug)]
enum Op {
    /// Grants this many different privileges on a collection to a role.
    GrantMany(String, String, usize),
    Grant(GrantKey),
    Revoke(GrantKey),
    Condition(GrantKey),
    /// Grants a role to this many users.
    Bind(String, usize),
    Take(String, usize),
    DropUser(usize),
    CreateRole(String),
    DropRole(String),
    Create(String),
    Drop(String),
    Rename(String, String),
    Sweep(usize),
}

#[derive(Default)]
struct Model {
    roles: BTreeSet<String>,
    collections: BTreeSet<String>,
    users: BTreeSet<String>,
    /// (role, user) pairs.
    bindings: BTreeSet<(String, String)>,
    /// The conditions of the grants.
    grants: BTreeMap<GrantKey, String>,
}

impl Model {
    /// Moves or deletes the grants on a collection.
    fn move_grants(&mut self, from: &str, to: Option<&str>) {
        let is_on = |key: &GrantKey| key.object == from && key.object_type != ObjectType::User;
        let old: Vec<GrantKey> = self.grants.keys().filter(|key| is_on(key)).cloned().collect();
        for key in old {
            let condition = self.grants.remove(&key).unwrap();
            if let Some(to) = to {
                self.grants.entry(GrantKey { object: to.to_owned(), ..key }).or_insert(condition);
            }
        }
    }
}

fn user(number: usize) -> String {
    format!("u{number}")
}

fn commands(op: &Op) -> Vec<Command> {
    let granted = |key: &GrantKey| access(AccessCommand::Grant(grant(key.clone(), false)));
    match op {
        Op::GrantMany(role, object, count) => {
            (0..*count).map(|number| granted(&key(role, object, &format!("p{number}")))).collect()
        }
        Op::Grant(key) => vec![granted(key)],
        Op::Revoke(key) => vec![access(AccessCommand::Revoke(Revoke { key: key.clone() }))],
        Op::Condition(key) => {
            let condition = SetCondition { key: key.clone(), condition: "true".into() };
            vec![access(AccessCommand::SetCondition(condition))]
        }
        Op::Bind(role, count) => (0..*count).map(|number| access(bind(&user(number), role, true))).collect(),
        Op::Take(role, number) => vec![access(bind(&user(*number), role, false))],
        Op::DropUser(number) => vec![access(AccessCommand::DropUser(DropUser { name: user(*number) }))],
        Op::CreateRole(name) => vec![access(create_role(name))],
        Op::DropRole(name) => vec![access(AccessCommand::DropRole(DropRole { name: name.clone(), force: true }))],
        Op::Create(name) => vec![Command::CreateCollection(create_collection("", name))],
        Op::Drop(name) => vec![drop_collection("", name)],
        Op::Rename(from, to) => vec![change(CollectionChange::Rename(rename_collection(from, to)))],
        Op::Sweep(steps) => vec![access(AccessCommand::Sweep(SweepGrants)); *steps],
    }
}

fn apply_to_model(model: &mut Model, op: &Op) {
    match op {
        Op::GrantMany(role, object, count) if model.roles.contains(role) => {
            for number in 0..*count {
                model.grants.entry(key(role, object, &format!("p{number}"))).or_default();
            }
        }
        Op::Grant(key) if model.roles.contains(&key.role) => _ = model.grants.entry(key.clone()).or_default(),
        Op::Revoke(key) => _ = model.grants.remove(key),
        Op::Condition(key) => {
            if let Some(condition) = model.grants.get_mut(key) {
                *condition = "true".into();
            }
        }
        Op::Bind(role, count) if model.roles.contains(role) => {
            let there = (0..*count).map(user).filter(|name| model.users.contains(name));
            model.bindings.extend(there.map(|name| (role.clone(), name)));
        }
        Op::Take(role, number) => _ = model.bindings.remove(&(role.clone(), user(*number))),
        Op::DropUser(number) => {
            model.users.remove(&user(*number));
            model.bindings.retain(|(_, name)| *name != user(*number));
        }
        Op::CreateRole(name) => _ = model.roles.insert(name.clone()),
        Op::DropRole(name) => {
            model.roles.remove(name);
            model.bindings.retain(|(role, _)| role != name);
            model.grants.retain(|key, _| key.role != *name);
        }
        Op::Create(name) => _ = model.collections.insert(name.clone()),
        Op::Drop(name) if model.collections.remove(name) => model.move_grants(name, None),
        Op::Rename(from, to) if model.collections.contains(from) && !model.collections.contains(to) => {
            model.collections.remove(from);
            model.collections.insert(to.clone());
            model.move_grants(from, Some(to));
        }
        _ => {}
    }
}

fn visible_grants(world: &World) -> BTreeMap<GrantKey, String> {
    let whole = world.view();
    let view = whole.access();
    let roles = view.roles(None, 99).unwrap().into_iter().map(|(role, _)| role).filter(|role| !is_built_in(role));
    let rows = roles.flat_map(|role| view.role_grants(&role).unwrap());
    rows.map(|(key, row)| (key, row.condition)).collect()
}

/// Returns pairs of role and user, which both listings must contain.
fn bindings(world: &World) -> BTreeSet<(String, String)> {
    let whole = world.view();
    let view = whole.access();
    let roles = view.roles(None, 99).unwrap().into_iter().map(|(role, _)| role);
    let of_roles: BTreeSet<_> = roles
        .flat_map(|role| view.role_users(&role).unwrap().into_iter().map(move |user| (role.clone(), user)))
        .collect();
    let users = view.users(None, usize::MAX).unwrap().into_iter().map(|(user, _)| user);
    let of_users: BTreeSet<_> = users
        .flat_map(|user| view.user_roles(&user).unwrap().into_iter().map(move |role| (role, user.clone())))
        .collect();
    assert_eq!(of_roles, of_users);
    of_roles
}

/// Checks that the rows equal the visible grants once nothing is left to sweep.
fn compare_rows(world: &World, model: &Model) {
    let whole = world.view();
    let view = whole.access();
    let count = model.grants.len();
    assert_eq!(view.totals().unwrap().grants, count as u64);
    for role in &model.roles {
        let of = model.grants.keys().filter(|key| key.role == *role).count();
        assert_eq!(view.role(role).unwrap().unwrap().grants, of as u64);
    }
    assert_eq!([0x74, 0x75, 0x79, 0x7a, 0x7b].map(|tag| world.count(tag)), [count, count, 0, 0, 0]);
    assert_eq!([0x72, 0x73].map(|tag| world.count(tag)), [model.bindings.len(); 2]);
}

fn role() -> impl Strategy<Value = String> {
    proptest::sample::select(&["r", "s"][..]).prop_map(str::to_owned)
}

fn name() -> impl Strategy<Value = String> {
    proptest::sample::select(&["a", "b", "c"][..]).prop_map(str::to_owned)
}

fn grant_key() -> impl Strategy<Value = GrantKey> {
    let object_type = prop_oneof![4 => Just(ObjectType::Collection), 1 => Just(ObjectType::User)];
    (role(), name(), object_type, 0..4).prop_map(|(role, object, object_type, number)| GrantKey {
        object_type,
        ..key(&role, &object, &format!("p{number}"))
    })
}

fn op() -> impl Strategy<Value = Op> {
    let count = prop_oneof![2 => Just(MANY), 1 => 1..5_usize];
    prop_oneof![
        4 => (role(), name(), count).prop_map(|(role, object, count)| Op::GrantMany(role, object, count)),
        2 => grant_key().prop_map(Op::Grant),
        2 => grant_key().prop_map(Op::Revoke),
        1 => grant_key().prop_map(Op::Condition),
        2 => (role(), prop_oneof![2 => Just(USERS), 1 => 1..5_usize]).prop_map(|(role, count)| Op::Bind(role, count)),
        1 => (role(), 0..3_usize).prop_map(|(role, number)| Op::Take(role, number)),
        1 => (0..3_usize).prop_map(Op::DropUser),
        2 => role().prop_map(Op::CreateRole),
        2 => role().prop_map(Op::DropRole),
        2 => name().prop_map(Op::Create),
        2 => name().prop_map(Op::Drop),
        5 => (name(), name()).prop_map(|(from, to)| Op::Rename(from, to)),
        2 => (1..4_usize).prop_map(Op::Sweep),
    ]
}

fn world() -> (World, Model) {
    let mut world = World::default();
    let mut model = Model::default();
    for number in 0..USERS {
        world.access(create_user(&user(number)));
        model.users.insert(user(number));
    }
    let first = ["a", "b"].map(|name| Op::Create(name.into()));
    for op in first.into_iter().chain(["r", "s"].map(|role| Op::CreateRole(role.into()))) {
        run(&mut world, &mut model, &op);
    }
    (world, model)
}

fn run(world: &mut World, model: &mut Model, op: &Op) {
    let entries: Vec<Entry> = commands(op).into_iter().map(|command| entry(START_MS, None, command)).collect();
    let replies = world.apply_batch(&entries);
    let emitted = replies.iter().any(|(_, events)| !events.is_empty());
    assert!(!(emitted && matches!(op, Op::Sweep(_))), "a sweep makes no visible change");
    apply_to_model(model, op);
    assert_eq!(visible_grants(world), model.grants, "{op:?}");
    assert_eq!(bindings(world), model.bindings, "{op:?}");
}

fn sweep(world: &mut World) {
    for _ in 0..10_000 {
        if world.view().access().totals().unwrap().sweeps == 0 {
            return;
        }
        world.access(AccessCommand::Sweep(SweepGrants));
    }
    panic!("it is never swept");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn visible_grants_equal_those_of_an_immediate_change(log in vec(op(), 1..24)) {
        let (mut world, mut model) = world();
        for op in log {
            run(&mut world, &mut model, &op);
            if world.view().access().totals().unwrap().sweeps == 0 {
                compare_rows(&world, &model);
            }
        }
        sweep(&mut world);
        prop_assert_eq!(visible_grants(&world), model.grants.clone());
        prop_assert_eq!(bindings(&world), model.bindings.clone());
        compare_rows(&world, &model);
    }
}

/// `a` is renamed to `b`, which already has one of `a`'s grants. Renaming it back moves that grant to `a`, where an
/// identical row still awaits the sweep.
#[test]
fn a_rename_back_leaves_no_grant_behind() {
    let (mut world, mut model) = world();
    let rename = |from: &str, to: &str| Op::Rename(from.into(), to.into());
    let ops =
        [Op::GrantMany("s".into(), "a".into(), MANY), Op::Drop("b".into()), Op::GrantMany("s".into(), "b".into(), 1)];
    for op in ops.into_iter().chain([rename("a", "b"), rename("b", "a")]) {
        run(&mut world, &mut model, &op);
    }
    sweep(&mut world);
    compare_rows(&world, &model);
}

/// Returns how much a command writes, whatever the number of grants.
fn write_size(world: &mut World, op: &Op) -> usize {
    let before = world.rows();
    let mut model = model_of(world);
    run(world, &mut model, op);
    let after = world.rows();
    let changed = after.iter().filter(|(key, row)| before.get(*key) != Some(row)).count();
    changed + before.keys().filter(|key| !after.contains_key(*key)).count()
}

/// Returns the model after the commands so far.
fn model_of(world: &World) -> Model {
    let collections = ["a", "b", "c"].into_iter().filter(|name| world.view().collection(1, name).unwrap().is_some());
    let roles = ["r", "s"].into_iter().filter(|role| world.view().access().role(role).unwrap().is_some());
    Model {
        roles: roles.map(str::to_owned).collect(),
        collections: collections.map(str::to_owned).collect(),
        users: world.view().access().users(None, usize::MAX).unwrap().into_iter().map(|(name, _)| name).collect(),
        bindings: bindings(world),
        grants: visible_grants(world),
    }
}

#[test]
fn a_large_drop_or_rename_is_a_small_apply() {
    let (mut world, mut model) = world();
    run(&mut world, &mut model, &Op::GrantMany("r".into(), "a".into(), 2000));
    run(&mut world, &mut model, &Op::GrantMany("s".into(), "a".into(), 2000));
    let steps = [Op::Rename("a".into(), "c".into()), Op::DropRole("s".into()), Op::Drop("c".into())];
    for op in steps {
        let rows = write_size(&mut world, &op);
        assert!(rows < 40, "{op:?} wrote {rows} rows");
    }
    assert!(visible_grants(&world).is_empty());
    for _ in 0..100 {
        let rows = write_size(&mut world, &Op::Sweep(1));
        assert!(rows <= 4 * GRANT_BATCH + 8, "a step wrote {rows} rows");
    }
    sweep(&mut world);
    compare_rows(&world, &model_of(&world));
}

#[test]
fn dropping_a_role_with_many_users_is_a_small_apply() {
    let (mut world, mut model) = world();
    for number in USERS..2000 {
        let AccessCommand::CreateUser(one) = create_user(&user(number)) else { unreachable!() };
        world.access(AccessCommand::CreateUser(CreateUser { max_users: 5000, ..one }));
        model.users.insert(user(number));
    }
    run(&mut world, &mut model, &Op::Bind("r".into(), 2000));
    run(&mut world, &mut model, &Op::GrantMany("r".into(), "a".into(), MANY));
    let rows = write_size(&mut world, &Op::DropRole("r".into()));
    assert!(rows < 10, "the drop wrote {rows} rows");
    world.access(create_role("r"));
    world.access(bind(&user(7), "r", true));
    let only = BTreeSet::from([("r".to_owned(), user(7))]);
    assert_eq!(bindings(&world), only);
    // The users are checked before and after the sweep.
    world.access(bind(&user(8), "r", false));
    world.access(AccessCommand::DropUser(DropUser { name: user(9) }));
    while world.view().access().totals().unwrap().sweeps > 0 {
        let rows = write_size(&mut world, &Op::Sweep(1));
        assert!(rows <= 4 * GRANT_BATCH + 8, "a step wrote {rows} rows");
        assert_eq!(bindings(&world), only);
    }
    compare_rows(&world, &model_of(&world));
}

#[test]
fn only_visible_grants_count_as_uses() {
    let (mut world, _) = world();
    world.access(create_group("p0"));
    world.access(AccessCommand::Grant(grant(key("r", "a", "p0"), true)));
    let mut model = model_of(&world);
    run(&mut world, &mut model, &Op::GrantMany("r".into(), "a".into(), MANY));
    run(&mut world, &mut model, &Op::Drop("a".into()));
    world.access(AccessCommand::DropGroup(DropPrivilegeGroup { name: "p0".into() }));
    let drop = || AccessCommand::DropRole(DropRole { name: "r".into(), force: false });
    let (code, text) = world.access_error(drop());
    assert_eq!(code, 2, "not known before more of them are swept: {text}");
    world.access(AccessCommand::Sweep(SweepGrants));
    world.access(drop());
    sweep(&mut world);
    compare_rows(&world, &model_of(&world));
}
