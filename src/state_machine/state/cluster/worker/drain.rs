//! An operator's order to drain a worker.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Altered;
use super::alter::alter;
use super::rows::must_drain;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Starts or stops moving all work off a server. Applies to all roles of the server id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainWorker {
    pub id: i64,
    pub draining: bool,
}

impl Apply for DrainWorker {
    const NAME: &'static str = "drain_worker";
    type Reply = Altered;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Altered, ApplyError> {
        alter(ctx, &[self.id], |worker| {
            worker.drain_ordered = self.draining;
            worker.draining = must_drain(worker);
        })
    }
}

impl fmt::Display for DrainWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drain worker={} draining={}", self.id, self.draining)
    }
}
