//! Free ports of 127.0.0.1.

use std::net::TcpListener;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, bail};

/// Above the ports of a Roost or a Milvus that may run on this machine, and below those that systems use for outgoing
/// connections. One of the load's own connections could otherwise take a port before its server does.
const FIRST: u16 = 24_000;
const LAST: u16 = 26_900;

const COUNT: u16 = LAST - FIRST + 1;

/// Random, because another benchmark may be running, or its clients may still try to reach its servers.
static BEGIN: LazyLock<u32> = LazyLock::new(|| rand::random_range(0..COUNT.into()));
static GIVEN: AtomicU32 = AtomicU32::new(0);

/// Returns a port that was free a moment ago, and returns it again only after all others.
pub fn free() -> Result<u16> {
    for _ in 0..COUNT {
        let turn = *BEGIN + GIVEN.fetch_add(1, Ordering::Relaxed);
        let port = FIRST + (turn % u32::from(COUNT)) as u16;
        // On every interface, like Milvus.
        if TcpListener::bind(("0.0.0.0", port)).is_ok() {
            return Ok(port);
        }
    }
    bail!("no free port from {FIRST} to {LAST}")
}
