//! Exports grants so that each role keeps its permissions. Grants that Milvus cannot scope as narrowly are skipped.

use std::collections::{BTreeMap, BTreeSet};

use roost_milvus::access::built_in::BuiltInGroup;
use roost_milvus::access::policy::GroupMembers;
use roost_milvus::access::privilege::{Privilege, PrivilegeSet};
use roost_milvus::access::public_grants;
use roost_state_machine::pb::store::GrantOrigin;
use roost_state_machine::state::access::{ANY, AccessView, GrantKey, ObjectType, PUBLIC, PrivilegeLevel, ROOT};

use super::export::FlatGroup;
use super::scope::{self, ScopedGlobalGrants};
use super::{GROUP_PREFIX, path};
use crate::{KvSink, MigrationReport, Result};

const TOO_BROAD: &str = "Milvus would apply it to more than Roost does";

/// The flattened custom privilege groups, keyed by their names in Roost.
type FlatGroups = BTreeMap<String, FlatGroup>;
/// The Milvus grants that are equivalent to one Roost grant, or the reason why there are none.
type MilvusGrants = std::result::Result<Vec<GrantKey>, &'static str>;

pub(super) fn export(
    view: AccessView<'_>,
    roles: &[String],
    (groups, flat_groups): (&GroupMembers, &FlatGroups),
    is_milvus3: bool,
    sink: &mut KvSink<'_>,
    report: &mut MigrationReport,
) -> Result<()> {
    let mut scoped_globals = ScopedGlobalGrants::default();
    for role in roles {
        let mut grantors = BTreeMap::new();
        for (key, row) in view.role_grants(role)? {
            let keys = if row.condition.is_empty() { to_milvus(&key, flat_groups) } else { Err("it has a condition") };
            match keys {
                Ok(mut keys) => {
                    if is_expanded(&key, flat_groups) {
                        // Milvus 2.6 cannot read the privileges that were added in 3.0.
                        keys.retain(|key| {
                            is_milvus3
                                || !Privilege::from_stored_name(&key.privilege).is_some_and(Privilege::is_new_in_3)
                        });
                        report.changed.add(format!("the grant of {key} becomes {} grants in Milvus", keys.len()));
                    }
                    if key.privilege == ANY && !row.origins.is_empty() {
                        keys = row.origins.iter().filter_map(|origin| original_key(&key, origin)).collect();
                    }
                    scoped_globals.record(&key, groups);
                    grantors.extend(keys.into_iter().map(|key| (key, row.grantor.clone())));
                    report.count("grants");
                }
                Err(reason) => report.changed.add(format!("the grant of {key} is left out: {reason}")),
            }
        }
        // The default grants of `public` are created together with the root user.
        if role == PUBLIC && view.user(ROOT)?.is_some() {
            report_revoked_defaults(&grantors, report);
        }
        put_grants(grantors, sink)?;
    }
    report.changed.prepend(scoped_globals.summary().into_iter());
    Ok(())
}

/// Returns the key of the Milvus grant (`origin`) that this grant was imported from, so that users can revoke it again.
fn original_key(key: &GrantKey, origin: &GrantOrigin) -> Option<GrantKey> {
    let object_type = ObjectType::from_number(origin.object_type)?;
    Some(GrantKey { object_type, object: origin.object.clone(), ..key.clone() })
}

fn report_revoked_defaults(grantors: &BTreeMap<GrantKey, String>, report: &mut MigrationReport) {
    let missing = public_grants().into_iter().filter(|grant| !grantors.contains_key(&grant.key));
    report.changed.prepend(missing.map(|grant| {
        format!("Milvus grants {} at its start: set common.security.enablePublicPrivilege to false", grant.key)
    }));
}

fn put_grants(grantors: BTreeMap<GrantKey, String>, sink: &mut KvSink<'_>) -> Result<()> {
    let mut grantees = BTreeSet::new();
    for (key, grantor) in grantors {
        let grantee = path::grantee(&key);
        let id = path::grantee_id(&grantee);
        sink.put(&format!("{}{id}/{}", path::PRIVILEGES, key.privilege), grantor.into_bytes())?;
        if grantees.insert(id.clone()) {
            sink.put(&grantee, id.into_bytes())?;
        }
    }
    Ok(())
}

