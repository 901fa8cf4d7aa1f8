//! Messages about collections and partitions. They go to every vchannel of the collection.

use std::collections::BTreeSet;
use std::io;

use prost_types::FieldMask;
use roost_raft::kv::Read;

use super::{
    FULL_SINCE, Outgoing, PendingTasks, cancel_creation, control_channel, database_name, is_of, pending, supersede,
};
use crate::error::Rejection;
use crate::pb::common::{ConsistencyLevel, KeyValuePair, MsgBase, MsgType};
use crate::pb::messages::cache_expiration::Cache;
use crate::pb::messages::{
    AlterCollectionMessageBody, AlterCollectionMessageHeader, AlterCollectionMessageUpdates, CacheExpiration,
    CacheExpirations, CreateCollectionMessageHeader, CreatePartitionMessageHeader, DropCollectionMessageHeader,
    DropPartitionMessageHeader, LegacyProxyCollectionMetaCache, MessageType, TruncateCollectionMessageBody,
    TruncateCollectionMessageHeader,
};
use crate::pb::msg::{CreateCollectionRequest, CreatePartitionRequest, DropCollectionRequest, DropPartitionRequest};
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::broadcast::lock::ResourceKey;
use crate::state::broadcast::{message, start, task};
use crate::state::collection::{dialect, field_ids};
use crate::state::context::{CommandContext, Refusal};
use crate::state::quarantine;
use crate::state::tables::{COLLECTIONS, PARTITIONS};
use crate::state::{file_resource, pairs, pchannel};

/// Milvus' names for the changed parts of a collection.
const MASK_DATABASE: &str = "db";
const MASK_NAME: &str = "name";
const MASK_DESCRIPTION: &str = "description";
const MASK_CONSISTENCY: &str = "consistency_level";
const MASK_PROPERTIES: &str = "properties";
const MASK_SCHEMA: &str = "schema";

/// The first apply version that sends schemas with everything that nodes read, and masks and cache expirations as
/// secondary clusters expect.
const WHOLE_SINCE: u32 = 9;
/// The first apply version without a copy for the control channel. Nodes ignore it, but lock that channel for a sync of
/// the log. On Woodpecker that would limit the whole cluster to five changes a second.
const ONLY_SHARDS_SINCE: u32 = 10;
/// The first apply version in which a rename locks its two names instead of whole databases, and is never cancelled.
const NAME_LOCKS_SINCE: u32 = 11;
/// The changed name of a collection, as other Milvus clusters call it in a mask.
const MASK_COLLECTION_NAME: &str = "collection_name";

/// Returns the schema as nodes read it. They look for the time zone, memory maps and more in the schema's own
/// properties.
fn whole_schema(apply_version: u32, row: &store::Collection, database: &str) -> io::Result<CollectionSchema> {
    let mut schema = row.decoded_schema()?;
    if apply_version >= WHOLE_SINCE {
        schema.db_name = database.to_owned();
        schema.properties = pairs(&row.properties);
    }
    Ok(schema)
}

/// Addresses the message to the collection's vchannels. Locks the collection exclusively and its database as shared.
fn addressed(
    ctx: &CommandContext<'_, '_>,
    mut outgoing: Outgoing,
    control: &str,
    database: &str,
    row: &store::Collection,
) -> Outgoing {
    outgoing.vchannels.clone_from(&row.vchannels);
    if ctx.apply_version < ONLY_SHARDS_SINCE {
        outgoing.vchannels.push(control.to_owned());
    }
    outgoing.keys = vec![ResourceKey::database(database, true), ResourceKey::collection(database, &row.name)];
    outgoing.subject_id = row.id;
    outgoing
}

fn base(kind: MsgType) -> Option<MsgBase> {
    Some(MsgBase { msg_type: kind.into(), ..MsgBase::default() })
}

pub(super) fn created(ctx: &mut CommandContext<'_, '_>, control: &str, id: i64) -> Result<(), Refusal> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &id)? else { return Ok(()) };
    let database = database_name(ctx.txn, row.database_id)?;
    let outgoing = creation(ctx.txn, ctx.apply_version, &row, &database)?;
    addressed(ctx, outgoing, control, &database, &row).send(ctx)
}

