//! Records that pchannels need a new node.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Marked;
use super::read::find;
use super::restore::reset_last_assigned;
use super::transition::{transition, write_terms};
use super::validate::check_count;
use crate::pb::store::{PChannelState, WalStage};
use crate::state::engine::limits::MAX_PCHANNEL_BATCH;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Nodes no longer serve `lost`, given as (pchannel, term). Skips stale terms and pchannels that are not ASSIGNED.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkUnavailable {
    pub lost: Vec<(String, i64)>,
}

impl Apply for MarkUnavailable {
    const NAME: &'static str = "mark_pchannels_unavailable";
    type Reply = Marked;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Marked, ApplyError> {
        check_count(self.lost.len(), MAX_PCHANNEL_BATCH)?;
        reset_last_assigned(ctx, &self.lost)?;
        let mut lost = Vec::with_capacity(self.lost.len());
        for (name, term) in &self.lost {
            // The leader closes this WAL on purpose, and reopens it itself if the change fails.
            if find(ctx.txn, name)?.is_none_or(|row| row.wal_stage() != WalStage::Closing) {
                lost.push((name.clone(), *term));
            }
        }
        transition(ctx, &lost, PChannelState::Assigned, |_, _, row| {
            row.set_state(PChannelState::Unavailable);
            Ok(())
        })
    }
}

impl fmt::Display for MarkUnavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_terms(f, "pchannels unavailable", &self.lost)
    }
}
