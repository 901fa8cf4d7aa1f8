//! File resources: the dictionaries and word lists of analyzers.
//!
//! - `calls`: adds, removes and lists them; `path`: which files may be resources;
//! - `sync`: the leader's task, which gives each change to all nodes, and the list to each new node.

mod calls;
mod path;
mod sync;

pub(crate) use calls::list_for_operators;
pub(crate) use sync::ResourceSync;
