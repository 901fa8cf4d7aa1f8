//! Checks properties that cannot always change. The memory properties of a loaded collection are fixed, and so is the
//! layout of an existing vector index. Some need Milvus 3.0.

use std::io;

use super::{check_expiry, dialect, field_ids};
use crate::error::Rejection;
use crate::pb::common::KeyValuePair;
use crate::pb::store;
use crate::state::context::{CommandContext, Refusal};
use crate::state::param_key::{ISOLATION, MMAP, WARMUP};
use crate::state::property::{Properties, pairs, switch};
use crate::state::tables::LOADS;
use crate::state::vector::is_vector_field;
use crate::state::{index, schema};

/// Older apply versions accept every change.
const SINCE: u32 = 5;

/// Checks whether these properties may be set and deleted now.
pub(in crate::state) fn check(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::Collection,
    set: &Properties,
    delete: &[String],
) -> Result<(), Refusal> {
    let frozen = |key: &str| key == MMAP || key == WARMUP || key.starts_with("warmup.");
    let kind = |key: &str| if key == MMAP { "mmap" } else { WARMUP };
    let changed = set.iter().map(|(key, _)| key).find(|key| frozen(key));
    let dropped = delete.iter().find(|key| frozen(key));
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
    check_for_3(ctx, row, set, delete)?;
    if ctx.apply_version < SINCE { Ok(()) } else { isolation(ctx, row, set, delete) }
}

/// Checks the properties to which Milvus 3.0 gives a meaning, and records the use of its features.
fn check_for_3(
    ctx: &mut CommandContext<'_, '_>,
    row: &store::Collection,
    set: &Properties,
    delete: &[String],
) -> Result<(), Refusal> {
    let pair = |(key, value): &(String, String)| KeyValuePair { key: key.clone(), value: value.clone() };
    let set: Vec<KeyValuePair> = set.iter().map(pair).collect();
    dialect::begin_uses(ctx, &dialect::features_of_properties(&set))?;
    if dialect::at(ctx)?.is_3() {
        field_ids::check_unreserved(set.iter().map(|pair| &pair.key), delete)?;
        check_expiry(&row.decoded_schema()?, &pairs(&row.properties), &set)?;
    }
    Ok(())
}

/// Whether any part of the collection is loaded. Always false for apply versions without this check.
pub(super) fn is_loaded(ctx: &CommandContext<'_, '_>, row: &store::Collection) -> io::Result<bool> {
    Ok(ctx.apply_version >= SINCE && LOADS.get(ctx.txn, &row.id)?.is_some())
}

/// Checks a change of isolation, with which a vector index is built separately for each partition key.
fn isolation(
    ctx: &CommandContext<'_, '_>,
    row: &store::Collection,
    set: &Properties,
    delete: &[String],
) -> Result<(), Refusal> {
    let on = |value: &str| switch(value).unwrap_or(false);
    let before = row.properties.iter().find(|own| own.key == ISOLATION).is_some_and(|own| on(&own.value));
    let deleted = delete.iter().any(|key| key == ISOLATION);
    // If a key is repeated, the last value counts.
    let after = match set.iter().rev().find(|(key, _)| key == ISOLATION) {
        Some((_, value)) => on(value),
        None => before && !deleted,
    };
    if after == before {
        return Ok(());
    }
    let declared = row.decoded_schema()?;
    let of_vectors = |index: &store::Index| schema::field(&declared, index.field_id).is_some_and(is_vector_field);
    match index::of_collection(ctx.txn, row.id)?.into_iter().find(of_vectors) {
        None => Ok(()),
        Some(index) => {
            let what = if deleted { ISOLATION } else { "partition key isolation mode" };
            let detail = format!(
                "can not alter {what} if the collection already has a vector index. Please drop the index first"
            );
            Err(Rejection::IndexInTheWay { index: index.name, detail }.into())
        }
    }
}
