//! One simulated node: the production Raft host on a simulated disk, network and clock. It also runs roostd's TSO
//! window extension, etcd history compaction and dropped collection GC, and a [`Handler`] for clients.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::stream;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use roost::cluster::leader;
use roost::cluster::leader::clock::{Clock, GuardedClock};
use roost::cluster::leader::tso::{TsoAllocator, VoterClocks, WindowExtender};
use roost::cluster::proposer::Proposer;
use roost::cluster::raft_node::{HostRaftNode, RaftNode};
use roost::etcd::HistoryCompactor;
use roost::rootcoord::DroppedCollectionGc;
use roost::state::Roost;
use roost_raft::Host;
use roost_raft::host::{HostConfig, HostEnvironment};
use roost_raft::network::{BoxedIo, Dialer, demux};
use roost_raft::storage::wal::SyncMode;
use roost_raft::types::{Member, NodeId};
use tokio::sync::{broadcast, mpsc};
use tonic::transport::Server;
use turmoil::net::{TcpListener, TcpStream};

use crate::disk::Disk;
use crate::protocol::{self, Handler};
use crate::trace::Trace;

const PEER_PORT: u16 = 23125;
const SECRET: &str = "the secret of the simulation";
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Small, so that followers that lag receive snapshots.
const SNAPSHOT_LOG_BYTES: u64 = 256 << 10;
/// Longer than a fail-over, so that a deposed leader has timestamps left that it must not return.
const WINDOW_MS: u64 = 3000;
const MAX_CLOCK_AHEAD_MS: u64 = 60_000;
/// The time of all clocks at the beginning of the simulation, in milliseconds since 1970.
pub const EPOCH_MS: u64 = 1_700_000_000_000;

/// A command from the test runner to a running node.
#[derive(Clone, Copy, Debug)]
pub enum AdminCommand {
    TransferLeadership,
    BuildSnapshot,
}

/// The parts of a node that survive its crashes.
pub struct NodeSlot {
    pub id: NodeId,
    pub name: String,
    pub disk: Arc<Disk>,
    /// The difference between the node's wall clock and the simulation's, in milliseconds.
    pub skew_ms: AtomicI64,
    /// Number of snapshots that the node has received and installed, over all restarts.
    pub snapshots_installed: AtomicU64,
    /// Maximum duration of a sync, in microseconds.
    pub sync_us: AtomicU64,
    pub host: Mutex<Weak<Host<Roost>>>,
    commands: Mutex<Option<mpsc::UnboundedSender<AdminCommand>>>,
    /// Why the node exited on its own, if it did.
    failure: Mutex<Option<String>>,
    dir: PathBuf,
    members: BTreeMap<NodeId, Member>,
    rng: Mutex<SmallRng>,
    trace: Trace,
}

/// Returns the nodes `1..=count`, with their files in `dir`.
pub fn create_slots(count: u64, dir: &std::path::Path, seed: u64, trace: &Trace) -> Vec<Arc<NodeSlot>> {
    let name = |id| format!("node{id}");
    let member = |id| {
        let address = |port| format!("{}:{port}", name(id));
        Member { peer: address(PEER_PORT), client: address(protocol::PORT), internal: String::new() }
    };
    let members: BTreeMap<NodeId, Member> = (1..=count).map(|id| (id, member(id))).collect();
    let slot = |id| {
        Arc::new(NodeSlot {
            id,
            name: name(id),
            disk: Arc::new(Disk::new(&name(id), trace.clone())),
            skew_ms: AtomicI64::new(0),
            snapshots_installed: AtomicU64::new(0),
            sync_us: AtomicU64::new(crate::run::SYNC_US),
            host: Mutex::new(Weak::new()),
            commands: Mutex::new(None),
            failure: Mutex::new(None),
            dir: dir.join(name(id)),
            members: members.clone(),
            rng: Mutex::new(SmallRng::seed_from_u64(seed ^ id << 32)),
            trace: trace.clone(),
        })
    };
    (1..=count).map(slot).collect()
}

impl NodeSlot {
    pub fn take_failure(&self) -> Option<String> {
        self.failure.lock().take()
    }

    pub fn send_command(&self, command: AdminCommand) {
        if let Some(commands) = self.commands.lock().as_ref() {
            // The send fails if the node has just exited.
            let _ = commands.send(command);
        }
    }

    /// Returns the host, if it is running.
    pub fn host(&self) -> Option<Arc<Host<Roost>>> {
        self.host.lock().upgrade()
    }

    fn fail(&self, reason: &str) {
        // Any failure is expected once the disk has lost power.
        if self.disk.has_power() {
            self.trace.record(format_args!("{} ended: {reason}", self.name));
            self.failure.lock().get_or_insert_with(|| reason.to_owned());
        }
    }

    fn environment(self: &Arc<Self>) -> HostEnvironment {
        let slot = self.clone();
        let delay =
            move || Duration::from_micros(slot.rng.lock().random_range(0..=slot.sync_us.load(Ordering::Relaxed)));
        HostEnvironment {
            engine: self.disk.clone(),
            sync_mode: SyncMode::Task(Arc::new(delay)),
            dial: dial(),
            // Simulated machines are never suspended.
            offsets: || [0, 0],
        }
    }

    fn config(&self) -> HostConfig {
        HostConfig {
            snapshot_log_bytes: SNAPSHOT_LOG_BYTES,
            keep_log_bytes: 0,
            min_free_bytes: 0,
            trust_clock: self.id % 2 == 1,
            ballast_bytes: 0,
            ..HostConfig::new(self.id, self.dir.clone(), self.members.clone(), SECRET)
        }
    }
}

