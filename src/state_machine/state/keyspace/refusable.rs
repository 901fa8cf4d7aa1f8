//! How the key space refuses a command. Unlike a `Rejection`, a refusal is a reply of its own, with etcd's reason.

use super::KeyspaceReply;
use super::error::{KeyspaceError, MvccError};
use crate::state::{ApplyError, CommandContext, Reply, StoredReply};

/// The reply of a command of the key space. A refused command changed nothing.
pub type Refusable<R> = Result<R, KeyspaceError>;

impl<R: Into<Reply>> From<Refusable<R>> for Reply {
    fn from(reply: Refusable<R>) -> Self {
        match reply {
            Ok(reply) => reply.into(),
            Err(error) => Reply::Keyspace(KeyspaceReply::Refused(error)),
        }
    }
}

impl<R: StoredReply> StoredReply for Refusable<R> {
    fn from_stored(reply: Reply) -> Result<Self, Reply> {
        match reply {
            Reply::Keyspace(KeyspaceReply::Refused(error)) => Ok(Err(error)),
            other => R::from_stored(other).map(Ok),
        }
    }
}

/// Executes a command. If it is refused, it leaves neither rows nor events.
pub(super) fn refusable<R>(
    ctx: &mut CommandContext<'_, '_>,
    execute: impl FnOnce(&mut CommandContext<'_, '_>) -> Result<R, MvccError>,
) -> Result<Refusable<R>, ApplyError> {
    let savepoint = ctx.txn.savepoint();
    let event_count = ctx.events.len();
    match execute(ctx) {
        Ok(reply) => Ok(Ok(reply)),
        Err(MvccError::Storage(error)) => Err(error.into()),
        Err(MvccError::Rejected(error)) => {
            ctx.txn.rollback(savepoint);
            ctx.events.truncate(event_count);
            Ok(Err(error))
        }
    }
}
