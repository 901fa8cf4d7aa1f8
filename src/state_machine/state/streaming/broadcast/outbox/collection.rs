//! Enqueues the WAL messages for collection and partition changes, with one function per catalog event. The messages go
//! to every vchannel of the collection.

use std::collections::BTreeSet;
use std::io;

use prost_types::FieldMask;
use roost_machine::kv::Read;

use super::outgoing::{Outgoing, control_channel, database_name};
use super::pending::{cancel_create, supersede};
use crate::error::Rejection;
use crate::pb::common::{ConsistencyLevel, KeyValuePair, MsgBase, MsgType};
use crate::pb::messages::cache_expiration::Cache;
use crate::pb::messages::{
    AlterCollectionMessageBody, AlterCollectionMessageHeader, AlterCollectionMessageUpdates, CacheExpiration,
    CacheExpirations, CreateCollectionMessageHeader, CreatePartitionMessageHeader, DropPartitionMessageHeader,
    LegacyProxyCollectionMetaCache, MessageType, TruncateCollectionMessageBody, TruncateCollectionMessageHeader,
};
use crate::pb::msg::{CreateCollectionRequest, CreatePartitionRequest, DropPartitionRequest};
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::catalog::collection::{dialect, field_ids};
use crate::state::engine::tables::{COLLECTIONS, PARTITIONS};
use crate::state::streaming::broadcast::lock::ResourceKey;
use crate::state::streaming::replayed_drop;
use crate::state::upgrade::{OLDEST_SERVED_VERSION, Rules};
use crate::state::{ApplyError, CommandContext, to_pairs};

/// Paths in the update mask of Milvus' AlterCollection message.
const MASK_DATABASE: &str = "db";
const MASK_NAME: &str = "name";
const MASK_DESCRIPTION: &str = "description";
const MASK_CONSISTENCY: &str = "consistency_level";
const MASK_PROPERTIES: &str = "properties";
const MASK_SCHEMA: &str = "schema";
/// The update mask path that other Milvus clusters expect for a rename.
const MASK_COLLECTION_NAME: &str = "collection_name";

/// Returns the schema to send to nodes. They read the time zone, mmap and other settings from the schema's properties.
fn full_schema(rules: Rules, row: &store::Collection, database: &str) -> io::Result<CollectionSchema> {
    let mut schema = row.decoded_schema()?;
    if rules.sends_full_schemas() {
        schema.db_name = database.to_owned();
        schema.properties = to_pairs(&row.properties);
    }
    Ok(schema)
}

/// Addresses the message to the collection's vchannels. Locks the collection exclusively and its database as shared.
pub(super) fn to_shards(
    ctx: &CommandContext<'_, '_>,
    mut outgoing: Outgoing,
    control: &str,
    database: &str,
    row: &store::Collection,
) -> Outgoing {
    outgoing.vchannels.clone_from(&row.vchannels);
    // Nodes ignore a copy in the control channel, but lock that channel for a WAL sync. On Woodpecker that limits the
    // whole cluster to five changes per second.
    if !ctx.rules.sends_only_to_shards() {
        outgoing.vchannels.push(control.to_owned());
    }
    outgoing.keys = vec![ResourceKey::database(database, true), ResourceKey::collection(database, &row.name)];
    outgoing.subject_id = row.id;
    outgoing
}

pub(super) fn msg_base(kind: MsgType) -> Option<MsgBase> {
    Some(MsgBase { msg_type: kind.into(), ..MsgBase::default() })
}

pub(super) fn created(ctx: &mut CommandContext<'_, '_>, control: &str, id: i64) -> Result<(), ApplyError> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &id)? else { return Ok(()) };
    let database = database_name(ctx.txn, row.database_id)?;
    let outgoing = build_create(ctx.txn, ctx.rules, &row, &database)?;
    to_shards(ctx, outgoing, control, &database, &row).send(ctx)
}

/// Sends CreateCollection for a collection that predates the first streaming node.
pub(super) fn backfill_create(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    row: &store::Collection,
) -> Result<(), ApplyError> {
    let database = database_name(ctx.txn, row.database_id)?;
    let outgoing = build_create(ctx.txn, ctx.rules, row, &database)?;
    let is_backfill = ctx.rules.start_may_precede_creation();
    Outgoing { is_backfill, ..to_shards(ctx, outgoing, control, &database, row) }.send(ctx)
}

pub(in crate::state::streaming::broadcast) fn create_collection_message(
    read: &dyn Read,
    row: &store::Collection,
) -> io::Result<store::BroadcastMessage> {
    let database = database_name(read, row.database_id)?;
    let Outgoing { payload, properties, .. } = build_create(read, Rules::at(OLDEST_SERVED_VERSION), row, &database)?;
    let properties = properties.into_iter().map(|(key, value)| store::Property { key, value }).collect();
    Ok(store::BroadcastMessage { payload, properties })
}

