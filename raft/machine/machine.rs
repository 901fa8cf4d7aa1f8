//! The interface between an application and the Raft host that runs it: a deterministic `apply`.

use std::io;

use crate::NodeId;
use crate::kv::{Batch, Read, Txn};
use crate::system::FIRST_APPLY_VERSION;

/// The position of a command in the log, and its proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyContext {
    /// Log index of the entry, which is also the revision of its events.
    pub index: u64,
    /// Term of the leader that appended the entry.
    pub term: u64,
    /// The leader that appended the entry.
    pub leader: NodeId,
    /// The cluster-wide feature version. It selects the behaviour of commands whose meaning has changed.
    pub apply_version: u32,
}

/// A deterministic state machine: it uses no clock, no randomness and no I/O except `txn`.
pub trait Machine: Send + Sync + 'static {
    /// A change of the state, published to watchers and caches.
    type Event: Send + Sync + 'static;

    /// The highest apply version that this binary can execute. A version is used only once all members support it.
    const APPLY_VERSION: u32;

    /// The lowest apply version that [`Machine::apply`] is called with. A node stops at a command of a lower one.
    const OLDEST_REPLAYED_VERSION: u32 = FIRST_APPLY_VERSION;

    /// The lowest apply version at which commands are proposed. A majority suffices to raise the version to it.
    const OLDEST_SERVED_VERSION: u32 = FIRST_APPLY_VERSION;

    /// The lowest apply version at which a disk keeps its Raft log in files. Older releases cannot open such a disk.
    const LOG_FILES_VERSION: u32 = FIRST_APPLY_VERSION;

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

    /// Returns whether the command has the same result at the first apply version as at the oldest replayed one. The
    /// leaders of older releases write such commands before they raise a new cluster's version.
    fn is_founding_command(&self, _command: &[u8]) -> bool {
        false
    }

    /// Returns how many bytes a reply counts toward a batched entry's limit, which decides how many of its commands are
    /// executed. The result must be the same on every node, even if their replies differ.
    fn counted_bytes(&self, _apply_version: u32, reply: &[u8]) -> usize {
        reply.len()
    }

    /// Returns whether executing the command may take much longer than receiving it. Must not execute it.
    fn is_slow(&self, _command: &[u8]) -> bool {
        false
    }

    /// Returns whether the event is delivered only to `all_events` subscribers. Most commands produce routine events,
    /// and waking every other subscriber would cost more than the command itself.
    fn is_routine(_event: &Self::Event) -> bool {
        false
    }

    /// Returns a new sweeper, if the machine leaves dead rows behind.
    fn sweeper(&self) -> Option<Box<dyn RowSweeper>> {
        None
    }

    /// Describes a command in one readable line, for `roostctl log tail`. Never fails.
    fn describe(&self, command: &[u8]) -> String;

    /// Called with a consistent view after a start or a snapshot installation, before any request is served.
    fn on_restore(&self, view: &dyn Read) -> io::Result<()>;
}

/// Finds dead rows: rows outside the state hash that no read or later command depends on. Each node deletes them
/// independently, concurrently with apply.
///
/// The state must be consistent after every batch, because a crash or a snapshot may interrupt the sweep there. A new
/// sweeper then takes over, and must find the remaining rows.
pub trait RowSweeper: Send {
    /// Does a bounded amount of work. Returns a possibly empty batch of deletions, or `None` if no dead row is left.
    /// The view may still contain rows that earlier steps deleted.
    fn step(&mut self, view: &dyn Read, apply_version: u32) -> io::Result<Option<Batch>>;
}
