//! Ends a task whose segment a data node has trimmed to the restored moment.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::copy::{active_task, discard_segment};
use super::validate::decode;
use super::{FinishCopy, SnapshotOutcome, TASKS};
use crate::error::Rejection;
use crate::pb::common::SegmentLevel;
use crate::pb::store;
use crate::state::data::import::WrittenSegment;
use crate::state::data::segment::{self, V2, V3};
use crate::state::engine::tables::SEGMENTS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Puts the node's output in the place of the whole copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishTrim {
    pub finish: FinishCopy,
    pub output: WrittenSegment,
}

impl Apply for FinishTrim {
    const NAME: &'static str = "finish_trim";
    type Reply = SnapshotOutcome;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<SnapshotOutcome, ApplyError> {
        let FinishCopy { job, task: number, attempt } = self.finish;
        let active = active_task(ctx.txn, job, number)?.filter(|(_, task)| task.attempt == attempt);
        let Some((_, task)) = active.filter(|(_, task)| task.awaits_trim()) else { return Ok(SnapshotOutcome::Gone) };
        let [whole, trimmed] = task.copies.as_slice() else { return Ok(SnapshotOutcome::Gone) };
        if trimmed.target != self.output.id {
            return Err(Rejection::invalid(format!("restore {job} has no segment {}", self.output.id)).into());
        }
        let output = self.save_output(ctx)?;
        discard_segment(ctx, whole.target)?;
        let is_empty = output.rows == 0 && output.deleted_rows == 0;
        if is_empty {
            discard_segment(ctx, output.id)?;
        }
        let copies = if is_empty { Vec::new() } else { vec![trimmed.clone()] };
        TASKS.put(ctx.txn, &(job, number), &store::RestoreTask { copies, end_ts: 0, ..task });
        self.finish.apply(ctx)
    }
}

impl FinishTrim {
    fn save_output(&self, ctx: &mut CommandContext<'_, '_>) -> Result<store::Segment, ApplyError> {
        let WrittenSegment { id, rows, manifest_path, files } = &self.output;
        let row = SEGMENTS.require(ctx.txn, id)?;
        let row = if row.level() == SegmentLevel::L0 {
            store::Segment { storage_version: 0, ..row }
        } else {
            let storage_version = if manifest_path.is_empty() { V2 } else { V3 };
            store::Segment { rows: *rows, storage_version, manifest_path: manifest_path.clone(), ..row }
        };
        Ok(segment::save_files(ctx, row, &decode(files)?)?)
    }
}

impl fmt::Display for FinishTrim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} trimmed={}", self.finish, self.output.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let output = WrittenSegment { id: 1, rows: 2, manifest_path: "m".into(), files: vec![9] };
        let finish = FinishTrim { finish: FinishCopy { job: 1, task: 3, attempt: 2 }, output };
        assert_stored_as(finish, SnapshotOutcome::Gone, ["011f120203040204016d0109", "012201"]);
    }
}
