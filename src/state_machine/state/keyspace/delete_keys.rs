//! etcd's DeleteRange.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::refusable::Refusable;
use super::request::{Written, run_write};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// An encoded `etcdserverpb.DeleteRangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteKeys {
    #[serde(with = "serde_bytes")]
    pub request: Vec<u8>,
}

impl Apply for DeleteKeys {
    const NAME: &'static str = "etcd_delete_range";
    type Reply = Refusable<Written>;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Refusable<Written>, ApplyError> {
        run_write(ctx, &self.request, |writer, request, budget| writer.delete_range(&request, budget))
    }
}

impl fmt::Display for DeleteKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}
