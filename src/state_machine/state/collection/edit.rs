//! The common part of all schema changes: read the row, edit the schema, check it as a whole, increment its version,
//! and write the row.

use prost::Message;

use super::field_ids::FieldIds;
use super::{dialect, drop_field, find, revision};
use crate::error::Rejection;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::broadcast::outbox;
use crate::state::context::{CommandContext, Outcome, Refusal};
use crate::state::event::Event;
use crate::state::limits::MAX_SCHEMA_BYTES;
use crate::state::reply::Reply;
use crate::state::{file_resource, memory};

/// The collection to change.
pub(super) struct Target<'a> {
    pub database: &'a str,
    pub collection: &'a str,
    /// The id of the collection against which the proposer validated the change, or 0 for none. A different collection
    /// with the same name is rejected, because the validated one was dropped during the call.
    pub judged_id: i64,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

/// Changes the schema. `edit` returns whether it changed anything.
pub(super) fn schema(
    ctx: &mut CommandContext<'_, '_>,
    target: &Target<'_>,
    edit: impl FnOnce(&mut CollectionSchema) -> Result<bool, Rejection>,
) -> Outcome {
    with_ids(ctx, target, |schema, _| edit(schema))
}

/// Like [`schema`], for changes that need ids for new fields.
pub(super) fn with_ids(
    ctx: &mut CommandContext<'_, '_>,
    target: &Target<'_>,
    edit: impl FnOnce(&mut CollectionSchema, &mut FieldIds) -> Result<bool, Rejection>,
) -> Outcome {
    let mut row = judged(ctx, target)?;
    let old = row.decoded_schema()?;
    let mut schema = old.clone();
    // For Milvus 2.6 the highest id is a property like any other.
    let records_ids = dialect::at(ctx)?.is_3();
    let mut ids = FieldIds::after(&old, if records_ids { &row.properties } else { &[] });
    if !edit(&mut schema, &mut ids)? {
        return Ok(Reply::CollectionAltered { collection_id: row.id, changed: false });
    }
    file_resource::bind(ctx, row.id, &mut schema)?;
    row.schema_version = row.schema_version.saturating_add(1);
    schema.version = row.schema_version;
    row.schema = encoded(&schema)?;
    memory::SCHEMA.check_growth(ctx.apply_version, memory::of_schema(&old), memory::of_schema(&schema))?;
    if records_ids {
        ids.record(&mut row.properties);
    }
    let known = dialect::features_of_schema(&old);
    let mut features = dialect::features_of_schema(&schema);
    features.retain(|feature| !known.contains(feature));
    dialect::begin_uses(ctx, &features)?;
    drop_field::follow(ctx, &row, &old, &schema)?;
    write(ctx, row, target.ts)
}

pub(super) fn judged(ctx: &mut CommandContext<'_, '_>, target: &Target<'_>) -> Result<store::Collection, Refusal> {
    let row = find(ctx, target.database, target.collection)?;
    if target.judged_id != 0 && target.judged_id != row.id {
        return Err(Rejection::CollectionIdNotFound { id: target.judged_id }.into());
    }
    Ok(row)
}

/// Encodes a changed schema, which may not exceed the maximum length of a new one.
pub(super) fn encoded(schema: &CollectionSchema) -> Result<Vec<u8>, Rejection> {
    let bytes = schema.encode_to_vec();
    if bytes.len() > MAX_SCHEMA_BYTES {
        let detail = format!("schema of {} bytes, at most {MAX_SCHEMA_BYTES}", bytes.len());
        return Err(Rejection::ParameterTooLarge { detail });
    }
    Ok(bytes)
}

/// Writes a changed row and emits the event.
pub(super) fn write(ctx: &mut CommandContext<'_, '_>, mut row: store::Collection, ts: u64) -> Outcome {
    row.updated_ts = row.updated_ts.max(ts);
    outbox::collection_altered(ctx, &row)?;
    revision::save(ctx, &mut row);
    let (database_id, collection_id) = (row.database_id, row.id);
    ctx.events.push(Event::CollectionAltered { database_id, collection_id, name: row.name });
    Ok(Reply::CollectionAltered { collection_id, changed: true })
}
