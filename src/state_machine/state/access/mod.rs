//! Access control: users with hashed passwords, roles, grants and privilege groups.
//!
//! A privilege here is only a name: `PrivilegeLoad`, `*`, or a custom group. `src/core/access` defines the meaning of
//! these names and checks calls against them. Apply keeps the rows consistent with each other.

mod cascade;
mod command;
pub(super) mod grant;
pub(super) mod group;
pub(super) mod origin;
mod restore;
pub(super) mod role;
mod shift;
mod sweep;
pub(super) mod user;

use std::io;

use roost_raft::kv::{Read, Txn};

pub use command::{AccessCommand, AccessEvent};
pub use grant::{Grant, GrantKey, ObjectType, Revoke, SetCondition};
pub use group::{ChangeGroup, CreateGroup, DropGroup, GroupMember, PrivilegeLevel};
pub use restore::{Restore, RestoredUser};
pub use role::{AlterRole, BindRole, CreateRole, DropRole, missing_role};
pub use user::{CreateRoot, CreateUser, DropUser, UpdateUser};

pub(super) use cascade::{delete_object_grants, rename_object};

use self::shift::ShiftCache;
use super::Event;
use super::context::CommandContext;
use super::limits::MAX_NAME_BYTES;
use super::table::Name;
use super::tables::{ACCESS_TOTALS, PRIVILEGE_GROUPS, ROLE_USERS, ROLES, USER_ROLES, USERS};
use crate::error::Rejection;
use crate::pb::store;

/// The user who passes every check. The first leader creates it, and it cannot be deleted.
pub const ROOT: &str = "root";
/// The role with all privileges.
pub const ADMIN: &str = "admin";
/// The role of every user.
pub const PUBLIC: &str = "public";
/// Matches any object, any database or any privilege.
pub const ANY: &str = "*";

/// The first apply version whose rejections all have the texts of Milvus 2.6. Some had those of an older version.
const TEXTS_SINCE: u32 = 8;

/// Whether the role always exists and can neither be altered nor dropped.
pub fn is_built_in(role: &str) -> bool {
    role == ADMIN || role == PUBLIC
}

/// Writes the built-in roles before the first command that needs roles.
pub(super) fn seed_built_in_roles(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    if ACCESS_TOTALS.get(ctx.txn, &())?.is_some() {
        return Ok(());
    }
    for role in [ADMIN, PUBLIC] {
        ROLES.put(ctx.txn, &role.to_owned(), &store::Role::default());
    }
    ACCESS_TOTALS.put(ctx.txn, &(), &store::AccessTotals { roles: 2, ..store::AccessTotals::default() });
    // Subscribers that read the tables earlier do not have these roles.
    ctx.events.push(Event::Access(AccessEvent::Everything));
    Ok(())
}

/// Writes the built-in roles into emptied tables. Generations go on, because nodes remember verified passwords by them.
pub(super) fn begin_anew(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    let generation = ACCESS_TOTALS.get_or_default(ctx.txn, &())?.generation;
    ACCESS_TOTALS.delete_if_there(ctx.txn, &())?;
    seed_built_in_roles(ctx)?;
    count(ctx.txn, |totals| {
        totals.generation = generation;
        Some(())
    })
}

/// Changes the counts. Fails if one would fall below zero or overflow.
fn count(txn: &mut Txn<'_>, with: impl FnOnce(&mut store::AccessTotals) -> Option<()>) -> io::Result<()> {
    let mut totals = ACCESS_TOTALS.get(txn, &())?.ok_or_else(|| ACCESS_TOTALS.missing(&()))?;
    let wrong = || ACCESS_TOTALS.corrupt(&ACCESS_TOTALS.key(&()), "a count would leave its range");
    with(&mut totals).ok_or_else(wrong)?;
    ACCESS_TOTALS.put(txn, &(), &totals);
    Ok(())
}

