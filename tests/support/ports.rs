//! Free ports for the nodes of one cluster. They are above the range from which Linux picks ports for outgoing
//! connections, and the tests in Python take theirs below it. Either could otherwise take the port of a node that is
//! down for a moment.

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

const FIRST: u16 = 61_000;
const BLOCK: u16 = 40;
const BLOCKS: u16 = 110;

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
        let start = (std::process::id() % u32::from(BLOCKS)) as u16;
        for _ in 0..BLOCKS {
            let block = (start + NEXT.fetch_add(1, Ordering::Relaxed)) % BLOCKS;
            let base = FIRST + block * BLOCK;
            if let Ok(claim) = UdpSocket::bind(("127.0.0.1", base))
                && (base..base + BLOCK).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
            {
                return Ports { base, _claim: claim };
            }
        }
        panic!("no {BLOCK} free ports in a row above {FIRST}");
    }

    /// Returns the addresses of a node with an id from 1 to 9.
    pub fn of(&self, id: u64) -> Addresses {
        let first = self.base + u16::try_from(id).unwrap() * 4;
        assert!(first + 3 < self.base + BLOCK, "node {id} has no ports");
        let address = |offset: u16| format!("127.0.0.1:{}", first + offset);
        Addresses { client: address(0), internal: address(1), peer: address(2), http: address(3) }
    }
}
