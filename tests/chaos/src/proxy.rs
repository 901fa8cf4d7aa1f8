//! The network between the nodes: a TCP proxy in this process for each directed link.
//!
//! A connection from A to B carries bytes in both directions. A rule for bytes from A to B therefore applies to one
//! half of A's connections and to the other half of B's. Bytes that a fault holds back are delivered later, as TCP
//! would deliver them. The nodes' own timeouts decide whether they still matter.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

const CHUNK_BYTES: usize = 16 << 10;
const CHUNKS_IN_FLIGHT: usize = 256;
/// Range of the delay of a lost chunk, from TCP's first retransmission to a late one.
const RETRANSMISSION_MS: (u64, u64) = (200, 1200);

/// The faults applied to traffic from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LinkRule {
    /// Nothing passes.
    pub cut: bool,
    /// New connections are refused instead of left hanging.
    pub refuse: bool,
    /// Each chunk is delayed by a uniformly random duration in this range.
    pub delay: (Duration, Duration),
    /// Number of chunks out of 1,000 that are lost and sent again.
    pub loss_per_mille: u32,
    pub bytes_per_second: Option<u32>,
}

/// One directed link: its rule, and the number of resets of its connections.
struct Link {
    rule: watch::Sender<LinkRule>,
    resets: watch::Sender<u64>,
    /// The proxy port that the source node dials to reach the destination node.
    port: u16,
}

/// All links, indexed by source slot and destination slot.
pub struct Links {
    links: Vec<Vec<Link>>,
}

impl Links {
    /// Starts a proxy for every pair of `peers`, which are the nodes' real listen addresses.
    pub async fn start(peers: &[SocketAddr]) -> Result<Self> {
        let mut links = Vec::new();
        let mut listeners = Vec::new();
        for from in 0..peers.len() {
            let mut row = Vec::new();
            for to in 0..peers.len() {
                let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
                let port = listener.local_addr()?.port();
                listeners.push((from, to, listener));
                row.push(Link { rule: watch::Sender::default(), resets: watch::Sender::default(), port });
            }
            links.push(row);
        }
        let links = Links { links };
        for (from, to, listener) in listeners {
            let outbound = links.link(from, to);
            let inbound = links.link(to, from);
            let route = Arc::new(Route {
                target: peers[to],
                outbound: outbound.rule.subscribe(),
                inbound: inbound.rule.subscribe(),
                resets: outbound.resets.subscribe(),
            });
            tokio::spawn(accept(listener, route));
        }
        Ok(links)
    }

    fn link(&self, from: usize, to: usize) -> &Link {
        &self.links[from][to]
    }

    pub fn port(&self, from: usize, to: usize) -> u16 {
        self.link(from, to).port
    }

    /// Sets the rule for traffic from one slot to another.
    pub fn set(&self, from: usize, to: usize, rule: LinkRule) {
        self.link(from, to).rule.send_replace(rule);
    }

    pub fn set_both(&self, a: usize, b: usize, rule: LinkRule) {
        self.set(a, b, rule);
        self.set(b, a, rule);
    }

    /// Resets the connections that `from` opened to `to`; new ones are accepted.
    pub fn reset(&self, from: usize, to: usize) {
        self.link(from, to).resets.send_modify(|count| *count += 1);
    }

    /// Removes all rules.
    pub fn heal(&self) {
        for link in self.links.iter().flatten() {
            link.rule.send_replace(LinkRule::default());
        }
    }
}

/// The destination and the current rules for the connections of one link.
struct Route {
    target: SocketAddr,
    outbound: watch::Receiver<LinkRule>,
    inbound: watch::Receiver<LinkRule>,
    resets: watch::Receiver<u64>,
}

async fn accept(listener: TcpListener, route: Arc<Route>) {
    loop {
        let Ok((client, _)) = listener.accept().await else {
            sleep(Duration::from_millis(10)).await;
            continue;
        };
        let refused = route.outbound.borrow().refuse || route.inbound.borrow().refuse;
        if !refused {
            tokio::spawn(proxy_connection(client, route.clone()));
        }
    }
}

/// Forwards one connection until either side closes it or it is reset.
async fn proxy_connection(client: TcpStream, route: Arc<Route>) {
    let mut resets = route.resets.clone();
    resets.mark_unchanged();
    let Ok(server) = TcpStream::connect(route.target).await else { return };
    // Affects only latency.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (client_rx, client_tx) = client.into_split();
    let (server_rx, server_tx) = server.into_split();
    tokio::select! {
        () = pump(client_rx, server_tx, route.outbound.clone()) => {}
        () = pump(server_rx, client_tx, route.inbound.clone()) => {}
        _ = resets.changed() => {}
    }
}