/// Milvus takes the object type from the privilege, not from the key, and ignores the object of a global privilege.
fn to_milvus(key: &GrantKey, groups: &FlatGroups) -> MilvusGrants {
    if !scope::is_literal(key) {
        return Err("Milvus would read its names as patterns");
    }
    let has_object = key.object != ANY;
    match (BuiltInGroup::from_stored_name(&key.privilege), Privilege::from_stored_name(&key.privilege)) {
        (Some(group), _) if has_object && group.level != PrivilegeLevel::Collection => Err(TOO_BROAD),
        (Some(_), _) => Ok(vec![key.clone()]),
        (None, Some(group)) if group.is_group() => expand_legacy_group(key, group),
        (None, Some(privilege)) if privilege.object_type() != key.object_type => Err(TOO_BROAD),
        (None, Some(privilege)) if has_object && scope::has_no_object(privilege) => Err(TOO_BROAD),
        (None, Some(privilege)) => Ok(expand_set(key, privilege.with_implied())),
        (None, None) if key.privilege == ANY && has_object && key.object_type == ObjectType::Global => Err(TOO_BROAD),
        (None, None) if key.privilege == ANY => Ok(expand_wildcard(key)),
        (None, None) => expand_custom_group(key, groups),
    }
}

/// Whether this grant becomes several grants in Milvus.
fn is_expanded(key: &GrantKey, groups: &FlatGroups) -> bool {
    match key.privilege.as_str() {
        ANY => key.object_type != ObjectType::Global,
        "PrivilegeAll" => key.database == ANY,
        name => groups.get(name).is_some_and(|group| !group.built_in.is_empty()),
    }
}

/// Milvus applies All, Admin, ReadOnly and ReadWrite only if the database name matches exactly, so `*` does not work.
fn expand_legacy_group(key: &GrantKey, group: Privilege) -> MilvusGrants {
    if key.database != ANY {
        return Ok(vec![key.clone()]);
    }
    if group.name() != "All" {
        // The members of these groups depend on the configuration, so they cannot be expanded.
        return Err("Milvus applies this group only in a named database: grant it in each one");
    }
    let expand = |object_type| expand_wildcard(&GrantKey { object_type, object: ANY.to_owned(), ..key.clone() });
    Ok(ObjectType::ALL.into_iter().flat_map(expand).collect())
}

fn expand_custom_group(key: &GrantKey, groups: &FlatGroups) -> MilvusGrants {
    let group = groups.get(&key.privilege).ok_or("there is no such privilege or group")?;
    if key.object != ANY && group.members.iter().copied().any(scope::has_no_object) {
        return Err(TOO_BROAD);
    }
    let key_for = |privilege| GrantKey { object_type: ObjectType::Global, privilege, ..key.clone() };
    let mut keys = vec![key_for(format!("{GROUP_PREFIX}{}", group.name))];
    for built_in in &group.built_in {
        keys.extend(to_milvus(&key_for(built_in.clone()), groups)?);
    }
    Ok(keys)
}

/// Returns grants for all privileges of the key's object type. In Milvus, `*` always means the global privileges.
fn expand_wildcard(key: &GrantKey) -> Vec<GrantKey> {
    match key.object_type {
        ObjectType::Global => vec![GrantKey { privilege: ANY.to_owned(), ..key.clone() }],
        ObjectType::Collection | ObjectType::User => expand_set(key, PrivilegeSet::ALL),
    }
}

fn expand_set(key: &GrantKey, privileges: PrivilegeSet) -> Vec<GrantKey> {
    let matching = privileges.iter().filter(|item| item.object_type() == key.object_type && !item.is_group());
    matching.map(|item| GrantKey { privilege: item.stored_name().to_owned(), ..key.clone() }).collect()
}
