//! Messages about users, roles, grants and privilege groups. They go only to the control channel, one after the other.
//! Milvus has no message for a grant's condition.
//!
//! While nodes are away, the number of existing objects bounds the pending messages. If an object is dropped before its
//! creation was sent, nodes receive neither message.

use std::collections::BTreeSet;

use super::{FULL_SINCE, Outgoing, cancel_unbegun, control_channel};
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
use crate::state::access::{Grant, GrantKey, GroupMember, Restore};
use crate::state::broadcast::lock::ResourceKey;
use crate::state::context::{CommandContext, Refusal};
use crate::state::limits::MAX_GROUP_PRIVILEGES;
use crate::state::tables::{PRIVILEGE_GROUPS, ROLES, USERS};

/// The kinds of subjects, which are part of the hash.
const USER: &str = "user";
const ROLE: &str = "role";
const BINDING: &str = "binding";
const GRANT: &str = "grant";
const GROUP: &str = "group";

/// Returns a negative id that is equal for equal names (FNV-1a). Hashes may collide, so a message is compared before it
/// is cancelled.
fn subject(kind: &str, names: &[&str]) -> i64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for name in [kind].iter().chain(names) {
        // Names never contain the byte 0xff.
        for byte in name.bytes().chain([0xff]) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
    !i64::try_from(hash >> 1).unwrap_or(i64::MAX)
}

/// Returns the control channel, or `None` if no message is sent.
fn control(ctx: &CommandContext<'_, '_>) -> Result<Option<String>, Refusal> {
    if ctx.apply_version < FULL_SINCE {
        return Ok(None);
    }
    Ok(control_channel(ctx.txn)?)
}

fn send(ctx: &mut CommandContext<'_, '_>, control: String, subject_id: i64, outgoing: Outgoing) -> Result<(), Refusal> {
    let (vchannels, keys) = (vec![control], vec![ResourceKey::access()]);
    Outgoing { vchannels, keys, subject_id, ..outgoing }.send(ctx)
}

fn user_entity(name: &str) -> Option<UserEntity> {
    Some(UserEntity { name: name.to_owned() })
}

fn role_entity(name: &str, description: &str) -> RoleEntity {
    RoleEntity { name: name.to_owned(), description: description.to_owned() }
}

/// Announces a new user, or a new password or description.
pub(in crate::state) fn user_set(ctx: &mut CommandContext<'_, '_>, name: &str, is_new: bool) -> Result<(), Refusal> {
    let (Some(control), Some(row)) = (control(ctx)?, USERS.get(ctx.txn, &name.to_owned())?) else { return Ok(()) };
    let (id, user_entity) = (subject(USER, &[name]), user_entity(name));
    cancel_unbegun(ctx, id, &[MessageType::AlterUser], |task, header: &AlterUserMessageHeader| {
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
    send(ctx, control, id, Outgoing { creates: is_new, ..outgoing })
}

/// `roles` are the roles that the user had.
pub(in crate::state) fn user_dropped(
    ctx: &mut CommandContext<'_, '_>,
    name: &str,
    roles: &[String],
) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
    for role in roles {
        cancel_binding(ctx, name, role)?;
    }
    let (id, user_entity) = (subject(USER, &[name]), user_entity(name));
    let taken = cancel_unbegun(ctx, id, &[MessageType::AlterUser], |_, header: &AlterUserMessageHeader| {
        header.user_entity == user_entity
    })?;
    if taken.iter().any(|(task, _)| task.creates) {
        return Ok(());
    }
    let header = DropUserMessageHeader { user_name: name.to_owned() };
    let outgoing = Outgoing::new(MessageType::DropUser, &header, &DropUserMessageBody {});
    send(ctx, control, id, Outgoing { takes_away: true, ..outgoing })
}

/// Announces a new role or a new description.
pub(in crate::state) fn role_set(ctx: &mut CommandContext<'_, '_>, name: &str, is_new: bool) -> Result<(), Refusal> {
    let (Some(control), Some(row)) = (control(ctx)?, ROLES.get(ctx.txn, &name.to_owned())?) else { return Ok(()) };
    let id = subject(ROLE, &[name]);
    cancel_unbegun(ctx, id, &[MessageType::AlterRole], |task, header: &AlterRoleMessageHeader| {
        !task.creates && is_role(header, name)
    })?;
    let header = AlterRoleMessageHeader { role_entity: Some(role_entity(name, &row.description)) };
    let outgoing = Outgoing::new(MessageType::AlterRole, &header, &AlterRoleMessageBody {});
    send(ctx, control, id, Outgoing { creates: is_new, ..outgoing })
}

fn is_role(header: &AlterRoleMessageHeader, name: &str) -> bool {
    header.role_entity.as_ref().is_some_and(|role| role.name == name)
}

/// `users` and `grants` are those that the role had. `None` means too many to cancel their pending messages, which are
/// then sent before this one.
pub(in crate::state) fn role_dropped(
    ctx: &mut CommandContext<'_, '_>,
    name: &str,
    force: bool,
    users: Option<&[String]>,
    grants: Option<&[GrantKey]>,
) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
    for user in users.into_iter().flatten() {
        cancel_binding(ctx, user, name)?;
    }
    for grant in grants.into_iter().flatten() {
        cancel_grant(ctx, grant)?;
    }
    let id = subject(ROLE, &[name]);
    if users.is_some() && grants.is_some() {
        let taken = cancel_unbegun(ctx, id, &[MessageType::AlterRole], |_, header: &AlterRoleMessageHeader| {
            is_role(header, name)
        })?;
        if taken.iter().any(|(task, _)| task.creates) {
            return Ok(());
        }
    }
    let header = DropRoleMessageHeader { role_name: name.to_owned(), force_drop: force };
    let outgoing = Outgoing::new(MessageType::DropRole, &header, &DropRoleMessageBody {});
    send(ctx, control, id, Outgoing { takes_away: true, ..outgoing })
}

