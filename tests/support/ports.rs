//! Allocates ports for the nodes of one cluster. They lie above Linux's ephemeral port range, and the Python tests use
//! ports below it. Otherwise an outgoing connection or a Python test could take the port of a restarting node.

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

const FIRST_PORT: u16 = 61_000;
const BLOCK_SIZE: u16 = 40;
const BLOCK_COUNT: u16 = 110;

/// A block of ports. Its first port is bound for UDP, which reserves the block against other test processes until this
/// process ends.
pub struct Ports {
    base: u16,
    _claim: UdpSocket,
}

/// The addresses of the listeners of one node.
#[derive(Clone, Debug)]
pub struct Addresses {
    pub client: String,
    pub internal: String,
    pub peer: String,
    pub http: String,
}

impl Ports {
    pub fn claim() -> Self {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        let start = (std::process::id() % u32::from(BLOCK_COUNT)) as u16;
        for _ in 0..BLOCK_COUNT {
            let block = (start + NEXT.fetch_add(1, Ordering::Relaxed)) % BLOCK_COUNT;
            let base = FIRST_PORT + block * BLOCK_SIZE;
            if let Ok(claim) = UdpSocket::bind(("127.0.0.1", base))
                && (base..base + BLOCK_SIZE).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
            {
                return Ports { base, _claim: claim };
            }
        }
        panic!("no {BLOCK_SIZE} free ports in a row above {FIRST_PORT}");
    }

    /// Returns the addresses of a node with an id from 1 to 9.
    pub fn addrs(&self, id: u64) -> Addresses {
        let first = self.base + u16::try_from(id).unwrap() * 4;
        assert!(first + 3 < self.base + BLOCK_SIZE, "node {id} has no ports");
        let address = |offset: u16| format!("127.0.0.1:{}", first + offset);
        Addresses { client: address(0), internal: address(1), peer: address(2), http: address(3) }
    }
}
