//! Defines an index on a field.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Created;
use super::rows::list;
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::catalog::param_key::METRIC_TYPE;
use crate::state::catalog::property::{self, Properties};
use crate::state::catalog::{collection, index_kind, memory, schema};
use crate::state::cluster::id;
use crate::state::data::task;
use crate::state::engine::limits::{MAX_INDEXES, test_scaled};
use crate::state::engine::tables::INDEXES;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags, Rules};

/// Parameters that AlterIndex may change. Two indexes that differ only in these parameters are considered equal.
const MUTABLE_PARAMS: [&str; 3] = ["mmap.enabled", "indexoffsetcache.enabled", "warmup"];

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

impl Apply for CreateIndex {
    const NAME: &'static str = "create_index";
    type Reply = Created;

    fn flags(&self) -> Flags {
        // A collection has up to 1,024 indexes.
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Created, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let schema = collection.decoded_schema()?;
        let Some(field) = schema::find_field(&schema, self.field_id) else {
            return Err(Rejection::FieldNotFound { field: self.field_id.to_string() }.into());
        };
        let existing = list(ctx.txn, collection.id)?;
        let new = self.build_row(&existing, ctx.rules)?;
        for index in &existing {
            let same_target = index.has_same_target(&new);
            if index.name == new.name {
                if same_target && self.is_same(index, &new, ctx.rules) {
                    return Ok(Created { index_id: index.id, existed: true });
                }
                let detail = if ctx.rules.index_errors_match_milvus() {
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
        memory::INDEXES.check_growth(ctx.rules, before, before + memory::index_size(&new))?;
        index_kind::check_and_record_use(ctx, field, &new)?;
        let index_id = id::alloc(ctx, 1)?;
        INDEXES.put(ctx.txn, &(collection.id, index_id), &store::Index { id: index_id, ..new });
        task::on_index_created(ctx, &collection, index_id)?;
        ctx.events.push(Event::IndexCreated { collection_id: collection.id, index_id });
        crate::state::serving::load::preload(ctx, &collection)?;
        Ok(Created { index_id, existed: false })
    }
}

impl fmt::Display for CreateIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CreateIndex { collection_id, field_id, name, .. } = self;
        write!(f, "create index {} collection={collection_id} field={field_id}", name::escape(name))
    }
}

impl CreateIndex {
    /// Returns the requested row, without its id.
    pub(super) fn build_row(&self, existing: &[store::Index], rules: Rules) -> Result<store::Index, Rejection> {
        let mut index = store::Index {
            collection_id: self.collection_id,
            field_id: self.field_id,
            type_params: property::to_stored(&self.type_params, rules)?,
            index_params: property::to_stored(&self.index_params, rules)?,
            user_params: property::to_stored(&self.user_params, rules)?,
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
    fn is_same(&self, old: &store::Index, new: &store::Index, rules: Rules) -> bool {
        let relevant = |params: &[store::Property], with_mutable: bool| -> Vec<store::Property> {
            let ignored = |key: &str| {
                (!with_mutable && MUTABLE_PARAMS.contains(&key)) || (self.metric_is_default && key == METRIC_TYPE)
            };
            params.iter().filter(|param| !ignored(&param.key)).cloned().collect()
        };
        // Milvus ignores mutable parameters only on the old index, so a repeated request that has one is not equal.
        let strict = rules.compares_mutable_index_params();
        relevant(&old.type_params, false) == relevant(&new.type_params, false)
            && relevant(&old.user_params, false) == relevant(&new.user_params, strict)
    }
}
