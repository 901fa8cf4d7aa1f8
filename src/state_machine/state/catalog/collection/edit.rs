//! The common part of all schema changes: read the row, edit the schema, check it as a whole, increment its version,
//! and write the row.

use std::collections::BTreeSet;
use std::num::NonZeroI64;

use prost::Message;

use super::field_ids::FieldIdAllocator;
use super::{dialect, field_ids, find, revision};
use crate::error::Rejection;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::catalog::{file_resource, index, memory};
use crate::state::cluster::journal;
use crate::state::data::history;
use crate::state::engine::limits::MAX_SCHEMA_BYTES;
use crate::state::engine::reply::CollectionAltered;
use crate::state::engine::tables::LOADS;
use crate::state::streaming::broadcast::outbox;
use crate::state::{ApplyError, CommandContext, Event, has_text_field};

pub(super) struct EditTarget<'a> {
    pub database: &'a str,
    pub collection: &'a str,
    /// The id of the collection against which the proposer validated the change. A different collection with the same
    /// name is rejected, because the validated one was dropped during the call.
    pub expected_id: Option<NonZeroI64>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

/// Changes the schema. `edit` returns whether it changed anything.
pub(super) fn update(
    ctx: &mut CommandContext<'_, '_>,
    target: &EditTarget<'_>,
    edit: impl FnOnce(&mut CollectionSchema) -> Result<bool, Rejection>,
) -> Result<CollectionAltered, ApplyError> {
    update_with_ids(ctx, target, |schema, _| edit(schema))
}

/// Like [`update`], for changes that need ids for new fields.
pub(super) fn update_with_ids(
    ctx: &mut CommandContext<'_, '_>,
    target: &EditTarget<'_>,
    edit: impl FnOnce(&mut CollectionSchema, &mut FieldIdAllocator) -> Result<bool, Rejection>,
) -> Result<CollectionAltered, ApplyError> {
    let mut row = find_target(ctx, target)?;
    let old = row.decoded_schema()?;
    let mut schema = old.clone();
    // Milvus 2.6 gives the `max_field_id` property no special meaning.
    let records_ids = dialect::for_command(ctx)?.is_v3();
    let mut ids = FieldIdAllocator::new(&old, if records_ids { &row.properties } else { &[] });
    if !edit(&mut schema, &mut ids)? {
        return Ok(CollectionAltered { collection_id: row.id, changed: false });
    }
    file_resource::bind(ctx, row.id, &mut schema)?;
    row.schema_version = row.schema_version.saturating_add(1);
    schema.version = row.schema_version;
    row.schema = encode_schema(&schema)?;
    memory::SCHEMA.check_growth(ctx.rules, memory::schema_size(&old), memory::schema_size(&schema))?;
    if records_ids {
        ids.record(&mut row.properties);
    }
    let old_features = dialect::schema_features(&old);
    let mut features = dialect::schema_features(&schema);
    features.retain(|feature| !old_features.contains(feature));
    dialect::use_features(ctx, &features)?;
    if !has_text_field(&old) {
        dialect::record_text_use(ctx, &schema)?;
    }
    cascade(ctx, &row, &old, &schema)?;
    write(ctx, row, target.ts)
}

/// Drops the indexes of the fields that `new` lacks, and removes these fields from the collection's load config.
fn cascade(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::Collection,
    old: &CollectionSchema,
    new: &CollectionSchema,
) -> Result<(), ApplyError> {
    let dropped: BTreeSet<i64> = &field_ids::all(old) - &field_ids::all(new);
    if dropped.is_empty() {
        return Ok(());
    }
    let fields = old.fields.iter().map(|field| (field.field_id, &field.name));
    let parents = old.struct_array_fields.iter().map(|parent| (parent.field_id, &parent.name));
    for (id, name) in fields.chain(parents).filter(|(id, _)| dropped.contains(id)) {
        let event = journal::event(journal::COLLECTION, "field dropped", &row.name).collection(row.id);
        event.detail(format!("{name} with id {id}")).write(ctx)?;
    }
    index::drop_for_fields(ctx, row.id, &dropped)?;
    if let Some(mut load) = LOADS.get(ctx.txn, &row.id)? {
        load.fields.retain(|id| !dropped.contains(id));
        LOADS.put(ctx.txn, &row.id, &load);
        // Query nodes must no longer be asked to load the statistics of these fields.
        ctx.events.push(Event::SegmentsChanged { collection_id: row.id });
    }
    Ok(())
}

pub(super) fn find_target(
    ctx: &mut CommandContext<'_, '_>,
    target: &EditTarget<'_>,
) -> Result<store::Collection, ApplyError> {
    let row = find(ctx, target.database, target.collection)?;
    if let Some(expected) = target.expected_id.filter(|id| id.get() != row.id) {
        return Err(Rejection::CollectionIdNotFound { id: expected.get() }.into());
    }
    Ok(row)
}

/// Encodes a changed schema, and enforces the same size limit as for a new schema.
pub(super) fn encode_schema(schema: &CollectionSchema) -> Result<Vec<u8>, Rejection> {
    let bytes = schema.encode_to_vec();
    if bytes.len() > MAX_SCHEMA_BYTES {
        let detail = format!("schema of {} bytes, at most {MAX_SCHEMA_BYTES}", bytes.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(bytes)
}

/// Writes a changed row and emits the event.
pub(crate) fn write(
    ctx: &mut CommandContext<'_, '_>,
    mut row: store::Collection,
    ts: u64,
) -> Result<CollectionAltered, ApplyError> {
    row.updated_ts = row.updated_ts.max(ts);
    outbox::collection_altered(ctx, &row)?;
    history::on_collection_changing(ctx, &row)?;
    revision::save(ctx, &mut row);
    let database_id = row.database_id;
    let collection_id = row.id;
    ctx.events.push(Event::CollectionAltered { database_id, collection_id, name: row.name });
    Ok(CollectionAltered { collection_id, changed: true })
}
