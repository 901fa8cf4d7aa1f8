//! A library that is preloaded into unchanged programs, and takes the place of the kernel wherever that would make two
//! runs differ. The program `lockstep` starts a run.
//!
//! Of all threads in all processes, one runs at a time. When it waits, the clock jumps to the thread that is due next.
//! So a seed determines the whole run, waiting costs nothing, and a busy machine changes no result.
//!
//! - [`libc_calls`] lists the replaced functions, and [`world`] has the memory that all processes share;
//! - [`scheduler`] passes the turn on, for [`threads`] and [`processes`];
//! - [`descriptors`], [`epoll`] and [`tcp`] are the network, which no packet leaves;
//! - [`files`] are real, but their times, their order and their syncs are simulated.
//!
//! A thread is only interrupted in a call to libc, so races between two atomic operations are not explored.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![allow(unsafe_code, unsafe_op_in_unsafe_fn, reason = "it implements functions of libc, on their callers' pointers")]

mod descriptors;
mod epoll;
mod files;
mod libc_calls;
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
