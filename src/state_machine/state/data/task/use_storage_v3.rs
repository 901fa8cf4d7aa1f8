//! Records the first use of Storage V3.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Done;
use crate::state::cluster::worker::{Feature, use_feature};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Rules out a rollback to Milvus 2.6, because the operator has turned Storage V3 on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseStorageV3;

impl Apply for UseStorageV3 {
    const NAME: &'static str = "use_storage_v3";
    type Reply = Done;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Done, ApplyError> {
        use_feature(ctx, Feature::StorageV3)?;
        Ok(Done)
    }
}

impl fmt::Display for UseStorageV3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "use Storage V3")
    }
}
