//! Records that streaming nodes have opened their WALs.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Marked;
use super::transition::{transition, write_terms};
use crate::pb::store::PChannelState;
use crate::state::cluster::worker;
use crate::state::engine::tables::{PCHANNEL_TERMS, PCHANNELS_ASSIGNING};
use crate::state::keyspace::woodpecker;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Nodes have opened these WALs, given as (pchannel, term). Stale terms are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishAssignments {
    pub accepted: Vec<(String, i64)>,
}

impl Apply for FinishAssignments {
    const NAME: &'static str = "pchannels_assigned";
    type Reply = Marked;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Marked, ApplyError> {
        // Milvus 3.0 may have put Woodpecker's keys under the root path, which blocks a rollback to 2.6.
        let is_under_root = if ctx.rules.finds_wals_under_any_prefix() {
            woodpecker::is_under_root
        } else {
            woodpecker::has_default_under_root
        };
        if let Some(root) = worker::root(ctx.txn)?
            && is_under_root(ctx.txn, &root)?
        {
            worker::record_use(ctx, worker::Feature::WalUnderRootPath)?;
        }
        transition(ctx, &self.accepted, PChannelState::Assigning, |txn, now_ms, row| {
            row.set_state(PChannelState::Assigned);
            row.histories.clear();
            row.last_assigned_ms = now_ms;
            PCHANNELS_ASSIGNING.delete(txn, &row.name);
            let key = (row.name.clone().into(), row.term);
            if let Some(mut entry) = PCHANNEL_TERMS.get(txn, &key)? {
                entry.assigned_ms = now_ms;
                PCHANNEL_TERMS.put(txn, &key, &entry);
            }
            Ok(())
        })
    }
}

impl fmt::Display for FinishAssignments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_terms(f, "pchannels assigned", &self.accepted)
    }
}
