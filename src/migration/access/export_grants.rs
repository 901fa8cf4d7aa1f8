//! Writes the grants that give each role in Milvus what it has in Roost. What Milvus cannot limit is left out.

use std::collections::{BTreeMap, BTreeSet};

use roost_core::access::built_in::BuiltInGroup;
use roost_core::access::policy::Groups;
use roost_core::access::privilege::{Privilege, PrivilegeSet};
use roost_core::access::public_grants;
use roost_core::pb::store::GrantOrigin;
use roost_core::state::access::{ANY, AccessView, GrantKey, ObjectType, PUBLIC, PrivilegeLevel, ROOT};

use super::export::FlatGroup;
use super::scope::{self, PartlyGlobal};
use super::{GROUP_PREFIX, path};
use crate::{Report, Result, Target};

const WIDER: &str = "Milvus would apply it to more than Roost does";

/// The custom groups by their names in Roost.
type FlatGroups = BTreeMap<String, FlatGroup>;
/// The grants of Milvus that stand for one of Roost, or why there are none.
type Equivalent = std::result::Result<Vec<GrantKey>, &'static str>;

pub(super) fn export(
    view: AccessView<'_>,
    roles: &[String],
    (groups, flat_groups): (&Groups, &FlatGroups),
    runs_3: bool,
    target: &mut Target<'_>,
    report: &mut Report,
) -> Result<()> {
    let mut partly_global = PartlyGlobal::default();
    for role in roles {
        let mut grantors = BTreeMap::new();
        for (key, row) in view.grants_of(role)? {
            let keys = if row.condition.is_empty() { equivalent(&key, flat_groups) } else { Err("it has a condition") };
            match keys {
                Ok(mut keys) => {
                    if is_spelled_out(&key, flat_groups) {
                        // Milvus 2.6 could not read the newer privileges.
                        keys.retain(|key| runs_3 || !Privilege::stored(&key.privilege).is_some_and(Privilege::is_of_3));
                        report.changed.add(format!("the grant of {key} becomes {} grants in Milvus", keys.len()));
                    }
                    if key.privilege == ANY && !row.origins.is_empty() {
                        keys = row.origins.iter().filter_map(|origin| as_before(&key, origin)).collect();
                    }
                    partly_global.note(&key, groups);
                    grantors.extend(keys.into_iter().map(|key| (key, row.grantor.clone())));
                    report.count("grants");
                }
                Err(reason) => report.changed.add(format!("the grant of {key} is left out: {reason}")),
            }
        }
        // The grants of `public` are created together with root.
        if role == PUBLIC && view.user(ROOT)?.is_some() {
            note_defaults(&grantors, report);
        }
        write(grantors, target)?;
    }
    report.changed.add_first(partly_global.line().into_iter());
    Ok(())
}

/// Returns an imported grant under its old name, by which its grantor would revoke it.
fn as_before(key: &GrantKey, origin: &GrantOrigin) -> Option<GrantKey> {
    let object_type = ObjectType::numbered(origin.object_type)?;
    Some(GrantKey { object_type, object: origin.object.clone(), ..key.clone() })
}

fn note_defaults(grantors: &BTreeMap<GrantKey, String>, report: &mut Report) {
    let missing = public_grants().into_iter().filter(|grant| !grantors.contains_key(&grant.key));
    report.changed.add_first(missing.map(|grant| {
        format!("Milvus grants {} at its start: set common.security.enablePublicPrivilege to false", grant.key)
    }));
}

fn write(grantors: BTreeMap<GrantKey, String>, target: &mut Target<'_>) -> Result<()> {
    let mut grantees = BTreeSet::new();
    for (key, grantor) in grantors {
        let grantee = path::grantee(&key);
        let id = path::grantee_id(&grantee);
        target.put(&format!("{}{id}/{}", path::PRIVILEGES, key.privilege), grantor.into_bytes())?;
        if grantees.insert(id.clone()) {
            target.put(&grantee, id.into_bytes())?;
        }
    }
    Ok(())
}

/// Milvus takes the object type from the privilege, not from the key, and ignores the object of a global privilege.
fn equivalent(key: &GrantKey, groups: &FlatGroups) -> Equivalent {
    if !scope::is_literal(key) {
        return Err("Milvus would read its names as patterns");
    }
    let has_object = key.object != ANY;
    match (BuiltInGroup::stored(&key.privilege), Privilege::stored(&key.privilege)) {
        (Some(group), _) if has_object && group.level != PrivilegeLevel::Collection => Err(WIDER),
        (Some(_), _) => Ok(vec![key.clone()]),
        (None, Some(group)) if group.is_group() => of_old_group(key, group),
        (None, Some(one)) if one.object_type() != key.object_type => Err(WIDER),
        (None, Some(one)) if has_object && scope::has_no_object(one) => Err(WIDER),
        (None, Some(one)) => Ok(singles(key, one.with_implied())),
        (None, None) if key.privilege == ANY && has_object && key.object_type == ObjectType::Global => Err(WIDER),
        (None, None) if key.privilege == ANY => Ok(everything(key)),
        (None, None) => of_custom_group(key, groups),
    }
}

/// Whether a listing in Milvus shows several grants for this one.
fn is_spelled_out(key: &GrantKey, groups: &FlatGroups) -> bool {
    match key.privilege.as_str() {
        ANY => key.object_type != ObjectType::Global,
        "PrivilegeAll" => key.database == ANY,
        name => groups.get(name).is_some_and(|group| !group.built_in.is_empty()),
    }
}

/// Milvus applies All, Admin, ReadOnly and ReadWrite only in a database with exactly this name.
fn of_old_group(key: &GrantKey, group: Privilege) -> Equivalent {
    if key.database != ANY {
        return Ok(vec![key.clone()]);
    }
    if group.name() != "All" {
        // Their members depend on settings, so they cannot be spelled out.
        return Err("Milvus applies this group only in a named database: grant it in each one");
    }
    let of_type = |object_type| everything(&GrantKey { object_type, object: ANY.to_owned(), ..key.clone() });
    Ok(ObjectType::ALL.into_iter().flat_map(of_type).collect())
}

fn of_custom_group(key: &GrantKey, groups: &FlatGroups) -> Equivalent {
    let group = groups.get(&key.privilege).ok_or("there is no such privilege or group")?;
    if key.object != ANY && group.members.iter().copied().any(scope::has_no_object) {
        return Err(WIDER);
    }
    let named = |privilege| GrantKey { object_type: ObjectType::Global, privilege, ..key.clone() };
    let mut keys = vec![named(format!("{GROUP_PREFIX}{}", group.name))];
    for built_in in &group.built_in {
        keys.extend(equivalent(&named(built_in.clone()), groups)?);
    }
    Ok(keys)
}

/// Grants all privileges of the key's object type. In Milvus, `*` always means the global ones.
fn everything(key: &GrantKey) -> Vec<GrantKey> {
    match key.object_type {
        ObjectType::Global => vec![GrantKey { privilege: ANY.to_owned(), ..key.clone() }],
        ObjectType::Collection | ObjectType::User => singles(key, PrivilegeSet::ALL),
    }
}

/// Grants those of the privileges that have the key's object type.
fn singles(key: &GrantKey, privileges: PrivilegeSet) -> Vec<GrantKey> {
    let own = privileges.iter().filter(|one| one.object_type() == key.object_type && !one.is_group());
    own.map(|one| GrantKey { privilege: one.stored_name().to_owned(), ..key.clone() }).collect()
}
