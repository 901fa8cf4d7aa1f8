//! Validates and writes the fields and replicas that a load request asks for.

use std::collections::BTreeSet;

use super::memory::MemoryBudget;
use super::{Loaded, allowed_groups, awaited, pending_l0, replicas};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::vector::is_vector_field;
use crate::state::catalog::{index, schema};
use crate::state::engine::limits::MAX_LOADED_PARTITIONS;
use crate::state::engine::tables::{DATABASES, LOADS};
use crate::state::{ApplyError, CommandContext, Event};

pub(super) struct LoadSpec<'a> {
    pub replicas: &'a [String],
    pub fields: &'a [i64],
    pub ts: u64,
}

impl LoadSpec<'_> {
    /// Writes `row` with these fields and replicas, if that changes anything.
    pub fn save(
        &self,
        ctx: &mut CommandContext<'_, '_>,
        collection: &store::Collection,
        old: Option<&store::Load>,
        mut row: store::Load,
    ) -> Result<Loaded, ApplyError> {
        replicas::check_count(self.replicas.len())?;
        if row.partitions.len() > MAX_LOADED_PARTITIONS {
            let detail = format!("at most {MAX_LOADED_PARTITIONS} partitions of a collection may be loaded one by one");
            return Err(Rejection::invalid(detail).into());
        }
        pending_l0::check_no_pending_l0(ctx, collection, old.is_none())?;
        row.collection_id = collection.id;
        row.fields = validate_fields(ctx, collection, self.fields)?;
        let database = DATABASES.get_or_default(ctx.txn, &collection.database_id)?;
        allowed_groups::check(ctx.txn, &database, self.replicas.iter().map(String::as_str))?;
        MemoryBudget::default().admit(ctx.txn, &database, old, (&row, self.replicas.len()))?;
        row.replicas = replicas::assign(ctx, std::mem::take(&mut row.replicas), self.replicas)?;
        awaited::clear_failure(ctx.txn, collection.id)?;
        if old == Some(&row) {
            return Ok(Loaded { changed: false });
        }
        if old.is_none() {
            row.created_ts = self.ts;
        }
        row.updated_ts = row.updated_ts.max(self.ts);
        let added = row
            .loaded_count(collection.partitions)
            .saturating_sub(old.map_or(0, |old| old.loaded_count(collection.partitions)));
        if added > 0 && ctx.rules.stamps_load_requests() && !ctx.rules.records_requested_partitions() {
            row.requested_ts = row.updated_ts;
        }
        LOADS.put(ctx.txn, &collection.id, &row);
        awaited::wait_for_partitions(ctx.txn, collection.id, added)?;
        if let Some(old) = old.filter(|_| added > 0 && ctx.rules.records_requested_partitions()) {
            awaited::record_requested(ctx.txn, old, &row, collection.partitions)?;
        }
        if let Some(old) = old.filter(|_| ctx.rules.records_awaited_loads()) {
            awaited::wait_for_replicas(ctx.txn, old, &row)?;
        }
        ctx.events.push(Event::LoadChanged { collection_id: collection.id });
        Ok(Loaded { changed: true })
    }
}

/// Checks that every field exists and every vector field has an index.
fn validate_fields(
    ctx: &mut CommandContext<'_, '_>,
    collection: &store::Collection,
    fields: &[i64],
) -> Result<Vec<i64>, ApplyError> {
    let schema = collection.decoded_schema()?;
    let indexes = index::list(ctx.txn, collection.id)?;
    if indexes.is_empty() {
        return Err(Rejection::CollectionWithoutIndex { collection: collection.name.clone() }.into());
    }
    let fields = fields.iter().copied().collect::<BTreeSet<i64>>();
    let mut unindexed = Vec::new();
    for &id in &fields {
        let Some(field) = schema::find_field(&schema, id) else {
            return Err(Rejection::FieldNotFound { field: id.to_string() }.into());
        };
        if is_vector_field(field) && !indexes.iter().any(|index| index.field_id == id) {
            unindexed.push(field.name.as_str());
        }
    }
    if !unindexed.is_empty() {
        let detail =
            format!("there is no vector index on field: [{}], please create index firstly", unindexed.join(" "));
        return Err(Rejection::invalid(detail).into());
    }
    Ok(fields.into_iter().collect())
}
