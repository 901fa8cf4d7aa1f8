//! Collection RPCs, served to both clients and Milvus components.

mod alter_schema;
mod ddl;
mod fields;
mod gc;
mod list;
mod read;
mod truncate;

use std::io;

use roost_state_machine::pb::store;
use roost_state_machine::state::View;

pub use gc::DroppedCollectionGc;

/// Which collections a lookup by id can find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupScope {
    Existing,
    /// Dropped collections are found until their data is deleted.
    AnyState,
}

impl LookupScope {
    pub(super) fn by_id(self, view: &View<'_>, id: i64) -> io::Result<Option<store::Collection>> {
        match self {
            LookupScope::Existing => view.collection_by_id(id),
            LookupScope::AnyState => view.collection_in_any_state(id),
        }
    }
}
