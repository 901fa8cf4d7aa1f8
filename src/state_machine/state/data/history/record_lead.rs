//! Records that a new leader's timestamps are ahead of its clock.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{TIMELINE, begin};
use crate::pb::store;
use crate::state::data::garbage::Done;
use crate::state::engine::limits::test_scaled;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// The history ends after this many elections. Each extension of the timestamps' bound reads them all.
const MAX_LEADS: usize = 512;

/// The leader has served timestamps from `start_ms` since its clock showed `since_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLead {
    pub since_ms: u64,
    pub start_ms: u64,
}

impl Apply for RecordLead {
    const NAME: &'static str = "record_tso_lead";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        let RecordLead { since_ms, start_ms } = *self;
        begin(ctx)?;
        let mut timeline = TIMELINE.get_or_default(ctx.txn, &())?;
        if since_ms >= start_ms || timeline.leads.last().is_some_and(|last| last.start_ms >= start_ms) {
            return Ok(Done);
        }
        timeline.leads.push(store::TsoLead { since_ms, start_ms });
        if timeline.leads.len() > test_scaled(MAX_LEADS) {
            timeline.leads.remove(0);
            timeline.since_ms = timeline.since_ms.max(timeline.leads.first().map_or(since_ms, |lead| lead.since_ms));
        }
        TIMELINE.put(ctx.txn, &(), &timeline);
        Ok(Done)
    }
}

impl fmt::Display for RecordLead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "record tso lead since_ms={} start_ms={}", self.since_ms, self.start_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        assert_stored_as(RecordLead { since_ms: 1, start_ms: 2 }, Done, ["0122000102", "011b00"]);
    }
}
