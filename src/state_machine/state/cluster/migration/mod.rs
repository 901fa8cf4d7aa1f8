//! Migration: imports a Milvus cluster's metadata into an empty cluster. `roostctl` converts Milvus' etcd keys into
//! records and sends them in numbered batches. Each kind of record has a submodule that writes its rows.
//!
//! ```text
//! Begin ──> RECEIVING ── Verify ──> VERIFYING ── Finish ──> DONE
//!           (Add..)                     └─────── Fail ────> FAILED
//! any open phase ── Abort ──> ABORTING (Clear..) ──> NONE
//! ```
//!
//! While a migration is in progress, `apply` rejects almost all other commands. Records emit no events: subscribers
//! reload everything when a migration starts and when it ends.
//!
//! A move beside running nodes (`live`) uses the same records, and stays in RECEIVING until it is done.

mod abort;
mod access;
mod add_batch;
mod begin;
mod catalog;
mod clear;
mod close;
mod data;
mod digest;
mod fail;
mod finish;
mod keys;
pub mod live;
mod prepare_export;
mod serving;
mod stash;
mod streaming;
mod verify;
mod wipe;

use std::io;

use roost_machine::kv::Read;

use crate::error::Rejection;
use crate::pb::migration::{Import, Phase};
use crate::state::engine::registry::commands;
use crate::state::engine::tables::{DATABASES, MIGRATION, STREAMING};
use crate::state::{ApplyError, Command, CommandContext, DEFAULT_DATABASE_ID, Event};

pub use abort::AbortMigration;
pub use add_batch::{AddBatch, MAX_BATCH_BYTES};
pub use begin::BeginMigration;
pub use clear::ClearMigration;
pub use close::{CloseForExport, ReopenAfterExport};
pub use digest::MigrationDigest;
pub use fail::FailMigration;
pub use finish::FinishMigration;
pub use prepare_export::PrepareExport;
pub use verify::VerifyMigration;

commands! {
    pub enum MigrationCommand in Command {
        0 => Begin(BeginMigration),
        1 => Add(AddBatch),
        2 => Verify(VerifyMigration),
        3 => Finish(FinishMigration),
        4 => Fail(FailMigration),
        5 => Abort(AbortMigration),
        6 => Clear(ClearMigration),
        7 => PrepareExport(PrepareExport),
        8 => CloseForExport(CloseForExport),
        9 => Reopen(ReopenAfterExport),
        10 => StartMove(live::StartMove),
        11 => AddMoveBatch(live::AddMoveBatch),
        12 => HoldCalls(live::HoldCalls),
        13 => EndCoordinator(live::EndCoordinator),
        14 => FinishMove(live::FinishMove),
        15 => ReleaseCalls(live::ReleaseCalls),
        16 => RecordUnfenced(live::RecordUnfenced),
        17 => AbortMove(live::AbortMove),
    }
}

const EXPORTED_MESSAGE: &str = "the cluster serves nothing, because its metadata was exported to Milvus";
const MOVING_MESSAGE: &str =
    "the cluster only forwards the etcd API while Milvus moves onto it: see `roostctl migrate status`";

/// Returns the cluster's migration state. Its phase is `None` if there is no migration.
pub fn current(read: &dyn Read) -> io::Result<Import> {
    MIGRATION.get_or_default(read, &())
}

/// Whether a migration from Milvus has completed.
pub fn is_imported(read: &dyn Read) -> io::Result<bool> {
    Ok(current(read)?.phase() == Phase::Done)
}

/// Returns when this cluster was created, or 0 before its first entry. This is normally the creation time of the
/// default database, but a migration replaces that row and saves the time in `former`.
pub fn cluster_created_ms(read: &dyn Read) -> io::Result<u64> {
    match current(read)?.former {
        Some(former) => Ok(former.founded_ms),
        None => Ok(DATABASES.get(read, &DEFAULT_DATABASE_ID)?.map_or(0, |row| row.created_utc_ms())),
    }
}

