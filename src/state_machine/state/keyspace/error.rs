//! The reasons why the key space rejects a request. `etcd/error.rs` maps them to etcd's messages and gRPC codes.

use std::io;

use serde::{Deserialize, Serialize};

use crate::error::Rejection;

/// The error of a key space read or write.
#[derive(Debug, thiserror::Error)]
pub enum MvccError {
    #[error(transparent)]
    Rejected(#[from] KeyspaceError),
    #[error(transparent)]
    Storage(#[from] io::Error),
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum KeyspaceError {
    #[error("the revision has been compacted")]
    Compacted,
    #[error("the revision is in the future")]
    FutureRevision,
    /// `ignore_value` or `ignore_lease` was set for a missing key.
    #[error("there is no such key")]
    KeyNotFound,
    #[error("there is no such lease")]
    LeaseNotFound,
    #[error("there is a lease of that id")]
    LeaseExists,
    /// The request would read or change more keys than one command may.
    #[error("too many keys in one request")]
    TooManyKeys,
    /// The message does not decode, or breaks a rule that the proposer should have enforced.
    #[error("malformed request")]
    Malformed,
}

impl KeyspaceError {
    /// Returns the error for a refused write of Roost's own, which is always well-formed.
    pub fn into_internal(self) -> Rejection {
        Rejection::Internal { detail: format!("keys were not written: {self}") }
    }
}
