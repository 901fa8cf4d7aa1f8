//! Closes a cluster that was exported to Milvus, and reopens it.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::PrepareExport;
use crate::pb::migration::Import;
use crate::state::cluster::journal;
use crate::state::engine::reply::MigrationAck;
use crate::state::engine::tables::MIGRATION;
use crate::state::streaming::quarantine;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Stops serving, because Milvus is about to own the WAL too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseForExport;

impl Apply for CloseForExport {
    const NAME: &'static str = "close_exported";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        PrepareExport.apply(ctx)?;
        let import = super::current(ctx.txn)?;
        if !import.is_exported() {
            let closed_index = ctx.index;
            save(ctx, &Import { closed_index, ..import }, "exported")?;
        }
        Ok(MigrationAck)
    }
}

impl fmt::Display for CloseForExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "close exported cluster")
    }
}

/// An operator undoes [`CloseForExport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReopenAfterExport;

impl Apply for ReopenAfterExport {
    const NAME: &'static str = "reopen_exported";
    type Reply = MigrationAck;

    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let import = super::current(ctx.txn)?;
        if import.is_exported() {
            quarantine::begin_after_handover(ctx)?;
            save(ctx, &Import { closed_index: 0, ..import }, "reopened")?;
        }
        Ok(MigrationAck)
    }
}

impl fmt::Display for ReopenAfterExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reopen exported cluster")
    }
}

fn save(ctx: &mut CommandContext<'_, '_>, import: &Import, action: &str) -> io::Result<()> {
    MIGRATION.put(ctx.txn, &(), import);
    ctx.events.push(Event::MigrationChanged);
    journal::event(journal::MIGRATION, action, "cluster").write(ctx)
}