/// Announces a collection that is older than the first streaming node.
pub(super) fn created_earlier(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    row: &store::Collection,
) -> Result<(), Refusal> {
    let database = database_name(ctx.txn, row.database_id)?;
    let outgoing = creation(ctx.txn, ctx.apply_version, row, &database)?;
    let is_belated = ctx.apply_version >= start::EARLY_SINCE;
    Outgoing { is_belated, ..addressed(ctx, outgoing, control, &database, row) }.send(ctx)
}

pub(in crate::state::broadcast) fn present_creation(
    read: &dyn Read,
    row: &store::Collection,
) -> io::Result<store::BroadcastMessage> {
    let database = database_name(read, row.database_id)?;
    let Outgoing { payload, properties, .. } = creation(read, WHOLE_SINCE, row, &database)?;
    let properties = properties.into_iter().map(|(key, value)| store::Property { key, value }).collect();
    Ok(store::BroadcastMessage { payload, properties })
}

fn creation(read: &dyn Read, apply_version: u32, row: &store::Collection, database: &str) -> io::Result<Outgoing> {
    let id = row.id;
    let partitions = PARTITIONS.page(read, &id, None, row.partitions as usize)?;
    let partition_ids: Vec<i64> = partitions.iter().map(|(_, partition)| partition.id).collect();
    let header = CreateCollectionMessageHeader {
        collection_id: id,
        partition_ids: partition_ids.clone(),
        db_id: row.database_id,
    };
    let mut schema = whole_schema(apply_version, row, database)?;
    if apply_version >= WHOLE_SINCE {
        // A secondary cluster reads the level only here.
        schema.properties.push(KeyValuePair { key: MASK_CONSISTENCY.to_owned(), value: row.consistency.to_string() });
    }
    let body = CreateCollectionRequest {
        base: base(MsgType::CreateCollection),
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

/// Announces a drop, before the rows are deleted. Pending messages are cancelled; if one is the creation, no drop is
/// sent.
pub(in crate::state) fn dropped(ctx: &mut CommandContext<'_, '_>, row: &store::Collection) -> Result<(), Refusal> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    // A message that nodes refuse for good would keep the drop behind it.
    let PendingTasks { rows, is_all } = pending(ctx, row.id, quarantine::has_closed_vchannel(ctx.txn, row)?)?;
    let is_creation = |earlier: &store::BroadcastTask| is_of(earlier, &[MessageType::CreateCollection]);
    let created_ms = rows.iter().find(|earlier| is_creation(earlier)).map(|creation| creation.created_ms);
    let never_seen = match created_ms.filter(|_| is_all) {
        // Nodes also receive the list of collections when they open a log.
        Some(since_ms) if ctx.apply_version >= WHOLE_SINCE => {
            !pchannel::may_be_learned(ctx.txn, &row.pchannels, since_ms)?
        }
        found => found.is_some(),
    };
    for earlier in rows {
        // Unchecked messages may need the creation. A drop does not list aliases, so nodes still need their removal.
        // A rename keeps the drop behind the messages that have locked the old name.
        let is_needed =
            is_creation(&earlier) || is_of(&earlier, &[MessageType::DropAlias]) || is_lasting_rename(ctx, &earlier)?;
        if never_seen || !is_needed || ctx.apply_version < FULL_SINCE {
            task::remove(ctx, &earlier)?;
        }
    }
    if never_seen {
        return Ok(());
    }
    let database = database_name(ctx.txn, row.database_id)?;
    let header = DropCollectionMessageHeader { collection_id: row.id, db_id: row.database_id };
    let body = DropCollectionRequest {
        base: base(MsgType::DropCollection),
        db_name: database.clone(),
        collection_name: row.name.clone(),
        db_id: row.database_id,
        collection_id: row.id,
    };
    let outgoing = Outgoing::new(MessageType::DropCollection, &header, &body);
    // The collection's file resources must stay until the nodes have read its logs to their end.
    let ack_sync_up = ctx.apply_version >= file_resource::SINCE && !row.decoded_schema()?.file_resource_ids.is_empty();
    Outgoing { takes_away: true, ack_sync_up, ..addressed(ctx, outgoing, &control, &database, row) }.send(ctx)
}

fn is_lasting_rename(ctx: &CommandContext<'_, '_>, task: &store::BroadcastTask) -> io::Result<bool> {
    let is_alteration = ctx.apply_version >= NAME_LOCKS_SINCE && is_of(task, &[MessageType::AlterCollection]);
    Ok(is_alteration && renames(&message::header(ctx.txn, task.id)?))
}

pub(in crate::state::broadcast) fn changes_schema(header: &AlterCollectionMessageHeader) -> bool {
    header.update_mask.as_ref().is_some_and(|mask| mask.paths.iter().any(|path| path == MASK_SCHEMA))
}

fn renames(header: &AlterCollectionMessageHeader) -> bool {
    let paths = header.update_mask.as_ref().map(|mask| mask.paths.as_slice()).unwrap_or_default();
    paths.iter().any(|path| [MASK_NAME, MASK_COLLECTION_NAME, MASK_DATABASE].contains(&path.as_str()))
}

/// Announces the changes of a row, before the old row is overwritten.
pub(in crate::state) fn altered(ctx: &mut CommandContext<'_, '_>, row: &store::Collection) -> Result<(), Refusal> {
    let Some(control) = control_channel(ctx.txn)? else { return Ok(()) };
    let old = COLLECTIONS.get(ctx.txn, &row.id)?.unwrap_or_default();
    let (old_schema, schema) = (old.decoded_schema()?, row.decoded_schema()?);
    // Nodes read the field for expiry only from a schema, and take one of the same version.
    let has_other_expiry = old.ttl_field() != row.ttl_field() && dialect::at(ctx)?.is_3();
    let changes = [
        (MASK_DESCRIPTION, old_schema.description != schema.description),
        (MASK_CONSISTENCY, old.consistency != row.consistency),
        (MASK_PROPERTIES, old.properties != row.properties),
        (MASK_SCHEMA, old.schema_version != row.schema_version || has_other_expiry),
    ];
    let changed = changes.into_iter().filter(|(_, changed)| *changed);
    let paths: Vec<String> = changed.map(|(path, _)| path.to_owned()).collect();
    let dropped_fields = &field_ids::all(&old_schema) - &field_ids::all(&schema);
    match paths.is_empty() {
        true => Ok(()),
        false => alteration(ctx, &control, row, paths, dropped_fields, Vec::new()),
    }
}

/// Announces a new name. It locks the old one too, so that later messages follow the earlier ones.
pub(super) fn renamed(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    (old_database_id, old_name): (i64, &str),
    id: i64,
) -> Result<(), Refusal> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &id)? else { return Ok(()) };
    let name = if ctx.apply_version >= WHOLE_SINCE { MASK_COLLECTION_NAME } else { MASK_NAME };
    let mut paths = vec![name.to_owned()];
    if old_database_id != row.database_id {
        paths.push(MASK_DATABASE.to_owned());
    }
    let old_database = database_name(ctx.txn, old_database_id)?;
    let locks = if ctx.apply_version >= NAME_LOCKS_SINCE {
        vec![ResourceKey::database(&old_database, true), ResourceKey::collection(&old_database, old_name)]
    } else {
        let database = database_name(ctx.txn, row.database_id)?;
        vec![ResourceKey::database(&old_database, false), ResourceKey::database(&database, false)]
    };
    alteration(ctx, control, &row, paths, BTreeSet::new(), locks)
}

