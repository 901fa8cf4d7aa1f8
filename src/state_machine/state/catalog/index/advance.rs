//! The steps of an index's replacement, which the leader proposes as it sees their conditions.
//!
//! 1. The segments that are older than the successor are built. Meanwhile no handoff waits for it, so a slow or failing
//!    successor does not delay new rows.
//! 2. After the *cut*, new segments are handed off only with both indexes. So the next steps end under steady writes.
//! 3. The segments from before the cut are built, and query nodes get the successor.
//! 4. Every replica has its segments, with the successor in place of the old index. The successor takes its name.
//!
//! While a segment's build of the successor has failed, it gets no further.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::Advanced;
use super::replace::announce;
use super::rows::remove;
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::data::history;
use crate::state::data::task::truncate_reason;
use crate::state::engine::tables::{INDEX_REPLACEMENTS, INDEX_TOTALS, INDEXES};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags, View};

/// Does nothing if the replacement has ended or is at another step, or if its collection is being dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceReplacement {
    pub collection_id: i64,
    /// The id of the successor.
    pub index_id: i64,
    pub step: ReplacementStep,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplacementStep {
    /// The segments that are older than the successor have it.
    Cut,
    /// The segments from before the cut have it. This is the last step if no query node holds the collection.
    Built,
    /// Some copies still have the old index, lack the new one, or are not loaded.
    Switching { copies: u64, switched_copies: u64, wait_reason: String },
    /// All have switched.
    Switched,
}

impl Apply for AdvanceReplacement {
    const NAME: &'static str = "advance_index_replacement";
    type Reply = Advanced;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::IDEMPOTENT | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Advanced, ApplyError> {
        let key = (self.collection_id, self.index_id);
        let is_live = View::new(ctx.txn).collection_by_id(self.collection_id)?.is_some();
        let Some(mut successor) = INDEXES.get(ctx.txn, &key)?.filter(|index| is_live && index.replaces().is_some())
        else {
            return Ok(Advanced { changed: false });
        };
        let succession = successor.succession_or_own();
        let has_cut = succession.cut_id != 0;
        let has_failed = INDEX_TOTALS.get_or_default(ctx.txn, &key)?.failed_segments > 0;
        match &self.step {
            ReplacementStep::Cut | ReplacementStep::Built | ReplacementStep::Switched if has_failed => {
                return Ok(Advanced { changed: false });
            }
            ReplacementStep::Cut if !has_cut => {
                successor.succession = Some(store::IndexSuccession { cut_id: id::alloc(ctx, 1)?, ..succession });
                INDEXES.put(ctx.txn, &key, &successor);
            }
            ReplacementStep::Built if has_cut && !View::new(ctx.txn).is_on_query_nodes(self.collection_id)? => {
                take_over(ctx, successor)?;
            }
            ReplacementStep::Built if has_cut && !succession.is_built => {
                successor.succession = Some(store::IndexSuccession { is_built: true, ..succession });
                INDEXES.put(ctx.txn, &key, &successor);
                announce(ctx, &successor, "switching")?;
            }
            &ReplacementStep::Switching { copies, switched_copies, ref wait_reason } if succession.is_built => {
                let wait_reason = truncate_reason(wait_reason);
                INDEX_REPLACEMENTS.put(
                    ctx.txn,
                    &key,
                    &store::IndexReplacement { copies, switched_copies, wait_reason },
                );
            }
            ReplacementStep::Switched if succession.is_built => take_over(ctx, successor)?,
            _ => return Ok(Advanced { changed: false }),
        }
        Ok(Advanced { changed: true })
    }
}

impl fmt::Display for AdvanceReplacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "advance replacement by index {} collection={} ", self.index_id, self.collection_id)?;
        match &self.step {
            ReplacementStep::Cut => write!(f, "cut"),
            ReplacementStep::Built => write!(f, "built"),
            ReplacementStep::Switching { copies, switched_copies, .. } => {
                write!(f, "copies={switched_copies}/{copies}")
            }
            ReplacementStep::Switched => write!(f, "switched"),
        }
    }
}

/// Drops the old index, and gives its name to the successor.
fn take_over(ctx: &mut CommandContext<'_, '_>, successor: store::Index) -> io::Result<()> {
    let collection_id = successor.collection_id;
    let succession = successor.succession_or_own();
    let old = INDEXES.require(ctx.txn, &(collection_id, succession.replaces))?;
    history::on_index_changing(ctx, &old)?;
    history::on_index_changing(ctx, &successor)?;
    remove(ctx.txn, (collection_id, old.id))?;
    let succession = Some(store::IndexSuccession { replaces: 0, is_built: true, ..succession });
    let new = store::Index { name: old.name, succession, ..successor };
    INDEXES.put(ctx.txn, &(collection_id, new.id), &new);
    INDEX_REPLACEMENTS.delete(ctx.txn, &(collection_id, new.id));
    ctx.events.push(Event::IndexDropped { collection_id, index_id: old.id });
    ctx.events.push(Event::IndexCreated { collection_id, index_id: new.id });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let switching = ReplacementStep::Switching { copies: 3, switched_copies: 2, wait_reason: "r".into() };
        let steps = [
            (ReplacementStep::Cut, "010d04c8cc00"),
            (ReplacementStep::Built, "010d04c8cc01"),
            (switching, "010d04c8cc0203020172"),
            (ReplacementStep::Switched, "010d04c8cc03"),
        ];
        for (step, stored) in steps {
            let command = AdvanceReplacement { collection_id: 100, index_id: 102, step };
            assert_stored_as(command, Advanced { changed: true }, [stored, "01110301"]);
        }
    }
}
