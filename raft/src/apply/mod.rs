//! Applies committed entries. Entries are grouped into batches, and each batch is written with its applied position.

mod cache;
mod hash;
mod position;
mod shared;
mod store;

pub use hash::StateHash;
pub use position::AppliedPosition;
pub(crate) use shared::SharedState;
pub use shared::{AppliedEvents, StateView};
pub use store::StateStore;
