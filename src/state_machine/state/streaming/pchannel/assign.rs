//! Creates pchannels and assigns them to streaming nodes, each time under a new pchannel term (not a Raft term).

use std::io;

use roost_machine::kv::{Read, Txn};

use super::command::{AssignPChannel, PChannelReply};
use super::read::{find, streaming_meta, streaming_node};
use super::restore::{is_first_assignment, min_first_term, reset_last_assigned};
use crate::error::Rejection;
use crate::pb::store::{self, PChannelState};
use crate::state::catalog::channel::{self, ChannelNames, PCHANNELS};
use crate::state::cluster::{journal, worker};
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{
    MAX_CHANNEL_PREFIX_BYTES, MAX_PCHANNEL_BATCH, MAX_PCHANNEL_TERMS, MAX_PCHANNELS_ADDED, test_scaled,
};
use crate::state::engine::tables::{PCHANNEL_ROWS, PCHANNEL_TERMS, PCHANNELS_ASSIGNING, STREAMING};
use crate::state::keyspace::woodpecker;

/// The term of a pchannel that was never assigned.
pub const FIRST_TERM: i64 = 1;

type PChannelResult = Result<PChannelReply, ApplyError>;

pub(super) fn add(ctx: &mut CommandContext<'_, '_>, names: &[String]) -> PChannelResult {
    check_count(names.len(), MAX_PCHANNELS_ADDED)?;
    let mut meta = streaming_meta(ctx.txn)?;
    let mut added = 0;
    let naming = ChannelNames::read(ctx.txn)?;
    for name in names {
        let Some(number) = naming.number(name) else {
            return Err(Rejection::invalid(format!("{} is no name of a pchannel", display_name(name))).into());
        };
        if find(ctx.txn, name)?.is_some() {
            continue;
        }
        let row = store::PChannel {
            name: name.clone(),
            term: FIRST_TERM,
            state: PChannelState::Uninitialized.into(),
            changed_ms: ctx.now_ms,
            ..store::PChannel::default()
        };
        PCHANNEL_ROWS.put(ctx.txn, name, &row);
        meta.pchannels = meta.pchannels.max(u32::from(number) + 1);
        added += 1;
    }
    if meta.control_channel.is_empty() {
        meta.control_channel = naming.name(0);
    }
    if added > 0 {
        publish(ctx, &mut meta, true);
    }
    Ok(PChannelReply::Added { count: added })
}

/// The high half of the published assignment version. Milvus stores an etcd revision there, which is always lower, so a
/// process that has cached a version from Milvus accepts every version from Roost.
pub(crate) const GENERATION: i64 = 1 << 40;

/// Sets the pchannel name prefix, once per cluster. Has no effect on naming if pchannels already exist.
pub(super) fn set_prefix(ctx: &mut CommandContext<'_, '_>, prefix: &str) -> PChannelResult {
    let is_printable = |byte: u8| byte.is_ascii_graphic();
    if prefix.is_empty() || prefix.len() > MAX_CHANNEL_PREFIX_BYTES || !prefix.bytes().all(is_printable) {
        return Err(Rejection::invalid(format!("{} is no name of channels", display_name(prefix))).into());
    }
    let mut meta = streaming_meta(ctx.txn)?;
    if meta.generation > 0 {
        return Ok(PChannelReply::Founded { changed: false });
    }
    if meta.pchannels == 0 && !channel::ever_allocated(ctx.txn)? {
        meta.channel_prefix = prefix.to_owned();
    }
    meta.generation = GENERATION;
    publish(ctx, &mut meta, false);
    Ok(PChannelReply::Founded { changed: true })
}

/// Sets the initial pchannels. Once any is in use, this can only extend an existing list of pre-created topics.
pub(super) fn set_channels(ctx: &mut CommandContext<'_, '_>, count: u16, topics: &[String]) -> PChannelResult {
    check_count(topics.len(), MAX_PCHANNELS_ADDED)?;
    if !(1..=PCHANNELS).contains(&count) {
        return Err(Rejection::invalid(format!("a cluster begins with 1 to {PCHANNELS} pchannels, not {count}")).into());
    }
    if let Some(topic) = topics.iter().find(|topic| !ChannelNames::is_valid_topic(topic)) {
        return Err(Rejection::invalid(format!("{} is no name of a pchannel", display_name(topic))).into());
    }
    let old = streaming_meta(ctx.txn)?;
    let mut meta = old.clone();
    if channel::is_layout_fixed(ctx.txn)? {
        if !meta.topics.is_empty() {
            add_missing(&mut meta.topics, topics);
        }
    } else {
        meta.topics.clear();
        add_missing(&mut meta.topics, topics);
        let len = u32::try_from(meta.topics.len()).ok().filter(|len| *len > 0);
        meta.initial_pchannels = len.unwrap_or(count.into());
    }
    let changed = meta != old;
    if changed {
        publish(ctx, &mut meta, true);
    }
    Ok(PChannelReply::Founded { changed })
}

fn add_missing(existing: &mut Vec<String>, topics: &[String]) {
    for topic in topics {
        if existing.len() < MAX_PCHANNELS_ADDED && !existing.contains(topic) {
            existing.push(topic.clone());
        }
    }
}

