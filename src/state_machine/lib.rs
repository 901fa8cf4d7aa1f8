//! The replicated state machine. [`state`] has its tables, its commands, and how a command changes the tables.
//!
//! Every node must get the same result from a command. So this crate depends on no runtime and no source of random
//! numbers, and takes the time from the log's entry. Modules may use only those above them in this list.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod limits;
pub mod pb;

pub mod error;
pub mod state;

pub mod replies;
