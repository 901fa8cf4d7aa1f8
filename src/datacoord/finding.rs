//! Findings of DataCoord's health checks. Their `Display` text is what `roostctl health` prints.

use std::fmt;

use roost_state_machine::pb::store::TaskFailure;

use crate::gc::StoreFault;
use crate::operator::task_name;
use crate::segments::RejectedSave;

#[derive(Clone, Debug)]
pub enum DataCoordFinding {
    DamagedManifest {
        segment: i64,
        reason: String,
    },
    CheckpointLag {
        vchannel: String,
        checkpoint_ms: u64,
        lag_ms: u64,
    },
    SaveRejected(RejectedSave),
    Store(StoreFault),
    /// Files that the metadata references are missing from the object store. The text says how many, and which.
    FilesMissing(String),
    /// GC is suspended until an operator releases it, which requires a dry run (`is_reviewed`) and no `blocker`.
    GcHeld {
        reason: String,
        blocker: Option<String>,
        is_reviewed: bool,
    },
    GcRunFailed {
        run: i64,
        error: String,
        ended_ms: u64,
    },
    /// Tasks that keep being retried, with one failure record each.
    TasksFailing {
        collection: String,
        failures: Vec<TaskFailure>,
    },
    /// A collection's oldest work that has been queued or running for too long.
    WorkOverdue {
        collection_id: i64,
        collection: String,
        description: String,
        age_ms: u64,
        cause: String,
        /// The work is a backfill, until whose end a function's output cannot be searched.
        misses_rows: bool,
    },
    /// An index build that has failed permanently.
    IndexFailed {
        collection_id: i64,
        collection: String,
        index_id: i64,
        index: String,
        reason: String,
    },
    ImportFailing {
        job: i64,
        reason: String,
    },
    /// `reason` is the error of one of the failing nodes.
    ResourceSyncFailing {
        nodes: usize,
        reason: String,
    },
}

impl fmt::Display for DataCoordFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DamagedManifest { segment, reason } => write!(f, "segment {segment}: {reason}"),
            Self::CheckpointLag { vchannel, lag_ms, .. } => {
                let minutes = lag_ms / 60_000;
                write!(f, "checkpoint lag: {minutes}(min): channel checkpoint exceed max lag[channel={vchannel}]")
            }
            Self::SaveRejected(save) => save.fmt(f),
            Self::Store(fault) => fault.fmt(f),
            Self::FilesMissing(detail) => write!(f, "the object store lacks recorded files: {detail}"),
            Self::GcHeld { reason, blocker, is_reviewed } => {
                f.write_str("garbage collection is held back because ")?;
                match blocker {
                    Some(blocker) if blocker.starts_with(reason) => f.write_str(blocker),
                    Some(blocker) => write!(f, "{reason}: {blocker}"),
                    None if *is_reviewed => write!(f, "{reason}: `roostctl gc release` allows deletions"),
                    None => {
                        write!(
                            f,
                            "{reason}: look at `roostctl gc run --dry-run --wait`, then use `roostctl gc release`"
                        )
                    }
                }
            }
            Self::GcRunFailed { run, error, .. } => {
                write!(f, "run {run} of garbage collection has failed: {error} (`roostctl gc run` tries again)")
            }
            Self::TasksFailing { collection, failures } => {
                write!(f, "collection {collection}: ")?;
                if failures.len() > 1 {
                    write!(f, "at least {} tasks of segments fail; ", failures.len())?;
                }
                let Some(worst) = failures.iter().max_by_key(|failure| failure.count) else { return Ok(()) };
                write!(f, "the {} of segment {} {worst}", task_name(worst), worst.segment_id)
            }
            Self::WorkOverdue { collection, description, age_ms, cause, .. } => {
                write!(f, "collection {collection}: {description} is unfinished after {} s: {cause}", age_ms / 1000)
            }
            Self::IndexFailed { collection, index, reason, .. } => {
                write!(f, "collection {collection}: index {index} has failed for segment {reason}")
            }
            Self::ImportFailing { job, reason } => write!(f, "import job {job}: {reason}"),
            Self::ResourceSyncFailing { nodes, reason } => write!(f, "nodes lack file resources ({nodes}): {reason}"),
        }
    }
}
