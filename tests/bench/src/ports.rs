//! Allocates free local TCP ports.

use std::net::TcpListener;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, bail};

/// The range lies above the ports of any Roost or Milvus on this machine, and below the ephemeral ports. Otherwise an
/// outgoing connection of the load generator could take a port before its server binds it.
const FIRST: u16 = 24_000;
const LAST: u16 = 26_900;

const COUNT: u16 = LAST - FIRST + 1;

/// Random, because another benchmark may be running, or its clients may still try to reach its servers.
static START_OFFSET: LazyLock<u32> = LazyLock::new(|| rand::random_range(0..COUNT.into()));
static NEXT_OFFSET: AtomicU32 = AtomicU32::new(0);

/// Returns a port that was free a moment ago. A port is reused only after the whole range has been tried.
pub fn allocate() -> Result<u16> {
    for _ in 0..COUNT {
        let offset = *START_OFFSET + NEXT_OFFSET.fetch_add(1, Ordering::Relaxed);
        let port = FIRST + (offset % u32::from(COUNT)) as u16;
        // Probe all interfaces, because Milvus listens on all of them.
        if TcpListener::bind(("0.0.0.0", port)).is_ok() {
            return Ok(port);
        }
    }
    bail!("no free port from {FIRST} to {LAST}")
}
