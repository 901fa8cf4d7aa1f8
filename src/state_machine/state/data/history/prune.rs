//! Deletes the versions that have left their collection's window.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::versions::remove_oldest;
use super::{HISTORIES, HistoryView, VERSIONS};
use crate::error::Rejection;
use crate::state::data::garbage::Done;
use crate::state::engine::limits::{ERASE_BATCH, test_scaled};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Maximum number of collections in one command.
pub const PRUNE_BATCH_SIZE: usize = 16;

/// Proposed by garbage collection. Deletes a batch of each collection's versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneHistory {
    pub collections: Vec<i64>,
    /// The window of a database without its own.
    pub drop_tolerance_ms: u64,
}

impl Apply for PruneHistory {
    const NAME: &'static str = "prune_history";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        if self.collections.len() > PRUNE_BATCH_SIZE {
            let detail = format!("{} collections, at most {PRUNE_BATCH_SIZE} at once", self.collections.len());
            return Err(Rejection::ParameterTooLarge { detail }.into());
        }
        for id in &self.collections {
            let Some(mut history) = HISTORIES.get(ctx.txn, id)? else { continue };
            let window_ms = HistoryView::new(ctx.txn).window_ms(*id, self.drop_tolerance_ms)?;
            let until_ms = ctx.now_ms.saturating_sub(window_ms);
            let batch = VERSIONS.rows(ctx.txn, id, None, test_scaled(ERASE_BATCH))?;
            for oldest in batch.iter().take_while(|version| version.until_ms <= until_ms) {
                remove_oldest(ctx.txn, *id, &mut history, oldest);
            }
            HISTORIES.put(ctx.txn, id, &history);
        }
        Ok(Done)
    }
}

impl fmt::Display for PruneHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "prune history collections={:?}", self.collections)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        assert_stored_as(PruneHistory { collections: vec![1], drop_tolerance_ms: 5 }, Done, ["012201010205", "011b00"]);
    }
}
