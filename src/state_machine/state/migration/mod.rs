//! The import of a Milvus cluster's metadata into an empty cluster. `roostctl` makes records of Milvus' keys, and sends
//! them in numbered batches. Each subject's file writes the rows of its records.
//!
//! ```text
//! Begin ──> RECEIVING ── Verify ──> VERIFYING ── Finish ──> DONE
//!           (Add..)                     └─────── Fail ────> FAILED
//! any open phase ── Abort ──> ABORTING (Clear..) ──> NONE
//! ```
//!
//! While an import is open, `apply` rejects the commands of all other subjects. Records emit no events: subscribers
//! read everything again when an import opens and when it ends.

mod access;
mod begin;
mod catalogue;
mod clear;
mod command;
mod data;
mod digest;
mod end;
mod former;
mod records;
mod serving;
mod streaming;

use std::io;

use roost_raft::kv::Read;

use super::context::Refusal;
use super::tables::{DATABASES, MIGRATION};
use super::{Command, DEFAULT_DATABASE_ID};
use crate::error::Rejection;
use crate::pb::migration::{Import, Phase};

pub use begin::Begin;
pub use command::MigrationCommand;
pub use digest::Digest;
pub use records::{Add, MAX_BATCH_BYTES};

const EXPORTED: &str = "the cluster serves nothing, because its metadata was exported to Milvus";

/// Returns the cluster's import. Its phase is `None` if there is none.
pub fn import(read: &dyn Read) -> io::Result<Import> {
    MIGRATION.get_or_default(read, &())
}

/// Whether the cluster has taken over the metadata of a Milvus.
pub fn is_imported(read: &dyn Read) -> io::Result<bool> {
    Ok(import(read)?.phase() == Phase::Done)
}

/// Returns when this cluster was created, or 0 before its first entry. An import replaces the default database, which
/// otherwise tells the time.
pub fn founded_ms(read: &dyn Read) -> io::Result<u64> {
    match import(read)?.former {
        Some(former) => Ok(former.founded_ms),
        None => Ok(DATABASES.get(read, &DEFAULT_DATABASE_ID)?.map_or(0, |row| row.created_utc_ms())),
    }
}

/// Whether a command is executed while an import is open.
pub(super) fn admits(command: &Command) -> bool {
    match command {
        // The oracle relies on an extension without a reply.
        Command::Migration(_) | Command::ExtendTso(_) | Command::Disarm(_) | Command::Operator(_) => true,
        // A setting may be what lets the disks recover. Those with Milvus' names are keys, which the import writes.
        Command::Settings(change) => change.milvus.is_empty(),
        _ => false,
    }
}

impl Import {
    /// Whether the cluster serves nothing, because its state is incomplete.
    pub fn is_open(&self) -> bool {
        !matches!(self.phase(), Phase::None | Phase::Done)
    }

    /// Whether the cluster serves nothing, during an import or after an export.
    pub fn is_closed(&self) -> bool {
        self.is_open() || self.is_exported()
    }

    pub fn is_exported(&self) -> bool {
        self.closed_index != 0
    }

    /// Returns a sentence for operators and callers while the cluster is closed.
    pub fn progress(&self) -> Option<String> {
        let stand = match self.phase() {
            Phase::None | Phase::Done => return self.is_exported().then(|| EXPORTED.to_owned()),
            Phase::Receiving => format!("{} of {} batches have arrived", self.applied, self.batches),
            Phase::Verifying => "the leader verifies it".to_owned(),
            Phase::Failed => "its verification has failed, so it must be aborted".to_owned(),
            Phase::Aborting => "it is being aborted".to_owned(),
        };
        Some(format!("the cluster serves nothing while an import from Milvus is open: {stand}"))
    }

    /// Returns the answer to a command or a call that the open import keeps out.
    pub fn not_ready(&self) -> Rejection {
        Rejection::NotReady { detail: self.progress().unwrap_or_default() }
    }

    /// Whether the batch with this number belongs to this import, be it applied or not.
    pub fn takes_batch(&self, digest: Digest, number: u64) -> bool {
        self.is_of(digest) && self.phase() != Phase::Aborting && number < self.batches
    }

    /// Whether this is the open or the finished import with this digest.
    pub fn is_of(&self, digest: Digest) -> bool {
        self.phase() != Phase::None && self.digest == digest.0
    }
}

/// Returns the import that a command names.
fn named(read: &dyn Read, digest: Digest) -> Result<Import, Refusal> {
    let import = import(read)?;
    if !import.is_of(digest) || import.phase() == Phase::Aborting {
        return Err(Rejection::invalid(format!("the import {digest} has not begun, or was aborted")).into());
    }
    Ok(import)
}
