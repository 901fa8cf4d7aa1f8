//! The replicated state machine. [`state`] defines its tables, its commands, and how commands are applied.
//!
//! Apply must be deterministic, so this crate depends on no async runtime and no random number generator, and takes the
//! time from the Raft log entry. Each module may use only the modules declared above it.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod limits;
pub mod pb;

pub mod error;
pub mod state;

pub mod replies;
