//! Reads and deletes the rows of indexes.

use std::collections::BTreeSet;
use std::io;

use roost_machine::kv::{Read, Txn};

use crate::pb::store;
use crate::state::catalog::collection;
use crate::state::data::history;
use crate::state::engine::limits::{MAX_INDEXES, test_scaled};
use crate::state::engine::tables::{INDEX_BACKFILLS, INDEX_REPLACEMENTS, INDEX_TOTALS, INDEXES};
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

    /// Returns the id of the index that this one is going to replace, if it is a successor.
    pub fn replaces(&self) -> Option<i64> {
        self.succession.map(|succession| succession.replaces).filter(|id| *id != 0)
    }

    /// Whether this is a successor that query nodes get instead of the index that it replaces.
    pub fn is_switching(&self) -> bool {
        self.succession.is_some_and(|succession| succession.replaces != 0 && succession.is_built)
    }

    /// Returns the index's succession. One that was never replaced is the only member of its own.
    pub fn succession_or_own(&self) -> store::IndexSuccession {
        let own = store::IndexSuccession { first_id: self.id, last_id: self.id, ..Default::default() };
        self.succession.unwrap_or(own)
    }

    /// Whether both index the same field, and the same path within it.
    pub(crate) fn has_same_target(&self, other: &store::Index) -> bool {
        self.field_id == other.field_id && self.json_path() == other.json_path()
    }
}

/// Returns the indexes of a collection by id, without successors.
pub(crate) fn list(read: &dyn Read, collection_id: i64) -> io::Result<Vec<store::Index>> {
    let mut indexes = list_with_successors(read, collection_id)?;
    indexes.retain(|index| index.replaces().is_none());
    Ok(indexes)
}

pub(crate) fn list_with_successors(read: &dyn Read, collection_id: i64) -> io::Result<Vec<store::Index>> {
    // Each index may have a successor.
    INDEXES.rows(read, &collection_id, None, 2 * test_scaled(MAX_INDEXES))
}

/// Returns the index that is going to replace this one.
pub(super) fn successor_of(read: &dyn Read, index: &store::Index) -> io::Result<Option<store::Index>> {
    let indexes = list_with_successors(read, index.collection_id)?;
    Ok(indexes.into_iter().find(|other| other.replaces() == Some(index.id)))
}

/// Deletes up to `limit` indexes of a collection. Returns true if more may remain.
pub(crate) fn remove_batch(txn: &mut Txn<'_>, collection_id: i64, limit: usize) -> io::Result<bool> {
    // No successor may outlast its old index, and an undrop has none.
    for (key, _) in INDEX_REPLACEMENTS.page(txn, &collection_id, None, test_scaled(MAX_INDEXES))? {
        remove(txn, key)?;
    }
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
        drop_with_successor(ctx, index)?;
    }
    Ok(())
}

pub(super) fn drop_with_successor(ctx: &mut CommandContext<'_, '_>, index: &store::Index) -> io::Result<()> {
    let collection_id = index.collection_id;
    if let Some(successor) = successor_of(ctx.txn, index)? {
        remove(ctx.txn, (collection_id, successor.id))?;
    }
    history::on_index_changing(ctx, index)?;
    remove(ctx.txn, (collection_id, index.id))?;
    ctx.events.push(Event::IndexDropped { collection_id, index_id: index.id });
    Ok(())
}

/// Deletes the index, but not the files that were built for it.
pub(super) fn remove(txn: &mut Txn<'_>, key: (i64, i64)) -> io::Result<()> {
    INDEX_TOTALS.delete_if_exists(txn, &key)?;
    INDEX_BACKFILLS.delete_if_exists(txn, &key)?;
    INDEX_REPLACEMENTS.delete_if_exists(txn, &key)?;
    INDEXES.delete(txn, &key);
    Ok(())
}
