//! Restricts a grant to the calls that meet a condition.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::grant_key::GrantKey;
use super::shift::{ShiftCache, StoredGrant};
use super::{grant_rows, role};
use crate::error::Rejection;
use crate::state::engine::limits::MAX_CONDITION_BYTES;
use crate::state::engine::reply::AccessChanged;
use crate::state::engine::tables::GRANTS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Sets the condition of an existing grant. An empty condition always holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetCondition {
    pub key: GrantKey,
    pub condition: String,
}

impl Apply for SetCondition {
    const NAME: &'static str = "set_condition";
    type Reply = AccessChanged;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<AccessChanged, ApplyError> {
        role::seed_built_in_roles(ctx)?;
        if self.condition.len() > MAX_CONDITION_BYTES {
            let detail = format!("a condition of {} bytes, at most {MAX_CONDITION_BYTES}", self.condition.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        let missing = || Rejection::invalid(format!("there is no grant of {}", self.key));
        let grants = ShiftCache::read(ctx.txn)?.lookup(ctx.txn, &self.key)?;
        let StoredGrant { key, mut row, .. } = grants.into_iter().next().ok_or_else(missing)?;
        row.condition = self.condition.clone();
        GRANTS.put(ctx.txn, &key, &row);
        grant_rows::emit_changed(ctx, &self.key);
        Ok(AccessChanged)
    }
}

impl fmt::Display for SetCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "set condition of {}", self.key)
    }
}
