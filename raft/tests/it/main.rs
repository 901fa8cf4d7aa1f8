//! One test binary for the whole crate, because every further one would link RocksDB again.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a failed test panics")]

mod bitrot;
mod cluster;
mod crash;
mod engines;
mod logs;
mod recover;
mod simulated;
mod snapshots;
mod suite;
mod support;
mod txn;
