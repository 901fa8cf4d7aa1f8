//! etcd's Compact.

use std::fmt;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::Compacted;
use super::error::{KeyspaceError, MvccError};
use super::refusable::{Refusable, refusable};
use super::rows::key_space;
use crate::state::engine::tables::KEY_SPACE;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Makes the history below `revision` unreadable. Each node deletes its rows later (sweep.rs).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactHistory {
    pub revision: i64,
}

impl Apply for CompactHistory {
    const NAME: &'static str = "etcd_compact";
    type Reply = Refusable<Compacted>;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Refusable<Compacted>, ApplyError> {
        refusable(ctx, |ctx| compact(ctx.txn, ctx.events, self.revision))
    }
}

impl fmt::Display for CompactHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}

fn compact(txn: &mut Txn<'_>, events: &mut Vec<Event>, revision: i64) -> Result<Compacted, MvccError> {
    let mut space = key_space(txn)?;
    if revision == 0 && space.compacted == 0 {
        // There is nothing below revision 0. etcd accepts this request as well.
        return Ok(Compacted { revision: space.revision });
    }
    if revision <= space.compacted {
        return Err(KeyspaceError::Compacted.into());
    }
    if revision > space.revision {
        return Err(KeyspaceError::FutureRevision.into());
    }
    space.compacted = revision;
    KEY_SPACE.put(txn, &(), &space);
    events.push(Event::HistoryCompacted { revision });
    Ok(Compacted { revision: space.revision })
}
