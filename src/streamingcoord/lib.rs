//! StreamingCoord: the leader assigns physical channels to streaming nodes, and every node publishes the assignments.
//!
//! - `policy`: pure functions that distribute channels over nodes; `balancer`: decides when to plan, and executes
//!   plans;
//! - `broadcast`: messages for several channels;
//! - `discovery`: publishes the assignments to clients; `service`: the operators' API.

pub mod balancer;
pub mod broadcast;
pub mod discovery;
mod limits;
pub mod policy;
pub mod service;
