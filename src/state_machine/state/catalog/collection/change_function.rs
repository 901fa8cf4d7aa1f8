//! Adds, alters and drops the functions of a collection. The services have validated the inputs and outputs. Apply
//! rechecks only what may have changed since: that the name and the output fields are still unused.

use std::fmt;
use std::num::NonZeroI64;

use serde::{Deserialize, Serialize};

use super::edit::{self, EditTarget};
use super::functions;
use crate::state::catalog::name;
use crate::state::engine::reply::CollectionAltered;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeFunction {
    /// Empty means the default database.
    pub database: String,
    pub collection: String,
    /// The id of the collection against which the proposer validated the function, or 0 for none.
    pub expected_id: i64,
    pub change: FunctionChange,
    /// Hybrid timestamp of the change.
    pub ts: u64,
}

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FunctionChange {
    /// An encoded `FunctionSchema`. Apply assigns its ids. Not idempotent: an existing function name is rejected.
    Add(Vec<u8>),
    /// An encoded `FunctionSchema` that replaces the function with the same name.
    Alter(Vec<u8>),
    /// The name of a function. Idempotent: dropping a missing function succeeds. Its output fields become ordinary
    /// fields.
    Drop(String),
}

impl Apply for ChangeFunction {
    const NAME: &'static str = "change_collection_function";
    type Reply = CollectionAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<CollectionAltered, ApplyError> {
        let target = EditTarget {
            database: &self.database,
            collection: &self.collection,
            expected_id: NonZeroI64::new(self.expected_id),
            ts: self.ts,
        };
        match &self.change {
            FunctionChange::Add(bytes) => {
                let function = functions::decode_function(bytes)?;
                edit::update(ctx, &target, |schema| functions::add(schema, function))
            }
            FunctionChange::Alter(bytes) => {
                let function = functions::decode_function(bytes)?;
                edit::update(ctx, &target, |schema| functions::alter(schema, function))
            }
            FunctionChange::Drop(name) => edit::update(ctx, &target, |schema| functions::remove(schema, name)),
        }
    }
}

impl fmt::Display for ChangeFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let database = name::database_or_default(&self.database);
        let collection = name::escape(&self.collection);
        let database = name::escape(database);
        match &self.change {
            FunctionChange::Add(_) => write!(f, "add function to collection {database}.{collection}"),
            FunctionChange::Alter(_) => write!(f, "alter function of collection {database}.{collection}"),
            FunctionChange::Drop(name) => {
                write!(f, "drop function {} of collection {database}.{collection}", name::escape(name))
            }
        }
    }
}
