//! Executes committed entries. Several entries form one batch, written together with the new position of the state.

mod cache;
mod hash;
mod position;
mod shared;
mod store;

pub use hash::StateHash;
pub use position::Position;
pub(crate) use shared::StateShared;
pub use shared::{AppliedEvents, StateView};
pub use store::StateStore;
