//! The transitions between the states of a pchannel.

use std::io;

use roost_raft::kv::{Read, Txn};

use super::command::{AssignOrder, PChannelReply};
use super::read::{find, streaming, streaming_node};
use super::restore::lowest_term;
use crate::error::Rejection;
use crate::pb::store::{self, PChannelState};
use crate::state::channel::{self, ChannelNames, PCHANNELS};
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::{
    MAX_CHANNEL_PREFIX_BYTES, MAX_PCHANNEL_ORDERS, MAX_PCHANNELS_ADDED, PCHANNEL_TERMS_KEPT, scaled,
};
use crate::state::tables::{PCHANNEL_ROWS, PCHANNEL_TERMS, PCHANNELS_ASSIGNING, STREAMING};
use crate::state::{journal, woodpecker, worker};

/// The term of a pchannel that was never assigned.
pub const FIRST_TERM: i64 = 1;

type Answer = Result<PChannelReply, Refusal>;

pub(super) fn add(ctx: &mut CommandContext<'_, '_>, names: &[String]) -> Answer {
    bounded(names.len(), MAX_PCHANNELS_ADDED)?;
    let mut common = streaming(ctx.txn)?;
    let (mut added, known) = (0, ChannelNames::read(ctx.txn)?);
    for name in names {
        let Some(number) = known.number(name) else {
            return Err(Rejection::invalid(format!("{} is no name of a pchannel", shown(name))).into());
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
        common.pchannels = common.pchannels.max(u32::from(number) + 1);
        added += 1;
    }
    if common.control_channel.is_empty() {
        common.control_channel = known.of(0);
    }
    if added > 0 {
        publish(ctx, &mut common, true);
    }
    Ok(PChannelReply::Added { count: added })
}

/// The high half of the published version. Milvus puts a revision of its etcd there, which is lower. A process that has
/// a version from Milvus therefore accepts every version from Roost.
pub(in crate::state) const GENERATION: i64 = 1 << 40;

/// Sets the names of pchannels, once in a cluster's life. Existing names stay.
pub(super) fn set_prefix(ctx: &mut CommandContext<'_, '_>, prefix: &str) -> Answer {
    let sane = |byte: u8| byte.is_ascii_graphic();
    if prefix.is_empty() || prefix.len() > MAX_CHANNEL_PREFIX_BYTES || !prefix.bytes().all(sane) {
        return Err(Rejection::invalid(format!("{} is no name of channels", shown(prefix))).into());
    }
    let mut common = streaming(ctx.txn)?;
    if common.generation > 0 {
        return Ok(PChannelReply::Founded { changed: false });
    }
    if common.pchannels == 0 && !channel::were_used(ctx.txn)? {
        common.channel_prefix = prefix.to_owned();
    }
    common.generation = GENERATION;
    publish(ctx, &mut common, false);
    Ok(PChannelReply::Founded { changed: true })
}

/// Sets the pchannels of a cluster that has used none yet. Later, a cluster with topics gets those that it lacks.
pub(super) fn set_channels(ctx: &mut CommandContext<'_, '_>, count: u16, topics: &[String]) -> Answer {
    bounded(topics.len(), MAX_PCHANNELS_ADDED)?;
    if !(1..=PCHANNELS).contains(&count) {
        return Err(Rejection::invalid(format!("a cluster begins with 1 to {PCHANNELS} pchannels, not {count}")).into());
    }
    if let Some(topic) = topics.iter().find(|topic| !ChannelNames::is_topic(topic)) {
        return Err(Rejection::invalid(format!("{} is no name of a pchannel", shown(topic))).into());
    }
    let old = streaming(ctx.txn)?;
    let mut common = old.clone();
    if channel::are_fixed(ctx.txn)? {
        if !common.topics.is_empty() {
            add_missing(&mut common.topics, topics);
        }
    } else {
        common.topics.clear();
        add_missing(&mut common.topics, topics);
        let named = u32::try_from(common.topics.len()).ok().filter(|named| *named > 0);
        common.initial_pchannels = named.unwrap_or(count.into());
    }
    let changed = common != old;
    if changed {
        publish(ctx, &mut common, true);
    }
    Ok(PChannelReply::Founded { changed })
}

fn add_missing(present: &mut Vec<String>, topics: &[String]) {
    for topic in topics {
        if present.len() < MAX_PCHANNELS_ADDED && !present.contains(topic) {
            present.push(topic.clone());
        }
    }
}

pub(super) fn assign(ctx: &mut CommandContext<'_, '_>, orders: &[AssignOrder]) -> Answer {
    bounded(orders.len(), MAX_PCHANNEL_ORDERS)?;
    let mut common = streaming(ctx.txn)?;
    let mut terms = Vec::with_capacity(orders.len());
    let mut changed = false;
    for order in orders {
        let done = assign_one(ctx, order)?;
        changed |= matches!(done, Some(Assigned::New(_)));
        terms.push(done.map(Assigned::term));
    }
    if changed {
        common.ever_enabled = true;
        publish(ctx, &mut common, false);
    }
    Ok(PChannelReply::Ordered { terms })
}

/// The result of an assignment order.
#[derive(Clone, Copy)]
enum Assigned {
    /// The node has the pchannel already.
    Same(i64),
    New(i64),
}

impl Assigned {
    fn term(self) -> i64 {
        match self {
            Assigned::Same(term) | Assigned::New(term) => term,
        }
    }
}

/// Returns `None` if the order is obsolete.
fn assign_one(ctx: &mut CommandContext<'_, '_>, order: &AssignOrder) -> Result<Option<Assigned>, Refusal> {
    let (Some(mut row), Some(worker)) = (find(ctx.txn, &order.name)?, streaming_node(ctx.txn, order.node)?) else {
        return Ok(None);
    };
    if row.term != order.term {
        return Ok(None);
    }
    let has_it = row.node.as_ref().is_some_and(|node| node.server_id == order.node);
    if has_it && row.state() == PChannelState::Assigned {
        return Ok(Some(Assigned::Same(row.term)));
    }
    let lowest = lowest_term(ctx, &row)?;
    let (txn, now_ms) = (&mut *ctx.txn, ctx.now_ms);
    if let Some(node) = row.node.take() {
        let past = store::PChannelTerm { term: row.term, node: Some(node), ..store::PChannelTerm::default() };
        row.histories.push(past);
    }
    row.histories = still_there(txn, std::mem::take(&mut row.histories))?;
    let next = row.term.checked_add(1).ok_or_else(|| Rejection::Internal { detail: "no term is left".into() })?;
    row.term = next.max(lowest);
    row.node = Some(store::StreamingNode { server_id: worker.id, address: worker.address });
    row.set_state(PChannelState::Assigning);
    row.changed_ms = now_ms;
    if row.pinned != 0 && streaming_node(txn, row.pinned)?.is_none() {
        row.pinned = 0;
    }
    let past = store::PChannelTerm {
        term: row.term,
        node: row.node.clone(),
        access_mode: row.access_mode,
        ordered_ms: now_ms,
        assigned_ms: 0,
    };
    PCHANNEL_TERMS.put(txn, &(row.name.clone().into(), row.term), &past);
    PCHANNEL_TERMS.delete(txn, &(row.name.clone().into(), row.term.saturating_sub(scaled(PCHANNEL_TERMS_KEPT))));
    PCHANNELS_ASSIGNING.put(txn, &row.name, &store::Present {});
    PCHANNEL_ROWS.put(txn, &row.name, &row);
    Ok(Some(Assigned::New(row.term)))
}

/// Returns the newest term of each live node. A dead node cannot be notified, and a node that releases a term also
/// releases all earlier ones.
fn still_there(read: &dyn Read, histories: Vec<store::PChannelTerm>) -> io::Result<Vec<store::PChannelTerm>> {
    let server = |past: &store::PChannelTerm| past.node.as_ref().map_or(0, |node| node.server_id);
    let mut kept: Vec<store::PChannelTerm> = Vec::with_capacity(histories.len());
    for past in histories {
        if streaming_node(read, server(&past))?.is_some() {
            kept.retain(|other| server(other) != server(&past));
            kept.push(past);
        }
    }
    Ok(kept)
}

pub(super) fn done(ctx: &mut CommandContext<'_, '_>, taken: &[(String, i64)]) -> Answer {
    // The first node that opens a log chooses where Woodpecker keeps its keys.
    let is_below = if ctx.apply_version >= woodpecker::ANY_PREFIX_SINCE {
        woodpecker::is_below
    } else {
        woodpecker::is_below_as_usual
    };
    if let Some(root) = worker::root(ctx.txn)?
        && is_below(ctx.txn, &root)?
    {
        worker::record_use(ctx, worker::Feature::LogBelowRootPath)?;
    }
    mark(ctx, taken, PChannelState::Assigning, |txn, now_ms, row| {
        row.set_state(PChannelState::Assigned);
        row.histories.clear();
        row.last_assigned_ms = now_ms;
        PCHANNELS_ASSIGNING.delete(txn, &row.name);
        let key = (row.name.clone().into(), row.term);
        if let Some(mut past) = PCHANNEL_TERMS.get(txn, &key)? {
            past.assigned_ms = now_ms;
            PCHANNEL_TERMS.put(txn, &key, &past);
        }
        Ok(())
    })
}

pub(super) fn lost(ctx: &mut CommandContext<'_, '_>, lost: &[(String, i64)]) -> Answer {
    mark(ctx, lost, PChannelState::Assigned, |_, _, row| {
        row.set_state(PChannelState::Unavailable);
        Ok(())
    })
}

/// Changes the pchannels that are in state `from` under the given term.
fn mark(
    ctx: &mut CommandContext<'_, '_>,
    channels: &[(String, i64)],
    from: PChannelState,
    change: impl Fn(&mut Txn<'_>, u64, &mut store::PChannel) -> io::Result<()>,
) -> Answer {
    bounded(channels.len(), MAX_PCHANNEL_ORDERS)?;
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
        let mut common = streaming(ctx.txn)?;
        publish(ctx, &mut common, from == PChannelState::Assigned);
    }
    Ok(PChannelReply::Marked { count })
}

/// Publishes a change of other data that is sent with the assignments.
pub(in crate::state) fn touch(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    let mut common = streaming(ctx.txn)?;
    publish(ctx, &mut common, false);
    Ok(())
}

/// Writes the common row with a new revision. `unsettled` means that a pchannel may need another node.
pub(super) fn publish(ctx: &mut CommandContext<'_, '_>, common: &mut store::Streaming, unsettled: bool) {
    common.revision = common.revision.saturating_add(1);
    STREAMING.put(ctx.txn, &(), common);
    ctx.events.push(Event::AssignmentsChanged { revision: common.revision, unsettled });
}

fn bounded(count: usize, most: usize) -> Result<(), Refusal> {
    match count > most {
        true => Err(Rejection::invalid(format!("{count} pchannels in one command, at most {most} may be")).into()),
        false => Ok(()),
    }
}

fn shown(name: &str) -> String {
    crate::state::name::shown(name).escape_debug().to_string()
}
