//! Records that a backup has failed.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::{MAX_FAILURE_CHARS, registry};
use super::{Done, rows};
use crate::state::catalog::name;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Records a failure, and aborts any backup in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailBackup {
    pub reason: String,
}

impl Apply for FailBackup {
    const NAME: &'static str = "fail_backup";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let mut registry = registry(ctx.txn)?;
        // A backup that failed before it began also consumes a number, so that a waiting request sees the failure.
        if registry.writing.is_empty() {
            registry.number = registry.number.saturating_add(1);
        }
        rows::abort_in_progress(ctx.txn, &mut registry);
        registry.failure = self.reason.chars().take(MAX_FAILURE_CHARS).collect();
        registry.failed_number = registry.number;
        registry.failed_ms = ctx.now_ms;
        registry.attempts = 0;
        registry.failures = registry.failures.saturating_add(1);
        registry.wanted = if registry.wanted > registry.number { registry.wanted } else { 0 };
        rows::save_registry(ctx.txn, registry);
        Ok(Done)
    }
}

impl fmt::Display for FailBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fail backup: {}", name::escape(&self.reason))
    }
}
