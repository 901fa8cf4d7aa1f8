//! Creates, alters and drops index definitions. Each stores both the user's parameters and the build parameters. A
//! field has at most one index, except that a JSON field may have one per path.

use std::collections::BTreeSet;
use std::fmt;
use std::io;

use roost_machine::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::property::{self, Properties};
use super::{collection, index_kind, memory, schema};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::param_key::METRIC_TYPE;
use crate::state::catalog::vector::is_vector_field;
use crate::state::cluster::{id, worker};
use crate::state::data::task;
use crate::state::engine::context::{ApplyError, CommandContext, CommandResult};
use crate::state::engine::event::Event;
use crate::state::engine::limits::{MAX_INDEXES, test_scaled};
use crate::state::engine::reply::Reply;
use crate::state::engine::tables::{INDEX_BACKFILLS, INDEX_TOTALS, INDEXES, LOADS};

/// The parameter that distinguishes the indexes of one JSON field.
pub const JSON_PATH: &str = "json_path";
/// Parameters that AlterIndex may change. Two indexes that differ only in these parameters are considered equal.
const MUTABLE_PARAMS: [&str; 3] = ["mmap.enabled", "indexoffsetcache.enabled", "warmup"];

/// The first apply version that compares indexes and reports errors exactly as Milvus 2.6.20 does.
const MILVUS_COMPAT_SINCE: u32 = 9;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexCommand {
    Create(CreateIndex),
    Alter(AlterIndex),
    Drop(DropIndex),
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexReply {
    Created {
        index_id: i64,
        /// The same index existed already.
        existed: bool,
    },
    Altered {
        /// False if every parameter had its value already.
        changed: bool,
    },
    /// `None` if there was no index, which is a success.
    Dropped { index_id: Option<i64> },
}

/// Idempotent: creating the same index of the same field succeeds, creating a different one does not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateIndex {
    pub collection_id: i64,
    pub field_id: i64,
    /// Empty means the name of the field's existing index, or else `default_name`.
    pub name: String,
    pub default_name: String,
    pub type_params: Properties,
    pub index_params: Properties,
    pub user_params: Properties,
    /// Whether the server chose the index type.
    pub is_auto: bool,
    /// Whether the server chose the metric type. If so, an existing index may have a different metric type.
    pub metric_is_default: bool,
    /// Hybrid timestamp of the creation.
    pub ts: u64,
}

/// Either sets or deletes mutable parameters, not both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterIndex {
    pub collection_id: i64,
    /// Given in addition to the name, because the parameters that may be set depend on this exact index's type.
    pub index_id: i64,
    pub name: String,
    pub set: Properties,
    pub delete: Vec<String>,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

/// Idempotent: dropping a missing index succeeds. The collection must exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropIndex {
    pub collection_id: i64,
    /// Empty means the collection's only index.
    pub name: String,
}

impl IndexCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            IndexCommand::Create(_) => "create_index",
            IndexCommand::Alter(_) => "alter_index",
            IndexCommand::Drop(_) => "drop_index",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            IndexCommand::Create(command) => command.apply(ctx),
            IndexCommand::Alter(command) => command.apply(ctx),
            IndexCommand::Drop(command) => command.apply(ctx),
        }
        .map(Reply::Index)
    }
}

impl CreateIndex {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<IndexReply, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let schema = collection.decoded_schema()?;
        let Some(field) = schema::find_field(&schema, self.field_id) else {
            return Err(Rejection::FieldNotFound { field: self.field_id.to_string() }.into());
        };
        let existing = list(ctx.txn, collection.id)?;
        let new = self.build_row(&existing, ctx.apply_version)?;
        for index in &existing {
            let same_target = index.field_id == new.field_id && index.json_path() == new.json_path();
            if index.name == new.name {
                if same_target && self.is_same(index, &new, ctx.apply_version) {
                    return Ok(IndexReply::Created { index_id: index.id, existed: true });
                }
                let detail = if ctx.apply_version >= MILVUS_COMPAT_SINCE {
                    "at most one distinct index is allowed per field"
                } else {
                    "CreateIndex failed: at most one distinct index is allowed per field"
                };
                return Err(Rejection::invalid(detail).into());
            }
            if same_target {
                let detail = "CreateIndex failed: creating multiple indexes on same field is not supported";
                return Err(Rejection::invalid(detail).into());
            }
        }
        if existing.len() >= test_scaled(MAX_INDEXES) {
            let detail = format!("a collection may have {MAX_INDEXES} indexes at most");
            return Err(Rejection::invalid(detail).into());
        }
        let before: usize = existing.iter().map(memory::index_size).sum();
        memory::INDEXES.check_growth(ctx.apply_version, before, before + memory::index_size(&new))?;
        index_kind::check_and_record_use(ctx, field, &new)?;
        let index_id = id::alloc(ctx, 1)?;
        INDEXES.put(ctx.txn, &(collection.id, index_id), &store::Index { id: index_id, ..new });
        task::on_index_created(ctx, &collection, index_id)?;
        ctx.events.push(Event::IndexCreated { collection_id: collection.id, index_id });
        crate::state::serving::load::preload(ctx, &collection)?;
        Ok(IndexReply::Created { index_id, existed: false })
    }

    /// Returns the requested row, without its id.
    fn build_row(&self, existing: &[store::Index], apply_version: u32) -> Result<store::Index, Rejection> {
        let mut index = store::Index {
            collection_id: self.collection_id,
            field_id: self.field_id,
            type_params: property::to_stored(&self.type_params, apply_version)?,
            index_params: property::to_stored(&self.index_params, apply_version)?,
            user_params: property::to_stored(&self.user_params, apply_version)?,
            is_auto: self.is_auto,
            created_ts: self.ts,
            updated_ts: self.ts,
            ..store::Index::default()
        };
        let implicit_name = || {
            let same_target =
                |old: &&store::Index| old.field_id == self.field_id && old.json_path() == index.json_path();
            existing.iter().find(same_target).map_or(&self.default_name, |old| &old.name)
        };
        index.name = if self.name.is_empty() { implicit_name().clone() } else { self.name.clone() };
        if index.name.is_empty() {
            return Err(Rejection::invalid("index name is empty"));
        }
        Ok(index)
    }

    /// Whether an existing index of the same name and field is the requested one.
    fn is_same(&self, old: &store::Index, new: &store::Index, apply_version: u32) -> bool {
        let relevant = |params: &[store::Property], with_mutable: bool| -> Vec<store::Property> {
            let ignored = |key: &str| {
                (!with_mutable && MUTABLE_PARAMS.contains(&key)) || (self.metric_is_default && key == METRIC_TYPE)
            };
            params.iter().filter(|param| !ignored(&param.key)).cloned().collect()
        };
        // Milvus ignores mutable parameters only on the old index, so a repeated request that has one is not equal.
        let strict = apply_version >= MILVUS_COMPAT_SINCE;
        relevant(&old.type_params, false) == relevant(&new.type_params, false)
            && relevant(&old.user_params, false) == relevant(&new.user_params, strict)
    }
}

