//! Deletes compacted etcd history through the Raft log, as leaders did until each node had its own `HistorySweeper`.
//! The cursor is replicated state, so all nodes must have the same history.
//!
//! Each command processes changes in order, up to the compaction revision, and deletes the version that each change
//! supersedes. Tombstones are deleted too, except at the compaction revision itself, which watchers may still request.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::state::engine::limits::{RECLAIM_ROWS, test_scaled};
use crate::state::engine::tables::KEY_SPACE;
use crate::state::keyspace::HistoryReclaimed;
use crate::state::keyspace::history::read_page;
use crate::state::keyspace::rows::{Revision, delete_history, key_space};
use crate::state::keyspace::versions::{Previous, indexed_before, is_tombstone, previous};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Deletes a bounded number of compacted rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReclaimHistory;

impl Apply for ReclaimHistory {
    const NAME: &'static str = "etcd_reclaim_history";
    type Reply = HistoryReclaimed;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<HistoryReclaimed, ApplyError> {
        let mut space = key_space(ctx.txn)?;
        if ctx.rules.sweeps_history_locally() || space.reclaimed >= space.compacted {
            return Ok(HistoryReclaimed { more: false });
        }
        let from = Revision::new(space.reclaim_main, space.reclaim_sub);
        let page = read_page(ctx.txn, from, space.compacted, test_scaled(RECLAIM_ROWS))?;
        for (rev, change) in &page.changes {
            if previous(change) != Previous::None
                && let Some((prev, _)) = indexed_before(ctx.txn, &change.key, *rev)?
            {
                delete_history(ctx.txn, &change.key, prev);
            }
            if is_tombstone(change.version) && rev.main < space.compacted {
                delete_history(ctx.txn, &change.key, *rev);
            }
        }
        let next = match page.next {
            Some(next) => next,
            None => {
                space.reclaimed = space.compacted;
                // Tombstones at this revision are left for the next compaction.
                Revision::new(space.compacted, 0)
            }
        };
        space.reclaim_main = next.main;
        space.reclaim_sub = next.sub;
        KEY_SPACE.put(ctx.txn, &(), &space);
        Ok(HistoryReclaimed { more: page.next.is_some() })
    }
}

impl fmt::Display for ReclaimHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}
