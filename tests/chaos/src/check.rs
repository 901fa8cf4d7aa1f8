//! The checkers: pure functions over what clients observed. Each returns its violations as text.

pub mod append;
pub mod broadcast;
pub mod ddl;
pub mod hash;
pub mod key;
pub mod lease;
pub mod linearizable;
pub mod name;
pub mod order;
pub mod owner;
pub mod rows;
pub mod watch;
