//! Commands for collection snapshots.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{
    AssignCopy, CreateSnapshot, EXPORTS, ExportProgress, ExportSnapshot, IngestBatch, JOBS, RestoreBundle,
    RestoreSnapshot, SNAPSHOTS, SnapshotResult, copy, cut, export, lifecycle, restore,
};
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::reply::Reply;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotCommand {
    /// Only for the apply versions without `Begin`.
    Create(CreateSnapshot),
    /// Dropping a missing snapshot succeeds.
    Drop {
        collection_id: i64,
        name: String,
    },
    Pin {
        collection_id: i64,
        name: String,
        /// The pin's TTL. 0 means that it never expires.
        for_ms: u64,
    },
    /// Removing a missing pin succeeds.
    Unpin {
        pin: i64,
    },
    Restore(RestoreSnapshot),
    /// Advances a snapshot or job by one step. Succeeds if no step is due.
    Advance {
        id: i64,
    },
    Assign(AssignCopy),
    /// A node has copied all files of this attempt.
    Finish {
        job: i64,
        task: u64,
        attempt: i64,
    },
    /// Aborts a restore or an export whose files are not all copied yet, or a snapshot that waits for its flush.
    Fail {
        job: i64,
        reason: String,
    },
    /// Gives a copy task to the leader. Its successors continue the same attempt.
    Claim {
        job: i64,
        task: u64,
    },
    RestoreBundle(Box<RestoreBundle>),
    Ingest(IngestBatch),
    Export(ExportSnapshot),
    ReportExport(ExportProgress),
    /// Creates a snapshot that waits for its flush.
    Begin(CreateSnapshot),
    /// The leader has flushed the snapshot's collection up to this time tick in each vchannel.
    Cut {
        id: i64,
        cut: BTreeMap<String, u64>,
    },
}

/// Where a bundle is, as a caller has named it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleAddress {
    pub uri: String,
    /// Milvus' `external_spec`. It has credentials, and must not be shown.
    pub spec: String,
}

impl fmt::Debug for BundleAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.uri)
    }
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotReply {
    Done,
    /// The command changed nothing, because its target does not exist or has already moved to a later state.
    Gone,
    /// The id of the new snapshot, pin or export. A large snapshot is not ready yet.
    Created {
        id: i64,
    },
}

impl SnapshotCommand {
    pub fn name(&self) -> &'static str {
        match self {
            SnapshotCommand::Create(_) | SnapshotCommand::Begin(_) => "create_collection_snapshot",
            SnapshotCommand::Cut { .. } => "cut_collection_snapshot",
            SnapshotCommand::Drop { .. } => "drop_collection_snapshot",
            SnapshotCommand::Pin { .. } => "pin_collection_snapshot",
            SnapshotCommand::Unpin { .. } => "unpin_collection_snapshot",
            SnapshotCommand::Restore(_) => "restore_collection_snapshot",
            SnapshotCommand::Advance { .. } => "tend_collection_snapshot",
            SnapshotCommand::Assign(_) => "assign_restore_task",
            SnapshotCommand::Finish { .. } => "finish_restore_task",
            SnapshotCommand::Fail { .. } => "fail_restore",
            SnapshotCommand::Claim { .. } => "claim_restore_task",
            SnapshotCommand::RestoreBundle(_) => "restore_bundle",
            SnapshotCommand::Ingest(_) => "ingest_collection_snapshot",
            SnapshotCommand::Export(_) => "export_collection_snapshot",
            SnapshotCommand::ReportExport(_) => "report_snapshot_export",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            SnapshotCommand::Create(command) => command.apply(ctx),
            SnapshotCommand::Drop { collection_id, name } => lifecycle::drop_by_name(ctx, *collection_id, name),
            SnapshotCommand::Pin { collection_id, name, for_ms } => lifecycle::pin(ctx, *collection_id, name, *for_ms),
            SnapshotCommand::Unpin { pin } => lifecycle::unpin(ctx, *pin),
            // Replies like CreateCollection, so that the caller waits for the WALs in the same way.
            SnapshotCommand::Restore(command) => return command.apply(ctx),
            SnapshotCommand::Advance { id } => advance(ctx, *id),
            SnapshotCommand::Assign(command) => command.apply(ctx),
            SnapshotCommand::Finish { job, task, attempt } => copy::finish(ctx, *job, *task, *attempt),
            SnapshotCommand::Fail { job, reason } => fail(ctx, *job, reason),
            SnapshotCommand::Begin(command) => cut::begin(ctx, command),
            SnapshotCommand::Cut { id, cut } => cut::take(ctx, *id, cut),
            SnapshotCommand::Claim { job, task } => copy::claim(ctx, *job, *task),
            SnapshotCommand::RestoreBundle(command) => return command.apply(ctx),
            SnapshotCommand::Ingest(command) => command.apply(ctx),
            SnapshotCommand::Export(command) => command.apply(ctx),
            SnapshotCommand::ReportExport(command) => command.apply(ctx),
        }
        .map(Reply::CollectionSnapshot)
    }
}