/// Runs a node from its start until it crashes. `slots` contains all nodes of the cluster.
pub async fn run(slot: Arc<NodeSlot>, slots: Vec<Weak<NodeSlot>>) -> turmoil::Result {
    slot.trace.record(format_args!("{} starts", slot.name));
    if let Err(error) = start(&slot, slots).await {
        slot.fail(&format!("it did not start: {error}"));
    }
    std::future::pending().await
}

async fn start(slot: &Arc<NodeSlot>, slots: Vec<Weak<NodeSlot>>) -> anyhow::Result<()> {
    let host = Host::start_in(slot.environment(), slot.config(), Roost).await?;
    *slot.host.lock() = Arc::downgrade(&host);
    spawn_monitors(slot, &host);

    let peers = TcpListener::bind(("0.0.0.0", PEER_PORT)).await?;
    let incoming = stream::unfold(peers, |peers| async {
        let accepted = peers.accept().await.map(|(stream, _)| stream);
        Some((accepted, peers))
    });
    let calls = demux(incoming, host.append_service());
    tokio::spawn(Server::builder().add_service(host.peer_service()).serve_with_incoming(calls));

    let raft: Arc<dyn RaftNode> = Arc::new(HostRaftNode::new(host.clone()));
    let clock = Arc::new(GuardedClock::new(Arc::new(WallClock(slot.clone())), MAX_CLOCK_AHEAD_MS));
    let oracle = TsoAllocator::new(raft.clone(), clock.clone(), WINDOW_MS);
    let proposer = Proposer::new(raft.clone(), clock);
    let clocks = Arc::new(PeerClocks { self_id: slot.id, slots });
    let extender = Arc::new(WindowExtender::new(oracle.clone(), clocks));
    let history = HistoryCompactor::new(0);
    let collection_gc = DroppedCollectionGc::new();
    tokio::spawn(leader::run(proposer.clone(), vec![extender, history, collection_gc]));

    let handler = Arc::new(Handler { raft, proposer, oracle });
    let clients = TcpListener::bind(("0.0.0.0", protocol::PORT)).await?;
    tokio::spawn(async move {
        while let Ok((stream, _)) = clients.accept().await {
            tokio::spawn(handler.clone().serve(stream));
        }
    });
    spawn_command_loop(slot, host);
    Ok(())
}

/// Traces leader changes, snapshot installs and fatal errors.
fn spawn_monitors(slot: &Arc<NodeSlot>, host: &Arc<Host<Roost>>) {
    let mut failure = host.failure();
    let mut leadership = host.leadership();
    let node = slot.clone();
    tokio::spawn(async move {
        if let Ok(reason) = failure.wait_for(Option::is_some).await {
            node.fail(reason.as_deref().unwrap_or_default());
        }
    });
    let node = slot.clone();
    let mut events = host.events();
    tokio::spawn(async move {
        loop {
            match events.recv().await {
                // An empty list of events means that the state was replaced.
                Ok(applied) if applied.events.is_empty() => {
                    node.trace.record(format_args!("{} installed a snapshot of {}", node.name, applied.index));
                    node.snapshots_installed.fetch_add(1, Ordering::Relaxed);
                }
                Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return,
            }
        }
    });
    let node = slot.clone();
    tokio::spawn(async move {
        while leadership.changed().await.is_ok() {
            let current = *leadership.borrow_and_update();
            node.trace.record(format_args!("{} sees {:?} lead term {}", node.name, current.leader, current.term));
        }
    });
}

fn spawn_command_loop(slot: &Arc<NodeSlot>, host: Arc<Host<Roost>>) {
    let (commands, mut queue) = mpsc::unbounded_channel();
    *slot.commands.lock() = Some(commands);
    let slot = slot.clone();
    tokio::spawn(async move {
        while let Some(command) = queue.recv().await {
            let result = match command {
                AdminCommand::TransferLeadership => host.start_transfer(None).await,
                AdminCommand::BuildSnapshot => host.build_snapshot().await,
            };
            slot.trace.record(format_args!("{} executed {command:?}: {result:?}", slot.name));
        }
    });
}

/// Connects through the simulated network.
fn dial() -> Dialer {
    Arc::new(|address| {
        Box::pin(async move {
            let connect = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address));
            let stream = connect.await.map_err(io::Error::other)??;
            Ok(Box::new(stream) as BoxedIo)
        })
    })
}

/// A node's wall clock, including its injected skew.
struct WallClock(Arc<NodeSlot>);

impl NodeSlot {
    fn wall_ms(&self) -> u64 {
        let elapsed = EPOCH_MS + u64::try_from(self.trace.now().as_millis()).unwrap_or(u64::MAX);
        elapsed.saturating_add_signed(self.skew_ms.load(Ordering::Relaxed))
    }
}

impl Clock for WallClock {
    fn wall_ms(&self) -> u64 {
        self.0.wall_ms()
    }

    fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.0.trace.now().as_millis()).unwrap_or(u64::MAX)
    }
}

/// The clocks of the other voters, read without delay.
struct PeerClocks {
    self_id: NodeId,
    slots: Vec<Weak<NodeSlot>>,
}

#[tonic::async_trait]
impl VoterClocks for PeerClocks {
    async fn peer_times_ms(&self) -> Option<Vec<u64>> {
        let others = self.slots.iter().filter_map(Weak::upgrade).filter(|slot| slot.id != self.self_id);
        Some(others.map(|slot| slot.wall_ms()).collect())
    }
}
