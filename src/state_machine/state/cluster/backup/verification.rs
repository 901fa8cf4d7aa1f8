//! Marks a kept backup as faulty, or as sound again.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::{MAX_FAILURE_CHARS, registry};
use super::{BACKUPS, Done, rows};
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Records the result of an operator's verification. `fault` is empty if the backup has passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordVerification {
    pub name: String,
    pub fault: String,
}

impl Apply for RecordVerification {
    const NAME: &'static str = "record_backup_verification";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let registry = registry(ctx.txn)?;
        if let Some(row) = BACKUPS.get(ctx.txn, &self.name)? {
            let fault = self.fault.chars().take(MAX_FAILURE_CHARS).collect();
            BACKUPS.put(ctx.txn, &self.name, &store::Backup { fault, ..row });
        }
        rows::save_registry(ctx.txn, registry);
        Ok(Done)
    }
}

impl fmt::Display for RecordVerification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "verified backup {}: {}", name::escape(&self.name), name::escape(&self.fault))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let command = RecordVerification { name: "n".into(), fault: "f".into() };
        assert_stored_as(command, Done, ["011a06016e0166", "011d00"]);
    }
}
