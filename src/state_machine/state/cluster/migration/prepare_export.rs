//! The first step of handing the cluster back to Milvus.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::begin::check_no_workers;
use crate::error::Rejection;
use crate::state::data::garbage;
use crate::state::engine::reply::MigrationAck;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

const HOLD_EXPORTED: &str = "the metadata was exported to Milvus, which may own the files now";

/// Puts garbage collection on hold, because Milvus is about to own the files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrepareExport;

impl Apply for PrepareExport {
    const NAME: &'static str = "prepare_export";
    type Reply = MigrationAck;

    /// A rollback to Milvus must remain possible when the disks are full.
    fn flags(&self) -> Flags {
        Flags::IDEMPOTENT | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<MigrationAck, ApplyError> {
        let import = super::current(ctx.txn)?;
        if import.is_in_progress() {
            return Err(Rejection::invalid("an import is open, so the cluster has nothing to export").into());
        }
        check_no_workers(ctx.txn)?;
        garbage::replace_hold(ctx, HOLD_EXPORTED)?;
        Ok(MigrationAck)
    }
}

impl fmt::Display for PrepareExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "prepare export")
    }
}
