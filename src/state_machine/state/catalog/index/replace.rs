//! Begins and cancels the replacement of an index. The successor is built beside the old index, which serves meanwhile.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use super::rows::{list, remove, successor_of};
use super::{CreateIndex, Created};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::param_key::METRIC_TYPE;
use crate::state::catalog::{collection, index_kind, memory, schema};
use crate::state::cluster::{id, journal};
use crate::state::data::task;
use crate::state::engine::tables::{INDEX_REPLACEMENTS, INDEXES};
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// A successor has the name of the old index with this suffix, which no name of a user may contain.
pub const SUCCESSOR_SUFFIX: &str = ":replacement";

/// Idempotent: if the field's index or its successor has the requested parameters, that one is returned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceIndex {
    /// The new index. Its name is empty, or that of the old one.
    pub index: Box<CreateIndex>,
}

impl Apply for ReplaceIndex {
    const NAME: &'static str = "replace_index";
    type Reply = Created;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Created, ApplyError> {
        let collection = collection::find_by_id(ctx.txn, self.index.collection_id)?;
        let schema = collection.decoded_schema()?;
        let Some(field) = schema::find_field(&schema, self.index.field_id) else {
            return Err(Rejection::FieldNotFound { field: self.index.field_id.to_string() }.into());
        };
        let existing = list(ctx.txn, collection.id)?;
        let new = self.index.build_row(&existing, ctx.rules)?;
        let Some(old) = existing.iter().find(|index| index.has_same_target(&new)) else {
            return Err(Rejection::IndexNotFound { index: new.name }.into());
        };
        check_compatible(old, &new)?;
        let successor = successor_of(ctx.txn, old)?;
        let newest = successor.as_ref().unwrap_or(old);
        if newest.index_params == new.index_params {
            return Ok(Created { index_id: newest.id, existed: true });
        }
        if successor.is_some() {
            return Err(in_progress(old).into());
        }
        let before: usize = existing.iter().map(memory::index_size).sum();
        let after = before - memory::index_size(old) + memory::index_size(&new);
        memory::INDEXES.check_growth(ctx.rules, before, after)?;
        index_kind::check_and_record_use(ctx, field, &new)?;

        let index_id = id::alloc(ctx, 1)?;
        let first_id = old.succession_or_own().first_id;
        let succession = store::IndexSuccession { replaces: old.id, first_id, last_id: index_id, ..Default::default() };
        let name = format!("{}{SUCCESSOR_SUFFIX}", old.name);
        let successor = store::Index { id: index_id, name, succession: Some(succession), ..new };
        let key = (collection.id, index_id);
        INDEXES.put(ctx.txn, &key, &successor);
        INDEX_REPLACEMENTS.put(ctx.txn, &key, &store::IndexReplacement::default());
        task::on_index_created(ctx, &collection, index_id)?;
        announce(ctx, &successor, "building")?;
        Ok(Created { index_id, existed: false })
    }
}

impl fmt::Display for ReplaceIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replace index collection={} field={}", self.index.collection_id, self.index.field_id)
    }
}

fn check_compatible(old: &store::Index, new: &store::Index) -> Result<(), Rejection> {
    if old.name != new.name {
        let detail = format!("a replacement keeps the name of the index, which is {}, not {}", old.name, new.name);
        return Err(Rejection::invalid(detail));
    }
    // A query node has one metric for a field, and fails the searches of segments with another one.
    if let Some((old, new)) = old.param(METRIC_TYPE).zip(new.param(METRIC_TYPE)).filter(|(old, new)| old != new) {
        let detail = format!(
            "a replacement keeps the metric type of the index, which is {old}, not {new}: \
             release the collection, drop the index and create it again"
        );
        return Err(Rejection::invalid(detail));
    }
    Ok(())
}

/// The error for a change of an index that has a successor.
pub(super) fn in_progress(old: &store::Index) -> Rejection {
    Rejection::invalid(format!("index {} is being replaced: wait for that, or cancel it", old.name))
}

/// Drops a successor. Copies of segments that have loaded it get the old index back.
pub(super) fn cancel(ctx: &mut CommandContext<'_, '_>, successor: &store::Index) -> Result<(), ApplyError> {
    let key = (successor.collection_id, successor.succession_or_own().replaces);
    let mut old = INDEXES.require(ctx.txn, &key)?;
    // The range then includes the successor. Its new end tells the leader to send the old definition again.
    old.succession = Some(store::IndexSuccession { last_id: id::alloc(ctx, 1)?, ..old.succession_or_own() });
    INDEXES.put(ctx.txn, &key, &old);
    remove(ctx.txn, (successor.collection_id, successor.id))?;
    Ok(announce(ctx, successor, "cancelled")?)
}

/// Tells the leader's tasks and the operators of a step. Milvus' WALs learn only of the last one.
pub(super) fn announce(ctx: &mut CommandContext<'_, '_>, successor: &store::Index, action: &str) -> io::Result<()> {
    let collection_id = successor.collection_id;
    ctx.events.push(Event::TasksChanged { collection_id });
    let detail = format!("as the replacement of index {}", successor.succession_or_own().replaces);
    journal::event(journal::INDEX, action, successor.id).collection(collection_id).detail(detail).write(ctx)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::{assert_stored_as, index_command};

    #[test]
    fn stored_bytes() {
        let index = CreateIndex { index_params: Vec::new(), user_params: Vec::new(), ..index_command(100, 101, "") };
        let stored = ["010d03c8ca0006766563746f72010364696d013800000000fd0000600e7e474d06", "011100fb580201"];
        assert_stored_as(ReplaceIndex { index: Box::new(index) }, Created { index_id: 300, existed: true }, stored);
    }
}
