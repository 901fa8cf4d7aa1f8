//! Whole hosts in one process, over loopback sockets. Every wait is for a condition, with a generous deadline.

mod faults;
pub mod harness;
mod intruders;
mod lifecycle;
mod membership;
#[allow(dead_code, reason = "shared with the tests of whole nodes, which have more listeners")]
#[path = "../../../../tests/support/ports.rs"]
mod ports;
mod publishing;
mod refusals;
