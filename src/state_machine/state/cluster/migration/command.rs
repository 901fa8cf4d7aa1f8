//! The commands that import metadata from Milvus and export it back. The digest of all batches identifies a migration.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{AddBatch, BeginMigration, MigrationDigest, end};
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::reply::Reply;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationCommand {
    Begin(BeginMigration),
    Add(AddBatch),
    /// All batches were sent. Rejected if one is missing or differs.
    Verify {
        digest: MigrationDigest,
    },
    /// The leader's consistency check of all tables has passed. The cluster resumes serving.
    Finish {
        digest: MigrationDigest,
    },
    /// The leader's consistency check has found problems.
    Fail {
        digest: MigrationDigest,
        problems: Vec<String>,
    },
    /// Aborts the migration in progress. Succeeds if there is none.
    Abort,
    /// The leader deletes a batch of the aborted migration's rows. The cluster resumes serving after the last batch.
    Clear,
    /// Puts garbage collection on hold, because Milvus is about to own the files.
    PrepareExport,
    /// Stops serving, because Milvus is about to own the WAL too.
    CloseForExport,
    /// An operator undoes `CloseForExport`.
    Reopen,
}

impl MigrationCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            MigrationCommand::Begin(_) => "begin_migration",
            MigrationCommand::Add(_) => "add_migration_batch",
            MigrationCommand::Verify { .. } => "verify_migration",
            MigrationCommand::Finish { .. } => "finish_migration",
            MigrationCommand::Fail { .. } => "fail_migration",
            MigrationCommand::Abort => "abort_migration",
            MigrationCommand::Clear => "clear_migration",
            MigrationCommand::PrepareExport => "prepare_export",
            MigrationCommand::CloseForExport => "close_exported",
            MigrationCommand::Reopen => "reopen_exported",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            MigrationCommand::Begin(command) => command.apply(ctx),
            MigrationCommand::Add(command) => command.apply(ctx),
            MigrationCommand::Verify { digest } => end::verify(ctx, *digest),
            MigrationCommand::Finish { digest } => end::finish(ctx, *digest),
            MigrationCommand::Fail { digest, problems } => end::fail(ctx, *digest, problems),
            MigrationCommand::Abort => end::abort(ctx),
            MigrationCommand::Clear => end::clear(ctx),
            MigrationCommand::PrepareExport => end::prepare_export(ctx),
            MigrationCommand::CloseForExport => end::prepare_export(ctx).and_then(|()| end::set_exported(ctx, true)),
            MigrationCommand::Reopen => end::set_exported(ctx, false),
        }?;
        Ok(Reply::MigrationAck)
    }
}

/// Omits the records, because they contain password hashes.
impl fmt::Display for MigrationCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MigrationCommand::Begin(BeginMigration { digest, batches, .. }) => {
                write!(f, "begin migration {digest} batches={batches}")
            }
            MigrationCommand::Add(AddBatch { digest, number, batch }) => {
                write!(f, "add to migration {digest} batch={number} bytes={}", batch.len())
            }
            MigrationCommand::Verify { digest } => write!(f, "verify migration {digest}"),
            MigrationCommand::Finish { digest } => write!(f, "finish migration {digest}"),
            MigrationCommand::Fail { digest, problems } => {
                write!(f, "fail migration {digest} problems={}", problems.len())
            }
            MigrationCommand::Abort => write!(f, "abort migration"),
            MigrationCommand::Clear => write!(f, "clear aborted migration"),
            MigrationCommand::PrepareExport => write!(f, "prepare export"),
            MigrationCommand::CloseForExport => write!(f, "close exported cluster"),
            MigrationCommand::Reopen => write!(f, "reopen exported cluster"),
        }
    }
}
