//! Changes the parameters of an index while its collection is not loaded.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::rows::successor_of;
use super::{Altered, replace};
use crate::error::Rejection;
use crate::state::catalog::name;
use crate::state::catalog::property::{self, Properties};
use crate::state::catalog::{collection, index_kind};
use crate::state::cluster::worker;
use crate::state::data::history;
use crate::state::engine::tables::{INDEXES, LOADS};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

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

impl Apply for AlterIndex {
    const NAME: &'static str = "alter_index";
    type Reply = Altered;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Altered, ApplyError> {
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
        if successor_of(ctx.txn, &index)?.is_some() {
            return Err(replace::in_progress(&index).into());
        }
        let user_params = property::apply_changes(&index.user_params, &self.set, &self.delete, ctx.rules)?;
        let index_params = property::apply_changes(&index.index_params, &self.set, &self.delete, ctx.rules)?;
        let changed = user_params != index.user_params || index_params != index.index_params;
        if changed {
            history::on_index_changing(ctx, &index)?;
            index.user_params = user_params;
            index.index_params = index_params;
            index.updated_ts = index.updated_ts.max(self.ts);
            if index_kind::has_async_warmup(&index) {
                worker::use_feature(ctx, worker::Feature::NewIndexKind)?;
            }
            INDEXES.put(ctx.txn, &key, &index);
            ctx.events.push(Event::IndexAltered { collection_id: collection.id, index_id: index.id });
        }
        Ok(Altered { changed })
    }
}

impl fmt::Display for AlterIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "alter index {} collection={}", name::escape(&self.name), self.collection_id)?;
        for (key, value) in &self.set {
            write!(f, " set={}={}", name::escape(key), name::escape(value))?;
        }
        self.delete.iter().try_for_each(|key| write!(f, " delete={}", name::escape(key)))
    }
}
