//! Records the first use of an index version that Milvus 2.6 cannot read.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Done;
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Rules out a rollback to Milvus 2.6, before a node builds an index in a version that 2.6 cannot read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseNewIndexVersion;

impl Apply for UseNewIndexVersion {
    const NAME: &'static str = "use_new_index_version";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        use_feature(ctx, Feature::NewIndexVersion)?;
        Ok(Done)
    }
}

impl fmt::Display for UseNewIndexVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "use a new index version")
    }
}