impl AlterIndex {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<IndexReply, ApplyError> {
        if !self.set.is_empty() && !self.delete.is_empty() {
            return Err(Rejection::invalid("cannot provide both DeleteKeys and ExtraParams").into());
        }
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        if LOADS.get(ctx.txn, &collection.id)?.is_some() {
            let detail = "can't alter index on loaded collection, please release the collection first".to_owned();
            return Err(Rejection::CollectionLoaded { collection: collection.name, detail }.into());
        }
        let key = (collection.id, self.index_id);
        let Some(mut index) = INDEXES.get(ctx.txn, &key)? else {
            return Err(Rejection::IndexNotFound { index: self.name.clone() }.into());
        };
        let user_params = property::apply_changes(&index.user_params, &self.set, &self.delete, ctx.apply_version)?;
        let index_params = property::apply_changes(&index.index_params, &self.set, &self.delete, ctx.apply_version)?;
        let changed = user_params != index.user_params || index_params != index.index_params;
        if changed {
            index.user_params = user_params;
            index.index_params = index_params;
            index.updated_ts = index.updated_ts.max(self.ts);
            if index_kind::has_async_warmup(&index) {
                worker::use_feature(ctx, worker::Feature::NewIndexKind)?;
            }
            INDEXES.put(ctx.txn, &key, &index);
            ctx.events.push(Event::IndexAltered { collection_id: collection.id, index_id: index.id });
        }
        Ok(IndexReply::Altered { changed })
    }
}

impl DropIndex {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<IndexReply, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let mut matching = list(ctx.txn, collection.id)?;
        matching.retain(|index| self.name.is_empty() || index.name == self.name);
        let Some(index) = matching.first() else { return Ok(IndexReply::Dropped { index_id: None }) };
        let ambiguous = matching.len() > 1;
        if ambiguous && ctx.apply_version < MILVUS_COMPAT_SINCE {
            return Err(Rejection::IndexAmbiguous { index: self.name.clone() }.into());
        }
        let schema = collection.decoded_schema()?;
        let is_vector = |index: &store::Index| schema::find_field(&schema, index.field_id).is_some_and(is_vector_field);
        if matching.iter().any(is_vector) && LOADS.get(ctx.txn, &collection.id)?.is_some() {
            let detail = format!("vector index cannot be dropped on loaded collection: {}", collection.id);
            return Err(Rejection::invalid(detail).into());
        }
        if ambiguous {
            return Err(Rejection::IndexAmbiguous { index: self.name.clone() }.into());
        }
        remove(ctx.txn, (collection.id, index.id))?;
        ctx.events.push(Event::IndexDropped { collection_id: collection.id, index_id: index.id });
        Ok(IndexReply::Dropped { index_id: Some(index.id) })
    }
}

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
    let page = INDEXES.page(read, &collection_id, None, test_scaled(MAX_INDEXES))?;
    Ok(page.into_iter().map(|(_, index)| index).collect())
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
fn remove(txn: &mut Txn<'_>, key: (i64, i64)) -> io::Result<()> {
    INDEX_TOTALS.delete_if_exists(txn, &key)?;
    INDEX_BACKFILLS.delete_if_exists(txn, &key)?;
    INDEXES.delete(txn, &key);
    Ok(())
}

impl fmt::Display for IndexCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IndexCommand::Create(CreateIndex { collection_id, field_id, name, .. }) => {
                write!(f, "create index {} collection={collection_id} field={field_id}", name.escape_debug())
            }
            IndexCommand::Alter(AlterIndex { collection_id, name, set, delete, .. }) => {
                write!(f, "alter index {} collection={collection_id}", name.escape_debug())?;
                for (key, value) in set {
                    write!(f, " set={}={}", key.escape_debug(), value.escape_debug())?;
                }
                delete.iter().try_for_each(|key| write!(f, " delete={}", key.escape_debug()))
            }
            IndexCommand::Drop(DropIndex { collection_id, name }) => {
                write!(f, "drop index {} collection={collection_id}", name.escape_debug())
            }
        }
    }
}
