//! Indexes of a collection's fields: the requested parameters and those to build. A field has one index; a JSON field
//! has one per path.

use std::collections::BTreeSet;
use std::fmt;
use std::io;

use roost_raft::kv::{Read, Txn};
use serde::{Deserialize, Serialize};

use super::context::{CommandContext, Outcome, Refusal};
use super::event::Event;
use super::limits::{MAX_INDEXES, scaled};
use super::property::{self, Properties};
use super::reply::Reply;
use super::tables::{INDEX_STARTS, INDEX_TOTALS, INDEXES, LOADS};
use super::{collection, id, index_kind, memory, schema, task, worker};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::param_key::METRIC_TYPE;
use crate::state::vector::is_vector_field;

/// The parameter that distinguishes the indexes of one JSON field.
pub const JSON_PATH: &str = "json_path";
/// Parameters that may change later. Two indexes that differ only in these are the same.
const CHANGEABLE: [&str; 3] = ["mmap.enabled", "indexoffsetcache.enabled", "warmup"];

/// The first apply version that compares and rejects as Milvus 2.6.20 does.
const SAME_AS_MILVUS_SINCE: u32 = 9;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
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
    /// Empty means the name of the field's present index, or else `default_name`.
    pub name: String,
    pub default_name: String,
    pub type_params: Properties,
    pub index_params: Properties,
    pub user_params: Properties,
    /// Whether the server chose the index type.
    pub is_auto: bool,
    /// Whether the server chose the metric type. An existing index with a different one then counts as the same index.
    pub metric_is_default: bool,
    /// Hybrid timestamp of the creation.
    pub ts: u64,
}

/// Either sets or deletes changeable parameters, not both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterIndex {
    pub collection_id: i64,
    /// The id as well as the name, because the index's type determines what may be set.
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

    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        match self {
            IndexCommand::Create(command) => command.apply(ctx),
            IndexCommand::Alter(command) => command.apply(ctx),
            IndexCommand::Drop(command) => command.apply(ctx),
        }
        .map(Reply::Index)
    }
}

impl CreateIndex {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<IndexReply, Refusal> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let declared = collection.decoded_schema()?;
        let Some(field) = schema::field(&declared, self.field_id) else {
            return Err(Rejection::FieldNotFound { field: self.field_id.to_string() }.into());
        };
        let present = of_collection(ctx.txn, collection.id)?;
        let wanted = self.wanted(&present, ctx.apply_version)?;
        for index in &present {
            let same_place = index.field_id == wanted.field_id && index.json_path() == wanted.json_path();
            if index.name == wanted.name {
                if same_place && self.is_same(index, &wanted, ctx.apply_version) {
                    return Ok(IndexReply::Created { index_id: index.id, existed: true });
                }
                let detail = match ctx.apply_version >= SAME_AS_MILVUS_SINCE {
                    true => "at most one distinct index is allowed per field",
                    false => "CreateIndex failed: at most one distinct index is allowed per field",
                };
                return Err(Rejection::invalid(detail).into());
            }
            if same_place {
                let detail = "CreateIndex failed: creating multiple indexes on same field is not supported";
                return Err(Rejection::invalid(detail).into());
            }
        }
        if present.len() >= scaled(MAX_INDEXES) {
            let detail = format!("a collection may have {MAX_INDEXES} indexes at most");
            return Err(Rejection::invalid(detail).into());
        }
        let before: usize = present.iter().map(memory::of_index).sum();
        memory::INDEXES.check_growth(ctx.apply_version, before, before + memory::of_index(&wanted))?;
        index_kind::begin_use(ctx, field, &wanted)?;
        let index_id = id::take(ctx, 1)?;
        INDEXES.put(ctx.txn, &(collection.id, index_id), &store::Index { id: index_id, ..wanted });
        task::index_created(ctx, &collection, index_id)?;
        ctx.events.push(Event::IndexCreated { collection_id: collection.id, index_id });
        super::load::preload(ctx, &collection)?;
        Ok(IndexReply::Created { index_id, existed: false })
    }

    /// Returns the requested row, without its id.
    fn wanted(&self, present: &[store::Index], apply_version: u32) -> Result<store::Index, Rejection> {
        let mut index = store::Index {
            collection_id: self.collection_id,
            field_id: self.field_id,
            type_params: property::stored(&self.type_params, apply_version)?,
            index_params: property::stored(&self.index_params, apply_version)?,
            user_params: property::stored(&self.user_params, apply_version)?,
            is_auto: self.is_auto,
            created_ts: self.ts,
            updated_ts: self.ts,
            ..store::Index::default()
        };
        let namesake = || {
            let same_place =
                |old: &&store::Index| old.field_id == self.field_id && old.json_path() == index.json_path();
            present.iter().find(same_place).map_or(&self.default_name, |old| &old.name)
        };
        index.name = if self.name.is_empty() { namesake().clone() } else { self.name.clone() };
        if index.name.is_empty() {
            return Err(Rejection::invalid("index name is empty"));
        }
        Ok(index)
    }

    /// Whether an existing index of the same name and field is the requested one.
    fn is_same(&self, old: &store::Index, new: &store::Index, apply_version: u32) -> bool {
        let matter = |params: &[store::Property], changeable: bool| -> Vec<store::Property> {
            let ignored = |key: &str| {
                (!changeable && CHANGEABLE.contains(&key)) || (self.metric_is_default && key == METRIC_TYPE)
            };
            params.iter().filter(|param| !ignored(&param.key)).cloned().collect()
        };
        // Milvus ignores changeable parameters of the old index only. With one, a repeated request differs.
        let counted = apply_version >= SAME_AS_MILVUS_SINCE;
        matter(&old.type_params, false) == matter(&new.type_params, false)
            && matter(&old.user_params, false) == matter(&new.user_params, counted)
    }
}

