//! The context of one command: the transaction it writes to, the replicated time, and the events it emits.

use std::io;

use roost_machine::kv::{Savepoint, Txn};

use super::event::Event;
use super::reply::Reply;
use crate::error::Rejection;
use crate::state::catalog::name;

pub struct CommandContext<'s, 't> {
    pub txn: &'s mut Txn<'t>,
    /// The replicated clock, the only clock available to commands.
    pub now_ms: u64,
    /// The Raft log index of the entry. Commands in one entry share its index.
    pub index: u64,
    /// The feature version that all Raft members agreed on. Commands whose behavior has changed check it.
    pub apply_version: u32,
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

pub type CommandResult = Result<Reply, ApplyError>;

/// The first apply version whose rejections contain full names, as Milvus' errors do.
const FULL_NAMES_SINCE: u32 = 9;

impl CommandContext<'_, '_> {
    /// Returns a client-supplied name, truncated to the length that a rejection may contain.
    pub fn name_for_error(&self, text: &str) -> String {
        if self.apply_version < FULL_NAMES_SINCE { name::truncate(text) } else { name::for_error(text) }.to_owned()
    }

    /// Converts a command's result into its reply. Rolls back the writes of a rejected command to `savepoint`.
    pub fn finish(&mut self, savepoint: Savepoint, result: CommandResult) -> io::Result<Reply> {
        match result {
            Ok(reply) => Ok(reply),
            Err(ApplyError::Rejected(rejection)) => {
                self.txn.rollback(savepoint);
                Ok(Reply::Rejected(rejection))
            }
            Err(ApplyError::Storage(error)) => Err(error),
        }
    }
}
