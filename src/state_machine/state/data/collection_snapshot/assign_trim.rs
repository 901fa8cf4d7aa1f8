//! Starts an attempt to trim a copied segment that also has writes from after the restored moment.
//!
//! The node reads the copy, not the source. It finds binlogs by listing their directory, and that of the source may
//! have files of saves that have failed.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::copy::{active_task, discard_segment};
use super::{SnapshotOutcome, TASKS};
use crate::error::Rejection;
use crate::pb::msg::MsgPosition;
use crate::pb::store;
use crate::state::cluster::id;
use crate::state::data::segment;
use crate::state::engine::tables::SEGMENTS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// A node takes one id for each row, although it keeps the old ones, and these for its files.
const LOG_IDS: u32 = 1 << 20;

/// The leader has copied the task's segment. Gives it to a data node, and drops the output of the previous attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignTrim {
    pub job: i64,
    pub task: u64,
    pub node: i64,
    /// The etcd revision at which the node registered.
    pub node_revision: i64,
}

impl Apply for AssignTrim {
    const NAME: &'static str = "assign_trim";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        if self.node <= 0 {
            return Err(Rejection::invalid(format!("a task of restore {} for node {}", self.job, self.node)).into());
        }
        let active = active_task(ctx.txn, self.job, self.task)?.filter(|(_, task)| task.awaits_trim());
        let Some((_, mut task)) = active else { return Ok(SnapshotOutcome::Gone) };
        for previous in task.copies.split_off(1) {
            discard_segment(ctx, previous.target)?;
        }
        let copy = task.copies.first().cloned().unwrap_or_default();
        let whole = SEGMENTS.require(ctx.txn, &copy.target)?;
        let ids = u32::try_from(whole.rows).unwrap_or(u32::MAX).saturating_add(LOG_IDS);
        let output = empty_output(whole, id::alloc(ctx, 1)?, task.end_ts);
        segment::write(ctx.txn, &output)?;
        task.copies.push(store::SegmentCopy { target: output.id, builds: Default::default(), ..copy });
        task.attempt = task.attempt.saturating_add(1);
        task.attempt_id = id::alloc(ctx, 1)?;
        task.first_id = id::alloc(ctx, ids)?;
        task.ids = ids.into();
        task.node = self.node;
        task.node_revision = self.node_revision;
        TASKS.put(ctx.txn, &(self.job, self.task), &task);
        Ok(SnapshotOutcome::Done)
    }
}

impl fmt::Display for AssignTrim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "assign trim job={} task={} node={}", self.job, self.task, self.node)
    }
}

/// The record is written first, so that garbage collection spares the node's files.
fn empty_output(whole: store::Segment, id: i64, end_ts: u64) -> store::Segment {
    let end = MsgPosition { channel_name: whole.vchannel.clone(), timestamp: end_ts, ..MsgPosition::default() };
    store::Segment {
        id,
        rows: 0,
        deleted_rows: 0,
        disk_bytes: 0,
        memory_bytes: 0,
        files_revision: 0,
        manifest_path: String::new(),
        sorted: false,
        dml_position: Some(end),
        ..whole
    }
}

impl store::RestoreTask {
    /// Whether a data node has yet to trim its copy. There is none if a client has dropped the partition.
    pub fn awaits_trim(&self) -> bool {
        self.end_ts != 0 && !self.copies.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let assign = AssignTrim { job: 1, task: 3, node: 2, node_revision: 4 };
        assert_stored_as(assign, SnapshotOutcome::Done, ["011f1102030408", "012200"]);
    }
}
