//! Enqueues the WAL messages for database, alias and load config changes. They go only to the control channel.

use super::outgoing::{Outgoing, database_name};
use super::pending::{cancel_create, supersede};
use crate::pb::messages::{
    AlterAliasMessageBody, AlterAliasMessageHeader, AlterDatabaseMessageBody, AlterDatabaseMessageHeader,
    AlterLoadConfigMessageBody, AlterLoadConfigMessageHeader, CreateDatabaseMessageBody, CreateDatabaseMessageHeader,
    DropAliasMessageBody, DropAliasMessageHeader, DropDatabaseMessageBody, DropDatabaseMessageHeader,
    DropLoadConfigMessageBody, DropLoadConfigMessageHeader, LoadFieldConfig, LoadReplicaConfig, MessageType,
};
use crate::state::catalog::index;
use crate::state::engine::tables::{COLLECTIONS, DATABASES, LOADS, PARTITIONS};
use crate::state::streaming::broadcast::lock::ResourceKey;
use crate::state::{ApplyError, CommandContext, to_pairs};

/// Addresses the message to the control channel, with an exclusive resource key for the database.
fn with_database_key(mut outgoing: Outgoing, control: &str, database: &str, subject_id: i64) -> Outgoing {
    outgoing.vchannels = vec![control.to_owned()];
    outgoing.keys = vec![ResourceKey::database(database, false)];
    outgoing.subject_id = subject_id;
    outgoing
}

pub(super) fn database_created(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    id: i64,
    name: &str,
) -> Result<(), ApplyError> {
    let properties = DATABASES.get(ctx.txn, &id)?.map(|row| to_pairs(&row.properties)).unwrap_or_default();
    let header = CreateDatabaseMessageHeader { db_name: name.to_owned(), db_id: id };
    let body = CreateDatabaseMessageBody { properties };
    with_database_key(Outgoing::new(MessageType::CreateDatabase, &header, &body), control, name, id).send(ctx)
}

pub(super) fn database_altered(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    id: i64,
    name: &str,
) -> Result<(), ApplyError> {
    supersede(ctx, id, &[MessageType::AlterDatabase], |_: &AlterDatabaseMessageHeader| true)?;
    let properties = DATABASES.get(ctx.txn, &id)?.map(|row| to_pairs(&row.properties)).unwrap_or_default();
    let header = AlterDatabaseMessageHeader { db_name: name.to_owned(), db_id: id };
    let body = AlterDatabaseMessageBody { properties, alter_load_config: None };
    with_database_key(Outgoing::new(MessageType::AlterDatabase, &header, &body), control, name, id).send(ctx)
}

pub(super) fn database_dropped(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    id: i64,
    name: &str,
) -> Result<(), ApplyError> {
    supersede(ctx, id, &[MessageType::AlterDatabase], |_: &AlterDatabaseMessageHeader| true)?;
    if cancel_create(ctx, id, MessageType::CreateDatabase, |_: &CreateDatabaseMessageHeader| true)? {
        return Ok(());
    }
    let header = DropDatabaseMessageHeader { db_name: name.to_owned(), db_id: id };
    let outgoing = Outgoing::new(MessageType::DropDatabase, &header, &DropDatabaseMessageBody {});
    Outgoing { is_drop: true, ..with_database_key(outgoing, control, name, id) }.send(ctx)
}

pub(super) fn alias_set(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    database_id: i64,
    collection_id: i64,
    alias: &str,
) -> Result<(), ApplyError> {
    let database = database_name(ctx.txn, database_id)?;
    let collection_name = COLLECTIONS.get(ctx.txn, &collection_id)?.map(|row| row.name).unwrap_or_default();
    let header = AlterAliasMessageHeader {
        db_id: database_id,
        db_name: database.clone(),
        collection_id,
        collection_name,
        alias: alias.to_owned(),
    };
    let outgoing = Outgoing::new(MessageType::AlterAlias, &header, &AlterAliasMessageBody {});
    with_database_key(outgoing, control, &database, collection_id).send(ctx)
}

