//! WAL messages for users, roles, grants and privilege groups. They go only to the control channel, in order. Milvus
//! has no message for a grant's condition.
//!
//! If an object is dropped before its create message was sent, neither message is sent. So while streaming nodes are
//! down, the number of existing objects bounds the pending messages.

use std::collections::BTreeSet;

use super::outgoing::{Outgoing, control_channel};
use super::pending::cancel_unstarted;
use crate::pb::internal::CredentialInfo;
use crate::pb::messages::{
    AlterPrivilegeGroupMessageBody, AlterPrivilegeGroupMessageHeader, AlterPrivilegeMessageBody,
    AlterPrivilegeMessageHeader, AlterRoleMessageBody, AlterRoleMessageHeader, AlterUserMessageBody,
    AlterUserMessageHeader, AlterUserRoleMessageBody, AlterUserRoleMessageHeader, DropPrivilegeGroupMessageBody,
    DropPrivilegeGroupMessageHeader, DropPrivilegeMessageBody, DropPrivilegeMessageHeader, DropRoleMessageBody,
    DropRoleMessageHeader, DropUserMessageBody, DropUserMessageHeader, DropUserRoleMessageBody,
    DropUserRoleMessageHeader, MessageType, RestoreRbacMessageBody, RestoreRbacMessageHeader, RoleBinding,
};
use crate::pb::milvus::{
    GrantEntity, GrantorEntity, ObjectEntity, PrivilegeEntity, PrivilegeGroupInfo, RbacMeta, RoleEntity, UserEntity,
    UserInfo,
};
use crate::state::access::{Grant, GrantKey, GroupMember, RestoreRbac};
use crate::state::engine::limits::MAX_GROUP_PRIVILEGES;
use crate::state::engine::tables::{PRIVILEGE_GROUPS, ROLES, USERS};
use crate::state::streaming::broadcast::lock::ResourceKey;
use crate::state::{ApplyError, CommandContext};

/// The kinds of *subject*, the object that a message is about. They are hashed into the subject id.
const USER: &str = "user";
const ROLE: &str = "role";
const BINDING: &str = "binding";
const GRANT: &str = "grant";
const GROUP: &str = "group";
const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

/// Hashes the names into a negative subject id (FNV-1a). Hashes may collide, so callers compare a message's header
/// before they cancel it.
fn subject(kind: &str, names: &[&str]) -> i64 {
    let mut hash = FNV_OFFSET_BASIS;
    for name in [kind].iter().chain(names) {
        // Names never contain the byte 0xff.
        for byte in name.bytes().chain([0xff]) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        }
    }
    !i64::try_from(hash >> 1).unwrap_or(i64::MAX)
}

fn send(
    ctx: &mut CommandContext<'_, '_>,
    control: String,
    subject_id: i64,
    outgoing: Outgoing,
) -> Result<(), ApplyError> {
    let vchannels = vec![control];
    let keys = vec![ResourceKey::access()];
    Outgoing { vchannels, keys, subject_id, ..outgoing }.send(ctx)
}

fn user_entity(name: &str) -> Option<UserEntity> {
    Some(UserEntity { name: name.to_owned() })
}

fn role_entity(name: &str, description: &str) -> RoleEntity {
    RoleEntity { name: name.to_owned(), description: description.to_owned() }
}

/// Announces a new user, or a new password or description.
pub(crate) fn user_set(ctx: &mut CommandContext<'_, '_>, name: &str, is_new: bool) -> Result<(), ApplyError> {
    let (Some(control), Some(row)) = (control_channel(ctx.txn)?, USERS.get(ctx.txn, &name.to_owned())?) else {
        return Ok(());
    };
    let id = subject(USER, &[name]);
    let user_entity = user_entity(name);
    cancel_unstarted(ctx, id, &[MessageType::AlterUser], |task, header: &AlterUserMessageHeader| {
        !task.creates && header.user_entity == user_entity
    })?;
    let credential = CredentialInfo {
        username: name.to_owned(),
        encrypted_password: row.password_hash,
        description: Some(row.description),
        ..CredentialInfo::default()
    };
    let header = AlterUserMessageHeader { user_entity };
    let body = AlterUserMessageBody { credential_info: Some(credential) };
    let outgoing = Outgoing::new(MessageType::AlterUser, &header, &body);
    send(ctx, control, id, Outgoing { is_create: is_new, ..outgoing })
}