impl AlterIndex {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<IndexReply, Refusal> {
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
        let user_params = property::changed(&index.user_params, &self.set, &self.delete, ctx.apply_version)?;
        let index_params = property::changed(&index.index_params, &self.set, &self.delete, ctx.apply_version)?;
        let changed = user_params != index.user_params || index_params != index.index_params;
        if changed {
            index.user_params = user_params;
            index.index_params = index_params;
            index.updated_ts = index.updated_ts.max(self.ts);
            if index_kind::warms_up_later(&index) {
                worker::begin_use(ctx, worker::Feature::NewIndexKind)?;
            }
            INDEXES.put(ctx.txn, &key, &index);
            ctx.events.push(Event::IndexAltered { collection_id: collection.id, index_id: index.id });
        }
        Ok(IndexReply::Altered { changed })
    }
}

impl DropIndex {
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<IndexReply, Refusal> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let mut named = of_collection(ctx.txn, collection.id)?;
        named.retain(|index| self.name.is_empty() || index.name == self.name);
        let Some(index) = named.first() else { return Ok(IndexReply::Dropped { index_id: None }) };
        let ambiguous = named.len() > 1;
        if ambiguous && ctx.apply_version < SAME_AS_MILVUS_SINCE {
            return Err(Rejection::IndexAmbiguous { index: self.name.clone() }.into());
        }
        let declared = collection.decoded_schema()?;
        let of_vectors = |index: &store::Index| schema::field(&declared, index.field_id).is_some_and(is_vector_field);
        if named.iter().any(of_vectors) && LOADS.get(ctx.txn, &collection.id)?.is_some() {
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

    /// Returns one of the parameters with which the index is built.
    pub fn param(&self, key: &str) -> Option<&str> {
        self.index_params.iter().find(|param| param.key == key).map(|param| param.value.as_str())
    }
}

/// Returns all indexes of a collection, by id.
pub(super) fn of_collection(read: &dyn Read, collection_id: i64) -> io::Result<Vec<store::Index>> {
    let page = INDEXES.page(read, &collection_id, None, scaled(MAX_INDEXES))?;
    Ok(page.into_iter().map(|(_, index)| index).collect())
}

/// Deletes up to `most` indexes of a collection. Returns true if some may be left.
pub(super) fn remove_some(txn: &mut Txn<'_>, collection_id: i64, most: usize) -> io::Result<bool> {
    let page = INDEXES.page(txn, &collection_id, None, most)?;
    for (key, index) in &page {
        collection::undrop::keep_index(txn, index)?;
        remove(txn, *key)?;
    }
    Ok(page.len() == most)
}

/// Drops the indexes of fields that no longer exist.
pub(super) fn drop_of_fields(
    ctx: &mut CommandContext<'_, '_>,
    collection_id: i64,
    fields: &BTreeSet<i64>,
) -> io::Result<()> {
    for index in of_collection(ctx.txn, collection_id)?.iter().filter(|index| fields.contains(&index.field_id)) {
        remove(ctx.txn, (collection_id, index.id))?;
        ctx.events.push(Event::IndexDropped { collection_id, index_id: index.id });
    }
    Ok(())
}

/// Deletes the index, but not the files that were built for it.
fn remove(txn: &mut Txn<'_>, key: (i64, i64)) -> io::Result<()> {
    INDEX_TOTALS.delete_if_there(txn, &key)?;
    INDEX_STARTS.delete_if_there(txn, &key)?;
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