pub(super) fn alias_dropped(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    database_id: i64,
    collection_id: i64,
    alias: &str,
) -> Result<(), ApplyError> {
    let database = database_name(ctx.txn, database_id)?;
    let is_match = |header: &AlterAliasMessageHeader| header.alias == alias;
    if cancel_create(ctx, collection_id, MessageType::AlterAlias, is_match)? {
        return Ok(());
    }
    let header = DropAliasMessageHeader { db_id: database_id, db_name: database.clone(), alias: alias.to_owned() };
    let outgoing = Outgoing::new(MessageType::DropAlias, &header, &DropAliasMessageBody {});
    Outgoing { is_drop: true, ..with_database_key(outgoing, control, &database, collection_id) }.send(ctx)
}

/// Addresses the message to the control channel, with an exclusive resource key for the collection.
pub(super) fn with_collection_key(
    ctx: &CommandContext<'_, '_>,
    mut outgoing: Outgoing,
    control: &str,
    collection_id: i64,
) -> Result<Option<Outgoing>, ApplyError> {
    let Some(row) = COLLECTIONS.get(ctx.txn, &collection_id)? else { return Ok(None) };
    let database = database_name(ctx.txn, row.database_id)?;
    outgoing.vchannels = vec![control.to_owned()];
    outgoing.keys = vec![ResourceKey::database(&database, true), ResourceKey::collection(&database, &row.name)];
    outgoing.subject_id = collection_id;
    Ok(Some(outgoing))
}

pub(super) fn load_changed(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
) -> Result<(), ApplyError> {
    let (Some(row), Some(load)) = (COLLECTIONS.get(ctx.txn, &collection_id)?, LOADS.get(ctx.txn, &collection_id)?)
    else {
        return Ok(());
    };
    cancel_loads(ctx, collection_id)?;
    let partitions = PARTITIONS.page(ctx.txn, &collection_id, None, row.partitions as usize)?;
    let indexes = index::list(ctx.txn, collection_id)?;
    let field = |field_id: &i64| {
        let index = indexes.iter().find(|index| index.field_id == *field_id);
        LoadFieldConfig { field_id: *field_id, index_id: index.map_or(0, |index| index.id) }
    };
    let replica = |replica: &crate::pb::store::Replica| LoadReplicaConfig {
        replica_id: replica.id,
        resource_group_name: replica.resource_group.clone(),
        ..LoadReplicaConfig::default()
    };
    let header = AlterLoadConfigMessageHeader {
        db_id: row.database_id,
        collection_id,
        partition_ids: partitions.iter().map(|(_, row)| row.id).filter(|id| load.includes(*id)).collect(),
        load_fields: load.fields.iter().map(field).collect(),
        replicas: load.replicas.iter().map(replica).collect(),
        ..AlterLoadConfigMessageHeader::default()
    };
    let outgoing = Outgoing::new(MessageType::AlterLoadConfig, &header, &AlterLoadConfigMessageBody {});
    with_collection_key(ctx, outgoing, control, collection_id)?.map_or(Ok(()), |outgoing| outgoing.send(ctx))
}

pub(super) fn load_ended(
    ctx: &mut CommandContext<'_, '_>,
    control: &str,
    collection_id: i64,
) -> Result<(), ApplyError> {
    cancel_loads(ctx, collection_id)?;
    let db_id = COLLECTIONS.get(ctx.txn, &collection_id)?.map_or(0, |row| row.database_id);
    let header = DropLoadConfigMessageHeader { db_id, collection_id };
    let outgoing = Outgoing::new(MessageType::DropLoadConfig, &header, &DropLoadConfigMessageBody {});
    match with_collection_key(ctx, outgoing, control, collection_id)? {
        Some(outgoing) => Outgoing { is_drop: true, ..outgoing }.send(ctx),
        None => Ok(()),
    }
}

/// Cancels earlier load config messages, because each message contains the complete config.
fn cancel_loads(ctx: &mut CommandContext<'_, '_>, collection_id: i64) -> Result<(), ApplyError> {
    let kinds = [MessageType::AlterLoadConfig, MessageType::DropLoadConfig];
    supersede(ctx, collection_id, &kinds, |_: &DropLoadConfigMessageHeader| true)?;
    Ok(())
}
