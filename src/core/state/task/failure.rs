//! The failed attempts of works. They are counted by segment, because a failed compaction returns as a new work. So
//! every node can say why a segment is not sorted, indexed or merged.

use std::fmt;
use std::io;

use roost_raft::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::command::BuildReply;
use super::outcome;
use super::queue::{self, inputs, kind_key};
use crate::pb::store::{self, WorkKind};
use crate::state::context::{CommandContext, Refusal};
use crate::state::journal;
use crate::state::tables::{WORK_FAILURES, WORKS};

/// Maximum length of a stored reason. Nodes may return long ones.
const REASON_CHARS_MAX: usize = 512;

/// An attempt has not finished its work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailAttempt {
    pub id: i64,
    pub attempt: i64,
    pub reason: String,
    /// The node says that another attempt would fail too. Only a sort is then tried again.
    pub is_final: bool,
}

impl FailAttempt {
    /// Counts the failure, and ends the work or returns it to the queue.
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<BuildReply, Refusal> {
        let is_current = |work: &store::Work| work.attempt == self.attempt && work.node != 0;
        let Some(work) = WORKS.get(ctx.txn, &self.id)?.filter(is_current) else { return Ok(BuildReply::Gone) };
        if queue::wanted(ctx.txn, &work)?.is_none() {
            return outcome::fail(ctx, self.id, self.attempt, &self.reason);
        }
        count(ctx, &work, &self.reason)?;
        if self.is_final && work.kind() != WorkKind::Sort {
            return outcome::fail(ctx, self.id, self.attempt, &self.reason);
        }
        queue::requeue(ctx, &work, work.attempt);
        // Works that fail for ever must not displace all other events.
        if let Some(failure) = of_work(ctx.txn, &work)?.filter(|failure| failure.count.is_power_of_two()) {
            event(&work, "retrying", Some(&failure)).write(ctx)?;
        }
        Ok(BuildReply::Done)
    }
}

impl fmt::Display for store::WorkFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            1 => write!(f, "failed once, on data node {}: {}", self.node, self.reason),
            count => write!(f, "failed {count} times, last on data node {}: {}", self.node, self.reason),
        }
    }
}

/// Returns a node's reason as one line of limited length.
pub(in crate::state) fn shortened(reason: &str) -> String {
    reason.chars().take(REASON_CHARS_MAX).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

fn key(work: &store::Work, segment_id: i64) -> (i64, i64, (i64, u8)) {
    (work.collection_id, work.index_id, (segment_id, kind_key(work.kind())))
}

fn count(ctx: &mut CommandContext<'_, '_>, work: &store::Work, reason: &str) -> io::Result<()> {
    for segment_id in inputs(work) {
        let key = key(work, *segment_id);
        let failure = store::WorkFailure {
            collection_id: work.collection_id,
            segment_id: *segment_id,
            kind: work.kind,
            index_id: work.index_id,
            count: WORK_FAILURES.get_or_default(ctx.txn, &key)?.count.saturating_add(1),
            work_id: work.id,
            node: work.node,
            reason: shortened(reason),
            at_ms: ctx.now_ms,
        };
        WORK_FAILURES.put(ctx.txn, &key, &failure);
    }
    Ok(())
}

/// Returns the failures of the work's input that has most of them. They may be those of an earlier work.
pub(super) fn of_work(read: &dyn Read, work: &store::Work) -> io::Result<Option<store::WorkFailure>> {
    let mut all = Vec::new();
    for segment_id in inputs(work) {
        all.extend(WORK_FAILURES.get(read, &key(work, *segment_id))?);
    }
    Ok(all.into_iter().max_by_key(|failure| failure.count))
}

/// Deletes the failures of a work's inputs.
pub(super) fn forget(txn: &mut Txn<'_>, work: &store::Work) -> io::Result<()> {
    inputs(work).iter().try_for_each(|segment_id| WORK_FAILURES.delete_if_there(txn, &key(work, *segment_id)))
}

/// Deletes the failures of a dropped segment. Those of its indexes leave with their works.
pub(in crate::state) fn segment_dropped(txn: &mut Txn<'_>, segment: &store::Segment) -> io::Result<()> {
    for (key, _) in WORK_FAILURES.page(txn, &(segment.collection_id, 0_i64, segment.id), None, usize::MAX)? {
        WORK_FAILURES.delete(txn, &key);
    }
    Ok(())
}

/// Returns the event about a work for operators, with the failures if there are any.
pub(super) fn event(work: &store::Work, action: &str, failure: Option<&store::WorkFailure>) -> journal::Draft {
    let of_segment = |what: &str| (journal::SEGMENT, work.segment_id, what.to_owned());
    let (kind, subject, detail) = match work.kind() {
        WorkKind::Index => (journal::INDEX, work.index_id, format!("for segment {}", work.segment_id)),
        WorkKind::Deletes | WorkKind::Merge | WorkKind::Cluster => {
            (journal::COMPACTION, work.id, journal::ids("of segments", &work.inputs))
        }
        WorkKind::Sort => of_segment("its sort"),
        WorkKind::Text => of_segment("its text index"),
        WorkKind::Json | WorkKind::Unspecified => of_segment("its JSON statistics"),
    };
    let detail = match failure {
        Some(failure) => format!("{detail}: {failure}"),
        None => detail,
    };
    journal::event(kind, action, subject).detail(detail).of(work.collection_id)
}
