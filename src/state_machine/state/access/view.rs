//! Queries over users, roles, grants and privilege groups.

use std::io;

use roost_machine::kv::Read;

use super::grant_key::GrantKey;
use super::shift::ShiftCache;
use super::{grant_rows, origin, totals};
use crate::pb::store;
use crate::state::cluster::worker;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{
    PREVIOUS_PASSWORDS, PRIVILEGE_GROUPS, ROLE_USERS, ROLES, USER_ROLES, USER_USAGE, USERS,
};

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
    pub fn is_milvus3(&self) -> io::Result<bool> {
        worker::runs_milvus3(self.read)
    }

    /// Whether any Milvus node supports the ImportBinlog privilege.
    pub fn has_import_binlog(&self) -> io::Result<bool> {
        worker::PatchChange::ImportBinlogPrivilege.is_in_any_node(self.read)
    }

    pub fn user(&self, name: &str) -> io::Result<Option<store::User>> {
        USERS.get(self.read, &name.to_owned())
    }

    /// Returns up to `limit` users in name order, starting after `after`.
    pub fn users(&self, after: Option<&String>, limit: usize) -> io::Result<Vec<(String, store::User)>> {
        USERS.page(self.read, &(), after, limit)
    }

    pub fn previous_password(&self, user: &str) -> io::Result<Option<store::PreviousPassword>> {
        PREVIOUS_PASSWORDS.get(self.read, &user.to_owned())
    }

    /// Returns all previous passwords, by user.
    pub fn previous_passwords(&self) -> io::Result<Vec<(String, store::PreviousPassword)>> {
        PREVIOUS_PASSWORDS.page(self.read, &(), None, usize::MAX)
    }

    /// Returns the number of existing collections that a user has created.
    pub fn user_collection_count(&self, user: &str) -> io::Result<u64> {
        Ok(USER_USAGE.get_or_default(self.read, &user.to_owned())?.collections)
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
        grant_rows::list_by_role(self.read, role)
    }

    pub fn grant(&self, key: &GrantKey) -> io::Result<Option<store::Grant>> {
        grant_rows::find(self.read, key)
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
        totals::get(self.read)
    }
}
