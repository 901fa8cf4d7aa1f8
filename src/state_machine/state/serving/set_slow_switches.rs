//! Records which collections use the extended deadline for delegator switches.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Recorded;
use crate::pb::store;
use crate::state::engine::tables::{LOADS, SERVINGS};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Records whether delegators may be switching under the extended deadline, which a new leader must then wait out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSlowSwitches {
    pub collection_id: i64,
    pub are_slow: bool,
}

impl Apply for SetSlowSwitches {
    const NAME: &'static str = "set_slow_switches";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let SetSlowSwitches { collection_id, are_slow } = *self;
        let row = SERVINGS.get_or_default(ctx.txn, &collection_id)?;
        let changed = row.has_slow_switches != are_slow && LOADS.get(ctx.txn, &collection_id)?.is_some();
        if changed {
            SERVINGS.put(
                ctx.txn,
                &collection_id,
                &store::Serving { collection_id, has_slow_switches: are_slow, ..row },
            );
        }
        Ok(Recorded { changed })
    }
}

impl fmt::Display for SetSlowSwitches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slow switches collection={} are_slow={}", self.collection_id, self.are_slow)
    }
}
