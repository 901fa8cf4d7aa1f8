//! The payload of a Raft log entry: the command, its origin, its time and its request id. The proposer sets all fields
//! once and apply adds none, so every node reads the same entry.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::codec;
use super::codec::CodecError;
use super::command::Command;
use super::dedup::RequestId;
use super::definition::{Apply, Flags};
use super::registry::Tagged;
use crate::state::catalog::name;
use crate::state::keyspace::{KeyspaceCommand, PutKey};

/// One entry of the Raft log, as [`crate::state::Roost`] applies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The wall clock of the proposing leader, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// `None` only for commands that may be executed twice, such as extending the timestamp oracle's window.
    pub request: Option<RequestId>,
    /// The user who made the call. Empty for Roost itself and for unauthenticated calls.
    pub principal: String,
    /// The origin of the call: `ip:port`, or the name of an internal task.
    pub source: String,
    pub command: Command,
}

/// The fields before the command, borrowed from the encoded entry.
#[derive(Deserialize)]
struct EntryHeader<'e> {
    _at_ms: u64,
    _request: Option<RequestId>,
    #[serde(borrow)]
    _principal: &'e str,
    #[serde(borrow)]
    _source: &'e str,
}

impl Entry {
    /// Whether an encoded entry may take a long time to apply.
    pub fn is_long_running(bytes: &[u8]) -> bool {
        /// Most entries are puts, so avoid decoding them twice.
        const PUT: [u8; 2] = [KeyspaceCommand::TAG, PutKey::TAG];
        let is_put = codec::decode_prefix::<EntryHeader<'_>>(bytes).is_ok_and(|(_, command)| command.starts_with(&PUT));
        !is_put && Entry::decode(bytes).is_ok_and(|entry| entry.command.flags().contains(Flags::LONG_RUNNING))
    }

    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Entry, CodecError> {
        codec::decode(bytes)
    }
}

/// Prints `node.boot.sequence`.
impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.node, self.boot, self.sequence)
    }
}

/// Prints one line. Escapes the names, because they come from clients.
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at_ms={}", self.command, self.at_ms)?;
        if let Some(request) = self.request {
            write!(f, " request={request}")?;
        }
        if !self.principal.is_empty() {
            write!(f, " principal={}", name::escape(&self.principal))?;
        }
        if !self.source.is_empty() {
            write!(f, " source={}", name::escape(&self.source))?;
        }
        Ok(())
    }
}
