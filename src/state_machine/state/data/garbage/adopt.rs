//! Makes the files that another cluster has left this cluster's garbage.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::release::ReleaseGc;
use super::{Done, OWNERSHIP, RUNS, ownership};
use crate::error::Rejection;
use crate::pb::store::GarbageRunState;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Like [`ReleaseGc`], but also takes ownership of the files from other clusters that the last dry run found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptFiles;

impl Apply for AdoptFiles {
    const NAME: &'static str = "adopt_foreign_files";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let findings = OWNERSHIP.get_or_default(ctx.txn, &())?.findings.unwrap_or_default();
        let run = RUNS.get_or_default(ctx.txn, &findings.run)?;
        if !run.dry || run.state() != GarbageRunState::Completed {
            return Err(Rejection::invalid("look at a dry run before you adopt the files of another cluster").into());
        }
        ReleaseGc.apply(ctx)?;
        // The release skips this if there was no hold.
        ownership::acknowledge(ctx)?;
        let mut row = OWNERSHIP.get_or_default(ctx.txn, &())?;
        row.adopted_until_ms = row.adopted_until_ms.max(findings.listed_until_ms);
        OWNERSHIP.put(ctx.txn, &(), &row);
        Ok(Done)
    }
}

impl fmt::Display for AdoptFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "adopt foreign files")
    }
}
