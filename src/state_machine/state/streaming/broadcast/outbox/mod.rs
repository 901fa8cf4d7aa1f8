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
mod outgoing;
mod pending;

use super::task;
use crate::pb::store;
use crate::state::{ApplyError, CommandContext, Event};
use outgoing::control_channel;
use pending::pending_tasks;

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
