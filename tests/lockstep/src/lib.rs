//! Deterministic simulation of unmodified programs. This library is preloaded into them, and replaces the kernel
//! wherever it could make two runs differ. The `lockstep` program starts a run.
//!
//! Across all processes, only one thread runs at a time. Its turn lasts until it blocks; the clock then jumps to the
//! thread that is due next. So a seed determines the whole run, waiting is free, and machine load affects no result.
//!
//! - [`libc_calls`] lists the interposed functions, and [`world`] holds the memory that all processes share;
//! - [`scheduler`] chooses the next thread to run, on behalf of [`threads`] and [`processes`];
//! - [`descriptors`], [`epoll`], [`tcp`] and [`links`] simulate the network, so no real packet is sent;
//! - [`files`] are real, but their times, directory order and syncs are simulated.
//!
//! A thread is preempted only in a libc call, so races between two atomic operations are not explored.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![allow(unsafe_code, unsafe_op_in_unsafe_fn, reason = "it implements functions of libc, on their callers' pointers")]

mod descriptors;
mod epoll;
mod files;
mod libc_calls;
mod links;
mod processes;
mod scheduler;
mod tcp;
mod threads;
mod world;

/// The error is a value of `errno`.
type SysResult<T> = Result<T, libc::c_int>;

const MICROSECOND: u64 = 1_000;
const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1_000_000_000;
const NEVER: u64 = u64::MAX;
