//! Controls the balancing of query nodes.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Recorded;
use crate::pb::store;
use crate::state::engine::tables::BALANCE;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Sets the query node balancing options. Fields that are `None` stay as they are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetBalance {
    pub policy: Option<String>,
    pub suspended: Option<bool>,
}

impl Apply for SetBalance {
    const NAME: &'static str = "set_balance";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let old = BALANCE.get_or_default(ctx.txn, &())?;
        let policy = self.policy.as_ref().unwrap_or(&old.policy).clone();
        let new = store::Balance { policy, suspended: self.suspended.unwrap_or(old.suspended), ..old.clone() };
        BALANCE.put(ctx.txn, &(), &new);
        ctx.events.push(Event::ServingChanged { collection_id: Event::CLUSTER_WIDE });
        Ok(Recorded { changed: new != old })
    }
}

impl fmt::Display for SetBalance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "balance policy={:?} suspended={:?}", self.policy, self.suspended)
    }
}
