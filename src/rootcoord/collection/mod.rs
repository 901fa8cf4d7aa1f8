//! The calls for collections, for clients and for Milvus' processes.

mod ddl;
mod erase;
mod evolve;
mod list;
mod read;
mod reshape;
mod truncate;

use std::io;

use roost_core::pb::store;
use roost_core::state::View;

pub use erase::DroppedCollectionGc;

/// The collections that a request can find by id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    Existing,
    /// Dropped collections are found until their data is deleted.
    AnyState,
}

impl Lookup {
    pub(super) fn by_id(self, view: &View<'_>, id: i64) -> io::Result<Option<store::Collection>> {
        match self {
            Lookup::Existing => view.collection_by_id(id),
            Lookup::AnyState => view.collection_in_any_state(id),
        }
    }
}
