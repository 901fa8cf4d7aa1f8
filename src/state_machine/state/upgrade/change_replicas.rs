//! How replicas were transferred below apply version 11, when the proposer chose them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::state::serving::Recorded;
use crate::state::serving::load::replicas;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Gives a loaded collection one replica per entry of `groups`. Existing replicas are kept, and moved if necessary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeReplicas {
    pub collection_id: i64,
    pub groups: Vec<String>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

impl Apply for ChangeReplicas {
    const NAME: &'static str = "change_replicas";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        let changed = replicas::check_and_change(ctx, self.collection_id, &self.groups, self.ts)?;
        Ok(Recorded { changed })
    }
}

impl fmt::Display for ChangeReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "change replicas collection={} replicas={}", self.collection_id, self.groups.len())
    }
}
