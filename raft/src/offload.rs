//! Keeps slow or blocking work off the Raft thread. A single-threaded runtime (a simulation or a unit test) runs the
//! work inline, which also makes its timing deterministic.

use std::io;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{block_in_place, spawn_blocking};

pub fn is_multi_threaded() -> bool {
    matches!(Handle::try_current().map(|handle| handle.runtime_flavor()), Ok(RuntimeFlavor::MultiThread))
}

/// Runs long work while the other tasks of this worker, including Raft's core, continue on another thread.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    if is_multi_threaded() { block_in_place(work) } else { work() }
}

/// Runs work that waits for the disk.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    if is_multi_threaded() { spawn_blocking(work).await.map_err(io::Error::other)? } else { work() }
}