/// Announces a dropped user. `roles` are the roles that the user had.
pub(crate) fn user_dropped(ctx: &mut CommandContext<'_, '_>, name: &str, roles: &[String]) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    for role in roles {
        cancel_binding(ctx, name, role)?;
    }
    let id = subject(USER, &[name]);
    let user_entity = user_entity(name);
    let cancelled = cancel_unstarted(ctx, id, &[MessageType::AlterUser], |_, header: &AlterUserMessageHeader| {
        header.user_entity == user_entity
    })?;
    if cancelled.iter().any(|(task, _)| task.creates) {
        return Ok(());
    }
    let header = DropUserMessageHeader { user_name: name.to_owned() };
    let outgoing = Outgoing::new(MessageType::DropUser, &header, &DropUserMessageBody {});
    send(ctx, control, id, Outgoing { is_drop: true, ..outgoing })
}

/// Announces a new role or a new description.
pub(crate) fn role_set(ctx: &mut CommandContext<'_, '_>, name: &str, is_new: bool) -> Result<(), ApplyError> {
    let (Some(control), Some(row)) = (control_channel(ctx.txn)?, ROLES.get(ctx.txn, &name.to_owned())?) else {
        return Ok(());
    };
    let id = subject(ROLE, &[name]);
    cancel_unstarted(ctx, id, &[MessageType::AlterRole], |task, header: &AlterRoleMessageHeader| {
        !task.creates && is_role(header, name)
    })?;
    let header = AlterRoleMessageHeader { role_entity: Some(role_entity(name, &row.description)) };
    let outgoing = Outgoing::new(MessageType::AlterRole, &header, &AlterRoleMessageBody {});
    send(ctx, control, id, Outgoing { is_create: is_new, ..outgoing })
}

fn is_role(header: &AlterRoleMessageHeader, name: &str) -> bool {
    header.role_entity.as_ref().is_some_and(|role| role.name == name)
}

/// Announces a dropped role, given its former `users` and `grants`. `None` means that there were too many to cancel
/// their pending messages, which are then sent before the drop.
pub(crate) fn role_dropped(
    ctx: &mut CommandContext<'_, '_>,
    name: &str,
    force: bool,
    users: Option<&[String]>,
    grants: Option<&[GrantKey]>,
) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    for user in users.into_iter().flatten() {
        cancel_binding(ctx, user, name)?;
    }
    for grant in grants.into_iter().flatten() {
        cancel_grant(ctx, grant)?;
    }
    let id = subject(ROLE, &[name]);
    if users.is_some() && grants.is_some() {
        let cancelled = cancel_unstarted(ctx, id, &[MessageType::AlterRole], |_, header: &AlterRoleMessageHeader| {
            is_role(header, name)
        })?;
        if cancelled.iter().any(|(task, _)| task.creates) {
            return Ok(());
        }
    }
    let header = DropRoleMessageHeader { role_name: name.to_owned(), force_drop: force };
    let outgoing = Outgoing::new(MessageType::DropRole, &header, &DropRoleMessageBody {});
    send(ctx, control, id, Outgoing { is_drop: true, ..outgoing })
}

fn binding(user: &str, role: &str) -> Option<RoleBinding> {
    Some(RoleBinding { user_entity: user_entity(user), role_entity: Some(role_entity(role, "")) })
}

/// Cancels pending messages about a binding. Returns whether one of them would have created it.
fn cancel_binding(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) -> Result<bool, ApplyError> {
    // The alter and drop headers have the same encoding.
    let id = subject(BINDING, &[user, role]);
    let role_binding = binding(user, role);
    let cancelled =
        cancel_unstarted(ctx, id, &[MessageType::AlterUserRole], |_, header: &AlterUserRoleMessageHeader| {
            header.role_binding == role_binding
        })?;
    Ok(cancelled.iter().any(|(task, _)| task.creates))
}

pub(crate) fn role_bound(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    let header = AlterUserRoleMessageHeader { role_binding: binding(user, role) };
    let outgoing = Outgoing::new(MessageType::AlterUserRole, &header, &AlterUserRoleMessageBody {});
    send(ctx, control, subject(BINDING, &[user, role]), Outgoing { is_create: true, ..outgoing })
}