fn build_create(read: &dyn Read, rules: Rules, row: &store::Collection, database: &str) -> io::Result<Outgoing> {
    let id = row.id;
    let partitions = PARTITIONS.page(read, &id, None, row.partitions as usize)?;
    let partition_ids: Vec<i64> = partitions.iter().map(|(_, partition)| partition.id).collect();
    let header = CreateCollectionMessageHeader {
        collection_id: id,
        partition_ids: partition_ids.clone(),
        db_id: row.database_id,
    };
    let mut schema = full_schema(rules, row, database)?;
    if rules.sends_full_schemas() {
        // A secondary cluster reads the consistency level only from the schema's properties.
        schema.properties.push(KeyValuePair { key: MASK_CONSISTENCY.to_owned(), value: row.consistency.to_string() });
    }
    let body = CreateCollectionRequest {
        base: msg_base(MsgType::CreateCollection),
        db_name: database.to_owned(),
        collection_name: row.name.clone(),
        db_id: row.database_id,
        collection_id: id,
        virtual_channel_names: row.vchannels.clone(),
        physical_channel_names: row.pchannels.clone(),
        partition_i_ds: partition_ids,
        partition_names: partitions.into_iter().map(|(_, partition)| partition.name).collect(),
        collection_schema: Some(schema),
        ..CreateCollectionRequest::default()
    };
    Ok(Outgoing::new(MessageType::CreateCollection, &header, &body))
}

pub fn changes_schema(header: &AlterCollectionMessageHeader) -> bool {
    header.update_mask.as_ref().is_some_and(|mask| mask.paths.iter().any(|path| path == MASK_SCHEMA))
}

pub(super) fn is_rename(header: &AlterCollectionMessageHeader) -> bool {
    let paths = header.update_mask.as_ref().map(|mask| mask.paths.as_slice()).unwrap_or_default();
    paths.iter().any(|path| [MASK_NAME, MASK_COLLECTION_NAME, MASK_DATABASE].contains(&path.as_str()))
}

/// Announces how `row` differs from the stored row. Must be called before the stored row is overwritten.
pub(crate) fn altered(ctx: &mut CommandContext<'_, '_>, row: &store::Collection) -> Result<(), ApplyError> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    let old = COLLECTIONS.get(ctx.txn, &row.id)?.unwrap_or_default();
    let old_schema = old.decoded_schema()?;
    let schema = row.decoded_schema()?;
    // Nodes read the TTL field only from the schema, and accept a schema whose version is unchanged.
    let ttl_field_changed = old.ttl_field() != row.ttl_field() && dialect::for_command(ctx)?.is_v3();
    let changes = [
        (MASK_DESCRIPTION, old_schema.description != schema.description),
        (MASK_CONSISTENCY, old.consistency != row.consistency),
        (MASK_PROPERTIES, old.properties != row.properties),
        (MASK_SCHEMA, old.schema_version != row.schema_version || ttl_field_changed),
    ];
    let changed = changes.into_iter().filter(|(_, changed)| *changed);
    let paths: Vec<String> = changed.map(|(path, _)| path.to_owned()).collect();
    let dropped_fields = &field_ids::all(&old_schema) - &field_ids::all(&schema);
    if paths.is_empty() { Ok(()) } else { send_alter(ctx, &control, row, paths, dropped_fields, Vec::new()) }
}

/// Announces a rename. Also locks the old name, so that messages stay ordered across the rename.
pub(super) fn renamed(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    (old_database_id, old_name): (i64, &str),
    id: i64,
) -> Result<(), ApplyError> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &id)? else { return Ok(()) };
    let name = if ctx.rules.alter_messages_suit_secondaries() { MASK_COLLECTION_NAME } else { MASK_NAME };
    let mut paths = vec![name.to_owned()];
    if old_database_id != row.database_id {
        paths.push(MASK_DATABASE.to_owned());
    }
    let old_database = database_name(ctx.txn, old_database_id)?;
    let locks = if ctx.rules.renames_lock_names() {
        vec![ResourceKey::database(&old_database, true), ResourceKey::collection(&old_database, old_name)]
    } else {
        let database = database_name(ctx.txn, row.database_id)?;
        vec![ResourceKey::database(&old_database, false), ResourceKey::database(&database, false)]
    };
    send_alter(ctx, control, &row, paths, BTreeSet::new(), locks)
}

/// Returns the caches that proxies of a secondary cluster must invalidate. The leader notifies this cluster's own
/// proxies.
fn cache_expirations(row: &store::Collection, database: &str) -> CacheExpirations {
    let cache = LegacyProxyCollectionMetaCache {
        db_name: database.to_owned(),
        collection_name: row.name.clone(),
        collection_id: row.id,
        msg_type: MsgType::AlterCollection.into(),
        ..LegacyProxyCollectionMetaCache::default()
    };
    CacheExpirations {
        cache_expirations: vec![CacheExpiration { cache: Some(Cache::LegacyProxyCollectionMetaCache(cache)) }],
    }
}

