//! Custom privilege groups: one name for several privileges of the same level.

use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::event::AccessEvent;
use super::names::check_name;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::limits::{MAX_PRIVILEGE_GROUPS, test_scaled};
use crate::state::engine::tables::PRIVILEGE_GROUPS;
use crate::state::{ApplyError, CommandContext, Event};

/// The scope of a privilege, stored by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PrivilegeLevel {
    Cluster = 1,
    Database = 2,
    Collection = 3,
}

impl PrivilegeLevel {
    pub fn from_number(number: u32) -> Option<Self> {
        [Self::Cluster, Self::Database, Self::Collection].into_iter().find(|level| *level as u32 == number)
    }
}

/// A member of a privilege group: a privilege or another group, under its API name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    pub name: String,
    /// `None` means a custom group, which must exist.
    pub level: Option<PrivilegeLevel>,
}

pub(crate) fn lookup(read: &dyn Read, name: &str) -> io::Result<Option<store::PrivilegeGroup>> {
    PRIVILEGE_GROUPS.get(read, &name.to_owned())
}

/// Returns the number of groups, capped at `MAX_PRIVILEGE_GROUPS`.
pub(crate) fn count(read: &dyn Read) -> io::Result<usize> {
    Ok(PRIVILEGE_GROUPS.page(read, &(), None, test_scaled(MAX_PRIVILEGE_GROUPS))?.len())
}

/// Writes a new empty group. The caller has checked that the name is free, and passes the current number of groups.
pub(crate) fn insert(ctx: &mut CommandContext<'_, '_>, name: &str, group_count: usize) -> Result<(), ApplyError> {
    check_name("privilege group name", name)?;
    if group_count >= test_scaled(MAX_PRIVILEGE_GROUPS) {
        let detail = format!("there are {MAX_PRIVILEGE_GROUPS} privilege groups already");
        return Err(Rejection::QuotaExceeded { detail }.into());
    }
    PRIVILEGE_GROUPS.put(ctx.txn, &name.to_owned(), &store::PrivilegeGroup::default());
    emit_changed(ctx);
    Ok(())
}

/// Removes a member. A group without members has no level.
pub(super) fn remove_member(row: &mut store::PrivilegeGroup, member: &str) {
    row.privileges.retain(|name| name != member);
    if row.privileges.is_empty() {
        row.level = 0;
    }
}

pub(super) fn emit_changed(ctx: &mut CommandContext<'_, '_>) {
    ctx.events.push(Event::Access(AccessEvent::Groups));
}
