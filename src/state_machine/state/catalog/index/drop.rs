//! Drops the definition of an index.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Dropped;
use super::replace;
use super::rows::{drop_with_successor, list_with_successors};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::catalog::vector::is_vector_field;
use crate::state::catalog::{collection, schema};
use crate::state::engine::tables::LOADS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Idempotent: dropping a missing index succeeds. The collection must exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropIndex {
    pub collection_id: i64,
    /// Empty means the collection's only index. The name of a successor cancels its replacement.
    pub name: String,
}

impl Apply for DropIndex {
    const NAME: &'static str = "drop_index";
    type Reply = Dropped;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Dropped, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.collection_id)?;
        let mut matching = list_with_successors(ctx.txn, collection.id)?;
        let successor = matching.iter().find(|index| index.replaces().is_some() && index.name == self.name).cloned();
        matching.retain(|index| index.replaces().is_none() && (self.name.is_empty() || index.name == self.name));
        if let Some(successor) = successor {
            replace::cancel(ctx, &successor)?;
            return Ok(Dropped { index_id: Some(successor.id) });
        }
        let Some(index) = matching.first() else { return Ok(Dropped { index_id: None }) };
        let ambiguous = matching.len() > 1;
        if ambiguous && !ctx.rules.index_errors_match_milvus() {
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
        drop_with_successor(ctx, index)?;
        Ok(Dropped { index_id: Some(index.id) })
    }
}

impl fmt::Display for DropIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "drop index {} collection={}", name::escape(&self.name), self.collection_id)
    }
}