/// Checks the length of a name: keys hold names behind one byte of length. The services check all other rules for
/// names.
pub(super) fn check_name(what: &str, name: &str) -> Result<(), Rejection> {
    match name.len() {
        1..=MAX_NAME_BYTES => Ok(()),
        0 => Err(Rejection::invalid(format!("{what} is empty"))),
        length => {
            let detail = format!("{what} of {length} bytes, at most {MAX_NAME_BYTES}");
            Err(Rejection::ParameterTooLarge { detail })
        }
    }
}

/// Queries over the access tables. The caller chooses the size of pages.
#[derive(Clone, Copy)]
pub struct AccessView<'a> {
    read: &'a dyn Read,
}

impl<'a> AccessView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        AccessView { read }
    }

    /// Whether the privileges and groups are those of Milvus 3.0.
    pub fn runs_3(&self) -> std::io::Result<bool> {
        crate::state::worker::runs_3(self.read)
    }

    /// Whether some node knows the privilege ImportBinlog.
    pub fn has_import_binlog(&self) -> std::io::Result<bool> {
        crate::state::worker::PatchChange::ImportBinlogPrivilege.is_in_any_node(self.read)
    }

    pub fn user(&self, name: &str) -> io::Result<Option<store::User>> {
        USERS.get(self.read, &name.to_owned())
    }

    /// Returns up to `limit` users by name, after the name `after`.
    pub fn users(&self, after: Option<&String>, limit: usize) -> io::Result<Vec<(String, store::User)>> {
        USERS.page(self.read, &(), after, limit)
    }

    pub fn role(&self, name: &str) -> io::Result<Option<store::Role>> {
        ROLES.get(self.read, &name.to_owned())
    }

    /// Returns up to `limit` roles by name, after the name `after`.
    pub fn roles(&self, after: Option<&String>, limit: usize) -> io::Result<Vec<(String, store::Role)>> {
        ROLES.page(self.read, &(), after, limit)
    }

    /// Returns the roles that were granted to a user, by name. Omits `public`, which every user has.
    pub fn roles_of(&self, user: &str) -> io::Result<Vec<String>> {
        let page = USER_ROLES.page(self.read, &Name::from(user.to_owned()), None, usize::MAX)?;
        let (mut shifts, mut roles) = (ShiftCache::read(self.read)?, Vec::with_capacity(page.len()));
        for ((_, role), row) in page {
            if shifts.has_role(self.read, &role, &row)? {
                roles.push(role);
            }
        }
        Ok(roles)
    }

    /// Returns the users to whom a role was granted, by name.
    pub fn users_of(&self, role: &str) -> io::Result<Vec<String>> {
        let page = ROLE_USERS.page(self.read, &Name::from(role.to_owned()), None, usize::MAX)?;
        let (mut shifts, mut users) = (ShiftCache::read(self.read)?, Vec::with_capacity(page.len()));
        for ((_, user), row) in page {
            if shifts.has_role(self.read, role, &row)? {
                users.push(user);
            }
        }
        Ok(users)
    }

    /// Returns the grants of a role, in the order of their keys.
    pub fn grants_of(&self, role: &str) -> io::Result<Vec<(GrantKey, store::Grant)>> {
        grant::of_role(self.read, role)
    }

    /// Whether a grant has this key, or had it before an import from Milvus.
    pub fn has_grant(&self, key: &GrantKey) -> io::Result<bool> {
        origin::is_known(self.read, key)
    }

    pub fn group(&self, name: &str) -> io::Result<Option<store::PrivilegeGroup>> {
        PRIVILEGE_GROUPS.get(self.read, &name.to_owned())
    }

    /// Returns every custom privilege group, by name.
    pub fn groups(&self) -> io::Result<Vec<(String, store::PrivilegeGroup)>> {
        PRIVILEGE_GROUPS.page(self.read, &(), None, usize::MAX)
    }

    pub fn totals(&self) -> io::Result<store::AccessTotals> {
        ACCESS_TOTALS.get_or_default(self.read, &())
    }
}
