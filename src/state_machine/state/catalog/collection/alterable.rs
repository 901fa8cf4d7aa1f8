//! Checks whether collection properties may be altered right now. Mmap and warmup cannot change while the collection is
//! loaded, nor partition key isolation while it has a vector index. Some properties need Milvus 3.0.

use std::io;

use super::{check_ttl, dialect, field_ids};
use crate::error::Rejection;
use crate::pb::common::KeyValuePair;
use crate::pb::store;
use crate::state::catalog::param_key::{ISOLATION, MMAP, WARMUP};
use crate::state::catalog::property::{Properties, parse_bool, to_pairs};
use crate::state::catalog::vector::is_vector_field;
use crate::state::catalog::{index, schema};
use crate::state::engine::tables::LOADS;
use crate::state::{ApplyError, CommandContext};

pub(crate) fn check(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::Collection,
    set: &Properties,
    delete: &[String],
) -> Result<(), ApplyError> {
    let needs_release = |key: &str| key == MMAP || key == WARMUP || key.starts_with("warmup.");
    let kind = |key: &str| if key == MMAP { "mmap" } else { WARMUP };
    let changed = set.iter().map(|(key, _)| key).find(|key| needs_release(key));
    let dropped = delete.iter().find(|key| needs_release(key));
    let detail = match (changed, dropped) {
        (Some(key), _) => Some(format!("can not alter {} properties if collection loaded", kind(key))),
        (None, Some(key)) if key == MMAP => Some("can not delete mmap properties if collection loaded".to_owned()),
        (None, Some(key)) => Some(format!("can not delete {key} properties if collection loaded")),
        (None, None) => None,
    };
    if let Some(detail) = detail
        && is_loaded(ctx, row)?
    {
        return Err(Rejection::CollectionLoaded { collection: row.name.clone(), detail }.into());
    }
    check_v3_properties(ctx, row, set, delete)?;
    check_isolation(ctx, row, set, delete)
}

/// Checks the properties that only Milvus 3.0 interprets, and records the use of 3.0 features.
fn check_v3_properties(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::Collection,
    set: &Properties,
    delete: &[String],
) -> Result<(), ApplyError> {
    let pair = |(key, value): &(String, String)| KeyValuePair { key: key.clone(), value: value.clone() };
    let set: Vec<KeyValuePair> = set.iter().map(pair).collect();
    dialect::use_features(ctx, &dialect::property_features(&set))?;
    if dialect::for_command(ctx)?.is_v3() {
        field_ids::check_not_reserved(set.iter().map(|pair| &pair.key), delete)?;
        check_ttl(&row.decoded_schema()?, &to_pairs(&row.properties), &set)?;
    }
    Ok(())
}

/// Whether any part of the collection is loaded.
pub(super) fn is_loaded(ctx: &CommandContext<'_, '_>, row: &store::Collection) -> io::Result<bool> {
    Ok(LOADS.get(ctx.txn, &row.id)?.is_some())
}

/// Rejects a change of partition key isolation if a vector index exists, as isolation determines its layout.
fn check_isolation(
    ctx: &CommandContext<'_, '_>,
    row: &store::Collection,
    set: &Properties,
    delete: &[String],
) -> Result<(), ApplyError> {
    let is_true = |value: &str| parse_bool(value).unwrap_or(false);
    let before = row.properties.iter().find(|p| p.key == ISOLATION).is_some_and(|p| is_true(&p.value));
    let deleted = delete.iter().any(|key| key == ISOLATION);
    // If a key is repeated, the last value wins.
    let after = match set.iter().rev().find(|(key, _)| key == ISOLATION) {
        Some((_, value)) => is_true(value),
        None => before && !deleted,
    };
    if after == before {
        return Ok(());
    }
    let schema = row.decoded_schema()?;
    let is_vector = |index: &store::Index| schema::find_field(&schema, index.field_id).is_some_and(is_vector_field);
    match index::list(ctx.txn, row.id)?.into_iter().find(is_vector) {
        None => Ok(()),
        Some(index) => {
            let setting = if deleted { ISOLATION } else { "partition key isolation mode" };
            let detail = format!(
                "can not alter {setting} if the collection already has a vector index. Please drop the index first"
            );
            Err(Rejection::IndexConflict { index: index.name, detail }.into())
        }
    }
}