/// Returns the caches that proxies of a secondary cluster must invalidate. The leader notifies this cluster's own
/// proxies.
fn expired(row: &store::Collection, database: &str) -> CacheExpirations {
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

/// Proxies wait for alterations and truncations, so one that is never delivered would stop the collection's searches.
fn check_open(ctx: &CommandContext<'_, '_>, row: &store::Collection) -> Result<(), Refusal> {
    if quarantine::has_closed_vchannel(ctx.txn, row)? {
        let why = "its log has a drop from after the restored backup; drop and undrop it with roostctl";
        return Err(Rejection::invalid(format!("collection {} cannot be changed: {why}", row.name)).into());
    }
    Ok(())
}

/// Sends the present state of the collection. Also covers the changes of earlier messages, which are cancelled.
fn alteration(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    row: &store::Collection,
    mut paths: Vec<String>,
    mut dropped_fields: BTreeSet<i64>,
    further_locks: Vec<ResourceKey>,
) -> Result<(), Refusal> {
    check_open(ctx, row)?;
    // A change of names locked other resources, so its message is not merged.
    let earlier = supersede(ctx, row.id, &[MessageType::AlterCollection], |header| !renames(header))?;
    dropped_fields.extend(earlier.iter().flat_map(|header| &header.dropped_field_ids));
    paths.extend(earlier.into_iter().filter_map(|header| header.update_mask).flat_map(|mask| mask.paths));
    paths.sort_unstable();
    paths.dedup();
    let database = database_name(ctx.txn, row.database_id)?;
    let schema = whole_schema(ctx.apply_version, row, &database)?;
    let header = AlterCollectionMessageHeader {
        db_id: row.database_id,
        collection_id: row.id,
        update_mask: Some(FieldMask { paths }),
        cache_expirations: (ctx.apply_version >= WHOLE_SINCE).then(|| expired(row, &database)),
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
        properties: pairs(&row.properties),
        alter_load_config: None,
    };
    let body = AlterCollectionMessageBody { updates: Some(updates) };
    let outgoing = Outgoing::new(MessageType::AlterCollection, &header, &body);
    let mut outgoing = addressed(ctx, outgoing, control, &database, row);
    outgoing.keys.extend(further_locks);
    outgoing.send(ctx)
}

pub(super) fn truncated(ctx: &mut CommandContext<'_, '_>, control: &str, id: i64) -> Result<(), Refusal> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &id)? else { return Ok(()) };
    check_open(ctx, &row)?;
    let kinds = [MessageType::TruncateCollection];
    supersede(ctx, id, &kinds, |_: &TruncateCollectionMessageHeader| true)?;
    let database = database_name(ctx.txn, row.database_id)?;
    let header = TruncateCollectionMessageHeader { db_id: row.database_id, collection_id: id, segment_ids: Vec::new() };
    let outgoing = Outgoing::new(MessageType::TruncateCollection, &header, &TruncateCollectionMessageBody {});
    // As in Milvus, the task ends when nodes have consumed the message, not when it is in the logs.
    let ack_sync_up = ctx.apply_version >= FULL_SINCE;
    Outgoing { ack_sync_up, ..addressed(ctx, outgoing, control, &database, &row) }.send(ctx)
}

