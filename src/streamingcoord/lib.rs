//! StreamingCoord: the leader assigns physical channels to streaming nodes, and every node publishes the assignments.
//!
//! - `policy`: pure functions that distribute channels over nodes; `balancer`: decides when to plan, and executes
//!   plans;
//! - `broadcast`: messages for several channels; `wal_change`: moves the channels to another kind of WAL;
//! - `discovery`: publishes the assignments to clients; `service`: the operator API;
//! - `component`: wires everything into a node; `extensions`: custom policies and interceptors.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod balancer;
pub mod broadcast;
mod component;
pub mod discovery;
mod extensions;
mod limits;
pub mod policy;
pub mod service;
mod wal_change;

pub use component::StreamingCoord;
pub use extensions::Extensions;
pub use wal_change::PendingWatches;
