//! A transactional outbox that announces catalog changes to streaming nodes. Each change writes its broadcast task in
//! the same transaction, so both commit or neither does, and no change waits for a node. Nothing is written until the
//! first streaming node has been assigned a channel.
//!
//! An unsent message is cancelled if a newer one supersedes it, or if its *subject* (the object that it is about) is
//! dropped. So even during a long node outage, the backlog grows with the catalog's size, not with its history.

mod access;
mod announce;
mod collection;
mod control;
mod drop;
mod import;
mod index;

use std::io;

use roost_machine::kv::Read;

use super::lock::ResourceKey;
use super::message;
use super::submit::SubmitBroadcast;
use super::task::{self, TaskOrigin};
use crate::pb::messages::MessageType;
use crate::pb::store;
use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{MAX_SCANNED_BROADCASTS, test_scaled};
use crate::state::engine::tables::{BROADCASTS, COLLECTIONS, DATABASES, STREAMING, SUBJECT_BROADCASTS};

pub(crate) use access::{
    granted, group_changed, group_created, group_dropped, rbac_restored, revoked, role_bound, role_dropped, role_set,
    role_unbound, user_dropped, user_set,
};
pub use announce::AnnounceCollections;
pub(crate) use collection::altered as collection_altered;
pub use collection::changes_schema;
pub(super) use collection::create_collection_message;
pub(crate) use drop::{DropMessage, cancel_for_drop, collection_dropped};
pub(crate) use import::{import_committed, import_submitted};

