//! Applies committed entries. Entries are grouped into batches, and each batch is written with its applied position.

mod cache;
mod position;
mod shared;
mod store;

pub use position::AppliedPosition;
pub use roost_machine::StateHash;
pub(crate) use shared::SharedState;
pub use shared::{AppliedEvents, StateView};
pub use store::StateStore;