pub(super) fn assign(ctx: &mut CommandContext<'_, '_>, assignments: &[AssignPChannel]) -> PChannelResult {
    check_count(assignments.len(), MAX_PCHANNEL_BATCH)?;
    let mut meta = streaming_meta(ctx.txn)?;
    let mut terms = Vec::with_capacity(assignments.len());
    let mut changed = false;
    for assignment in assignments {
        let outcome = assign_one(ctx, assignment)?;
        changed |= matches!(outcome, Some(AssignOutcome::New(_)));
        terms.push(outcome.map(AssignOutcome::term));
    }
    if changed {
        meta.ever_enabled = true;
        publish(ctx, &mut meta, false);
    }
    Ok(PChannelReply::Assigning { terms })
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
    let (Some(mut row), Some(worker)) = (find(ctx.txn, &assignment.name)?, streaming_node(ctx.txn, assignment.node)?)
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
    Ok(Some(AssignOutcome::New(row.term)))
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

pub(super) fn mark_assigned(ctx: &mut CommandContext<'_, '_>, channels: &[(String, i64)]) -> PChannelResult {
    // Milvus 3.0 may have opened the WAL with Woodpecker's keys under the root path, which blocks a rollback to 2.6.
    let is_under_root = if ctx.apply_version >= woodpecker::ANY_PREFIX_SINCE {
        woodpecker::is_under_root
    } else {
        woodpecker::has_default_under_root
    };
    if let Some(root) = worker::root(ctx.txn)?
        && is_under_root(ctx.txn, &root)?
    {
        worker::record_use(ctx, worker::Feature::WalUnderRootPath)?;
    }
    transition(ctx, channels, PChannelState::Assigning, |txn, now_ms, row| {
        row.set_state(PChannelState::Assigned);
        row.histories.clear();
        row.last_assigned_ms = now_ms;
        PCHANNELS_ASSIGNING.delete(txn, &row.name);
        let key = (row.name.clone().into(), row.term);
        if let Some(mut entry) = PCHANNEL_TERMS.get(txn, &key)? {
            entry.assigned_ms = now_ms;
            PCHANNEL_TERMS.put(txn, &key, &entry);
        }
        Ok(())
    })
}

pub(super) fn mark_unavailable(ctx: &mut CommandContext<'_, '_>, channels: &[(String, i64)]) -> PChannelResult {
    check_count(channels.len(), MAX_PCHANNEL_BATCH)?;
    reset_last_assigned(ctx, channels)?;
    transition(ctx, channels, PChannelState::Assigned, |_, _, row| {
        row.set_state(PChannelState::Unavailable);
        Ok(())
    })
}

/// Applies `change` to each listed pchannel that is still in state `from` and at the listed term.
fn transition(
    ctx: &mut CommandContext<'_, '_>,
    channels: &[(String, i64)],
    from: PChannelState,
    change: impl Fn(&mut Txn<'_>, u64, &mut store::PChannel) -> io::Result<()>,
) -> PChannelResult {
    check_count(channels.len(), MAX_PCHANNEL_BATCH)?;
    let mut count = 0;
    for (name, term) in channels {
        let Some(mut row) = find(ctx.txn, name)? else { continue };
        if row.state() != from || row.term != *term {
            continue;
        }
        change(ctx.txn, ctx.now_ms, &mut row)?;
        row.changed_ms = ctx.now_ms;
        PCHANNEL_ROWS.put(ctx.txn, name, &row);
        let action = if row.state() == PChannelState::Assigned { "assigned" } else { "unavailable" };
        let detail = format!("node {}, term {term}", row.node.map_or(0, |node| node.server_id));
        journal::event(journal::CHANNEL, action, name).detail(detail).write(ctx)?;
        count += 1;
    }
    if count > 0 {
        let mut meta = streaming_meta(ctx.txn)?;
        publish(ctx, &mut meta, from == PChannelState::Assigned);
    }
    Ok(PChannelReply::Marked { count })
}

/// Republishes the assignments after a change to other data that is sent along with them.
pub(crate) fn bump_revision(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    let mut meta = streaming_meta(ctx.txn)?;
    publish(ctx, &mut meta, false);
    Ok(())
}

/// Writes the streaming metadata with a new revision. `needs_balance` means that a pchannel may need reassignment.
pub(super) fn publish(ctx: &mut CommandContext<'_, '_>, meta: &mut store::Streaming, needs_balance: bool) {
    meta.revision = meta.revision.saturating_add(1);
    STREAMING.put(ctx.txn, &(), meta);
    ctx.events.push(Event::AssignmentsChanged { revision: meta.revision, needs_balance });
}

fn check_count(count: usize, limit: usize) -> Result<(), ApplyError> {
    if count > limit {
        Err(Rejection::invalid(format!("{count} pchannels in one command, at most {limit} may be")).into())
    } else {
        Ok(())
    }
}

fn display_name(name: &str) -> String {
    crate::state::catalog::name::truncate(name).escape_debug().to_string()
}
