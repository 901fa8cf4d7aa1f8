//! The context of one command: the transaction it writes to, the replicated time, and the events it emits.

use std::io;

use roost_machine::kv::{Savepoint, Txn};

use super::event::Event;
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::upgrade::Rules;

pub struct CommandContext<'s, 't> {
    pub txn: &'s mut Txn<'t>,
    /// The replicated clock, the only clock available to commands.
    pub now_ms: u64,
    /// The Raft log index of the entry. Commands in one entry share its index.
    pub index: u64,
    /// How commands behave at the apply version of this entry.
    pub rules: Rules,
    /// The caller's user name and address.
    pub principal: &'s str,
    pub source: &'s str,
    pub events: &'s mut Vec<Event>,
}

#[derive(Debug)]
pub enum ApplyError {
    /// The command was rejected and changed nothing.
    Rejected(Rejection),
    /// The tables are unreadable, or an invariant is broken. `invariant.rs` tells the two apart.
    Storage(io::Error),
}

impl From<Rejection> for ApplyError {
    fn from(rejection: Rejection) -> Self {
        ApplyError::Rejected(rejection)
    }
}

impl From<io::Error> for ApplyError {
    fn from(error: io::Error) -> Self {
        ApplyError::Storage(error)
    }
}

impl CommandContext<'_, '_> {
    /// Returns a client-supplied name, truncated to the length that a rejection may contain.
    pub fn name_for_error(&self, text: &str) -> String {
        if self.rules.rejections_have_full_names() { name::for_error(text) } else { name::truncate(text) }.to_owned()
    }

    /// Tells a command's rejection from a failure. Rolls back the writes of a rejected command to `savepoint`.
    pub fn finish<T>(
        &mut self,
        savepoint: Savepoint,
        result: Result<T, ApplyError>,
    ) -> io::Result<Result<T, Rejection>> {
        match result {
            Ok(reply) => Ok(Ok(reply)),
            Err(ApplyError::Rejected(rejection)) => {
                self.txn.rollback(savepoint);
                Ok(Err(rejection))
            }
            Err(ApplyError::Storage(error)) => Err(error),
        }
    }
}
