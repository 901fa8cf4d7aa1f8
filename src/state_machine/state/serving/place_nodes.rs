//! Stores the placement of query nodes in resource groups.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Recorded, group};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader when nodes have joined or left: records the group of each node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceNodes;

impl Apply for PlaceNodes {
    const NAME: &'static str = "place_nodes";
    type Reply = Recorded;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Recorded, ApplyError> {
        group::save(ctx, None)
    }
}

impl fmt::Display for PlaceNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("place query nodes in resource groups")
    }
}
