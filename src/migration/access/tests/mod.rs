//! Tests that a role has the same permissions in Milvus and in Roost, after an import or an export.

mod revocations;

use std::collections::BTreeSet;

use prost::Message;
use roost_milvus::access::built_in::{BuiltInGroup, legacy_group};
use roost_milvus::access::policy::{GroupMembers, Permission, RolePolicy};
use roost_milvus::access::privilege::{Privilege, PrivilegeSet};
use roost_state_machine::pb::milvus::{PrivilegeEntity, PrivilegeGroupInfo};
use roost_state_machine::state::access::LimitCollections;
use roost_state_machine::state::access::{
    ANY, AccessCommand, AlterPrivilegeGroup, CreatePrivilegeGroup, Grant, GrantKey, GroupMember, ObjectType,
    PrivilegeLevel, Revoke, SetCondition,
};
use roost_state_machine::state::testing::World;
use roost_state_machine::state::{Command, Reply};
use serde_json::{Value, json};

use super::{GROUP_PREFIX, path, scope};
use crate::testing::{KeyMap, ROOT, message, put, recorded, report, run_export, run_import};
use crate::{MetaKv, ReportLines};

/// The allowed combinations of database, object and privilege.
type Rights = BTreeSet<(&'static str, &'static str, &'static str)>;

#[track_caller]
fn assert_mentions(notes: &ReportLines, text: &str) {
    assert!(notes.lines.iter().any(|line| line.contains(text)), "{text:?} is not in {notes:#?}");
}

/// Parses `<role> <object type> <database> <object> <privilege>`.
fn key(text: &str) -> GrantKey {
    let [role, object_type, database, object, privilege] = text.split(' ').collect::<Vec<_>>().try_into().unwrap();
    let [role, database, object, privilege] = [role, database, object, privilege].map(str::to_owned);
    GrantKey { role, object_type: ObjectType::from_name(object_type).unwrap(), database, object, privilege }
}

fn put_grant(keys: &mut KeyMap, text: &str) {
    let key = key(text);
    let id = path::grantee_id(&path::grantee(&key));
    put(keys, &format!("{}{}", path::ROLES, key.role), Vec::new());
    put(keys, &format!("{}{id}/{}", path::PRIVILEGES, key.privilege), b"root".to_vec());
    put(keys, &path::grantee(&key), id.into_bytes());
}

fn put_group(keys: &mut KeyMap, name: &str, members: &[&str]) {
    let privileges = members.iter().map(|name| PrivilegeEntity { name: (*name).to_owned() }).collect();
    let info = PrivilegeGroupInfo { group_name: name.to_owned(), privileges };
    put(keys, &format!("{}{name}", path::GROUPS), info.encode_to_vec());
}

fn run(world: &mut World, command: AccessCommand) {
    assert_eq!(world.run(Command::Access(command)), Reply::AccessChanged);
}

fn grant(world: &mut World, text: &str) {
    let key = key(text);
    let of_group = key.privilege != ANY && Privilege::from_stored_name(&key.privilege).is_none();
    run(world, AccessCommand::Grant(Grant { key, grantor: "root".into(), of_group }));
}

fn create_group(world: &mut World, name: &str, members: &[&str]) {
    let member = |name: &&str| {
        let is_built_in = Privilege::from_name(name).is_some() || BuiltInGroup::from_name(name).is_some();
        GroupMember { name: (*name).to_owned(), level: is_built_in.then_some(PrivilegeLevel::Collection) }
    };
    run(world, AccessCommand::CreateGroup(CreatePrivilegeGroup { name: name.into() }));
    let members = members.iter().map(member).collect();
    run(world, AccessCommand::ChangeGroup(AlterPrivilegeGroup { name: name.into(), members, add: true }));
}

/// Checks every privilege in two databases and on two objects. Global privileges are checked on one object only.
fn rights(allows: impl Fn(&'static str, &'static str, Privilege) -> bool) -> Rights {
    let mut rights = Rights::new();
    for privilege in PrivilegeSet::ALL.iter().filter(|privilege| !privilege.is_group() && !privilege.is_new_in_3()) {
        let objects: &[&str] = match privilege.object_type() {
            ObjectType::Global if scope::has_no_object(privilege) => &[ANY],
            ObjectType::Global => &["c"],
            ObjectType::Collection | ObjectType::User => &["c", "other"],
        };
        for database in ["default", "shop"] {
            let allowed = objects.iter().filter(|object| allows(database, object, privilege));
            rights.extend(allowed.map(|object| (database, *object, privilege.name())));
        }
    }
    rights
}

fn roost_rights(world: &World, role: &str) -> Rights {
    let view = world.view();
    let groups: GroupMembers =
        view.access().groups().unwrap().into_iter().map(|(name, row)| (name, row.privileges)).collect();
    let grants = view.access().role_grants(role).unwrap().into_iter().filter(|(_, row)| row.condition.is_empty());
    let policy = RolePolicy::compile(role, grants.map(|(key, _)| (key, None)).collect(), &groups);
    rights(|database, object, privilege| {
        policy.allows(&Permission { object_type: privilege.object_type(), privilege, database, object }, &mut |_| false)
    })
}

/// A model of Milvus 2.6.20. RootCoord expands groups once, and sets the object type by the privilege.
fn policy_lines(keys: &KeyMap, role: &str) -> Vec<GrantKey> {
    let meta = MetaKv::new(keys, ROOT);
    let mut lines = Vec::new();
    for grantee in meta.scan(&format!("{}{role}/", path::GRANTEES)).map(Result::unwrap) {
        let name = grantee.suffix().split_once('/').unwrap().1;
        let (database, object) = name.split_once('.').unwrap_or(("default", name));
        let id = String::from_utf8(grantee.value.clone()).unwrap();
        for granted in meta.scan(&format!("{}{id}/", path::PRIVILEGES)).map(Result::unwrap) {
            let stored = granted.suffix();
            let members: Vec<String> = match (BuiltInGroup::from_stored_name(stored), stored.strip_prefix(GROUP_PREFIX))
            {
                (Some(group), _) => group.privileges().iter().map(|name| format!("Privilege{name}")).collect(),
                (None, Some(custom)) if legacy_group(stored).is_none() => {
                    let info: PrivilegeGroupInfo = message(keys, &format!("{}{custom}", path::GROUPS));
                    info.privileges.iter().map(|member| format!("Privilege{}", member.name)).collect()
                }
                (None, _) => vec![stored.to_owned()],
            };
            for privilege in members {
                let object_type =
                    Privilege::from_stored_name(&privilege).map_or(ObjectType::Global, Privilege::object_type);
                let object = if object_type == ObjectType::Global { ANY } else { object };
                lines.push(key(&format!("{role} {} {database} {object} {privilege}", object_type.name())));
            }
        }
    }
    lines
}

/// Models the privilege check in Milvus' proxy.
fn milvus_rights(keys: &KeyMap, role: &str) -> Rights {
    let lines = policy_lines(keys, role);
    let fits = |pattern: &str, name: &str| pattern == ANY || pattern == name;
    rights(|database, object, privilege| {
        let is_global = privilege.object_type() == ObjectType::Global;
        lines.iter().any(|line| match legacy_group(&line.privilege) {
            Some(set) => {
                line.database == database && set.contains(privilege) && (is_global || fits(&line.object, object))
            }
            None if line.privilege == "PrivilegeAll" => line.database == database,
            None => {
                let is_there = fits(&line.database, database) && fits(&line.object, object);
                is_there
                    && line.object_type == privilege.object_type()
                    && fits(&line.privilege, privilege.stored_name())
            }
        })
    })
}

/// Returns the RBAC keys, without the users' modification times.
fn normalize(keys: &KeyMap) -> Vec<(String, String)> {
    let meta = MetaKv::new(keys, ROOT);
    let entries = path::KINDS.iter().flat_map(|kind| meta.scan(kind.prefix)).map(Result::unwrap);
    let shown = entries.map(|entry| match serde_json::from_slice::<serde_json::Map<String, Value>>(&entry.value) {
        Ok(mut fields) => {
            fields.remove("time_tick");
            (entry.key, Value::Object(fields).to_string())
        }
        Err(_) => (entry.key, entry.value.escape_ascii().to_string()),
    });
    shown.collect()
}

#[test]
fn the_recorded_cluster_has_what_its_clients_saw() {
    let expected: Value = serde_json::from_str(include_str!("../../../../tests/takeover/expected.json")).unwrap();
    let (world, report) = run_import(&recorded());
    let view = world.view();
    for (name, row) in view.access().users(None, 10).unwrap() {
        assert_eq!(json!(view.access().user_roles(&name).unwrap()), expected["users"][&name]["roles"]);
        let stored = MetaKv::new(&recorded(), ROOT).get(&format!("{}{name}", path::USERS)).unwrap().unwrap().value;
        assert_eq!(serde_json::from_slice::<Value>(&stored).unwrap()["encrypted_password"], row.password_hash);
    }
    assert_eq!(json!(view.access().group("writers").unwrap().unwrap().privileges), expected["groups"][0]["privileges"]);
    for role in ["keeper", "public", "reader"] {
        assert!(!roost_rights(&world, role).is_empty());
        assert_eq!(roost_rights(&world, role), milvus_rights(&recorded(), role), "{role}");
    }
    let moved = ["users", "roles", "roles of users", "privilege groups", "grants"].map(|kind| report.moved[kind]);
    assert_eq!(moved, [3, 4, 3, 1, 7]);
}

#[test]
fn export_restores_the_original_keys() {
    let (keys, _) = run_export(&run_import(&recorded()).0);
    assert_eq!(normalize(&keys), normalize(&recorded()));
}

#[test]
fn imported_grants_allow_what_they_did() {
    let grants = [
        ("Collection default c PrivilegeSearch", true),
        ("Global default c PrivilegeSearch", true),
        ("Collection shop  PrivilegeSearch", false),
        ("Global shop c PrivilegeCreateCollection", true),
        ("Global shop c PrivilegeCreateAlias", true),
        ("User default c PrivilegeUpdateUser", true),
        ("Collection shop c *", true),
        ("Global * * *", true),
        ("Global shop * PrivilegeAll", true),
        ("Global * * PrivilegeAll", false),
        ("Global * * PrivilegeGroupAdmin", false),
        ("Global shop * PrivilegeGroupAdmin", true),
        ("Collection shop * PrivilegeGroupReadWrite", true),
        ("Global shop  PrivilegeGroupDatabaseAdmin", true),
        ("Global shop c PrivilegeGroupCollectionAdmin", true),
        ("Global shop c PrivilegeGroupwriters", true),
        ("Global shop  PrivilegeGroupmakers", true),
        ("Global shop * PrivilegeGroupnested", false),
    ];
    let mut keys = recorded();
    put_group(&mut keys, "makers", &["CreateCollection", "CreateCollection"]);
    put_group(&mut keys, "nested", &["writers", "CollectionAdmin"]);
    for (number, (text, _)) in grants.iter().enumerate() {
        put_grant(&mut keys, &format!("r{number} {text}"));
    }
    let (world, report) = run_import(&keys);
    let (back, _) = run_export(&world);
    for (number, (text, has_effect)) in grants.into_iter().enumerate() {
        let role = format!("r{number}");
        let before = milvus_rights(&keys, &role);
        assert_eq!(before.is_empty(), !has_effect, "{text}");
        assert_eq!(roost_rights(&world, &role), before, "{text}");
        assert_eq!(milvus_rights(&back, &role), before, "{text}");
    }
    assert_mentions(&report.changed, "* on Collection shop.c to r6 becomes * on Global shop.* to r6");
    assert_mentions(&report.changed, "PrivilegeAll on Global *.* to r9 is left out");
    assert_mentions(&report.changed, "privilege group nested loses writers");
    assert_mentions(&report.changed, "grants on one collection (2, such as");
}

#[test]
fn the_report_names_the_users_who_may_do_less() {
    let mut keys = recorded();
    keys.retain(|key, _| {
        [path::USERS, path::MEMBERSHIPS].iter().all(|prefix| !String::from_utf8_lossy(key).contains(prefix))
    });
    let stored =
        recorded().into_iter().find(|(key, _)| key.ends_with(format!("{}root", path::USERS).as_bytes())).unwrap().1;
    for user in ["root", "boss", "nobody", "searcher", "local", "keeper"] {
        put(&mut keys, &format!("{}{user}", path::USERS), stored.clone());
    }
    for (user, role) in [("boss", "admin"), ("searcher", "r0"), ("local", "r1"), ("keeper", "r2")] {
        put(&mut keys, &format!("{}{user}/{role}", path::MEMBERSHIPS), Vec::new());
    }
    put_grant(&mut keys, "r0 Collection * * PrivilegeSearch");
    put_grant(&mut keys, "r1 Collection shop * PrivilegeSearch");
    put_grant(&mut keys, "r2 Global shop c PrivilegeGroupCollectionAdmin");
    let named = |keys: &KeyMap, rule: &str| {
        let line =
            report(keys).changed.lines.into_iter().find(|line| line.contains("these users") && line.contains(rule));
        line.map(|line| line.rsplit(": ").next().unwrap().to_owned()).unwrap_or_default()
    };
    assert_eq!(named(&keys, "describe"), "keeper, local, nobody");
    assert_eq!(named(&keys, "CreateAlias"), "keeper");
    assert_eq!(named(&keys, "any database"), "keeper, local");
    put_grant(&mut keys, "public Collection * * PrivilegeQuery");
    assert_eq!(named(&keys, "describe"), "");
}

#[test]
fn exported_grants_allow_what_they_did() {
    let (mut start, _) = run_import(&recorded());
    create_group(&mut start, "Admin", &["Search"]);
    create_group(&mut start, "Admin_", &["Load"]);
    create_group(&mut start, "nested", &["Admin_", "CollectionReadOnly", "All"]);
    for (text, line) in [
        ("Collection shop c *", "to keeper becomes 25 grants"),
        ("User * c *", "to keeper becomes 2 grants"),
        ("Global * * PrivilegeAll", "to keeper becomes 28 grants"),
        ("Global shop * Admin", "privilege group Admin becomes Admin__"),
        ("Global shop c nested", "nested gets the members [Load, GetLoadingProgress, GetLoadState]"),
        ("Collection shop c PrivilegeFlush", "Admin_ gets the members"),
        ("Collection shop c PrivilegeCreateOwnership", "is left out: Milvus would apply it to more"),
        ("Collection s* * PrivilegeSearch", "is left out: Milvus would read its names as patterns"),
    ] {
        let mut world = start.clone();
        for (key, _) in world.view().access().role_grants("keeper").unwrap() {
            run(&mut world, AccessCommand::Revoke(Revoke { key }));
        }
        grant(&mut world, &format!("keeper {text}"));
        let (keys, report) = run_export(&world);
        assert_eq!(milvus_rights(&keys, "keeper"), roost_rights(&world, "keeper"), "{text}");
        assert_mentions(&report.changed, line);
    }
}

#[test]
fn the_export_names_what_milvus_cannot_hold() {
    let (mut world, _) = run_import(&recorded());
    let conditional = key("reader Collection default articles PrivilegeSearch");
    run(&mut world, AccessCommand::SetCondition(SetCondition { key: conditional, condition: "false".into() }));
    run(&mut world, AccessCommand::LimitCollections(LimitCollections { user: "alice".into(), limit: Some(3) }));
    run(&mut world, AccessCommand::Revoke(Revoke { key: key("public Global * * PrivilegeListAliases") }));
    grant(&mut world, "reader Collection * * PrivilegeGroupReadOnly");
    grant(&mut world, "reader Global shop c *");
    let (keys, report) = run_export(&world);
    assert_eq!(policy_lines(&keys, "reader"), [key("reader Collection shop * PrivilegeQuery")]);
    for text in [
        "PrivilegeSearch on Collection default.articles to reader is left out: it has a condition",
        "PrivilegeGroupReadOnly on Collection *.* to reader is left out",
        "* on Global shop.c to reader is left out",
        "user alice loses the limit of 3 collections",
        "Milvus grants PrivilegeListAliases on Global *.* to public at its start",
    ] {
        assert_mentions(&report.changed, text);
    }
}

#[test]
fn implied_privileges_are_revoked_with_their_origin() {
    let mut keys = recorded();
    for privilege in ["Load", "GetLoadState", "GetLoadingProgress"] {
        put_grant(&mut keys, &format!("loader Collection shop c Privilege{privilege}"));
    }
    put_grant(&mut keys, "flusher Collection shop c PrivilegeFlush");
    let (mut world, report) = run_import(&keys);
    assert_mentions(&report.changed, "PrivilegeFlush on Collection shop.c to flusher includes GetFlushState");
    assert_eq!(roost_rights(&world, "loader"), milvus_rights(&keys, "loader"));
    run(&mut world, AccessCommand::Revoke(Revoke { key: key("loader Collection shop c PrivilegeLoad") }));
    assert_eq!(roost_rights(&world, "loader"), Rights::new());
}

#[test]
fn older_keys_and_orphans_are_read_as_milvus_does() {
    let mut keys = recorded();
    let moved = format!("{}old/Collection/shop.c", path::GRANTEES);
    for (path, value) in [
        (format!("{}old", path::ROLES), ""),
        (format!("{}old/Collection/c", path::GRANTEES), "0123456789abcdef"),
        (format!("{}0123456789abcdef/PrivilegeQuery", path::PRIVILEGES), ""),
        (format!("{}{}/PrivilegeSearch", path::PRIVILEGES, path::grantee_id(&moved)), "root"),
        (moved, "fedcba9876543210"),
        (format!("{}old/Global/*.*", path::GRANTEES), "revoked"),
        (format!("{}orphan/PrivilegeAll", path::PRIVILEGES), "root"),
        (format!("{}carol", path::USERS), r#"{"encrypted_password":"$2a$04$x","is_super":true,"later":1}"#),
        (format!("{}dave/admin", path::MEMBERSHIPS), ""),
        (format!("{}tenant/erin", path::USERS), "{}"),
    ] {
        put(&mut keys, &path, value.into());
    }
    let (world, report) = run_import(&keys);
    assert_eq!(roost_rights(&world, "old"), [("default", "c", "Query"), ("shop", "c", "Search")].into());
    assert_eq!(world.view().access().user("carol").unwrap().unwrap().password_hash, "$2a$04$x");
    assert_eq!(report.left["objects whose grants were all revoked"], 1);
    assert_eq!(report.left["privileges that belong to no role"], 1);
    assert_mentions(&report.changed, "role admin of user dave is left out");
    assert_mentions(&report.unknown, "field \"later\"");
    assert_mentions(&report.unknown, "users/tenant/erin");
}

#[test]
fn what_roost_cannot_hold_is_refused_by_name() {
    let mut keys = recorded();
    put_group(&mut keys, "PrivilegeLoad", &["Search"]);
    put(&mut keys, &format!("{}carol", path::USERS), b"{}".to_vec());
    put(&mut keys, &format!("{}0123456789abcdef/PrivilegeQuery", path::PRIVILEGES), b"root".to_vec());
    for role in ["keeper", "reader"] {
        put(&mut keys, &format!("{}{role}/Collection/c", path::GRANTEES), b"0123456789abcdef".to_vec());
    }
    let refusals = report(&keys).refusals;
    assert_mentions(&refusals, "privilege group PrivilegeLoad: Roost reserves the name");
    assert_mentions(&refusals, "user carol: Roost cannot hold it");
    assert_mentions(&refusals, "reader/Collection/c shares its id");
}
