//! Writes the users, roles, grants and privilege groups migrated from Milvus. The configured limits on users and roles
//! do not apply, because they already exist. A grant has `of_group` set if its privilege is a custom group.

use std::collections::BTreeSet;

use super::stash;
use crate::error::Rejection;
use crate::pb::migration::access_record::Kind;
use crate::pb::migration::{self, AccessRecord, Membership};
use crate::state::access::{
    AccessView, Grant, GrantKey, ObjectType, check_name, grant, group, origin, role, seed_built_in_roles, user,
};
use crate::state::engine::limits::MAX_GROUP_PRIVILEGES;
use crate::state::engine::tables::{PRIVILEGE_GROUPS, USER_ROLES};
use crate::state::{ApplyError, CommandContext};

pub(super) fn put(ctx: &mut CommandContext<'_, '_>, record: AccessRecord) -> Result<(), ApplyError> {
    record.validate()?;
    seed_built_in_roles(ctx)?;
    match record.kind {
        Some(Kind::User(record)) => put_user(ctx, &record),
        Some(Kind::Role(record)) => put_role(ctx, &record),
        Some(Kind::Membership(record)) => put_membership(ctx, &record),
        Some(Kind::Group(record)) => put_group(ctx, record),
        Some(Kind::Grant(record)) => put_grant(ctx, record),
        None => Ok(()),
    }
}

fn put_user(ctx: &mut CommandContext<'_, '_>, record: &migration::User) -> Result<(), ApplyError> {
    if AccessView::new(ctx.txn).user(&record.name)?.is_some() {
        return Err(duplicate(&format!("user {}", record.name)));
    }
    if !record.keeps_password || !ctx.rules.migration_keeps_passwords() {
        return user::insert(ctx, &record.name, &record.password_hash, &record.description);
    }
    let missing =
        || Rejection::invalid(format!("Roost had no user {} yet: abort the import, and repeat it", record.name));
    let former = stash::user(ctx.txn, &record.name)?.ok_or_else(missing)?;
    user::insert(ctx, &record.name, &former.password_hash, &record.description)
}

fn put_role(ctx: &mut CommandContext<'_, '_>, record: &migration::Role) -> Result<(), ApplyError> {
    if AccessView::new(ctx.txn).role(&record.name)?.is_some() {
        return Err(duplicate(&format!("role {}", record.name)));
    }
    role::insert(ctx, &record.name, &record.description)
}

fn put_membership(ctx: &mut CommandContext<'_, '_>, Membership { user, role }: &Membership) -> Result<(), ApplyError> {
    role::ensure_exists(ctx, role)?;
    if AccessView::new(ctx.txn).user(user)?.is_none() {
        return Err(Rejection::invalid(format!("there is no user {user}")).into());
    }
    if USER_ROLES.get(ctx.txn, &(user.clone().into(), role.clone()))?.is_some() {
        return Err(duplicate(&format!("role {role} of user {user}")));
    }
    Ok(role::bind(ctx, user, role)?)
}

fn put_group(ctx: &mut CommandContext<'_, '_>, record: migration::PrivilegeGroup) -> Result<(), ApplyError> {
    if group::lookup(ctx.txn, &record.name)?.is_some() {
        return Err(duplicate(&format!("privilege group {}", record.name)));
    }
    let count = group::count(ctx.txn)?;
    group::insert(ctx, &record.name, count)?;
    PRIVILEGE_GROUPS.put(ctx.txn, &record.name, &record.row.unwrap_or_default());
    Ok(())
}

fn put_grant(ctx: &mut CommandContext<'_, '_>, record: migration::Grant) -> Result<(), ApplyError> {
    let migration::Grant { role, object_type, database, object, privilege, of_group, grantor, origins } = record;
    let object_type = ObjectType::from_number(object_type).ok_or_else(|| Rejection::invalid("unknown object type"))?;
    role::ensure_exists(ctx, &role)?;
    if of_group && group::lookup(ctx.txn, &privilege)?.is_none() {
        return Err(Rejection::invalid(format!("there is no privilege group {privilege}")).into());
    }
    let new = Grant { key: GrantKey { role, object_type, database, object, privilege }, grantor, of_group };
    if !grant::put(ctx, &new)? {
        return Err(duplicate(&format!("grant of {}", new.key)));
    }
    // `origins` are the objects that the grantors named, which may differ from the one Milvus enforced the grant on.
    Ok(origin::record(ctx, &new.key, origins)?)
}

fn duplicate(what: &str) -> ApplyError {
    Rejection::invalid(format!("the {what} exists already")).into()
}

impl AccessRecord {
    /// Checks everything that does not depend on other records.
    pub fn validate(&self) -> Result<(), Rejection> {
        match &self.kind {
            Some(Kind::User(record)) => {
                check_name("user name", &record.name)?;
                user::check_hash(&record.password_hash)?;
                user::check_description("user", &record.description)
            }
            Some(Kind::Role(record)) => {
                check_name("role name", &record.name)?;
                user::check_description("role", &record.description)
            }
            Some(Kind::Membership(record)) => {
                check_name("user name", &record.user)?;
                check_name("role name", &record.role)
            }
            Some(Kind::Group(record)) => check_group(record),
            Some(Kind::Grant(record)) => {
                check_name("role name", &record.role)?;
                check_name("database name", &record.database)?;
                check_name("object name", &record.object)?;
                check_name("privilege", &record.privilege)?;
                check_name("grantor", &record.grantor)
            }
            None => Err(Rejection::invalid("a record about access is empty")),
        }
    }
}

fn check_group(record: &migration::PrivilegeGroup) -> Result<(), Rejection> {
    check_name("privilege group name", &record.name)?;
    let members = record.row.as_ref().map(|row| row.privileges.as_slice()).unwrap_or_default();
    if members.len() > MAX_GROUP_PRIVILEGES || members.iter().collect::<BTreeSet<_>>().len() < members.len() {
        let detail = format!("a privilege group holds at most {MAX_GROUP_PRIVILEGES} names, each once");
        return Err(Rejection::invalid(detail));
    }
    members.iter().try_for_each(|member| check_name("privilege", member))
}
