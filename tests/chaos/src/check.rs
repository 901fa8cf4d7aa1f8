//! The checkers: pure functions over the history that clients recorded. Each returns the violations it finds.

pub mod append;
pub mod broadcast;
pub mod collection;
pub mod ddl;
pub mod hash;
pub mod key;
pub mod lease;
pub mod linearizable;
pub mod order;
pub mod owner;
pub mod rows;
pub mod watch;