fn binding(user: &str, role: &str) -> Option<RoleBinding> {
    Some(RoleBinding { user_entity: user_entity(user), role_entity: Some(role_entity(role, "")) })
}

/// Cancels pending messages about a binding. Returns whether one of them would have created it.
fn cancel_binding(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) -> Result<bool, Refusal> {
    // Both kinds of header have the same encoding.
    let (id, role_binding) = (subject(BINDING, &[user, role]), binding(user, role));
    let taken = cancel_unbegun(ctx, id, &[MessageType::AlterUserRole], |_, header: &AlterUserRoleMessageHeader| {
        header.role_binding == role_binding
    })?;
    Ok(taken.iter().any(|(task, _)| task.creates))
}

/// Announces that the user has a new role.
pub(in crate::state) fn bound(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
    let header = AlterUserRoleMessageHeader { role_binding: binding(user, role) };
    let outgoing = Outgoing::new(MessageType::AlterUserRole, &header, &AlterUserRoleMessageBody {});
    send(ctx, control, subject(BINDING, &[user, role]), Outgoing { creates: true, ..outgoing })
}

/// Announces that the user has lost a role.
pub(in crate::state) fn unbound(ctx: &mut CommandContext<'_, '_>, user: &str, role: &str) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
    if cancel_binding(ctx, user, role)? {
        return Ok(());
    }
    let header = DropUserRoleMessageHeader { role_binding: binding(user, role) };
    let outgoing = Outgoing::new(MessageType::DropUserRole, &header, &DropUserRoleMessageBody {});
    send(ctx, control, subject(BINDING, &[user, role]), Outgoing { takes_away: true, ..outgoing })
}

/// Milvus' grants have a prefix before the names of custom groups.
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

fn of_grant(key: &GrantKey) -> i64 {
    let GrantKey { role, object_type, database, object, privilege } = key;
    subject(GRANT, &[role, object_type.name(), database, object, privilege])
}

/// Like [`cancel_binding`], for a grant.
fn cancel_grant(ctx: &mut CommandContext<'_, '_>, key: &GrantKey) -> Result<bool, Refusal> {
    // Grantor and type of the privilege are ignored.
    let taken = cancel_unbegun(ctx, of_grant(key), &[MessageType::AlterPrivilege], |_, header| {
        let AlterPrivilegeMessageHeader { entity: Some(entity) } = header else { return false };
        let grantor = entity.grantor.as_ref();
        let by = grantor.and_then(|grantor| grantor.user.as_ref()).map_or("", |user| user.name.as_str());
        [false, true].into_iter().any(|of_group| *entity == grant_entity(key, by, of_group))
    })?;
    Ok(taken.iter().any(|(task, _)| task.creates))
}

/// Announces a new grant.
pub(in crate::state) fn granted(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
    let entity = grant_entity(&grant.key, &grant.grantor, grant.of_group);
    let header = AlterPrivilegeMessageHeader { entity: Some(entity) };
    let outgoing = Outgoing::new(MessageType::AlterPrivilege, &header, &AlterPrivilegeMessageBody {});
    send(ctx, control, of_grant(&grant.key), Outgoing { creates: true, ..outgoing })
}

/// Announces that the grant of this grantor was revoked.
pub(in crate::state) fn revoked(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
    if cancel_grant(ctx, &grant.key)? {
        return Ok(());
    }
    let entity = grant_entity(&grant.key, &grant.grantor, grant.of_group);
    let header = DropPrivilegeMessageHeader { entity: Some(entity) };
    let outgoing = Outgoing::new(MessageType::DropPrivilege, &header, &DropPrivilegeMessageBody {});
    send(ctx, control, of_grant(&grant.key), Outgoing { takes_away: true, ..outgoing })
}

