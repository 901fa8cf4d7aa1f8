//! Says where in the key space the sessions of workers are.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Founded;
use super::rows::RegistryWriter;
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::engine::limits::MAX_NAME_BYTES;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader: sets Milvus' root path, and registers the sessions that already exist under it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetWorkerPrefix {
    pub root: String,
}

impl Apply for SetWorkerPrefix {
    const NAME: &'static str = "found_workers";
    type Reply = Founded;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Founded, ApplyError> {
        let root = &self.root;
        if root.is_empty() || root.len() > MAX_NAME_BYTES {
            return Err(Rejection::invalid(format!("the root path has {} bytes", root.len())).into());
        }
        let changed = RegistryWriter::set_prefix(ctx.txn, ctx.events, ctx.now_ms, root)?;
        Ok(Founded { changed })
    }
}

impl fmt::Display for SetWorkerPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "workers under={}", name::escape(&self.root))
    }
}
