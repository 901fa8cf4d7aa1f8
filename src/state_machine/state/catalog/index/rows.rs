//! Reads and deletes the rows of indexes.

use std::collections::BTreeSet;
use std::io;

use roost_machine::kv::{Read, Txn};

use crate::pb::store;
use crate::state::catalog::collection;
use crate::state::engine::limits::{MAX_INDEXES, test_scaled};
use crate::state::engine::tables::{INDEX_BACKFILLS, INDEX_TOTALS, INDEXES};
use crate::state::{CommandContext, Event};

/// The parameter that distinguishes the indexes of one JSON field.
pub const JSON_PATH: &str = "json_path";

impl store::Index {
    /// Returns the path within a JSON field, or `None` for other fields.
    pub fn json_path(&self) -> Option<&str> {
        self.param(JSON_PATH)
    }

    pub fn param(&self, key: &str) -> Option<&str> {
        self.index_params.iter().find(|param| param.key == key).map(|param| param.value.as_str())
    }
}

/// Returns all indexes of a collection, by id.
pub(crate) fn list(read: &dyn Read, collection_id: i64) -> io::Result<Vec<store::Index>> {
    INDEXES.rows(read, &collection_id, None, test_scaled(MAX_INDEXES))
}

/// Deletes up to `limit` indexes of a collection. Returns true if more may remain.
pub(crate) fn remove_batch(txn: &mut Txn<'_>, collection_id: i64, limit: usize) -> io::Result<bool> {
    let page = INDEXES.page(txn, &collection_id, None, limit)?;
    for (key, index) in &page {
        collection::undrop::retain_index(txn, index)?;
        remove(txn, *key)?;
    }
    Ok(page.len() == limit)
}

/// Drops the indexes of fields that no longer exist.
pub(crate) fn drop_for_fields(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    fields: &BTreeSet<i64>,
) -> io::Result<()> {
    for index in list(ctx.txn, collection_id)?.iter().filter(|index| fields.contains(&index.field_id)) {
        remove(ctx.txn, (collection_id, index.id))?;
        ctx.events.push(Event::IndexDropped { collection_id, index_id: index.id });
    }
    Ok(())
}

/// Deletes the index, but not the files that were built for it.
pub(super) fn remove(txn: &mut Txn<'_>, key: (i64, i64)) -> io::Result<()> {
    INDEX_TOTALS.delete_if_exists(txn, &key)?;
    INDEX_BACKFILLS.delete_if_exists(txn, &key)?;
    INDEXES.delete(txn, &key);
    Ok(())
}
