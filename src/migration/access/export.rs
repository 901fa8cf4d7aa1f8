//! Exports users, roles, privilege groups and grants in the format of Milvus 2.6.20.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use prost::Message;
use roost_milvus::access::built_in::BuiltInGroup;
use roost_milvus::access::policy::GroupMembers;
use roost_milvus::access::privilege::Privilege;
use roost_state_machine::pb::milvus::{PrivilegeEntity, PrivilegeGroupInfo};
use roost_state_machine::state::View;
use roost_state_machine::state::access::AccessView;

use super::{GROUP_PREFIX, StoredRole, StoredUser, export_grants, path, scope};
use crate::{KvSink, MigrationReport, Result};

/// A custom privilege group with its nested groups expanded, because Milvus does not expand them.
#[derive(Default)]
pub(super) struct FlatGroup {
    pub name: String,
    pub members: Vec<Privilege>,
    /// Nested built-in groups. They are granted separately, because the configuration can change their members.
    pub built_in: BTreeSet<String>,
}

pub(crate) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    let is_milvus3 = !crate::cluster::used_features(view, sink.root_path)?.is_empty();
    let view = view.access();
    export_users(view, sink, report)?;
    let groups = custom_groups(view, report)?;
    let mut flat_groups = BTreeMap::new();
    for name in groups.keys() {
        flat_groups.insert(name.clone(), put_group(name, &groups, sink, report)?);
    }
    let mut roles = Vec::new();
    for (name, row) in view.roles(None, usize::MAX)? {
        check_name("role", &name, report);
        let value = serde_json::to_vec(&StoredRole { description: row.description }).map_err(io::Error::from)?;
        sink.put(&format!("{}{name}", path::ROLES), value)?;
        report.count("roles");
        roles.push(name);
    }
    export_grants::export(view, &roles, (&groups, &flat_groups), is_milvus3, sink, report)
}

fn export_users(view: AccessView<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    for (name, row) in view.users(None, usize::MAX)? {
        check_name("user", &name, report);
        if let Some(limit) = row.max_collections {
            report.changed.add(format!("user {name} loses the limit of {limit} collections, which Milvus cannot hold"));
        }
        if view.previous_password(&name)?.is_some_and(|previous| previous.generation != row.generation) {
            report.changed.add(format!("user {name} keeps only the newer of two passwords"));
        }
        let stored = StoredUser { encrypted_password: row.password_hash, description: row.description };
        sink.put(&format!("{}{name}", path::USERS), serde_json::to_vec(&stored).map_err(io::Error::from)?)?;
        report.count("users");
        for role in view.user_roles(&name)? {
            sink.put(&format!("{}{name}/{role}", path::MEMBERSHIPS), Vec::new())?;
            report.count("roles of users");
        }
    }
    Ok(())
}

/// Refuses a name that contains a slash, which Milvus would parse as two key components.
fn check_name(kind: &str, name: &str, report: &mut MigrationReport) {
    if name.contains('/') {
        report.refusals.add(format!("{kind} {name}: Milvus cannot hold a name with a slash: drop it"));
    }
}

/// Returns the custom groups, except those with a built-in name, which have no effect.
fn custom_groups(view: AccessView<'_>, report: &mut MigrationReport) -> Result<GroupMembers> {
    let mut groups = GroupMembers::new();
    for (name, row) in view.groups()? {
        if Privilege::from_name(&name).is_some() || BuiltInGroup::from_name(&name).is_some() {
            report.changed.add(format!("privilege group {name} is left out: it has a built-in name and no effect"));
        } else {
            groups.insert(name, row.privileges);
        }
    }
    Ok(groups)
}

fn put_group(
    name: &str,
    groups: &GroupMembers,
    sink: &mut KvSink<'_>,
    report: &mut MigrationReport,
) -> Result<FlatGroup> {
    check_name("privilege group", name, report);
    let flat = FlatGroup { name: unreserved_name(name, groups), ..flatten(name, groups) };
    if flat.name != name {
        report.changed.add(format!("privilege group {name} becomes {}, because Milvus reserves its name", flat.name));
    }
    let members: Vec<&str> = flat.members.iter().map(|member| member.name()).collect();
    if groups.get(name).is_some_and(|original| *original != members) {
        report.changed.add(format!(
            "privilege group {name} gets the members [{}], because Milvus adds neither nested nor implied privileges",
            members.join(", ")
        ));
    }
    let privileges = members.into_iter().map(|name| PrivilegeEntity { name: name.to_owned() }).collect();
    let info = PrivilegeGroupInfo { group_name: flat.name.clone(), privileges };
    sink.put(&format!("{}{}", path::GROUPS, flat.name), info.encode_to_vec())?;
    report.count("privilege groups");
    Ok(flat)
}

/// Appends underscores to a reserved name such as Admin, which Milvus would mistake for its built-in group.
fn unreserved_name(name: &str, groups: &GroupMembers) -> String {
    let mut candidate = name.to_owned();
    while Privilege::from_stored_name(&format!("{GROUP_PREFIX}{candidate}")).is_some()
        || (candidate != name && groups.contains_key(&candidate))
    {
        candidate.push('_');
    }
    candidate
}

/// Collects what a group grants in Roost. Skips members such as All, which grant nothing in Roost but would in Milvus.
fn flatten(name: &str, groups: &GroupMembers) -> FlatGroup {
    let mut flat = FlatGroup::default();
    let mut seen = BTreeSet::from([name]);
    let mut pending = vec![name];
    while let Some(group) = pending.pop() {
        for member in groups.get(group).into_iter().flatten() {
            match (BuiltInGroup::from_name(member), Privilege::from_name(member)) {
                (Some(built_in), _) => _ = flat.built_in.insert(built_in.stored_name()),
                (None, Some(privilege)) => flat.add(privilege),
                (None, None) if seen.insert(member) => pending.push(member),
                (None, None) => {}
            }
        }
    }
    for privilege in flat.members.clone().into_iter().flat_map(scope::implied) {
        flat.add(privilege);
    }
    flat
}

impl FlatGroup {
    fn add(&mut self, privilege: Privilege) {
        if !privilege.is_group() && !self.members.contains(&privilege) {
            self.members.push(privilege);
        }
    }
}
