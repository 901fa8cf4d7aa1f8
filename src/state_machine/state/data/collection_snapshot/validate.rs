//! Checks what comes from a snapshot's files. They are untrusted, so everything that a later step relies on is checked.

use std::collections::BTreeSet;

use prost::Message;

use super::DEFINITIONS;
use crate::error::Rejection;
use crate::pb::schema::CollectionSchema;
use crate::pb::store;
use crate::state::CommandContext;
use crate::state::catalog::{memory, schema};
use crate::state::engine::limits::{MAX_INDEXES, MAX_NAME_BYTES};

pub(super) fn require(condition: bool, problem: &str) -> Result<(), Rejection> {
    if condition { Ok(()) } else { Err(Rejection::invalid(format!("invalid snapshot: {problem}"))) }
}

pub(super) fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Rejection> {
    M::decode(bytes).map_err(|error| Rejection::invalid(format!("invalid snapshot: {error}")))
}

pub(super) fn are_distinct<T: Ord>(items: impl IntoIterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.into_iter().all(|item| seen.insert(item))
}

/// Checks and writes a definition, and returns its schema. The rest is checked when a collection is created from it.
pub(super) fn define(
    ctx: &mut CommandContext<'_, '_>,
    row: &mut store::CollectionSnapshot,
    definition: &store::SnapshotDefinition,
) -> Result<CollectionSchema, Rejection> {
    let store::SnapshotDefinition { collection, partitions, indexes } = definition;
    let collection = collection.clone().unwrap_or_default();
    let schema = schema::check(&collection.schema, &collection.name)?;
    let has_channels = collection.vchannels.len() == collection.shards as usize && are_distinct(&collection.vchannels);
    require(has_channels, "it does not have one channel for each shard")?;
    row.partitions = partitions.iter().map(|partition| partition.id).collect();
    row.indexes = indexes.iter().map(|index| index.id).collect();
    let are_ids = |ids: &[i64]| [0].iter().chain(ids).is_sorted_by(|first, second| first < second);
    require(are_ids(&row.partitions) && are_ids(&row.indexes), "a partition or an index has no id of its own")?;
    require(indexes.len() <= MAX_INDEXES, "it has too many indexes")?;
    memory::INDEXES.check(indexes.iter().map(memory::index_size).sum())?;
    for index in indexes {
        require((1..=MAX_NAME_BYTES).contains(&index.name.len()), "the name of an index is empty or too long")?;
        require(schema::find_field(&schema, index.field_id).is_some(), "an index has no field")?;
    }
    require(are_distinct(indexes.iter().map(|index| &index.name)), "two indexes have the same name")?;
    require(are_distinct(indexes.iter().map(|index| (index.field_id, index.json_path()))), "a field has two indexes")?;
    DEFINITIONS.put(ctx.txn, &row.id, definition);
    Ok(schema)
}
