//! Applies Milvus' unfinished broadcasts for users, roles, grants and privilege groups to an overlay of its keys.

use prost::Message as _;
use roost_state_machine::pb::common::ObjectPrivilege;
use roost_state_machine::pb::messages::{
    AlterPrivilegeGroupMessageHeader, AlterPrivilegeMessageHeader, AlterRoleMessageHeader, AlterUserMessageBody,
    AlterUserRoleMessageHeader, DropRoleMessageHeader, DropUserMessageHeader, MessageType,
};
use roost_state_machine::pb::milvus::PrivilegeGroupInfo;
use roost_state_machine::state::DEFAULT_DATABASE;
use roost_state_machine::state::catalog::name::database_or_default;
use serde_json::{Map, Value, json};

use super::overlay::Overlay;
use super::task::{Outcome, Task};
use crate::Result;
use crate::access::path::{GRANTEES, GROUPS, MEMBERSHIPS, PRIVILEGES, ROLES, USERS, grantee_id};

/// Creates or updates a user. The message omits unchanged fields.
pub(super) fn alter_user(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let info = task.required(task.body::<AlterUserMessageBody>()?.credential_info, "user")?;
    let path = format!("{USERS}{}", info.username);
    let mut stored: Map<String, Value> = match keys.get(&path)? {
        Some(entry) => serde_json::from_slice(&entry.value).map_err(|_| entry.damaged("it is not a JSON object"))?,
        None => Map::new(),
    };
    if !info.encrypted_password.is_empty() {
        stored.insert("encrypted_password".to_owned(), info.encrypted_password.into());
    }
    if let Some(description) = info.description {
        stored.insert("description".to_owned(), description.into());
    }
    keys.put(&path, Value::Object(stored).to_string().into_bytes());
    Ok(Outcome::Finished(format!("the user {}", info.username)))
}

pub(super) fn drop_user(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropUserMessageHeader { user_name } = task.header()?;
    keys.remove(&format!("{USERS}{user_name}"));
    keys.remove_all(&format!("{MEMBERSHIPS}{user_name}/"))?;
    Ok(Outcome::Finished(format!("the user {user_name}")))
}

pub(super) fn alter_role(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let role = task.required(task.header::<AlterRoleMessageHeader>()?.role_entity, "role")?;
    keys.put(&format!("{ROLES}{}", role.name), json!({ "description": role.description }).to_string().into_bytes());
    Ok(Outcome::Finished(format!("the role {}", role.name)))
}

pub(super) fn drop_role(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let DropRoleMessageHeader { role_name, .. } = task.header()?;
    keys.remove(&format!("{ROLES}{role_name}"));
    for entry in keys.list(MEMBERSHIPS)? {
        if entry.suffix().split_once('/').is_some_and(|(_, role)| role == role_name) {
            keys.remove(&format!("{MEMBERSHIPS}{}", entry.suffix()));
        }
    }
    // Keep the privilege keys: they are inert without a grantee (role and object), and legacy grantees may share them.
    keys.remove_all(&format!("{GRANTEES}{role_name}/"))?;
    Ok(Outcome::Finished(format!("the role {role_name}")))
}

/// Handles both add and remove messages, which have the same header layout. The same holds for grants and groups.
pub(super) fn change_membership(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let binding = task.required(task.header::<AlterUserRoleMessageHeader>()?.role_binding, "binding")?;
    let user = task.required(binding.user_entity, "user")?.name;
    let role = task.required(binding.role_entity, "role")?.name;
    let path = format!("{MEMBERSHIPS}{user}/{role}");
    if task.kind() == MessageType::AlterUserRole {
        keys.put(&path, Vec::new());
    } else {
        keys.remove(&path);
    }
    Ok(Outcome::Finished(format!("the user {user} and the role {role}")))
}