pub(crate) fn role_unbound(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    if cancel_binding(ctx, user, role)? {
        return Ok(());
    }
    let header = DropUserRoleMessageHeader { role_binding: binding(user, role) };
    let outgoing = Outgoing::new(MessageType::DropUserRole, &header, &DropUserRoleMessageBody {});
    send(ctx, control, subject(BINDING, &[user, role]), Outgoing { is_drop: true, ..outgoing })
}

/// Converts a grant to Milvus' form, which prefixes custom group names with `PrivilegeGroup`.
fn grant_entity(key: &GrantKey, grantor: &str, of_group: bool) -> GrantEntity {
    let privilege = if of_group { format!("PrivilegeGroup{}", key.privilege) } else { key.privilege.clone() };
    let grantor = GrantorEntity { user: user_entity(grantor), privilege: Some(PrivilegeEntity { name: privilege }) };
    GrantEntity {
        role: Some(role_entity(&key.role, "")),
        object: Some(ObjectEntity { name: key.object_type.name().to_owned() }),
        object_name: key.object.clone(),
        grantor: Some(grantor),
        db_name: key.database.clone(),
    }
}

fn grant_subject(key: &GrantKey) -> i64 {
    let GrantKey { role, object_type, database, object, privilege } = key;
    subject(GRANT, &[role, object_type.name(), database, object, privilege])
}

/// Like [`cancel_binding`], for a grant.
fn cancel_grant(ctx: &mut CommandContext<'_, '_>, key: &GrantKey) -> Result<bool, ApplyError> {
    // Match regardless of the grantor, and of whether the privilege is a group.
    let cancelled = cancel_unstarted(ctx, grant_subject(key), &[MessageType::AlterPrivilege], |_, header| {
        let AlterPrivilegeMessageHeader { entity: Some(entity) } = header else { return false };
        let grantor = entity.grantor.as_ref();
        let name = grantor.and_then(|grantor| grantor.user.as_ref()).map_or("", |user| user.name.as_str());
        [false, true].into_iter().any(|of_group| *entity == grant_entity(key, name, of_group))
    })?;
    Ok(cancelled.iter().any(|(task, _)| task.creates))
}

pub(crate) fn granted(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    let entity = grant_entity(&grant.key, &grant.grantor, grant.of_group);
    let header = AlterPrivilegeMessageHeader { entity: Some(entity) };
    let outgoing = Outgoing::new(MessageType::AlterPrivilege, &header, &AlterPrivilegeMessageBody {});
    send(ctx, control, grant_subject(&grant.key), Outgoing { is_create: true, ..outgoing })
}

pub(crate) fn revoked(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    if cancel_grant(ctx, &grant.key)? {
        return Ok(());
    }
    let entity = grant_entity(&grant.key, &grant.grantor, grant.of_group);
    let header = DropPrivilegeMessageHeader { entity: Some(entity) };
    let outgoing = Outgoing::new(MessageType::DropPrivilege, &header, &DropPrivilegeMessageBody {});
    send(ctx, control, grant_subject(&grant.key), Outgoing { is_drop: true, ..outgoing })
}

fn group_info(name: &str, privileges: impl IntoIterator<Item = String>) -> PrivilegeGroupInfo {
    let privileges = privileges.into_iter().map(|name| PrivilegeEntity { name }).collect();
    PrivilegeGroupInfo { group_name: name.to_owned(), privileges }
}

/// Announces a new group, without members, as in Milvus.
pub(crate) fn group_created(ctx: &mut CommandContext<'_, '_>, name: &str) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    let outgoing = alter_group_message(name, BTreeSet::new());
    send(ctx, control, subject(GROUP, &[name]), Outgoing { is_create: true, ..outgoing })
}

fn alter_group_message(name: &str, added: BTreeSet<String>) -> Outgoing {
    let header = AlterPrivilegeGroupMessageHeader { privilege_group_info: Some(group_info(name, added)) };
    Outgoing::new(MessageType::AlterPrivilegeGroup, &header, &AlterPrivilegeGroupMessageBody {})
}

