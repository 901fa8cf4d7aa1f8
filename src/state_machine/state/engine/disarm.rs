//! The command that clears the alarm of a broken invariant.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::state::catalog::name;
use crate::state::engine::invariant::ALARM;
use crate::state::engine::reply::Disarmed;
use crate::state::engine::tables::BROKEN_INVARIANTS;
use crate::state::engine::wording;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Clears the alarm for a command name. The next invariant violation by that command raises it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisarmAlarm {
    pub command: String,
}

impl Apply for DisarmAlarm {
    const NAME: &str = "disarm";
    type Reply = Disarmed;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Disarmed, ApplyError> {
        BROKEN_INVARIANTS.delete(ctx.txn, &self.command);
        wording::delete(ctx.txn, &BROKEN_INVARIANTS.key(&self.command))?;
        Ok(Disarmed)
    }
}

impl fmt::Display for DisarmAlarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disarm {ALARM} of {}", name::escape(&self.command))
    }
}