fn group_info(name: &str, privileges: impl IntoIterator<Item = String>) -> PrivilegeGroupInfo {
    let privileges = privileges.into_iter().map(|name| PrivilegeEntity { name }).collect();
    PrivilegeGroupInfo { group_name: name.to_owned(), privileges }
}

/// Announces a new group, without members, as in Milvus.
pub(in crate::state) fn group_created(ctx: &mut CommandContext<'_, '_>, name: &str) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
    let outgoing = group_altered(name, BTreeSet::new());
    send(ctx, control, subject(GROUP, &[name]), Outgoing { creates: true, ..outgoing })
}

fn group_altered(name: &str, added: BTreeSet<String>) -> Outgoing {
    let header = AlterPrivilegeGroupMessageHeader { privilege_group_info: Some(group_info(name, added)) };
    Outgoing::new(MessageType::AlterPrivilegeGroup, &header, &AlterPrivilegeGroupMessageBody {})
}

fn group_reduced(name: &str, removed: BTreeSet<String>) -> Outgoing {
    let header = DropPrivilegeGroupMessageHeader { privilege_group_info: Some(group_info(name, removed)) };
    let outgoing = Outgoing::new(MessageType::DropPrivilegeGroup, &header, &DropPrivilegeGroupMessageBody {});
    Outgoing { takes_away: true, ..outgoing }
}

/// Cancels pending messages of this type about the group. Returns their members, and whether one would have created the
/// group.
fn cancel_members(
    ctx: &mut CommandContext<'_, '_>,
    name: &str,
    kind: MessageType,
    gives_way: impl Fn(usize) -> bool,
) -> Result<(BTreeSet<String>, bool), Refusal> {
    // Both kinds of header have the same encoding.
    let info = |header: &AlterPrivilegeGroupMessageHeader| header.privilege_group_info.clone().unwrap_or_default();
    let taken =
        cancel_unbegun(ctx, subject(GROUP, &[name]), &[kind], |_, header: &AlterPrivilegeGroupMessageHeader| {
            let info = info(header);
            info.group_name == name && gives_way(info.privileges.len())
        })?;
    let creates = taken.iter().any(|(task, _)| task.creates);
    let members = taken.iter().flat_map(|(_, header)| info(header).privileges);
    Ok((members.map(|member| member.name).collect(), creates))
}

/// Announces that members were added to the group or removed from it, after its row was written. Pending messages are
/// cancelled, and their changes that still apply are sent again, removals first.
pub(in crate::state) fn group_changed(
    ctx: &mut CommandContext<'_, '_>,
    name: &str,
    members: &[String],
    added: bool,
) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
    let Some(row) = PRIVILEGE_GROUPS.get(ctx.txn, &name.to_owned())? else { return Ok(()) };
    // The list of removed members could grow without limit; the list of present members cannot.
    let some = |count: usize| (1..MAX_GROUP_PRIVILEGES).contains(&count);
    let (mut gone, _) = cancel_members(ctx, name, MessageType::DropPrivilegeGroup, some)?;
    let (mut there, _) = cancel_members(ctx, name, MessageType::AlterPrivilegeGroup, |count| count > 0)?;
    let list = if added { &mut there } else { &mut gone };
    list.extend(members.iter().cloned());
    gone.retain(|member| !row.privileges.contains(member));
    there.retain(|member| row.privileges.contains(member));
    let id = subject(GROUP, &[name]);
    if !gone.is_empty() {
        send(ctx, control.clone(), id, group_reduced(name, gone))?;
    }
    match there.is_empty() {
        true => Ok(()),
        false => send(ctx, control, id, group_altered(name, there)),
    }
}

pub(in crate::state) fn group_dropped(ctx: &mut CommandContext<'_, '_>, name: &str) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
    cancel_members(ctx, name, MessageType::DropPrivilegeGroup, |count| count > 0)?;
    let (_, never_sent) = cancel_members(ctx, name, MessageType::AlterPrivilegeGroup, |_| true)?;
    match never_sent {
        true => Ok(()),
        false => send(ctx, control, subject(GROUP, &[name]), group_reduced(name, BTreeSet::new())),
    }
}

/// Announces a whole restored backup with one message.
pub(in crate::state) fn restored(ctx: &mut CommandContext<'_, '_>, restore: &Restore) -> Result<(), Refusal> {
    let Some(control) = control(ctx)? else { return Ok(()) };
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
        grants: restore.grants.iter().map(|one| grant_entity(&one.key, &one.grantor, one.of_group)).collect(),
        privilege_groups: restore.groups.iter().map(group).collect(),
    };
    let body = RestoreRbacMessageBody { rbac_meta: Some(meta) };
    let outgoing = Outgoing::new(MessageType::RestoreRbac, &RestoreRbacMessageHeader {}, &body);
    send(ctx, control, 0, outgoing)
}
