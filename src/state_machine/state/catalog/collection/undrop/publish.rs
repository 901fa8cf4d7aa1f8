//! Makes an undropped collection visible once its segments are restored. As in a create, one entry writes its name,
//! counts, partitions and indexes, so that clients see all of it or nothing.

use prost::Message;

use super::{DEFINITIONS, KEPT_INDEXES, KEPT_PARTITIONS};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::collection::{creator, resolve, revision};
use crate::state::catalog::{channel, database, file_resource, partition, totals};
use crate::state::data::history;
use crate::state::engine::limits::{DdlLimits, MAX_INDEXES, test_scaled};
use crate::state::engine::tables::{COLLECTION_NAMES, DATABASE_COLLECTIONS, INDEXES, PARTITION_NAMES, PARTITIONS};
use crate::state::streaming::{broadcast, quarantine};
use crate::state::{ApplyError, CommandContext, Event};

/// Checks that the name is unused, and counts the collection against all limits. Returns its database id.
pub(super) fn reserve(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::DroppedCollection,
    collection: &store::Collection,
    limits: &DdlLimits,
) -> Result<i64, ApplyError> {
    let Some(database) = database::lookup(ctx.txn, &row.database)? else {
        let error = Rejection::DatabaseNotFound {
            database: row.database.clone(),
            detail: "the collection's database was dropped; create it again first".to_owned(),
        };
        return Err(error.into());
    };
    if resolve(ctx.txn, database.id, &row.new_name)?.is_some() {
        let database = &database.name;
        let name = &row.new_name;
        let detail = format!("{database}.{name} is the name of another collection or of an alias; choose a new name");
        return Err(Rejection::invalid(detail).into());
    }
    file_resource::resolve(ctx, &collection.decoded_schema()?)?;
    partition::check_count(collection.partitions.into(), &row.new_name, limits)?;
    totals::add_collection(ctx.txn, &database.name, limits)?;
    database::add_collection(ctx, &database, limits)?;
    totals::add_capacity(ctx.txn, collection.partitions.into(), collection.shards, limits)?;
    creator::charge_user(ctx, &collection.created_by, &database.name)?;
    Ok(database.id)
}

/// Writes the collection to the catalog. [`reserve`] must have succeeded first.
pub(super) fn publish(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::DroppedCollection,
    mut collection: store::Collection,
    database_id: i64,
) -> Result<(), ApplyError> {
    let collection_id = row.id;
    history::on_undropped(ctx, row, &collection)?;
    let name = row.new_name.clone();
    let mut schema = collection.decoded_schema()?;
    // A resource may have been removed since the drop, and added again under another id.
    let resources_changed = file_resource::bind(ctx, collection_id, &mut schema)?;
    if collection.name != name || resources_changed {
        schema.name.clone_from(&name);
        collection.schema = schema.encode_to_vec();
        collection.name.clone_from(&name);
    }
    collection.database_id = database_id;
    collection.updated_ts = collection.updated_ts.max(row.returned_ts);
    channel::acquire(ctx.txn, &collection.pchannels)?;
    // The quarantine follows a restore, when the WALs may already have inserts for these vchannels.
    if ctx.rules.undrop_avoids_orphans() && quarantine::duration(ctx.txn)?.is_some() {
        for vchannel in &collection.vchannels {
            broadcast::start_position::start_at_recovery_checkpoint(ctx.txn, vchannel, row.returned_ts)?;
        }
    }
    revision::save(ctx, &mut collection);
    DEFINITIONS.delete(ctx.txn, &collection_id);
    COLLECTION_NAMES.put(ctx.txn, &(database_id, name.clone()), &store::Reference { id: collection_id });
    DATABASE_COLLECTIONS.put(ctx.txn, &(database_id, collection_id), &store::Present {});
    for (key, partition) in KEPT_PARTITIONS.page(ctx.txn, &collection_id, None, collection.partitions as usize)? {
        KEPT_PARTITIONS.delete(ctx.txn, &key);
        PARTITIONS.put(ctx.txn, &key, &partition);
        PARTITION_NAMES.put(ctx.txn, &(collection_id, partition.name), &store::Reference { id: partition.id });
    }
    ctx.events.push(Event::CollectionCreated { database_id, collection_id, name: name.clone() });
    for (key, index) in KEPT_INDEXES.page(ctx.txn, &collection_id, None, test_scaled(MAX_INDEXES))? {
        KEPT_INDEXES.delete(ctx.txn, &key);
        INDEXES.put(ctx.txn, &key, &index);
        ctx.events.push(Event::IndexCreated { collection_id, index_id: index.id });
    }
    ctx.events.push(Event::SegmentsChanged { collection_id });
    ctx.events.push(Event::CollectionUndropped { database_id, collection_id, name, old_name: row.name.clone() });
    Ok(())
}