/// Rejects the change if a WAL has a drop newer than the restored backup, which makes messages undeliverable. Proxies
/// wait for alter and truncate messages, so the collection's searches would block.
fn ensure_vchannels_open(ctx: &CommandContext<'_, '_>, row: &store::Collection) -> Result<(), ApplyError> {
    if replayed_drop::has_closed_vchannel(ctx.txn, row)? {
        let reason = "its WAL has a drop from after the restored backup; see `roostctl problems`";
        return Err(Rejection::invalid(format!("collection {} cannot be changed: {reason}", row.name)).into());
    }
    Ok(())
}

/// Sends AlterCollection with the collection's current state. Merges and cancels earlier unsent alter messages.
fn send_alter(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    row: &store::Collection,
    mut paths: Vec<String>,
    mut dropped_fields: BTreeSet<i64>,
    extra_locks: Vec<ResourceKey>,
) -> Result<(), ApplyError> {
    ensure_vchannels_open(ctx, row)?;
    // A rename holds different locks, so its message is not merged.
    let superseded = supersede(ctx, row.id, &[MessageType::AlterCollection], |header| !is_rename(header))?;
    dropped_fields.extend(superseded.iter().flat_map(|header| &header.dropped_field_ids));
    paths.extend(superseded.into_iter().filter_map(|header| header.update_mask).flat_map(|mask| mask.paths));
    paths.sort_unstable();
    paths.dedup();
    let database = database_name(ctx.txn, row.database_id)?;
    let schema = full_schema(ctx.rules, row, &database)?;
    let header = AlterCollectionMessageHeader {
        db_id: row.database_id,
        collection_id: row.id,
        update_mask: Some(FieldMask { paths }),
        cache_expirations: ctx.rules.alter_messages_suit_secondaries().then(|| cache_expirations(row, &database)),
        dropped_field_ids: dropped_fields.into_iter().collect(),
        ..AlterCollectionMessageHeader::default()
    };
    let updates = AlterCollectionMessageUpdates {
        db_id: row.database_id,
        db_name: database.clone(),
        collection_name: row.name.clone(),
        description: schema.description.clone(),
        schema: Some(schema),
        consistency_level: ConsistencyLevel::try_from(row.consistency).unwrap_or_default().into(),
        properties: to_pairs(&row.properties),
        alter_load_config: None,
    };
    let body = AlterCollectionMessageBody { updates: Some(updates) };
    let outgoing = Outgoing::new(MessageType::AlterCollection, &header, &body);
    let mut outgoing = to_shards(ctx, outgoing, control, &database, row);
    outgoing.keys.extend(extra_locks);
    outgoing.send(ctx)
}

pub(super) fn truncated(ctx: &mut CommandContext<'_, '_>, control: &str, id: i64) -> Result<(), ApplyError> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &id)? else { return Ok(()) };
    ensure_vchannels_open(ctx, &row)?;
    let kinds = [MessageType::TruncateCollection];
    supersede(ctx, id, &kinds, |_: &TruncateCollectionMessageHeader| true)?;
    let database = database_name(ctx.txn, row.database_id)?;
    let header = TruncateCollectionMessageHeader { db_id: row.database_id, collection_id: id, segment_ids: Vec::new() };
    let outgoing = Outgoing::new(MessageType::TruncateCollection, &header, &TruncateCollectionMessageBody {});
    // As in Milvus, the task ends when nodes have consumed the message, not when it is appended to the WALs.
    Outgoing { ack_sync_up: true, ..to_shards(ctx, outgoing, control, &database, &row) }.send(ctx)
}

pub(super) fn partition_created(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
    partition_id: i64,
    name: &str,
) -> Result<(), ApplyError> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &collection_id)? else { return Ok(()) };
    let database = database_name(ctx.txn, row.database_id)?;
    let header = CreatePartitionMessageHeader { collection_id, partition_id };
    let body = CreatePartitionRequest {
        base: msg_base(MsgType::CreatePartition),
        db_name: database.clone(),
        collection_name: row.name.clone(),
        partition_name: name.to_owned(),
        db_id: row.database_id,
        collection_id,
        partition_id,
    };
    to_shards(ctx, Outgoing::new(MessageType::CreatePartition, &header, &body), control, &database, &row).send(ctx)
}

pub(super) fn partition_dropped(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
    partition_id: i64,
    name: &str,
) -> Result<(), ApplyError> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &collection_id)? else { return Ok(()) };
    let is_match = |header: &CreatePartitionMessageHeader| header.partition_id == partition_id;
    if cancel_create(ctx, collection_id, MessageType::CreatePartition, is_match)? {
        return Ok(());
    }
    let database = database_name(ctx.txn, row.database_id)?;
    let header = DropPartitionMessageHeader { collection_id, partition_id };
    let body = DropPartitionRequest {
        base: msg_base(MsgType::DropPartition),
        db_name: database.clone(),
        collection_name: row.name.clone(),
        partition_name: name.to_owned(),
        db_id: row.database_id,
        collection_id,
        partition_id,
    };
    let outgoing = Outgoing::new(MessageType::DropPartition, &header, &body);
    Outgoing { is_drop: true, ..to_shards(ctx, outgoing, control, &database, &row) }.send(ctx)
}
