//! Notifies streaming nodes of catalogue changes by broadcasts. The change itself writes the broadcast, so both are
//! committed or neither is. No change waits for a node. Nothing is written before the first streaming node was assigned
//! a channel.
//!
//! A message that has not begun is cancelled if a newer one repeats its content, or if its subject is dropped. Even if
//! nodes are away for long, the pending messages reflect the catalogue's size, not its history.

mod about;
mod access;
mod collection;
mod import;
mod index;

use std::io;

use roost_raft::kv::Read;

use super::command::{BroadcastReply, Submit};
use super::lock::ResourceKey;
use super::message;
use super::task::{self, Origin};
use crate::pb::messages::MessageType;
use crate::pb::store;
use crate::state::context::{CommandContext, Refusal};
use crate::state::event::Event;
use crate::state::limits::{MAX_LOOKED_AT_BROADCASTS, scaled};
use crate::state::tables::{BROADCASTS, COLLECTIONS, DATABASES, STREAMING, SUBJECT_BROADCASTS};

pub(in crate::state) use access::{
    bound, granted, group_changed, group_created, group_dropped, restored, revoked, role_dropped, role_set, unbound,
    user_dropped, user_set,
};
pub(in crate::state) use collection::{altered as collection_altered, dropped as collection_dropped};
pub(super) use collection::{changes_schema, present_creation};
pub(in crate::state) use import::{import_committed, import_submitted};

/// The first apply version that announces indexes and access, and that does not assume unchecked messages were sent.
const FULL_SINCE: u32 = 7;
/// The first apply version in which no message overtakes the announcement of an older collection.
const CREATION_FIRST_SINCE: u32 = 11;

