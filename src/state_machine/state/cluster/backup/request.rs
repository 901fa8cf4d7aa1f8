//! Asks the leader for a backup.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::registry;
use super::{Requested, rows};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// An operator requests a new backup. A backup that is already in progress does not satisfy the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestBackup;

impl Apply for RequestBackup {
    const NAME: &'static str = "request_backup";
    type Reply = Requested;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Requested, ApplyError> {
        let mut registry = registry(ctx.txn)?;
        let number = registry.number.saturating_add(1);
        registry.wanted = number;
        rows::save_registry(ctx.txn, registry);
        Ok(Requested { number })
    }
}

impl fmt::Display for RequestBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "request backup")
    }
}
