//! File resources: the dictionaries and word lists of analyzers.
//!
//! - `calls`: the add, remove and list RPCs; `path`: path validation;
//! - `sync`: the leader task that pushes the list to all nodes after a change, and to each new node.

mod calls;
mod path;
mod sync;

pub(crate) use calls::list_for_operators;
pub(crate) use sync::ResourceSync;
