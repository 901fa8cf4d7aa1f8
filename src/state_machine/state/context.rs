//! The context of one command: the transaction it writes to, the replicated time, and the events it emits.

use std::io;

use roost_raft::kv::{Savepoint, Txn};

use super::event::Event;
use super::name;
use super::reply::Reply;
use crate::error::Rejection;

/// Everything that a command may use.
pub struct CommandContext<'s, 't> {
    pub txn: &'s mut Txn<'t>,
    /// The replicated clock, the only clock available to commands.
    pub now_ms: u64,
    /// The log index of the entry. Commands in one entry share its index.
    pub index: u64,
    /// The apply version that all members agreed on. Commands whose meaning changed check it.
    pub apply_version: u32,
    /// The caller's user name and address.
    pub principal: &'s str,
    pub source: &'s str,
    pub events: &'s mut Vec<Event>,
}

/// The reason why a command failed.
#[derive(Debug)]
pub enum Refusal {
    /// The command was rejected and changed nothing.
    Rejected(Rejection),
    /// The tables are unreadable, or an invariant is broken. `invariant.rs` tells the two apart.
    Storage(io::Error),
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        Refusal::Rejected(rejection)
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Refusal::Storage(error)
    }
}

pub type Outcome = Result<Reply, Refusal>;

/// The first apply version whose rejections contain whole names, as Milvus' do.
const WHOLE_NAMES_SINCE: u32 = 9;

impl CommandContext<'_, '_> {
    /// Returns the name for a rejection.
    pub fn quoted(&self, text: &str) -> String {
        if self.apply_version < WHOLE_NAMES_SINCE { name::shown(text) } else { name::quoted(text) }.to_owned()
    }

    /// Turns an outcome into the reply. Rolls back the writes of a rejected command to `mark`.
    pub fn resolve(&mut self, mark: Savepoint, outcome: Outcome) -> io::Result<Reply> {
        match outcome {
            Ok(reply) => Ok(reply),
            Err(Refusal::Rejected(rejection)) => {
                self.txn.rollback(mark);
                Ok(Reply::Rejected(rejection))
            }
            Err(Refusal::Storage(error)) => Err(error),
        }
    }
}
