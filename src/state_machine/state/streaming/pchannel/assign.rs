//! Assigns pchannels to streaming nodes, each time under a new pchannel term (not a Raft term).

use std::{fmt, io};

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use super::Assigning;
use super::publish::publish;
use super::read::{find, streaming_meta, streaming_node};
use super::restore::{is_first_assignment, min_first_term};
use super::validate::check_count;
use crate::error::Rejection;
use crate::pb::store;
use crate::pb::store::PChannelState;
use crate::state::catalog::name;
use crate::state::engine::limits::{MAX_PCHANNEL_BATCH, MAX_PCHANNEL_TERMS, test_scaled};
use crate::state::engine::tables::{PCHANNEL_ROWS, PCHANNEL_TERMS, PCHANNELS_ASSIGNING};
use crate::state::streaming::wal_change;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignPChannel {
    pub name: String,
    /// The current term as seen by the proposer. If the term has changed since, the assignment is skipped.
    pub term: i64,
    /// Server id of a live streaming node.
    pub node: i64,
}

/// Assigns pchannels to nodes, each under a new term. Assignments with a stale term are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignPChannels {
    pub assignments: Vec<AssignPChannel>,
}

impl Apply for AssignPChannels {
    const NAME: &'static str = "assign_pchannels";
    type Reply = Assigning;

    fn flags(&self) -> Flags {
        Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Assigning, ApplyError> {
        check_count(self.assignments.len(), MAX_PCHANNEL_BATCH)?;
        let mut meta = streaming_meta(ctx.txn)?;
        let mut terms = Vec::with_capacity(self.assignments.len());
        let mut changed = false;
        for assignment in &self.assignments {
            let outcome = assign_one(ctx, assignment)?;
            changed |= matches!(outcome, Some(AssignOutcome::New(_)));
            terms.push(outcome.map(AssignOutcome::term));
        }
        if changed {
            meta.ever_enabled = true;
            publish(ctx, &mut meta, false);
        }
        Ok(Assigning { terms })
    }
}

impl fmt::Display for AssignPChannels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("assign pchannels")?;
        for AssignPChannel { name, term, node } in &self.assignments {
            write!(f, " {}@{term}->{node}", name::escape(name))?;
        }
        Ok(())
    }
}

/// The result of one assignment, with the pchannel's term.
#[derive(Clone, Copy)]
enum AssignOutcome {
    /// The node already owns the pchannel.
    Unchanged(i64),
    New(i64),
}

impl AssignOutcome {
    fn term(self) -> i64 {
        match self {
            AssignOutcome::Unchanged(term) | AssignOutcome::New(term) => term,
        }
    }
}

/// Returns `None` if the assignment is stale.
fn assign_one(
    ctx: &mut CommandContext<'_, '_>,
    assignment: &AssignPChannel,
) -> Result<Option<AssignOutcome>, ApplyError> {
    let (Some(row), Some(worker)) = (find(ctx.txn, &assignment.name)?, streaming_node(ctx.txn, assignment.node)?)
    else {
        return Ok(None);
    };
    if row.term != assignment.term {
        return Ok(None);
    }
    let is_owner = row.node.as_ref().is_some_and(|node| node.server_id == assignment.node);
    if is_owner && row.state() == PChannelState::Assigned {
        return Ok(Some(AssignOutcome::Unchanged(row.term)));
    }
    Ok(Some(AssignOutcome::New(begin_term(ctx, row, worker)?)))
}

/// Stores the row of an ASSIGNED pchannel under a new term of the same node, which ends all streams to its WAL.
pub(crate) fn reopen(ctx: &mut CommandContext<'_, '_>, mut row: store::PChannel) -> Result<(), ApplyError> {
    match streaming_node(ctx.txn, row.node.as_ref().map_or(0, |node| node.server_id))? {
        Some(worker) => _ = begin_term(ctx, row, worker)?,
        None => {
            row.set_state(PChannelState::Unavailable);
            row.changed_ms = ctx.now_ms;
            PCHANNEL_ROWS.put(ctx.txn, &row.name, &row);
        }
    }
    let mut meta = streaming_meta(ctx.txn)?;
    publish(ctx, &mut meta, true);
    Ok(())
}

/// Returns the new term.
fn begin_term(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::PChannel,
    worker: store::Worker,
) -> Result<i64, ApplyError> {
    wal_change::repair_recovery_checkpoint(ctx, &row)?;
    let is_first_since_restore = is_first_assignment(ctx, &row)?;
    let txn = &mut *ctx.txn;
    let now_ms = ctx.now_ms;
    if let Some(node) = row.node.take() {
        let entry = store::PChannelTerm { term: row.term, node: Some(node), ..store::PChannelTerm::default() };
        row.histories.push(entry);
    }
    row.histories = prune_histories(txn, std::mem::take(&mut row.histories))?;
    row.term = row.term.checked_add(1).ok_or_else(|| Rejection::Internal { detail: "no term is left".into() })?;
    if is_first_since_restore {
        row.term = row.term.max(min_first_term(now_ms));
        // The backup's clock may have been ahead, which would make the WAL look replayed.
        row.last_assigned_ms = 0;
    }
    row.node = Some(store::StreamingNode { server_id: worker.id, address: worker.address });
    row.set_state(PChannelState::Assigning);
    row.changed_ms = now_ms;
    if row.pinned != 0 && streaming_node(txn, row.pinned)?.is_none() {
        row.pinned = 0;
    }
    let entry = store::PChannelTerm {
        term: row.term,
        node: row.node.clone(),
        access_mode: row.access_mode,
        ordered_ms: now_ms,
        assigned_ms: 0,
    };
    PCHANNEL_TERMS.put(txn, &(row.name.clone().into(), row.term), &entry);
    PCHANNEL_TERMS.delete(txn, &(row.name.clone().into(), row.term.saturating_sub(test_scaled(MAX_PCHANNEL_TERMS))));
    PCHANNELS_ASSIGNING.put(txn, &row.name, &store::Present {});
    PCHANNEL_ROWS.put(txn, &row.name, &row);
    Ok(row.term)
}

/// Returns the newest term of each live node. A dead node cannot be notified, and a node that releases a term also
/// releases all earlier ones.
fn prune_histories(read: &dyn Read, histories: Vec<store::PChannelTerm>) -> io::Result<Vec<store::PChannelTerm>> {
    let server_id = |entry: &store::PChannelTerm| entry.node.as_ref().map_or(0, |node| node.server_id);
    let mut latest: Vec<store::PChannelTerm> = Vec::with_capacity(histories.len());
    for entry in histories {
        if streaming_node(read, server_id(&entry))?.is_some() {
            latest.retain(|other| server_id(other) != server_id(&entry));
            latest.push(entry);
        }
    }
    Ok(latest)
}
