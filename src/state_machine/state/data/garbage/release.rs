//! Releases the hold of garbage collection.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Done, ownership, status};
use crate::error::Rejection;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// An operator allows deletions again. Rejected before a dry run has completed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseGc;

impl Apply for ReleaseGc {
    const NAME: &'static str = "release_garbage_collection";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let mut row = status::load(ctx)?;
        if row.held.is_empty() {
            return Ok(Done);
        }
        if !row.reviewed {
            let detail = format!("garbage collection is held back because {}: look at a dry run first", row.held);
            return Err(Rejection::invalid(detail).into());
        }
        if ctx.rules.gc_tracks_ownership() {
            ownership::acknowledge(ctx)?;
            // The dry run may be old, so the next run compares the records with the store again.
            row.last_scan_ms = 0;
        } else {
            row.since_ms = 0;
        }
        row.held.clear();
        row.held_at_ms = 0;
        row.reviewed = false;
        status::save(ctx, &row);
        Ok(Done)
    }
}

impl fmt::Display for ReleaseGc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "release garbage collection")
    }
}
