//! A cluster on one thread, with its disks and its network in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use roost_raft::Host;
use roost_raft::host::{HostConfig, HostEnvironment};
use roost_raft::machine::Machine;
use roost_raft::network::{BoxedIo, Dialer, demux};
use roost_raft::random;
use roost_raft::storage::mem::MemEngine;
use roost_raft::storage::wal::SyncMode;
use roost_raft::types::{Member, NodeId};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::runtime::Builder;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Server;

use crate::support::TestMachine;

/// A wall-clock limit that detects a hung simulation. Seconds of work can take minutes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Delay between two nodes.
const LATENCY: Duration = Duration::from_millis(1);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of bytes in flight.
const IN_FLIGHT_BYTES: usize = 64 << 10;

pub type SimulatedHost<M = TestMachine> = Arc<Host<M>>;

/// An engine, and its directory for other files.
#[derive(Clone)]
pub struct Disk {
    pub engine: MemEngine,
    pub dir: Arc<TempDir>,
    /// Duration of a sync.
    pub sync: Duration,
}

impl Disk {
    pub fn new() -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        Disk { engine: MemEngine::default(), dir, sync: Duration::from_millis(1) }
    }

    fn environment(self, dial: Dialer) -> HostEnvironment {
        let sync_mode = SyncMode::Task(Arc::new(move || self.sync));
        HostEnvironment { engine: Arc::new(self.engine), sync_mode, dial, offsets: || [0, 0] }
    }
}

/// In-memory connections.
#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<NetworkState>>);

#[derive(Default)]
struct NetworkState {
    listening: BTreeMap<String, UnboundedSender<DuplexStream>>,
    silent: BTreeSet<NodeId>,
    cut: Vec<[NodeId; 2]>,
}

fn address(node: NodeId) -> String {
    format!("node{node}:1")
}

impl Network {
    /// Drops all messages from and to the node from now on, without closing connections, like a hanging node or a cut
    /// cable.
    pub fn isolate(&self, node: NodeId) {
        self.0.lock().silent.insert(node);
    }

    /// Drops only the messages between two nodes.
    pub fn cut(&self, pair: [NodeId; 2]) {
        self.0.lock().cut.push(pair);
    }

    /// New connections work again. On earlier ones, lost data stays lost.
    pub fn heal(&self, node: NodeId) {
        self.0.lock().silent.remove(&node);
    }

    fn is_partitioned(&self, ends: &[String; 2]) -> bool {
        let wiring = self.0.lock();
        let is_end = |node: &NodeId| ends.contains(&address(*node));
        wiring.silent.iter().any(is_end) || wiring.cut.iter().any(|pair| pair.iter().all(is_end))
    }

    fn listen(&self, node: NodeId) -> UnboundedReceiver<DuplexStream> {
        let (sender, accepted) = unbounded_channel();
        self.0.lock().listening.insert(address(node), sender);
        accepted
    }

    fn dial(&self, from: NodeId) -> Dialer {
        let network = self.clone();
        Arc::new(move |to| {
            let network = network.clone();
            Box::pin(
                async move { network.connect([address(from), to]).await.map(|socket| Box::new(socket) as BoxedIo) },
            )
        })
    }

