//! Says where the sessions of workers are, and which versions of Milvus get work.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Founded;
use super::rows::RegistryWriter;
use super::set_prefix::SetWorkerPrefix;
use super::version::VersionRange;
use crate::state::catalog::name;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Proposed by the leader: like [`SetWorkerPrefix`], but also drains all workers, even later ones, of
/// unsupported versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigureWorkers {
    pub root: String,
    /// The supported Milvus versions. `None` allows all versions.
    pub served: Option<VersionRange>,
}

impl Apply for ConfigureWorkers {
    const NAME: &'static str = "configure_workers";
    type Reply = Founded;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Founded, ApplyError> {
        let reply = SetWorkerPrefix { root: self.root.clone() }.apply(ctx)?;
        RegistryWriter::set_supported(ctx.txn, ctx.events, ctx.now_ms, self.served)?;
        Ok(reply)
    }
}

impl fmt::Display for ConfigureWorkers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let versions = self.served.map_or("all".to_owned(), |served| served.to_string());
        write!(f, "workers under={} versions={versions}", name::escape(&self.root))
    }
}
