//! Lets a role use a privilege on an object of a database.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::grant_key::GrantKey;
use super::names::check_name;
use super::shift::ShiftCache;
use super::{grant_rows, group, origin, role, totals};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::engine::limits::MAX_GRANTS;
use crate::state::engine::reply::AccessChanged;
use crate::state::streaming::broadcast::outbox;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Adds a grant. An existing grant keeps its grantor and condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub key: GrantKey,
    pub grantor: String,
    /// Whether the privilege is a custom group, which must exist.
    pub of_group: bool,
}

impl Apply for Grant {
    const NAME: &'static str = "grant";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        role::ensure_exists(ctx, &self.key.role)?;
        if self.of_group && group::lookup(ctx.txn, &self.key.privilege)?.is_none() {
            return Err(Rejection::invalid(format!("not found the privilege name[{}]", self.key.privilege)).into());
        }
        if put(ctx, self)? {
            grant_rows::emit_changed(ctx, &self.key);
            outbox::granted(ctx, self)?;
        } else {
            origin::add_direct(ctx, &self.key)?;
        }
        Ok(AccessChanged)
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "grant {}", self.key)
    }
}

/// Writes a grant to an existing role, without an event. Returns false if the grant exists already.
pub(crate) fn put(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<bool, ApplyError> {
    let Grant { key, grantor, of_group } = grant;
    let mut shifts = ShiftCache::read(ctx.txn)?;
    if !shifts.lookup(ctx.txn, key)?.is_empty() {
        return Ok(false);
    }
    let parts = [("database name", &key.database), ("object name", &key.object), ("privilege", &key.privilege)];
    for (label, name) in parts.into_iter().chain([("grantor", grantor)]) {
        check_name(label, name)?;
    }
    if totals::get(ctx.txn)?.grants >= MAX_GRANTS {
        return Err(Rejection::QuotaExceeded { detail: format!("there are {MAX_GRANTS} grants already") }.into());
    }
    let row = store::Grant { grantor: grantor.clone(), of_group: *of_group, ..store::Grant::default() };
    grant_rows::put_ranked(ctx, &mut shifts, key, row, 0)?;
    Ok(true)
}

/// Writes a restored grant unless it exists already.
pub(super) fn restore(ctx: &mut CommandContext<'_, '_>, grant: &Grant) -> Result<(), ApplyError> {
    if grant.of_group && group::lookup(ctx.txn, &grant.key.privilege)?.is_none() {
        return Err(Rejection::invalid(format!("privilege [{}] does not exist", grant.key.privilege)).into());
    }
    put(ctx, grant)?;
    Ok(())
}