fn fail(ctx: &mut CommandContext<'_, '_>, id: i64, reason: &str) -> SnapshotResult {
    if let Some(row) = SNAPSHOTS.get(ctx.txn, &id)?.filter(|row| row.is_flushing()) {
        lifecycle::begin_drop(ctx, row, reason)?;
        return Ok(SnapshotReply::Done);
    }
    match EXPORTS.get(ctx.txn, &id)? {
        Some(job) => export::fail(ctx, job, reason),
        None => restore::abort(ctx, id, reason),
    }
}

fn advance(ctx: &mut CommandContext<'_, '_>, id: i64) -> SnapshotResult {
    if let Some(row) = SNAPSHOTS.get(ctx.txn, &id)? {
        lifecycle::advance(ctx, row)?;
    } else if let Some(job) = JOBS.get(ctx.txn, &id)? {
        restore::advance(ctx, job)?;
    } else if let Some(job) = EXPORTS.get(ctx.txn, &id)? {
        export::advance(ctx, job)?;
    }
    Ok(SnapshotReply::Done)
}

/// Escapes strings, because they come from clients and nodes.
impl fmt::Display for SnapshotCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotCommand::Cut { id, .. } => write!(f, "cut snapshot id={id}"),
            SnapshotCommand::Create(CreateSnapshot { collection_id, name, .. })
            | SnapshotCommand::Begin(CreateSnapshot { collection_id, name, .. }) => {
                write!(f, "create snapshot {} collection={collection_id}", name.escape_debug())
            }
            SnapshotCommand::Drop { collection_id, name } => {
                write!(f, "drop snapshot {} collection={collection_id}", name.escape_debug())
            }
            SnapshotCommand::Pin { collection_id, name, for_ms } => {
                write!(f, "pin snapshot {} collection={collection_id} ms={for_ms}", name.escape_debug())
            }
            SnapshotCommand::Unpin { pin } => write!(f, "unpin snapshot pin={pin}"),
            SnapshotCommand::Restore(RestoreSnapshot { collection_id, name, database, new_name, .. }) => {
                let database = database.escape_debug();
                let new_name = new_name.escape_debug();
                write!(
                    f,
                    "restore snapshot {} collection={collection_id} as {database}.{new_name}",
                    name.escape_debug()
                )
            }
            SnapshotCommand::Advance { id } => write!(f, "tend snapshot or restore id={id}"),
            SnapshotCommand::Assign(AssignCopy { job, task, node, .. }) => {
                write!(f, "assign restore job={job} task={task} node={node}")
            }
            SnapshotCommand::Finish { job, task, attempt } => {
                write!(f, "finish restore job={job} task={task} attempt={attempt}")
            }
            SnapshotCommand::Fail { job, reason } => write!(f, "fail restore job={job}: {}", reason.escape_debug()),
            SnapshotCommand::Claim { job, task } => write!(f, "claim restore job={job} task={task}"),
            SnapshotCommand::RestoreBundle(command) => {
                let RestoreBundle { address, restore, .. } = command.as_ref();
                let database = restore.database.escape_debug();
                let new_name = restore.new_name.escape_debug();
                write!(f, "restore bundle {address:?} as {database}.{new_name}")
            }
            SnapshotCommand::Ingest(IngestBatch { id, is_last, .. }) => {
                write!(f, "ingest snapshot id={id} last={is_last}")
            }
            SnapshotCommand::Export(ExportSnapshot { collection_id, name, address }) => {
                write!(f, "export snapshot {} collection={collection_id} to {address:?}", name.escape_debug())
            }
            SnapshotCommand::ReportExport(ExportProgress { job, copied_files, is_complete, .. }) => {
                write!(f, "report export job={job} files={copied_files} complete={is_complete}")
            }
        }
    }
}
