//! Access control: users with hashed passwords, roles, grants and privilege groups.
//!
//! A privilege here is only a name: `PrivilegeLoad`, `*`, or a custom group. `src/milvus/access` defines the meaning of
//! these names and checks calls against them. Apply keeps the rows consistent with each other.

mod cascade;
mod command;
pub(super) mod grant;
pub(super) mod group;
pub mod operator;
pub(super) mod origin;
mod restore;
pub(super) mod role;
mod shift;
mod sweep;
pub(super) mod user;

use std::io;

use roost_machine::kv::{Read, Txn};

pub use command::{AccessCommand, AccessEvent};
pub use grant::{Grant, GrantKey, ObjectType, Revoke, SetCondition};
pub use group::{AlterPrivilegeGroup, CreatePrivilegeGroup, DropPrivilegeGroup, GroupMember, PrivilegeLevel};
pub use restore::{RestoreRbac, RestoredUser};
pub use role::{AlterRole, BindRole, CreateRole, DropRole, role_not_found};
pub use user::{CreateRoot, CreateUser, DropUser, UpdateUser};

pub(super) use cascade::{delete_database_grants, delete_object_grants, rename_object};

use self::shift::ShiftCache;
use super::Event;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::context::CommandContext;
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{ACCESS_TOTALS, PRIVILEGE_GROUPS, ROLE_USERS, ROLES, USER_ROLES, USERS};

/// The superuser, who passes every check. The first leader creates this user, and it cannot be deleted.
pub const ROOT: &str = "root";
/// The role with all privileges.
pub const ADMIN: &str = "admin";
/// The role that every user implicitly has.
pub const PUBLIC: &str = "public";
/// Matches any object, any database or any privilege.
pub const ANY: &str = "*";

/// The first apply version whose error messages all match Milvus 2.6. Before, some matched an older Milvus.
const MILVUS_26_ERRORS_SINCE: u32 = 8;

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

/// Writes the built-in roles into cleared tables. Keeps the password generation, which keys the nodes' login caches.
pub(super) fn reseed(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    let generation = ACCESS_TOTALS.get_or_default(ctx.txn, &())?.generation;
    ACCESS_TOTALS.delete_if_exists(ctx.txn, &())?;
    seed_built_in_roles(ctx)?;
    update_totals(ctx.txn, |totals| {
        totals.generation = generation;
        Some(())
    })
}

/// Updates the counters. `update` returns `None` on overflow or underflow, which is reported as corruption.
fn update_totals(txn: &mut Txn<'_>, update: impl FnOnce(&mut store::AccessTotals) -> Option<()>) -> io::Result<()> {
    let mut totals = ACCESS_TOTALS.get(txn, &())?.ok_or_else(|| ACCESS_TOTALS.missing(&()))?;
    let out_of_range = || ACCESS_TOTALS.corrupt(&ACCESS_TOTALS.key(&()), "a count would leave its range");
    update(&mut totals).ok_or_else(out_of_range)?;
    ACCESS_TOTALS.put(txn, &(), &totals);
    Ok(())
}

/// Checks a name's length, which table keys store in one byte. The services check all other naming rules.
pub(super) fn check_name(label: &str, name: &str) -> Result<(), Rejection> {
    match name.len() {
        1..=MAX_NAME_BYTES => Ok(()),
        0 => Err(Rejection::invalid(format!("{label} is empty"))),
        length => {
            let detail = format!("{label} of {length} bytes, at most {MAX_NAME_BYTES}");
            Err(Rejection::ParameterTooLarge { detail })
        }
    }
}

/// Read-only queries over the access control tables. The caller chooses the page size.
#[derive(Clone, Copy)]
pub struct AccessView<'a> {
    read: &'a dyn Read,
}

impl<'a> AccessView<'a> {
    pub fn new(read: &'a dyn Read) -> Self {
        AccessView { read }
    }

    /// Whether Milvus 3.0's set of privileges and groups applies.
    pub fn is_milvus3(&self) -> std::io::Result<bool> {
        crate::state::cluster::worker::runs_milvus3(self.read)
    }

    /// Whether any Milvus node supports the ImportBinlog privilege.
    pub fn has_import_binlog(&self) -> std::io::Result<bool> {
        crate::state::cluster::worker::PatchChange::ImportBinlogPrivilege.is_in_any_node(self.read)
    }

    pub fn user(&self, name: &str) -> io::Result<Option<store::User>> {
        USERS.get(self.read, &name.to_owned())
    }

    /// Returns up to `limit` users in name order, starting after `after`.
    pub fn users(&self, after: Option<&String>, limit: usize) -> io::Result<Vec<(String, store::User)>> {
        USERS.page(self.read, &(), after, limit)
    }

    pub fn role(&self, name: &str) -> io::Result<Option<store::Role>> {
        ROLES.get(self.read, &name.to_owned())
    }

    /// Returns up to `limit` roles in name order, starting after `after`.
    pub fn roles(&self, after: Option<&String>, limit: usize) -> io::Result<Vec<(String, store::Role)>> {
        ROLES.page(self.read, &(), after, limit)
    }

    /// Returns a user's roles in name order. Omits `public`, which every user has.
    pub fn user_roles(&self, user: &str) -> io::Result<Vec<String>> {
        let page = USER_ROLES.page(self.read, &KeyName::from(user.to_owned()), None, usize::MAX)?;
        let mut shifts = ShiftCache::read(self.read)?;
        let mut roles = Vec::with_capacity(page.len());
        for ((_, role), row) in page {
            if shifts.has_role(self.read, &role, &row)? {
                roles.push(role);
            }
        }
        Ok(roles)
    }

    /// Returns the users who have a role, in name order.
    pub fn role_users(&self, role: &str) -> io::Result<Vec<String>> {
        let page = ROLE_USERS.page(self.read, &KeyName::from(role.to_owned()), None, usize::MAX)?;
        let mut shifts = ShiftCache::read(self.read)?;
        let mut users = Vec::with_capacity(page.len());
        for ((_, user), row) in page {
            if shifts.has_role(self.read, role, &row)? {
                users.push(user);
            }
        }
        Ok(users)
    }

    /// Returns the grants of a role, in the order of their keys.
    pub fn role_grants(&self, role: &str) -> io::Result<Vec<(GrantKey, store::Grant)>> {
        grant::list_by_role(self.read, role)
    }

    pub fn grant(&self, key: &GrantKey) -> io::Result<Option<store::Grant>> {
        grant::find(self.read, key)
    }

    /// Whether a grant has this key, or had it before the migration from Milvus.
    pub fn has_grant(&self, key: &GrantKey) -> io::Result<bool> {
        origin::grant_exists(self.read, key)
    }

    pub fn group(&self, name: &str) -> io::Result<Option<store::PrivilegeGroup>> {
        PRIVILEGE_GROUPS.get(self.read, &name.to_owned())
    }

    /// Returns all custom privilege groups in name order.
    pub fn groups(&self) -> io::Result<Vec<(String, store::PrivilegeGroup)>> {
        PRIVILEGE_GROUPS.page(self.read, &(), None, usize::MAX)
    }

    pub fn totals(&self) -> io::Result<store::AccessTotals> {
        ACCESS_TOTALS.get_or_default(self.read, &())
    }
}
