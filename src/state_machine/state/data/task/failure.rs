//! Records failed task attempts, so that every node can report why a segment is not sorted, indexed or merged. Failures
//! are counted per segment, because a failed compaction is retried as a new task.

use std::fmt;
use std::io;

use roost_machine::kv::{Read, Txn};

use super::queue::{inputs, kind_key};
use crate::pb::store::{self, TaskKind};
use crate::state::CommandContext;
use crate::state::cluster::journal;
use crate::state::engine::tables::TASK_FAILURES;

/// Maximum length of a stored reason. Nodes may return long ones.
const MAX_REASON_CHARS: usize = 512;

impl fmt::Display for store::TaskFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            1 => write!(f, "failed once, on data node {}: {}", self.node, self.reason),
            count => write!(f, "failed {count} times, last on data node {}: {}", self.node, self.reason),
        }
    }
}

/// Returns a node's reason as one line of limited length.
pub fn truncate_reason(reason: &str) -> String {
    reason.chars().take(MAX_REASON_CHARS).map(|ch| if ch.is_control() { ' ' } else { ch }).collect()
}

fn key(task: &store::Task, segment_id: i64) -> (i64, i64, (i64, u8)) {
    (task.collection_id, task.index_id, (segment_id, kind_key(task.kind())))
}

pub(super) fn record(ctx: &mut CommandContext<'_, '_>, task: &store::Task, reason: &str) -> io::Result<()> {
    for segment_id in inputs(task) {
        let key = key(task, *segment_id);
        let failure = store::TaskFailure {
            collection_id: task.collection_id,
            segment_id: *segment_id,
            kind: task.kind,
            index_id: task.index_id,
            count: TASK_FAILURES.get_or_default(ctx.txn, &key)?.count.saturating_add(1),
            task_id: task.id,
            node: task.node,
            reason: truncate_reason(reason),
            at_ms: ctx.now_ms,
        };
        TASK_FAILURES.put(ctx.txn, &key, &failure);
    }
    Ok(())
}

/// Returns the failure record of the input that has failed most often. The record may be from an earlier task.
pub(super) fn for_task(read: &dyn Read, task: &store::Task) -> io::Result<Option<store::TaskFailure>> {
    let mut failures = Vec::new();
    for segment_id in inputs(task) {
        failures.extend(TASK_FAILURES.get(read, &key(task, *segment_id))?);
    }
    Ok(failures.into_iter().max_by_key(|failure| failure.count))
}

/// Deletes the failures of a task's inputs.
pub(super) fn clear(txn: &mut Txn<'_>, task: &store::Task) -> io::Result<()> {
    inputs(task).iter().try_for_each(|segment_id| TASK_FAILURES.delete_if_exists(txn, &key(task, *segment_id)))
}

/// Deletes the failures of a dropped segment. Index build failures are deleted with their tasks instead.
pub(crate) fn on_segment_dropped(txn: &mut Txn<'_>, segment: &store::Segment) -> io::Result<()> {
    for (key, _) in TASK_FAILURES.page(txn, &(segment.collection_id, 0_i64, segment.id), None, usize::MAX)? {
        TASK_FAILURES.delete(txn, &key);
    }
    Ok(())
}

/// Builds the journal event for a task, including its failures, if any.
pub(super) fn event(task: &store::Task, action: &str, failure: Option<&store::TaskFailure>) -> journal::EventBuilder {
    let for_segment = |label: &str| (journal::SEGMENT, task.segment_id, label.to_owned());
    let (kind, subject, detail) = match task.kind() {
        TaskKind::Index => (journal::INDEX, task.index_id, format!("for segment {}", task.segment_id)),
        TaskKind::L0Compaction | TaskKind::Merge | TaskKind::Cluster => {
            (journal::COMPACTION, task.id, journal::format_ids("of segments", &task.inputs))
        }
        TaskKind::Sort => for_segment("its sort"),
        TaskKind::Text => for_segment("its text index"),
        TaskKind::Json | TaskKind::Unspecified => for_segment("its JSON statistics"),
    };
    let detail = match failure {
        Some(failure) => format!("{detail}: {failure}"),
        None => detail,
    };
    journal::event(kind, action, subject).detail(detail).collection(task.collection_id)
}