pub(super) fn partition_created(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
    partition_id: i64,
    name: &str,
) -> Result<(), Refusal> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &collection_id)? else { return Ok(()) };
    let database = database_name(ctx.txn, row.database_id)?;
    let header = CreatePartitionMessageHeader { collection_id, partition_id };
    let body = CreatePartitionRequest {
        base: base(MsgType::CreatePartition),
        db_name: database.clone(),
        collection_name: row.name.clone(),
        partition_name: name.to_owned(),
        db_id: row.database_id,
        collection_id,
        partition_id,
    };
    addressed(ctx, Outgoing::new(MessageType::CreatePartition, &header, &body), control, &database, &row).send(ctx)
}

pub(super) fn partition_dropped(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
    partition_id: i64,
    name: &str,
) -> Result<(), Refusal> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &collection_id)? else { return Ok(()) };
    let creation = |header: &CreatePartitionMessageHeader| header.partition_id == partition_id;
    if cancel_creation(ctx, collection_id, MessageType::CreatePartition, creation)? {
        return Ok(());
    }
    let database = database_name(ctx.txn, row.database_id)?;
    let header = DropPartitionMessageHeader { collection_id, partition_id };
    let body = DropPartitionRequest {
        base: base(MsgType::DropPartition),
        db_name: database.clone(),
        collection_name: row.name.clone(),
        partition_name: name.to_owned(),
        db_id: row.database_id,
        collection_id,
        partition_id,
    };
    let outgoing = Outgoing::new(MessageType::DropPartition, &header, &body);
    Outgoing { takes_away: true, ..addressed(ctx, outgoing, control, &database, &row) }.send(ctx)
}
