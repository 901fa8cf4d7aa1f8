//! What the checks of DataCoord find. The text of a finding is its sentence in `roostctl health`.

use std::fmt;

use roost_core::pb::store::TaskFailure;

use crate::gc::StoreFault;
use crate::operator::task_name;
use crate::segments::RejectedSave;

#[derive(Clone, Debug)]
pub enum Finding {
    StorageV3 {
        segment: i64,
        collection_id: i64,
    },
    CheckpointLag {
        vchannel: String,
        checkpoint_ms: u64,
        lag_ms: u64,
    },
    SaveRejected(RejectedSave),
    Store(StoreFault),
    /// The text says how many, and which.
    FilesMissing(String),
    /// `objection` says what must change before a release. `is_reviewed`: a dry run has ended since the hold.
    GarbageHeld {
        reason: String,
        objection: Option<String>,
        is_reviewed: bool,
    },
    GarbageRunFailed {
        run: i64,
        error: String,
        ended_ms: u64,
    },
    /// Tasks that are tried again. There is one failure for each of them.
    TasksFail {
        collection: String,
        failures: Vec<TaskFailure>,
    },
    /// The oldest work of a collection that has waited or run for too long. `what` names it.
    WorkLate {
        collection_id: i64,
        collection: String,
        what: String,
        age_ms: u64,
        cause: String,
    },
    /// A build that is not tried again.
    IndexFailed {
        collection_id: i64,
        collection: String,
        index_id: i64,
        index: String,
        reason: String,
    },
    ImportFails {
        job: i64,
        reason: String,
    },
    /// Imports may read any folder of the leader.
    OpenImportFolders(String),
    /// `reason` is that of one of the nodes.
    FileResourcesFail {
        nodes: usize,
        reason: String,
    },
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StorageV3 { segment, collection_id } => write!(
                f,
                "segment {segment} of collection {collection_id} has the storage format V3, so Roost compacts no \
                 deletes that concern it: set common.storage.useLoonFFI to false for all nodes of Milvus"
            ),
            Self::CheckpointLag { vchannel, lag_ms, .. } => {
                let minutes = lag_ms / 60_000;
                write!(f, "checkpoint lag: {minutes}(min): channel checkpoint exceed max lag[channel={vchannel}]")
            }
            Self::SaveRejected(save) => save.fmt(f),
            Self::Store(fault) => fault.fmt(f),
            Self::FilesMissing(which) => write!(f, "the object store lacks recorded files: {which}"),
            Self::GarbageHeld { reason, objection, is_reviewed } => {
                f.write_str("garbage collection is held back because ")?;
                match objection {
                    Some(objection) if objection.starts_with(reason) => f.write_str(objection),
                    Some(objection) => write!(f, "{reason}: {objection}"),
                    None if *is_reviewed => write!(f, "{reason}: `roostctl gc release` allows deletions"),
                    None => {
                        write!(
                            f,
                            "{reason}: look at `roostctl gc run --dry-run --wait`, then use `roostctl gc release`"
                        )
                    }
                }
            }
            Self::GarbageRunFailed { run, error, .. } => {
                write!(f, "run {run} of garbage collection has failed: {error} (`roostctl gc run` tries again)")
            }
            Self::TasksFail { collection, failures } => {
                write!(f, "collection {collection}: ")?;
                if failures.len() > 1 {
                    write!(f, "at least {} tasks of segments fail; ", failures.len())?;
                }
                let Some(worst) = failures.iter().max_by_key(|failure| failure.count) else { return Ok(()) };
                write!(f, "the {} of segment {} {worst}", task_name(worst), worst.segment_id)
            }
            Self::WorkLate { collection, what, age_ms, cause, .. } => {
                write!(f, "collection {collection}: {what} is unfinished after {} s: {cause}", age_ms / 1000)
            }
            Self::IndexFailed { collection, index, reason, .. } => {
                write!(f, "collection {collection}: index {index} has failed for segment {reason}")
            }
            Self::ImportFails { job, reason } => write!(f, "import job {job}: {reason}"),
            Self::OpenImportFolders(sentence) => f.write_str(sentence),
            Self::FileResourcesFail { nodes, reason } => write!(f, "nodes lack file resources ({nodes}): {reason}"),
        }
    }
}
