//! The interface between an application and the host: a deterministic `apply`.

use std::io;

use crate::kv::{Batch, Read, Txn};
use crate::types::NodeId;

/// The position of a command in the log, and its proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyContext {
    /// Log index of the entry, which is also the revision of its events.
    pub index: u64,
    /// Term of the leader that appended the entry.
    pub term: u64,
    /// The leader that appended the entry.
    pub leader: NodeId,
    /// The replicated apply version. It selects the behaviour of commands whose meaning has changed.
    pub apply_version: u32,
}

/// A deterministic state machine: it uses no clock, no randomness and no I/O except `txn`.
pub trait Machine: Send + Sync + 'static {
    /// A change of the state, published to watchers and caches.
    type Event: Send + Sync + 'static;

    /// The highest apply version that this binary can execute. A version is used only once all members support it.
    const APPLY_VERSION: u32;

    /// The first apply version at which every member can read log entries with several commands.
    const BATCHES_SINCE: u32 = 1;

    /// Executes one command and returns its encoded reply. A rejection is also a reply. An `Err` stops the node,
    /// and a restart executes the same command again. So it may only mean that the storage has failed (see
    /// [`Txn::check_storage`]), or that this binary cannot decode the command.
    fn apply(
        &self,
        context: &ApplyContext,
        command: &[u8],
        txn: &mut Txn<'_>,
        events: &mut Vec<Self::Event>,
    ) -> io::Result<Vec<u8>>;

    /// Returns what a reply adds to the size of a shared entry, which decides how many of its commands are executed.
    /// It must be the same on every node, also if their replies differ.
    fn counted_bytes(&self, _apply_version: u32, reply: &[u8]) -> usize {
        reply.len()
    }

    /// Returns whether executing the command may take much longer than receiving it. Must not execute it.
    fn is_long(&self, _command: &[u8]) -> bool {
        false
    }

    /// Returns whether only subscribers to all events receive this event. Most commands produce such events, and waking
    /// every other subscriber would cost more than the command.
    fn is_common(_event: &Self::Event) -> bool {
        false
    }

    /// Returns a new sweeper, if the machine leaves dead rows behind.
    fn sweeper(&self) -> Option<Box<dyn Sweeper>> {
        None
    }

    /// Describes a command in one readable line, for `roostctl log tail`. Never fails.
    fn describe(&self, command: &[u8]) -> String;

    /// Called with a consistent view after a start or a snapshot installation, before any request is served.
    fn restored(&self, view: &dyn Read) -> io::Result<()>;
}

/// Finds dead rows: rows outside the state hash on which no read and no later command depends. Each node deletes them
/// by itself while apply goes on.
///
/// The state must be sound after every batch, because a crash or a snapshot may cut the work there. A new sweeper then
/// takes over, and must find the rest.
pub trait Sweeper: Send {
    /// Does a bounded piece of work. Returns its deletions, which may be none, or `None` if no dead row is left. The
    /// view may still show the rows of earlier steps.
    fn step(&mut self, view: &dyn Read, apply_version: u32) -> io::Result<Option<Batch>>;
}