    async fn connect(self, ends: [String; 2]) -> io::Result<DuplexStream> {
        sleep(LATENCY).await;
        if self.is_partitioned(&ends) {
            sleep(CONNECT_TIMEOUT).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        let (ours, near) = duplex(IN_FLIGHT_BYTES);
        let (far, theirs) = duplex(IN_FLIGHT_BYTES);
        let listening = self.0.lock().listening.get(&ends[1]).cloned();
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        listening.ok_or_else(refused)?.send(theirs).map_err(|_| refused())?;
        let (near_out, near_in) = split(near);
        let (far_out, far_in) = split(far);
        tokio::spawn(self.clone().forward(ends.clone(), near_out, far_in));
        tokio::spawn(self.forward(ends, far_out, near_in));
        Ok(ours)
    }

    async fn forward(self, ends: [String; 2], mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let mut bytes = vec![0; IN_FLIGHT_BYTES];
        loop {
            let count = from.read(&mut bytes).await.unwrap_or(0);
            sleep(LATENCY).await;
            if self.is_partitioned(&ends) {
                // Neither end is notified.
                return std::future::pending().await;
            }
            if count == 0 || to.write_all(&bytes[..count]).await.is_err() {
                // The other end may already be gone.
                let _ = to.shutdown().await;
                return;
            }
        }
    }
}

/// Running nodes `1..`, and the network between them.
pub struct SimulatedCluster<M: Machine = TestMachine> {
    pub hosts: BTreeMap<NodeId, SimulatedHost<M>>,
    pub network: Network,
}

impl<M: Machine> SimulatedCluster<M> {
    /// Returns the leader, once a quorum has confirmed it.
    pub async fn leader(&self) -> SimulatedHost<M> {
        eventually(async || {
            let leading = self.hosts.values().filter(|host| host.leadership().borrow().is_self);
            let newest = leading.max_by_key(|host| host.leadership().borrow().term)?;
            let term = newest.leadership().borrow().term;
            newest.confirm_leader(term).await.is_ok().then(|| newest.clone())
        })
        .await
    }

    /// Returns the nodes that are not the leader.
    pub async fn followers(&self) -> Vec<NodeId> {
        let leader = self.leader().await.node_id();
        self.hosts.keys().copied().filter(|id| *id != leader).collect()
    }
}

/// Calls `poll` every ten milliseconds until it returns a value, for at most a simulated minute.
pub async fn eventually<T>(mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let give_up = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(Instant::now() < give_up, "not within a minute");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Runs the nodes of a cluster, each on its own disk, until `test` has finished.
pub fn run<T: Send + 'static>(
    disks: Vec<Disk>,
    tune: fn(&mut HostConfig),
    test: impl AsyncFnOnce(SimulatedCluster) -> T + Send + 'static,
) -> T {
    run_machine(TestMachine, disks, tune, test)
}

pub fn run_machine<M: Machine + Copy, T: Send + 'static>(
    machine: M,
    disks: Vec<Disk>,
    tune: fn(&mut HostConfig),
    test: impl AsyncFnOnce(SimulatedCluster<M>) -> T + Send + 'static,
) -> T {
    // Their directories are removed with the last clone.
    let _kept = disks.clone();
    let (sender, done) = mpsc::channel();
    let simulation = std::thread::spawn(move || {
        // The same seed makes elections the same in every run.
        random::seed(1);
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let result = runtime.block_on(async { test(start(machine, disks, tune).await).await });
        // After a timeout, the receiver is gone.
        let _ = sender.send(result);
    });
    match done.recv_timeout(TIMEOUT) {
        Ok(result) => result,
        Err(mpsc::RecvTimeoutError::Timeout) => {
            panic!("the simulation hangs: its time advances only while all tasks wait")
        }
        Err(mpsc::RecvTimeoutError::Disconnected) => std::panic::resume_unwind(simulation.join().unwrap_err()),
    }
}

async fn start<M: Machine + Copy>(machine: M, disks: Vec<Disk>, tune: fn(&mut HostConfig)) -> SimulatedCluster<M> {
    let network = Network::default();
    let nodes = || 1..=disks.len() as NodeId;
    let members: BTreeMap<NodeId, Member> =
        nodes().map(|id| (id, Member { peer: address(id), ..Member::default() })).collect();
    let mut hosts = BTreeMap::new();
    for (id, disk) in nodes().zip(disks.clone()) {
        let mut config = HostConfig::new(id, disk.dir.path().into(), members.clone(), "test secret");
        (config.min_free_bytes, config.ballast_bytes) = (0, 0);
        tune(&mut config);
        let host = Host::start_in(disk.environment(network.dial(id)), config, machine).await.unwrap();
        let accepted = UnboundedReceiverStream::new(network.listen(id)).map(Ok::<_, io::Error>);
        let arrivals = demux(accepted, host.append_service());
        tokio::spawn(Server::builder().add_service(host.peer_service()).serve_with_incoming(arrivals));
        hosts.insert(id, host);
    }
    SimulatedCluster { hosts, network }
}