fn drop_group_message(name: &str, removed: BTreeSet<String>) -> Outgoing {
    let header = DropPrivilegeGroupMessageHeader { privilege_group_info: Some(group_info(name, removed)) };
    let outgoing = Outgoing::new(MessageType::DropPrivilegeGroup, &header, &DropPrivilegeGroupMessageBody {});
    Outgoing { is_drop: true, ..outgoing }
}

/// Cancels the group's pending messages of this type whose member count satisfies `should_cancel`. Returns their
/// members, and whether any of them would have created the group.
fn cancel_members(
    ctx: &mut CommandContext<'_, '_>,
    name: &str,
    kind: MessageType,
    should_cancel: impl Fn(usize) -> bool,
) -> Result<(BTreeSet<String>, bool), ApplyError> {
    // The alter and drop headers have the same encoding.
    let info = |header: &AlterPrivilegeGroupMessageHeader| header.privilege_group_info.clone().unwrap_or_default();
    let cancelled =
        cancel_unstarted(ctx, subject(GROUP, &[name]), &[kind], |_, header: &AlterPrivilegeGroupMessageHeader| {
            let info = info(header);
            info.group_name == name && should_cancel(info.privileges.len())
        })?;
    let creates = cancelled.iter().any(|(task, _)| task.creates);
    let members = cancelled.iter().flat_map(|(_, header)| info(header).privileges);
    Ok((members.map(|member| member.name).collect(), creates))
}

/// Announces that members were added to the group or removed from it, after its row was written. Pending messages are
/// cancelled, and their changes that still apply are sent again, removals first.
pub(crate) fn group_changed(
    ctx: &mut CommandContext<'_, '_>,
    name: &str,
    members: &[String],
    added: bool,
) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    let Some(row) = PRIVILEGE_GROUPS.get(ctx.txn, &name.to_owned())? else { return Ok(()) };
    // Merge only short removal lists: unlike the list of current members, they could grow without bound.
    let is_mergeable = |count: usize| (1..MAX_GROUP_PRIVILEGES).contains(&count);
    let (mut to_remove, _) = cancel_members(ctx, name, MessageType::DropPrivilegeGroup, is_mergeable)?;
    let (mut to_add, _) = cancel_members(ctx, name, MessageType::AlterPrivilegeGroup, |count| count > 0)?;
    let list = if added { &mut to_add } else { &mut to_remove };
    list.extend(members.iter().cloned());
    to_remove.retain(|member| !row.privileges.contains(member));
    to_add.retain(|member| row.privileges.contains(member));
    let id = subject(GROUP, &[name]);
    if !to_remove.is_empty() {
        send(ctx, control.clone(), id, drop_group_message(name, to_remove))?;
    }
    if to_add.is_empty() { Ok(()) } else { send(ctx, control, id, alter_group_message(name, to_add)) }
}

pub(crate) fn group_dropped(ctx: &mut CommandContext<'_, '_>, name: &str) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    cancel_members(ctx, name, MessageType::DropPrivilegeGroup, |count| count > 0)?;
    let (_, never_sent) = cancel_members(ctx, name, MessageType::AlterPrivilegeGroup, |_| true)?;
    if never_sent {
        Ok(())
    } else {
        send(ctx, control, subject(GROUP, &[name]), drop_group_message(name, BTreeSet::new()))
    }
}

/// Announces a whole RestoreRBAC with one message.
pub(crate) fn rbac_restored(ctx: &mut CommandContext<'_, '_>, restore: &RestoreRbac) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    let users = restore.users.iter().map(|user| UserInfo {
        user: user.name.clone(),
        password: user.password_hash.clone(),
        roles: user.roles.iter().map(|role| role_entity(role, "")).collect(),
    });
    let group = |(name, members): &(String, Vec<GroupMember>)| {
        group_info(name, members.iter().map(|member| member.name.clone()))
    };
    let meta = RbacMeta {
        users: users.collect(),
        roles: restore.roles.iter().map(|(name, description)| role_entity(name, description)).collect(),
        grants: restore.grants.iter().map(|g| grant_entity(&g.key, &g.grantor, g.of_group)).collect(),
        privilege_groups: restore.groups.iter().map(group).collect(),
    };
    let body = RestoreRbacMessageBody { rbac_meta: Some(meta) };
    let outgoing = Outgoing::new(MessageType::RestoreRbac, &RestoreRbacMessageHeader {}, &body);
    send(ctx, control, 0, outgoing)
}
