//! The common part of all schema changes: read the row, edit the schema, check it as a whole, increment its version,
//! and write the row.

use prost::Message;

use super::field_ids::FieldIdAllocator;
use super::{dialect, drop_field, find, revision};
use crate::error::Rejection;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::catalog::{file_resource, memory};
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::MAX_SCHEMA_BYTES;
use crate::state::engine::reply::Reply;
use crate::state::has_text_field;
use crate::state::streaming::broadcast::outbox;

pub(super) struct EditTarget<'a> {
    pub database: &'a str,
    pub collection: &'a str,
    /// The id of the collection against which the proposer validated the change, or 0 for none. A different collection
    /// with the same name is rejected, because the validated one was dropped during the call.
    pub expected_id: i64,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

/// Changes the schema. `edit` returns whether it changed anything.
pub(super) fn update(
    ctx: &mut CommandContext<'_, '_>,
    target: &EditTarget<'_>,
    edit: impl FnOnce(&mut CollectionSchema) -> Result<bool, Rejection>,
) -> CommandResult {
    update_with_ids(ctx, target, |schema, _| edit(schema))
}

/// Like [`update`], for changes that need ids for new fields.
pub(super) fn update_with_ids(
    ctx: &mut CommandContext<'_, '_>,
    target: &EditTarget<'_>,
    edit: impl FnOnce(&mut CollectionSchema, &mut FieldIdAllocator) -> Result<bool, Rejection>,
) -> CommandResult {
    let mut row = find_target(ctx, target)?;
    let old = row.decoded_schema()?;
    let mut schema = old.clone();
    // Milvus 2.6 gives the `max_field_id` property no special meaning.
    let records_ids = dialect::for_command(ctx)?.is_v3();
    let mut ids = FieldIdAllocator::new(&old, if records_ids { &row.properties } else { &[] });
    if !edit(&mut schema, &mut ids)? {
        return Ok(Reply::CollectionAltered { collection_id: row.id, changed: false });
    }
    file_resource::bind(ctx, row.id, &mut schema)?;
    row.schema_version = row.schema_version.saturating_add(1);
    schema.version = row.schema_version;
    row.schema = encode_schema(&schema)?;
    memory::SCHEMA.check_growth(ctx.apply_version, memory::schema_size(&old), memory::schema_size(&schema))?;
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
    drop_field::cascade(ctx, &row, &old, &schema)?;
    write(ctx, row, target.ts)
}

pub(super) fn find_target(
    ctx: &mut CommandContext<'_, '_>,
    target: &EditTarget<'_>,
) -> Result<store::Collection, ApplyError> {
    let row = find(ctx, target.database, target.collection)?;
    if target.expected_id != 0 && target.expected_id != row.id {
        return Err(Rejection::CollectionIdNotFound { id: target.expected_id }.into());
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
pub(super) fn write(ctx: &mut CommandContext<'_, '_>, mut row: store::Collection, ts: u64) -> CommandResult {
    row.updated_ts = row.updated_ts.max(ts);
    outbox::collection_altered(ctx, &row)?;
    revision::save(ctx, &mut row);
    let database_id = row.database_id;
    let collection_id = row.id;
    ctx.events.push(Event::CollectionAltered { database_id, collection_id, name: row.name });
    Ok(Reply::CollectionAltered { collection_id, changed: true })
}
