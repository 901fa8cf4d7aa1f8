//! Removes a worker by revoking the leases of its sessions.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::register::to_apply_error;
use super::{Left, by_server_id};
use crate::state::{Apply, ApplyError, CommandContext, Flags, keyspace};

/// Ends the sessions of a server id. Succeeds if there are no sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeregisterWorker {
    pub id: i64,
}

impl Apply for DeregisterWorker {
    const NAME: &'static str = "leave_worker";
    type Reply = Left;

    fn flags(&self) -> Flags {
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Left, ApplyError> {
        let leases: BTreeSet<i64> = by_server_id(ctx.txn, self.id)?.into_iter().map(|worker| worker.lease).collect();
        for lease in &leases {
            keyspace::revoke(ctx.txn, ctx.events, ctx.now_ms, *lease).map_err(to_apply_error)?;
        }
        Ok(Left { existed: !leases.is_empty() })
    }
}

impl fmt::Display for DeregisterWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "worker leaves id={}", self.id)
    }
}
