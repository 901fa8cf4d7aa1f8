//! Advances the replacement of an index when its builds have finished. QueryCoord does the rest for a loaded
//! collection. The state machine's `catalog::index::advance` describes the steps.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use roost_cluster::call_error::CallError;
use roost_state_machine::pb::store;
use roost_state_machine::state::{AdvanceReplacement, ReplacementStep, View};

use super::wait_for_change;
use crate::context::TermContext;
use crate::limits;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of segments that one poll checks for one index, so that it does not block its thread.
const SEGMENTS_PER_POLL: usize = 1024;

/// How far the segments are known to have a successor. Each is checked once for each step and term.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// The step waits for the segments below this id, and for those into which their rows are merged.
    end_id: i64,
    vchannel: usize,
    after: i64,
}

/// By collection and successor.
type Cursors = BTreeMap<(i64, i64), Cursor>;

pub(super) async fn run(ctx: &Arc<TermContext>) {
    let mut cursors = Cursors::new();
    loop {
        let mut changes = ctx.leader.changes();
        match advance_all(ctx, &mut cursors).await {
            Ok(()) if cursors.is_empty() => wait_for_change(&mut changes).await,
            Ok(()) => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => {
                tracing::warn!(term = ctx.leader.term(), %error, "could not replace an index; retrying");
                tokio::time::sleep(limits::TASK_RETRY_DELAY).await;
            }
        }
    }
}

/// Leaves a cursor for each running replacement. The failure of one does not hold up the others.
async fn advance_all(ctx: &TermContext, cursors: &mut Cursors) -> Result<(), CallError> {
    let successors = ctx.leader.view()?.tasks().successors()?;
    *cursors = successors.into_iter().map(|key| (key, cursors.get(&key).copied().unwrap_or_default())).collect();
    let mut result = Ok(());
    for (&(collection_id, index_id), cursor) in cursors {
        let step = due_step(&ctx.leader.view()?, collection_id, index_id, cursor)?;
        if let Some(step) = step {
            let proposed = ctx.leader.propose(AdvanceReplacement { collection_id, index_id, step }).await;
            result = result.and(proposed.map(drop));
        }
    }
    result
}

fn due_step(
    view: &View<'_>,
    collection_id: i64,
    index_id: i64,
    cursor: &mut Cursor,
) -> io::Result<Option<ReplacementStep>> {
    let successor = view.indexes_with_successors(collection_id)?.into_iter().find(|index| index.id == index_id);
    let Some((successor, collection)) = successor.zip(view.collection_by_id(collection_id)?) else { return Ok(None) };
    let has_failed = view.tasks().index_totals(collection_id, index_id)?.failed_segments > 0;
    // A release leaves nothing to switch. Until then, or until a failed segment is gone, its segments may be replaced.
    if has_failed || (successor.is_switching() && view.is_on_query_nodes(collection_id)?) {
        *cursor = Cursor::default();
        return Ok(None);
    }
    let (end_id, step) = match successor.succession_or_own().cut_id {
        0 => (index_id, ReplacementStep::Cut),
        cut_id => (cut_id, ReplacementStep::Built),
    };
    if cursor.end_id != end_id {
        *cursor = Cursor { end_id, ..Cursor::default() };
    }
    for _ in 0..SEGMENTS_PER_POLL {
        let Some(vchannel) = collection.vchannels.get(cursor.vchannel) else { return Ok(Some(step)) };
        match view.tasks().next_flushed(vchannel, cursor.after, index_id)? {
            Some((id, true)) if id < end_id || has_older_rows(view, id, &successor)? => break,
            Some((id, _)) => cursor.after = id,
            None => *cursor = Cursor { end_id, vchannel: cursor.vchannel + 1, after: 0 },
        }
    }
    Ok(None)
}

/// A merge moves rows to a greater id. If that ended the wait for them, no build might ever have succeeded.
fn has_older_rows(view: &View<'_>, segment_id: i64, successor: &store::Index) -> io::Result<bool> {
    Ok(view.segments().get(segment_id)?.is_some_and(|segment| segment.begin_ts() < successor.created_ts))
}
