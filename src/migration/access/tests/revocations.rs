//! Tests that every imported grant can be revoked with the same arguments that granted it in Milvus.

use proptest::prelude::*;
use roost_milvus::access::GrantOperation;
use roost_milvus::access::built_in::BUILT_IN_GROUPS;
use roost_state_machine::pb::milvus::{GrantEntity, GrantorEntity, ObjectEntity, OperatePrivilegeType, RoleEntity};
use roost_state_machine::state::CollectionChange;
use roost_state_machine::state::testing::{change, create_collection, drop_collection, migration, rename_collection};

use super::*;
use crate::testing::seeded_config;

/// The arguments of a grant request in the database `shop`. Only the v1 API has an object type.
#[derive(Clone, Copy, Debug)]
struct GrantArgs {
    object_type: Option<ObjectType>,
    object: &'static str,
    privilege: &'static str,
}

impl GrantArgs {
    /// Returns the grant as Milvus stores it.
    fn stored(self, role: &str) -> String {
        let single = Privilege::from_name(self.privilege).filter(|_| BuiltInGroup::from_name(self.privilege).is_none());
        let object_type = self.object_type.or(single.map(Privilege::object_type)).unwrap_or(ObjectType::Global);
        let object = if self.object_type == Some(ObjectType::Global) { ANY } else { self.object };
        let privilege = match single {
            Some(single) => single.stored_name().to_owned(),
            None if self.privilege == ANY => ANY.to_owned(),
            None => format!("{GROUP_PREFIX}{}", self.privilege),
        };
        format!("{role} {} shop {object} {privilege}", object_type.name())
    }

    fn revoke(self, world: &mut World, role: &str) -> Result<(), String> {
        let privilege = Some(PrivilegeEntity { name: self.privilege.into() });
        let entity = GrantEntity {
            role: Some(RoleEntity { name: role.into(), ..RoleEntity::default() }),
            object: Some(ObjectEntity { name: self.object_type.unwrap_or(ObjectType::Global).name().into() }),
            object_name: self.object.into(),
            db_name: "shop".into(),
            grantor: Some(GrantorEntity { user: None, privilege }),
        };
        let operation = GrantOperation {
            entity: &entity,
            requested_object: self.object,
            operation: OperatePrivilegeType::Revoke.into(),
            grantor: "root".into(),
            is_v2: self.object_type.is_none(),
        };
        let command = operation.into_command(&world.view()).map_err(|error| error.to_string())?;
        run(world, command);
        Ok(())
    }
}

fn all_calls() -> Vec<GrantArgs> {
    // Milvus accepts built-in groups only by their plain names, without the `Group` prefix.
    let is_single =
        |item: &Privilege| !item.is_new_in_3() && BuiltInGroup::from_stored_name(item.stored_name()).is_none();
    let singles = PrivilegeSet::ALL.iter().filter(is_single).map(Privilege::name);
    let groups = BUILT_IN_GROUPS.iter().map(|group| group.name);
    let mut calls = Vec::new();
    for privilege in singles.chain(groups).chain([ANY, "writers"]) {
        let fits = |kind: &ObjectType| {
            privilege == ANY || Privilege::from_name(privilege).is_some_and(|item| item.belongs_to(*kind))
        };
        for object_type in ObjectType::ALL.into_iter().filter(fits).map(Some).chain([None]) {
            calls.extend(["c", ANY].map(|object| GrantArgs { object_type, object, privilege }));
        }
    }
    calls
}

fn wildcard_on(object: &'static str) -> GrantArgs {
    GrantArgs { object_type: Some(ObjectType::Collection), object, privilege: ANY }
}

fn with_grants(calls: &[GrantArgs]) -> KeyMap {
    let mut keys = recorded();
    for call in calls.iter() {
        put_grant(&mut keys, &call.stored("star"));
    }
    keys
}

#[test]
fn each_grant_is_revoked_by_the_opposite_call() {
    let mut keys = recorded();
    let calls: Vec<_> = (0..).map(|number| format!("r{number}")).zip(all_calls()).collect();
    for (role, call) in calls.iter() {
        put_grant(&mut keys, &call.stored(role));
    }
    let (mut world, _) = run_import(&keys);
    for (role, call) in calls {
        assert_eq!(world.view().access().role_grants(&role).unwrap().len(), 1, "{call:?}");
        assert_eq!(call.revoke(&mut world, &role), Ok(()), "{call:?}");
        assert_eq!(world.view().access().role_grants(&role).unwrap(), [], "{call:?}");
    }
}

proptest! {
    #![proptest_config(seeded_config(8))]

    /// The import merges many grants of a role, so a revocation may find that its grant is already gone.
    #[test]
    fn no_grant_outlasts_the_revocations_in_any_order(
        calls in prop::sample::subsequence(all_calls(), 100..200).prop_shuffle(),
    ) {
        let (mut world, _) = run_import(&with_grants(&calls));
        for call in calls.iter() {
            _ = call.revoke(&mut world, "star");
        }
        prop_assert_eq!(world.view().access().role_grants("star").unwrap(), []);
    }
}

#[test]
fn a_right_lasts_while_one_of_its_grants_does() {
    let (mut world, _) = run_import(&with_grants(&[wildcard_on("c"), wildcard_on("d")]));
    let before = roost_rights(&world, "star");
    wildcard_on("c").revoke(&mut world, "star").unwrap();
    assert_eq!(roost_rights(&world, "star"), before);
    grant(&mut world, "star Global shop * *");
    wildcard_on("d").revoke(&mut world, "star").unwrap();
    assert_eq!(roost_rights(&world, "star"), before);
}

#[test]
fn a_right_on_a_collection_follows_its_rename_and_ends_with_its_drop() {
    let mut keys = recorded();
    put_grant(&mut keys, "star Collection default c *");
    let (mut world, _) = run_import(&keys);
    world.run(Command::CreateCollection(create_collection("default", "c")));
    world.run(change(CollectionChange::Rename(rename_collection("c", "d"))));
    assert_eq!(world.view().access().role_grants("star").unwrap().len(), 1);
    world.run(drop_collection("default", "d"));
    assert_eq!(world.view().access().role_grants("star").unwrap(), []);
}

#[test]
fn after_the_import_of_an_older_version_the_revocation_fails_and_names_the_grant() {
    let mut records = Vec::new();
    crate::import(&with_grants(&[wildcard_on(ANY)]), ROOT, &mut records).unwrap();
    let mut world = World::default();
    let latest = std::mem::replace(&mut world.apply_version, 10);
    migration::import(&mut world, ROOT, records).unwrap();
    world.apply_version = latest;
    let refusal = wildcard_on(ANY).revoke(&mut world, "star").unwrap_err();
    assert!(refusal.contains("into * on Global shop.* to star"), "{refusal}");
}

#[test]
fn an_export_gives_the_old_names_back() {
    let keys = with_grants(&[wildcard_on("c"), wildcard_on("d")]);
    let grantees = |keys: &KeyMap| crate::testing::paths(keys, &format!("{}star/", path::GRANTEES));
    assert_eq!(grantees(&run_export(&run_import(&keys).0).0), grantees(&keys));
}