/// Writes the messages of a successful command. Its events start at index `before`.
pub(in crate::state) fn follow(ctx: &mut CommandContext<'_, '_>, before: usize) -> Result<(), Refusal> {
    let events: Vec<Event> = ctx.events.iter().skip(before).filter(|event| concerns(event)).cloned().collect();
    if events.is_empty() {
        return Ok(());
    }
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    for event in &events {
        match event {
            Event::DatabaseCreated { database_id, name } => about::database_created(ctx, &control, *database_id, name)?,
            Event::DatabaseAltered { database_id, name } => about::database_altered(ctx, &control, *database_id, name)?,
            Event::DatabaseDropped { database_id, name } => about::database_dropped(ctx, &control, *database_id, name)?,
            Event::CollectionCreated { collection_id, .. } => collection::created(ctx, &control, *collection_id)?,
            Event::CollectionTruncated { collection_id, .. } => collection::truncated(ctx, &control, *collection_id)?,
            Event::CollectionRenamed { old_database_id, old_name, collection_id, .. } => {
                collection::renamed(ctx, &control, (*old_database_id, old_name), *collection_id)?;
            }
            Event::PartitionCreated { collection_id, partition_id, name } => {
                collection::partition_created(ctx, &control, *collection_id, *partition_id, name)?;
            }
            Event::PartitionDropped { collection_id, partition_id, name } => {
                collection::partition_dropped(ctx, &control, *collection_id, *partition_id, name)?;
            }
            Event::AliasSet { database_id, collection_id, name } => {
                about::alias_set(ctx, &control, *database_id, *collection_id, name)?;
            }
            Event::AliasDropped { database_id, collection_id, name } => {
                about::alias_dropped(ctx, &control, *database_id, *collection_id, name)?;
            }
            Event::LoadChanged { collection_id } => about::load_changed(ctx, &control, *collection_id)?,
            Event::LoadEnded { collection_id } => about::load_ended(ctx, &control, *collection_id)?,
            _ if ctx.apply_version < FULL_SINCE => {}
            Event::IndexCreated { collection_id, index_id } => {
                index::created(ctx, &control, *collection_id, *index_id)?;
            }
            Event::IndexAltered { collection_id, index_id } => {
                index::altered(ctx, &control, *collection_id, *index_id)?;
            }
            Event::IndexDropped { collection_id, index_id } => {
                index::dropped(ctx, &control, *collection_id, *index_id)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Announces collections whose beginning is missing in some log, unless their creation is pending already.
pub(super) fn announce(ctx: &mut CommandContext<'_, '_>, ids: &[i64], is_all: bool) -> Result<BroadcastReply, Refusal> {
    task::check_count(ids)?;
    let mut count = 0;
    let Some(control) = control_channel(ctx.txn)? else { return Ok(BroadcastReply::Announced { count }) };
    for &id in ids {
        let Some(row) = COLLECTIONS.get(ctx.txn, &id)? else { continue };
        if lacks_creation(ctx, &row)? {
            collection::created_earlier(ctx, &control, &row)?;
            count += 1;
        }
    }
    if is_all {
        let common = STREAMING.get_or_default(ctx.txn, &())?;
        STREAMING.put(ctx.txn, &(), &store::Streaming { announced: true, ..common });
    }
    Ok(BroadcastReply::Announced { count })
}

/// Announces a collection ahead of another message, if the leader has not come to it yet. A node refuses a new schema
/// or a truncation of a collection that it does not know, and the creation would wait behind that for ever.
fn announce_first(ctx: &mut CommandContext<'_, '_>, collection_id: i64) -> Result<(), Refusal> {
    if ctx.apply_version < CREATION_FIRST_SINCE || STREAMING.get_or_default(ctx.txn, &())?.announced {
        return Ok(());
    }
    let (Some(control), Some(row)) = (control_channel(ctx.txn)?, COLLECTIONS.get(ctx.txn, &collection_id)?) else {
        return Ok(());
    };
    if lacks_creation(ctx, &row)? && !row.has_text_field()? {
        collection::created_earlier(ctx, &control, &row)?;
    }
    Ok(())
}

fn lacks_creation(ctx: &CommandContext<'_, '_>, row: &store::Collection) -> io::Result<bool> {
    let is_there = row.state == i32::from(store::CollectionState::Created);
    Ok(is_there && row.start_positions.len() < row.vchannels.len() && !is_announced(ctx, row.id)?)
}

fn is_announced(ctx: &CommandContext<'_, '_>, collection_id: i64) -> io::Result<bool> {
    for ((_, id), _) in SUBJECT_BROADCASTS.page(ctx.txn, &collection_id, None, scaled(MAX_LOOKED_AT_BROADCASTS))? {
        if BROADCASTS.get(ctx.txn, &id)?.is_some_and(|row| is_of(&row, &[MessageType::CreateCollection])) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the announcement is written after the change, from its result. Alterations and drops of collections and
/// changes of access are announced during the change, because they need the previous state.
fn concerns(event: &Event) -> bool {
    matches!(
        event,
        Event::DatabaseCreated { .. }
            | Event::DatabaseAltered { .. }
            | Event::DatabaseDropped { .. }
            | Event::CollectionCreated { .. }
            | Event::CollectionTruncated { .. }
            | Event::CollectionRenamed { .. }
            | Event::PartitionCreated { .. }
            | Event::PartitionDropped { .. }
            | Event::AliasSet { .. }
            | Event::AliasDropped { .. }
            | Event::LoadChanged { .. }
            | Event::LoadEnded { .. }
            | Event::IndexCreated { .. }
            | Event::IndexAltered { .. }
            | Event::IndexDropped { .. }
    )
}

/// Returns the control channel, or `None` if there was never a streaming node.
fn control_channel(read: &dyn Read) -> io::Result<Option<String>> {
    let streaming = STREAMING.get_or_default(read, &())?;
    Ok(streaming.ever_enabled.then(|| message::control_channel(&streaming.control_channel)))
}

/// A message to be sent.
struct Outgoing {
    kind: MessageType,
    properties: Vec<(String, String)>,
    payload: Vec<u8>,
    vchannels: Vec<String>,
    keys: Vec<ResourceKey>,
    /// The subject of the message, as in `store.BroadcastTask`.
    subject_id: i64,
    takes_away: bool,
    creates: bool,
    is_belated: bool,
    ack_sync_up: bool,
}

impl Outgoing {
    fn new(kind: MessageType, header: &impl prost::Message, body: &impl prost::Message) -> Self {
        Outgoing {
            kind,
            properties: message::properties(kind, header),
            payload: body.encode_to_vec(),
            vchannels: Vec::new(),
            keys: Vec::new(),
            subject_id: 0,
            takes_away: false,
            creates: false,
            is_belated: false,
            ack_sync_up: false,
        }
    }

    /// Whether nodes must know its collection.
    fn needs_creation(&self) -> bool {
        let goes_to_shards = self.vchannels.iter().any(|vchannel| !message::is_control_channel(vchannel));
        goes_to_shards && !matches!(self.kind, MessageType::CreateCollection | MessageType::DropCollection)
    }

    fn send(self, ctx: &mut CommandContext<'_, '_>) -> Result<(), Refusal> {
        if self.needs_creation() {
            announce_first(ctx, self.subject_id)?;
        }
        let Outgoing { subject_id, takes_away, creates, is_belated, .. } = self;
        let Outgoing { kind, properties, payload, vchannels, keys, ack_sync_up, .. } = self;
        let submit = Submit { message_type: kind.into(), payload, properties, vchannels, keys, ack_sync_up };
        task::insert(ctx, &submit, &Origin::Own { subject_id, takes_away, creates, is_belated })?;
        Ok(())
    }
}

/// The tasks about a subject that have not begun, the earliest first.
struct PendingTasks {
    rows: Vec<store::BroadcastTask>,
    /// Whether all tasks about the subject were checked.
    is_all: bool,
}

fn unbegun(ctx: &CommandContext<'_, '_>, subject_id: i64) -> io::Result<PendingTasks> {
    pending(ctx, subject_id, false)
}

fn pending(ctx: &CommandContext<'_, '_>, subject_id: i64, with_begun: bool) -> io::Result<PendingTasks> {
    let page = SUBJECT_BROADCASTS.page(ctx.txn, &subject_id, None, scaled(MAX_LOOKED_AT_BROADCASTS))?;
    let is_all = page.len() < scaled(MAX_LOOKED_AT_BROADCASTS) || ctx.apply_version < FULL_SINCE;
    let mut rows = Vec::new();
    for ((_, id), _) in page {
        let row = BROADCASTS.get(ctx.txn, &id)?.ok_or_else(|| BROADCASTS.missing(&id))?;
        if with_begun || !row.begun {
            rows.push(row);
        }
    }
    Ok(PendingTasks { rows, is_all })
}

fn is_of(row: &store::BroadcastTask, kinds: &[MessageType]) -> bool {
    kinds.iter().any(|kind| i32::from(*kind) == row.message_type)
}

/// Cancels tasks of these types that have not begun. Returns the tasks and their messages' headers.
fn cancel_unbegun<H: prost::Message + Default>(
    ctx: &mut CommandContext<'_, '_>,
    subject_id: i64,
    kinds: &[MessageType],
    gives_way: impl Fn(&store::BroadcastTask, &H) -> bool,
) -> Result<Vec<(store::BroadcastTask, H)>, Refusal> {
    let mut taken = Vec::new();
    for row in unbegun(ctx, subject_id)?.rows {
        if !is_of(&row, kinds) {
            continue;
        }
        let header = message::header(ctx.txn, row.id)?;
        if gives_way(&row, &header) {
            task::remove(ctx, &row)?;
            taken.push((row, header));
        }
    }
    Ok(taken)
}

/// Like [`cancel_unbegun`], but decides by the header alone and returns only the headers.
fn supersede<H: prost::Message + Default>(
    ctx: &mut CommandContext<'_, '_>,
    subject_id: i64,
    kinds: &[MessageType],
    gives_way: impl Fn(&H) -> bool,
) -> Result<Vec<H>, Refusal> {
    let taken = cancel_unbegun(ctx, subject_id, kinds, |_, header: &H| gives_way(header))?;
    Ok(taken.into_iter().map(|(_, header)| header).collect())
}

/// Cancels the announcement of a creation that has not begun. If that succeeds, nodes need no message about the
/// removal.
fn cancel_creation<H: prost::Message + Default>(
    ctx: &mut CommandContext<'_, '_>,
    subject_id: i64,
    kind: MessageType,
    is_it: impl Fn(&H) -> bool,
) -> Result<bool, Refusal> {
    // Messages that were not checked may need the creation.
    Ok(unbegun(ctx, subject_id)?.is_all && !supersede(ctx, subject_id, &[kind], is_it)?.is_empty())
}

/// Returns an empty name if the database was dropped.
fn database_name(read: &dyn Read, id: i64) -> io::Result<String> {
    Ok(DATABASES.get(read, &id)?.map(|row| row.name).unwrap_or_default())
}