/// Whether a command may be applied while a migration is in progress.
pub(crate) fn allows(command: &Command) -> bool {
    match command {
        // `ExtendTso` must not be rejected: the TSO relies on the extension without seeing a reply.
        Command::Migration(_) | Command::ExtendTso(_) | Command::Disarm(_) | Command::Operator(_) => true,
        // Settings may be needed to recover from full disks, but Milvus settings are keys that the migration writes.
        Command::Settings(change) => change.milvus.is_empty(),
        _ => false,
    }
}

impl Import {
    /// Whether a migration has started but not ended, so that the state is incomplete.
    pub fn is_in_progress(&self) -> bool {
        !matches!(self.phase(), Phase::None | Phase::Done)
    }

    /// Whether the cluster rejects requests, which it does during a migration and after an export.
    pub fn blocks_serving(&self) -> bool {
        self.is_in_progress() || self.is_exported()
    }

    /// Whether Milvus' nodes may depend on this cluster to reach their old etcd.
    pub fn is_forwarding(&self) -> bool {
        self.is_live && self.phase() == Phase::Receiving
    }

    /// Whether the last import was a live move that was given up.
    pub fn is_aborted_move(&self) -> bool {
        self.is_live && matches!(self.phase(), Phase::Aborting | Phase::None)
    }

    pub fn is_exported(&self) -> bool {
        self.closed_index != 0
    }

    /// Explains to operators and callers why the cluster is not serving. Returns `None` if it is serving.
    pub fn status_message(&self) -> Option<String> {
        let status = match self.phase() {
            Phase::None | Phase::Done => return self.is_exported().then(|| EXPORTED_MESSAGE.to_owned()),
            Phase::Receiving if self.is_live => return Some(MOVING_MESSAGE.to_owned()),
            Phase::Receiving => format!("{} of {} batches have arrived", self.applied, self.batches),
            Phase::Verifying => "the leader verifies it".to_owned(),
            Phase::Failed => "its verification has failed, so it must be aborted".to_owned(),
            Phase::Aborting => "it is being aborted".to_owned(),
        };
        Some(format!("the cluster serves nothing while an import from Milvus is open: {status}"))
    }

    /// Returns the rejection for a command or call that the migration blocks.
    pub fn not_ready(&self) -> Rejection {
        Rejection::NotReady { detail: self.status_message().unwrap_or_default() }
    }

    /// Whether the batch with this number belongs to this migration, even if it is already applied.
    pub fn accepts_batch(&self, digest: MigrationDigest, number: u64) -> bool {
        self.has_digest(digest) && self.phase() != Phase::Aborting && number < self.batches
    }

    /// Whether a migration, running or finished, exists and has this digest.
    pub fn has_digest(&self, digest: MigrationDigest) -> bool {
        self.phase() != Phase::None && self.digest == digest.0
    }
}

/// Returns the migration with this digest. Fails if it has not started or was aborted.
fn find(read: &dyn Read, digest: MigrationDigest) -> Result<Import, ApplyError> {
    let import = current(read)?;
    if !import.has_digest(digest) || import.phase() == Phase::Aborting {
        return Err(Rejection::invalid(format!("the import {digest} has not begun, or was aborted")).into());
    }
    Ok(import)
}

fn find_verifying(read: &dyn Read, digest: MigrationDigest) -> Result<Import, ApplyError> {
    let import = find(read, digest)?;
    match import.phase() {
        Phase::Verifying => Ok(import),
        _ => Err(Rejection::invalid(format!("the import {digest} is not being verified")).into()),
    }
}

fn resume_serving(ctx: &mut CommandContext<'_, '_>, import: &Import) -> io::Result<()> {
    // Bump the revision, because nodes publish the pchannel assignments only for a revision they have not seen.
    let old_revision = import.former.unwrap_or_default().streaming_revision;
    let mut streaming = STREAMING.get_or_default(ctx.txn, &())?;
    streaming.revision = streaming.revision.max(old_revision).saturating_add(1);
    STREAMING.put(ctx.txn, &(), &streaming);
    MIGRATION.put(ctx.txn, &(), import);
    ctx.events.push(Event::MigrationChanged);
    Ok(())
}