pub(super) fn change_grant(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let grant = task.required(task.header::<AlterPrivilegeMessageHeader>()?.entity, "grant")?;
    let role = task.required(grant.role, "role")?.name;
    let object_type = task.required(grant.object, "object")?.name;
    let grantor = task.required(grant.grantor, "grantor")?;
    let privilege = task.required(grantor.privilege, "privilege")?.name;
    let database = database_or_default(&grant.db_name);
    let legacy_path = format!("{GRANTEES}{role}/{object_type}/{}", grant.object_name);
    let path = format!("{GRANTEES}{role}/{object_type}/{database}.{}", grant.object_name);
    let legacy = keys.get(&legacy_path)?.filter(|_| database == DEFAULT_DATABASE);
    let existing = legacy.or(keys.get(&path)?).map(|entry| entry.value);
    if let Some(id) = &existing
        && keys.list(GRANTEES)?.iter().filter(|entry| entry.value == *id).count() > 1
    {
        return Ok(Outcome::Refused("another grant has the same id"));
    }
    let id = existing.as_ref().map_or_else(|| grantee_id(&path), |id| String::from_utf8_lossy(id).into_owned());
    let leaf_key = format!("{PRIVILEGES}{id}/{}", stored_privilege(&privilege));
    if task.kind() == MessageType::DropPrivilege {
        keys.remove(&leaf_key);
    } else {
        if existing.is_none() {
            // Privileges left over from an earlier grantee with this name must not take effect again.
            keys.remove_all(&format!("{PRIVILEGES}{id}/"))?;
            keys.put(&path, id.into_bytes());
        }
        if keys.get(&leaf_key)?.is_none() {
            keys.put(&leaf_key, task.required(grantor.user, "grantor")?.name.into_bytes());
        }
    }
    Ok(Outcome::Finished(format!("{privilege} on {database}.{} for the role {role}", grant.object_name)))
}

/// Returns the name as stored in etcd. Milvus has validated it, so a name that is not a privilege must be a group.
fn stored_privilege(name: &str) -> String {
    if name == "*" {
        return name.to_owned();
    }
    let single = format!("Privilege{name}");
    if ObjectPrivilege::from_str_name(&single).is_some() { single } else { format!("PrivilegeGroup{name}") }
}

/// Moves the grants on a collection to its new `(database, name)`, or removes them if `new` is `None`.
pub(super) fn move_grants(keys: &mut Overlay<'_>, old: (&str, &str), new: Option<(&str, &str)>) -> Result<()> {
    for entry in keys.list(GRANTEES)? {
        let Some((role, object)) = entry.suffix().split_once("/Collection/") else { continue };
        if object.split_once('.').unwrap_or((DEFAULT_DATABASE, object)) != old {
            continue;
        }
        keys.remove(&format!("{GRANTEES}{}", entry.suffix()));
        if let Some((database, name)) = new {
            add_privileges(keys, &format!("{GRANTEES}{role}/Collection/{database}.{name}"), &entry.value)?;
        }
    }
    Ok(())
}

/// Copies the privileges of grantee `source_id` to `grantee`, keeping those granted before its collection existed.
fn add_privileges(keys: &mut Overlay<'_>, grantee: &str, source_id: &[u8]) -> Result<()> {
    let prefix = |id: &[u8]| format!("{PRIVILEGES}{}/", String::from_utf8_lossy(id));
    let mut privileges = keys.list(&prefix(source_id))?;
    if let Some(existing) = keys.get(grantee)? {
        privileges.extend(keys.list(&prefix(&existing.value))?);
    }
    // Use the computed id: the existing id may be shared with another grantee, which must not gain privileges.
    let id = grantee_id(grantee).into_bytes();
    keys.remove_all(&prefix(&id))?;
    for privilege in privileges {
        keys.put(&format!("{}{}", prefix(&id), privilege.suffix()), privilege.value.clone());
    }
    keys.put(grantee, id);
    Ok(())
}

/// A message without privileges creates or drops the group.
pub(super) fn change_group(keys: &mut Overlay<'_>, task: &Task) -> Result<Outcome> {
    let change = task.required(task.header::<AlterPrivilegeGroupMessageHeader>()?.privilege_group_info, "group")?;
    let path = format!("{GROUPS}{}", change.group_name);
    let outcome = Outcome::Finished(format!("the privilege group {}", change.group_name));
    let is_add = task.kind() == MessageType::AlterPrivilegeGroup;
    if !is_add && change.privileges.is_empty() {
        keys.remove(&path);
        return Ok(outcome);
    }
    let existing = keys.get(&path)?.map(|entry| entry.decode::<PrivilegeGroupInfo>()).transpose()?;
    let mut privileges = existing.unwrap_or_default().privileges;
    privileges.retain(|privilege| !change.privileges.contains(privilege));
    if is_add {
        privileges.extend(change.privileges);
    }
    keys.put(&path, PrivilegeGroupInfo { group_name: change.group_name, privileges }.encode_to_vec());
    Ok(outcome)
}