/// Moves bytes in one direction, according to the rule.
async fn pump(from: OwnedReadHalf, to: OwnedWriteHalf, rule: watch::Receiver<LinkRule>) {
    let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
    let reader = read(from, sender, rule.clone());
    let writer = write(to, receiver, rule);
    // If either end closes, close both: a connection is never half open.
    tokio::select! {
        _ = reader => {}
        _ = writer => {}
    }
}

async fn read(mut from: OwnedReadHalf, chunks: mpsc::Sender<(Instant, Vec<u8>)>, rule: watch::Receiver<LinkRule>) {
    let mut due = Instant::now();
    loop {
        let mut bytes = vec![0; CHUNK_BYTES];
        match from.read(&mut bytes).await {
            Ok(0) | Err(_) => return,
            Ok(count) => bytes.truncate(count),
        }
        let current = *rule.borrow();
        let (min, max) = current.delay;
        let mut wait = min + max.saturating_sub(min).mul_f64(rand::random());
        if rand::random_range(0..1000) < current.loss_per_mille {
            wait += Duration::from_millis(rand::random_range(RETRANSMISSION_MS.0..RETRANSMISSION_MS.1));
        }
        // TCP delivers in order, so later chunks wait for a delayed chunk.
        due = due.max(Instant::now() + wait);
        if chunks.send((due, bytes)).await.is_err() {
            return;
        }
    }
}

async fn write(
    mut to: OwnedWriteHalf,
    mut chunks: mpsc::Receiver<(Instant, Vec<u8>)>,
    mut rule: watch::Receiver<LinkRule>,
) -> io::Result<()> {
    while let Some((due, bytes)) = chunks.recv().await {
        sleep_until(due).await;
        // The sender lives as long as the run.
        let current = rule.wait_for(|rule| !rule.cut).await.map(|rule| *rule);
        to.write_all(&bytes).await?;
        if let Ok(LinkRule { bytes_per_second: Some(rate), .. }) = current {
            sleep(Duration::from_secs_f64(bytes.len() as f64 / f64::from(rate.max(1)))).await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that replies to each byte with that byte plus one.
    async fn echo() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    while let Ok(byte) = stream.read_u8().await {
                        let _ = stream.write_u8(byte + 1).await;
                    }
                });
            }
        });
        address
    }

    async fn round_trip(stream: &mut TcpStream, byte: u8) -> Option<u8> {
        stream.write_u8(byte).await.unwrap();
        tokio::time::timeout(Duration::from_millis(300), stream.read_u8()).await.ok()?.ok()
    }

    #[tokio::test]
    async fn a_cut_holds_one_direction_back_and_healing_delivers_it() {
        let links = Links::start(&[echo().await, echo().await]).await.unwrap();
        let mut stream = TcpStream::connect(("127.0.0.1", links.port(0, 1))).await.unwrap();
        assert_eq!(round_trip(&mut stream, 1).await, Some(2));
        let cut = LinkRule { cut: true, ..LinkRule::default() };
        // The request arrives, but the response does not.
        links.set(1, 0, cut);
        assert_eq!(round_trip(&mut stream, 5).await, None);
        links.set(1, 0, LinkRule::default());
        assert_eq!(stream.read_u8().await.unwrap(), 6);
        links.set(0, 1, cut);
        assert_eq!(round_trip(&mut stream, 7).await, None);
        links.heal();
        assert_eq!(stream.read_u8().await.unwrap(), 8);
    }

    #[tokio::test]
    async fn a_reset_breaks_old_connections_and_a_refusal_new_ones() {
        let links = Links::start(&[echo().await, echo().await]).await.unwrap();
        let connect = || TcpStream::connect(("127.0.0.1", links.port(0, 1)));
        let mut stream = connect().await.unwrap();
        assert_eq!(round_trip(&mut stream, 1).await, Some(2));
        links.reset(0, 1);
        assert!(stream.read_u8().await.is_err(), "broken");
        assert_eq!(round_trip(&mut connect().await.unwrap(), 3).await, Some(4));
        links.set(0, 1, LinkRule { refuse: true, ..LinkRule::default() });
        assert!(connect().await.unwrap().read_u8().await.is_err(), "refused");
    }

    #[tokio::test]
    async fn a_slow_link_takes_its_time() {
        let links = Links::start(&[echo().await, echo().await]).await.unwrap();
        let delay = Duration::from_millis(80);
        links.set_both(0, 1, LinkRule { delay: (delay, delay), ..LinkRule::default() });
        let mut stream = TcpStream::connect(("127.0.0.1", links.port(0, 1))).await.unwrap();
        let started = Instant::now();
        assert_eq!(round_trip(&mut stream, 1).await, Some(2));
        assert!(started.elapsed() >= delay * 2);
    }
}