/// Enqueues the messages for a successful command, whose events start at index `first_event`.
pub(crate) fn enqueue_events(ctx: &mut CommandContext<'_, '_>, first_event: usize) -> Result<(), ApplyError> {
    let events: Vec<Event> =
        ctx.events.iter().skip(first_event).filter(|event| needs_message(event)).cloned().collect();
    if events.is_empty() {
        return Ok(());
    }
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    for event in &events {
        match event {
            Event::DatabaseCreated { database_id, name } => {
                control::database_created(ctx, &control, *database_id, name)?
            }
            Event::DatabaseAltered { database_id, name } => {
                control::database_altered(ctx, &control, *database_id, name)?
            }
            Event::DatabaseDropped { database_id, name } => {
                control::database_dropped(ctx, &control, *database_id, name)?
            }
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
                control::alias_set(ctx, &control, *database_id, *collection_id, name)?;
            }
            Event::AliasDropped { database_id, collection_id, name } => {
                control::alias_dropped(ctx, &control, *database_id, *collection_id, name)?;
            }
            Event::LoadChanged { collection_id } => control::load_changed(ctx, &control, *collection_id)?,
            Event::LoadEnded { collection_id } => control::load_ended(ctx, &control, *collection_id)?,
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

/// Announces a partition again, which the WALs have dropped after the restored backup.
pub(crate) fn partition_reopened(
    ctx: &mut CommandContext<'_, '_>,
    partition: &store::Partition,
) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    collection::partition_created(ctx, &control, partition.collection_id, partition.id, &partition.name)
}

/// Cancels the messages for a collection's closed vchannels, which nodes may refuse for ever.
pub(crate) fn cancel_shard_messages(ctx: &mut CommandContext<'_, '_>, id: i64) -> Result<(), ApplyError> {
    for row in pending_tasks(ctx, id, true)?.rows.iter().filter(|row| row.targets_shards()) {
        task::remove(ctx, row)?;
    }
    Ok(())
}

/// Backfills CreateCollection ahead of another message, if the leader has not done so yet. A node rejects a schema
/// change or truncation of an unknown collection, and the create would be blocked behind that message forever.
fn ensure_backfilled(ctx: &mut CommandContext<'_, '_>, collection_id: i64) -> Result<(), ApplyError> {
    if !ctx.rules.backfills_creation_first() || STREAMING.get_or_default(ctx.txn, &())?.announced {
        return Ok(());
    }
    let (Some(control), Some(row)) = (control_channel(ctx.txn)?, COLLECTIONS.get(ctx.txn, &collection_id)?) else {
        return Ok(());
    };
    if needs_backfill(ctx, &row)? && row.is_safe_for_wal(ctx.txn, ctx.rules)? {
        collection::backfill_create(ctx, &control, &row)?;
    }
    Ok(())
}

fn needs_backfill(ctx: &CommandContext<'_, '_>, row: &store::Collection) -> io::Result<bool> {
    let is_live = row.state == i32::from(store::CollectionState::Created);
    Ok(is_live && row.start_positions.len() < row.vchannels.len() && !has_pending_create(ctx, row.id)?)
}

fn has_pending_create(ctx: &CommandContext<'_, '_>, collection_id: i64) -> io::Result<bool> {
    for ((_, id), _) in SUBJECT_BROADCASTS.page(ctx.txn, &collection_id, None, test_scaled(MAX_SCANNED_BROADCASTS))? {
        if BROADCASTS.get(ctx.txn, &id)?.is_some_and(|row| has_type(&row, &[MessageType::CreateCollection])) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the event's message is enqueued after the command has run. Collection alters, collection drops and RBAC
/// changes enqueue their messages during the command instead, because they need the previous state.
fn needs_message(event: &Event) -> bool {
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

struct Outgoing {
    kind: MessageType,
    properties: Vec<(String, String)>,
    payload: Vec<u8>,
    vchannels: Vec<String>,
    keys: Vec<ResourceKey>,
    /// The id of the object that the message is about, as in `store.BroadcastTask`.
    subject_id: i64,
    is_drop: bool,
    is_create: bool,
    is_backfill: bool,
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
            is_drop: false,
            is_create: false,
            is_backfill: false,
            ack_sync_up: false,
        }
    }

    /// Whether nodes must already know the collection to accept this message.
    fn requires_collection(&self) -> bool {
        let targets_shards = self.vchannels.iter().any(|vchannel| !message::is_control_channel(vchannel));
        targets_shards && !matches!(self.kind, MessageType::CreateCollection | MessageType::DropCollection)
    }

    fn send(self, ctx: &mut CommandContext<'_, '_>) -> Result<(), ApplyError> {
        self.enqueue(ctx)?;
        Ok(())
    }

    /// Returns the id of the broadcast.
    fn enqueue(self, ctx: &mut CommandContext<'_, '_>) -> Result<i64, ApplyError> {
        if self.requires_collection() {
            ensure_backfilled(ctx, self.subject_id)?;
        }
        let Outgoing { subject_id, is_drop, is_create, is_backfill, .. } = self;
        let Outgoing { kind, properties, payload, vchannels, keys, ack_sync_up, .. } = self;
        let submit = SubmitBroadcast { message_type: kind.into(), payload, properties, vchannels, keys, ack_sync_up };
        task::insert(ctx, &submit, &TaskOrigin::Catalog { subject_id, is_drop, is_create, is_backfill })
    }
}

/// A subject's pending tasks, oldest first.
struct PendingTasks {
    rows: Vec<store::BroadcastTask>,
    /// False if the scan hit its limit, so the subject may have more tasks.
    is_complete: bool,
}

fn unstarted_tasks(ctx: &CommandContext<'_, '_>, subject_id: i64) -> io::Result<PendingTasks> {
    pending_tasks(ctx, subject_id, false)
}

fn pending_tasks(ctx: &CommandContext<'_, '_>, subject_id: i64, include_begun: bool) -> io::Result<PendingTasks> {
    let page = SUBJECT_BROADCASTS.page(ctx.txn, &subject_id, None, test_scaled(MAX_SCANNED_BROADCASTS))?;
    let is_complete = page.len() < test_scaled(MAX_SCANNED_BROADCASTS);
    let mut rows = Vec::new();
    for ((_, id), _) in page {
        let row = BROADCASTS.get(ctx.txn, &id)?.ok_or_else(|| BROADCASTS.missing(&id))?;
        if include_begun || !row.begun {
            rows.push(row);
        }
    }
    Ok(PendingTasks { rows, is_complete })
}

fn has_type(row: &store::BroadcastTask, kinds: &[MessageType]) -> bool {
    kinds.iter().any(|kind| i32::from(*kind) == row.message_type)
}

/// Cancels tasks of these types that have not begun. Returns the tasks and their messages' headers.
fn cancel_unstarted<H: prost::Message + Default>(
    ctx: &mut CommandContext<'_, '_>,
    subject_id: i64,
    kinds: &[MessageType],
    should_cancel: impl Fn(&store::BroadcastTask, &H) -> bool,
) -> Result<Vec<(store::BroadcastTask, H)>, ApplyError> {
    let mut cancelled = Vec::new();
    for row in unstarted_tasks(ctx, subject_id)?.rows {
        if !has_type(&row, kinds) {
            continue;
        }
        let header = message::read_header(ctx.txn, row.id)?;
        if should_cancel(&row, &header) {
            task::remove(ctx, &row)?;
            cancelled.push((row, header));
        }
    }
    Ok(cancelled)
}

/// Like [`cancel_unstarted`], but decides by the header alone and returns only the headers.
fn supersede<H: prost::Message + Default>(
    ctx: &mut CommandContext<'_, '_>,
    subject_id: i64,
    kinds: &[MessageType],
    should_cancel: impl Fn(&H) -> bool,
) -> Result<Vec<H>, ApplyError> {
    let cancelled = cancel_unstarted(ctx, subject_id, kinds, |_, header: &H| should_cancel(header))?;
    Ok(cancelled.into_iter().map(|(_, header)| header).collect())
}

/// Cancels a create message that has not begun. Returns true on success, in which case no drop message is needed.
fn cancel_create<H: prost::Message + Default>(
    ctx: &mut CommandContext<'_, '_>,
    subject_id: i64,
    kind: MessageType,
    is_match: impl Fn(&H) -> bool,
) -> Result<bool, ApplyError> {
    // Tasks beyond the scan limit may depend on the create.
    Ok(unstarted_tasks(ctx, subject_id)?.is_complete && !supersede(ctx, subject_id, &[kind], is_match)?.is_empty())
}

/// Returns an empty name if the database was dropped.
fn database_name(read: &dyn Read, id: i64) -> io::Result<String> {
    Ok(DATABASES.get(read, &id)?.map(|row| row.name).unwrap_or_default())
}
