//! The commands of an import and of an export.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Add, Begin, Digest, end};
use crate::state::context::{CommandContext, Outcome};
use crate::state::reply::Reply;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationCommand {
    Begin(Begin),
    Add(Add),
    /// All batches were sent. Rejected if one is missing or differs.
    Verify {
        digest: Digest,
    },
    /// The leader has checked all tables without a finding. The cluster serves again.
    Finish {
        digest: Digest,
    },
    /// The leader's check has findings.
    Fail {
        digest: Digest,
        problems: Vec<String>,
    },
    /// Gives the open import up. Succeeds if there is none.
    Abort,
    /// The leader deletes some rows of the aborted import. The cluster serves again after the last ones.
    Clear,
    /// Holds garbage collection back, because Milvus is about to own the files.
    PrepareExport,
    /// Milvus is about to own the logs too, so the cluster serves nothing any more.
    Close,
    /// An operator takes that back.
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
            MigrationCommand::Close => "close_exported",
            MigrationCommand::Reopen => "reopen_exported",
        }
    }

    pub(in crate::state) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        match self {
            MigrationCommand::Begin(command) => command.apply(ctx),
            MigrationCommand::Add(command) => command.apply(ctx),
            MigrationCommand::Verify { digest } => end::verify(ctx, *digest),
            MigrationCommand::Finish { digest } => end::finish(ctx, *digest),
            MigrationCommand::Fail { digest, problems } => end::fail(ctx, *digest, problems),
            MigrationCommand::Abort => end::abort(ctx),
            MigrationCommand::Clear => end::clear(ctx),
            MigrationCommand::PrepareExport => end::prepare_export(ctx),
            MigrationCommand::Close => end::prepare_export(ctx).and_then(|()| end::set_exported(ctx, true)),
            MigrationCommand::Reopen => end::set_exported(ctx, false),
        }?;
        Ok(Reply::Migrated)
    }
}

/// Leaves out the records, because they contain hashes of passwords.
impl fmt::Display for MigrationCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MigrationCommand::Begin(Begin { digest, batches, .. }) => {
                write!(f, "begin migration {digest} batches={batches}")
            }
            MigrationCommand::Add(Add { digest, number, batch }) => {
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
            MigrationCommand::Close => write!(f, "close exported cluster"),
            MigrationCommand::Reopen => write!(f, "reopen exported cluster"),
        }
    }
}
