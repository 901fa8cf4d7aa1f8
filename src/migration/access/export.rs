//! Writes users, roles and privilege groups as Milvus 2.6.20 does, and then the grants.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use prost::Message;
use roost_core::access::built_in::BuiltInGroup;
use roost_core::access::policy::Groups;
use roost_core::access::privilege::Privilege;
use roost_core::pb::milvus::{PrivilegeEntity, PrivilegeGroupInfo};
use roost_core::state::View;
use roost_core::state::access::AccessView;

use super::{GROUP_PREFIX, StoredRole, StoredUser, export_grants, path, scope};
use crate::{Report, Result, Target};

/// A custom group as Milvus gets it. Milvus does not expand a group within a group.
#[derive(Default)]
pub(super) struct FlatGroup {
    pub name: String,
    pub members: Vec<Privilege>,
    /// These are granted beside it, because the settings may change their members.
    pub built_in: BTreeSet<String>,
}

pub(crate) fn export(view: &View<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    let runs_3 = !crate::milvus3::reasons(view, target.root_path)?.is_empty();
    let view = view.access();
    users(view, target, report)?;
    let groups = custom_groups(view, report)?;
    let mut flat_groups = BTreeMap::new();
    for name in groups.keys() {
        flat_groups.insert(name.clone(), group(name, &groups, target, report)?);
    }
    let mut roles = Vec::new();
    for (name, row) in view.roles(None, usize::MAX)? {
        check_name("role", &name, report);
        let value = serde_json::to_vec(&StoredRole { description: row.description }).map_err(io::Error::from)?;
        target.put(&format!("{}{name}", path::ROLES), value)?;
        report.count("roles");
        roles.push(name);
    }
    export_grants::export(view, &roles, (&groups, &flat_groups), runs_3, target, report)
}

fn users(view: AccessView<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    for (name, row) in view.users(None, usize::MAX)? {
        check_name("user", &name, report);
        if let Some(limit) = row.max_collections {
            report.changed.add(format!("user {name} loses the limit of {limit} collections, which Milvus cannot hold"));
        }
        let stored = StoredUser { encrypted_password: row.password_hash, description: row.description };
        target.put(&format!("{}{name}", path::USERS), serde_json::to_vec(&stored).map_err(io::Error::from)?)?;
        report.count("users");
        for role in view.roles_of(&name)? {
            target.put(&format!("{}{name}/{role}", path::MEMBERSHIPS), Vec::new())?;
            report.count("roles of users");
        }
    }
    Ok(())
}

/// Milvus would read a name with a slash as two.
fn check_name(kind: &str, name: &str, report: &mut Report) {
    if name.contains('/') {
        report.refusals.add(format!("{kind} {name}: Milvus cannot hold a name with a slash: drop it"));
    }
}

/// Returns the groups that count. A row cannot override a built-in name.
fn custom_groups(view: AccessView<'_>, report: &mut Report) -> Result<Groups> {
    let mut groups = Groups::new();
    for (name, row) in view.groups()? {
        if Privilege::named(&name).is_some() || BuiltInGroup::named(&name).is_some() {
            report.changed.add(format!("privilege group {name} is left out: it has a built-in name and no effect"));
        } else {
            groups.insert(name, row.privileges);
        }
    }
    Ok(groups)
}

fn group(name: &str, groups: &Groups, target: &mut Target<'_>, report: &mut Report) -> Result<FlatGroup> {
    check_name("privilege group", name, report);
    let flat = FlatGroup { name: free_name(name, groups), ..flatten(name, groups) };
    if flat.name != name {
        report.changed.add(format!("privilege group {name} becomes {}, because Milvus reserves its name", flat.name));
    }
    let members: Vec<&str> = flat.members.iter().map(|member| member.name()).collect();
    if groups.get(name).is_some_and(|own| *own != members) {
        report.changed.add(format!(
            "privilege group {name} gets the members [{}], because Milvus adds neither nested nor implied privileges",
            members.join(", ")
        ));
    }
    let privileges = members.into_iter().map(|name| PrivilegeEntity { name: name.to_owned() }).collect();
    let info = PrivilegeGroupInfo { group_name: flat.name.clone(), privileges };
    target.put(&format!("{}{}", path::GROUPS, flat.name), info.encode_to_vec())?;
    report.count("privilege groups");
    Ok(flat)
}

/// Milvus would take the grant of a custom group named Admin for one of its own group.
fn free_name(name: &str, groups: &Groups) -> String {
    let mut free = name.to_owned();
    while Privilege::stored(&format!("{GROUP_PREFIX}{free}")).is_some() || (free != name && groups.contains_key(&free))
    {
        free.push('_');
    }
    free
}

/// Collects what a group grants in Roost. Members such as All grant nothing there, but would in Milvus.
fn flatten(name: &str, groups: &Groups) -> FlatGroup {
    let mut flat = FlatGroup::default();
    let mut seen = BTreeSet::from([name]);
    let mut open = vec![name];
    while let Some(group) = open.pop() {
        for member in groups.get(group).into_iter().flatten() {
            match (BuiltInGroup::named(member), Privilege::named(member)) {
                (Some(built_in), _) => _ = flat.built_in.insert(built_in.stored_name()),
                (None, Some(privilege)) => flat.add(privilege),
                (None, None) if seen.insert(member) => open.push(member),
                (None, None) => {}
            }
        }
    }
    flat.members.clone().into_iter().flat_map(scope::implied).for_each(|privilege| flat.add(privilege));
    flat
}

impl FlatGroup {
    fn add(&mut self, privilege: Privilege) {
        if !privilege.is_group() && !self.members.contains(&privilege) {
            self.members.push(privilege);
        }
    }
}
