//! The cluster under test: three nodes at four places, so that one can be replaced, and the links between them. Clients
//! connect to the nodes directly.

mod simulated;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use roost_core::pb::admin::admin_client::AdminClient;
use roost_core::pb::admin::{
    Address, LeaderShowRequest, NodeStatus, StateHashRequest, StateHashResponse, StatusRequest,
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use crate::ctl::Roostctl;
use crate::fault::Means;
use crate::node::{Node, Program, data_dir};
use crate::proxy::Links;
use crate::support::client::channel;
use crate::support::config;
use crate::support::forwarder::Forwarder;
use crate::support::ports::{Addresses, Ports};
use crate::support::sim::Sim;

pub use simulated::{FORWARDED, SESSION, STREAMING, WORKERS, Wal};

/// Voters of the cluster.
pub const VOTERS: usize = 3;
/// Places for nodes: one more than voters, for the node that replaces another one.
pub const PLACES: usize = VOTERS + 1;
/// The place with a small disk, if one could be mounted.
pub const SMALL_DISK: usize = 0;
/// Room for the state twice, the received snapshot file, and the write-ahead logs of all this.
const SMALL_DISK_BYTES: u64 = 256 << 20;
/// Timeout of an admin call.
const ADMIN_CALL: Duration = Duration::from_secs(2);
pub const ASK_EVERY: Duration = Duration::from_millis(30);
/// The place whose machine has a clock that hides pauses.
pub const HIDES_PAUSES: usize = 2;
/// Small logs, so that a node needs a snapshot after an absence of seconds. History is compacted while it is written.
const TUNING: &str = "etcd: { enabled: true, auto_compaction_revisions: 20000 }\n\
                      streaming: { balancer_check_interval_ms: 500, balancer_min_interval_ms: 0, \
                      balancer_operation_timeout_ms: 1500 }\n\
                      raft: { snapshot_log_bytes: 262144, keep_log_bytes: 524288";

/// The folders of the object store and of the backups.
const STORE: &str = "store";
const BACKUPS: &str = "backups";

pub struct Cluster {
    // Declared before the directory, so that the processes have ended when it is removed.
    nodes: Vec<Option<Node>>,
    workers: Option<Sim>,
    forwarders: Vec<Forwarder>,
    /// `roost-sim`, until the simulated nodes are started.
    awaited: Option<PathBuf>,
    pub wal: Wal,
    pub links: Links,
    ports: Ports,
    home: TempDir,
    program: Program,
    /// The program of a released version, while the run upgrades from it.
    pub released: Option<PathBuf>,
    newest_id: u64,
    has_small_disk: bool,
}

impl Cluster {
    /// Prepares disks, links and processes, and starts the first members, with the program `released` if there is one.
    pub async fn start(
        mut program: Program,
        released: Option<PathBuf>,
        workers: Option<PathBuf>,
        wal: Wal,
        data: &Path,
    ) -> Result<Self> {
        let home = tempfile::Builder::new().prefix("roost-chaos-").tempdir_in(data)?;
        program.settings = storage_settings(home.path())?;
        let ports = Ports::claim();
        let peers: Vec<SocketAddr> =
            (0..PLACES).map(|place| Ok(at(&ports, place).peer.parse()?)).collect::<Result<_>>()?;
        let links = Links::start(&peers).await?;
        let has_small_disk = mount_small_disk(&data_dir(&home.path().join(format!("place{SMALL_DISK}"))));
        let mut cluster = Cluster {
            nodes: (0..PLACES).map(|_| None).collect(),
            workers: None,
            forwarders: Vec::new(),
            awaited: workers,
            wal,
            links,
            ports,
            home,
            program,
            released,
            newest_id: VOTERS as u64,
            has_small_disk,
        };
        let members: Vec<(u64, Addresses)> =
            (0..VOTERS).map(|place| (place as u64 + 1, cluster.addresses(place))).collect();
        let first = cluster.released.clone().unwrap_or_else(|| cluster.program.roostd.clone());
        for place in 0..VOTERS {
            cluster.put(place, place as u64 + 1, &members, first.clone())?;
        }
        for place in 0..VOTERS {
            cluster.node(place)?.start()?;
        }
        Ok(cluster)
    }

    /// Returns which faults are possible at the moment.
    pub fn means(&self) -> Means {
        Means {
            small_disk: self.can_fill(),
            workers: self.workers.is_some(),
            hides_pauses: self.nodes[HIDES_PAUSES].is_some(),
            newest: self.released.is_none(),
        }
    }

    /// Returns which faults will be possible once no node runs a released program.
    pub fn means_in_time(&self) -> Means {
        let workers = self.workers.is_some() || self.awaited.is_some();
        Means { workers, hides_pauses: true, newest: true, ..self.means() }
    }

    /// Creates a new node with an empty disk at a free place, without starting it.
    fn put(&mut self, place: usize, id: u64, members: &[(u64, Addresses)], roostd: PathBuf) -> Result<()> {
        let home = self.home.path().join(format!("place{place}"));
        std::fs::create_dir_all(&home)?;
        let others = (0..PLACES).filter(|other| *other != place);
        let route = |other| {
            let port = self.addresses(other).peer.rsplit_once(':').map(|(_, port)| port.to_owned());
            format!("{}={}", port.unwrap_or_default(), self.links.port(place, other))
        };
        let routes = others.map(route).collect::<Vec<_>>().join(",");
        let text = config::yaml(id, &data_dir(&home), &self.addresses(place), members) + TUNING;
        // Released programs do not support the setting.
        let text = text + if self.program.trust_clock { ", trust_clock: true }\n" } else { " }\n" };
        let mut node = Node::new(id, &home, self.program.clone(), routes, &text, place == HIDES_PAUSES)?;
        node.roostd = roostd;
        self.nodes[place] = Some(node);
        Ok(())
    }

    /// Creates a new node at the free place, with the program of the node at `like`, without starting it. Returns its
    /// place.
    pub fn newcomer(&mut self, like: usize) -> Result<usize> {
        let free = self.free_place().context("no free place")?;
        self.newest_id += 1;
        let roostd = self.node(like)?.roostd.clone();
        self.put(free, self.newest_id, &[], roostd)?;
        Ok(free)
    }

    /// Returns the folder that is the object store.
    pub fn store(&self) -> PathBuf {
        self.home.path().join(STORE)
    }

    pub fn roostctl(&self) -> Roostctl {
        Roostctl::beside(&self.program.roostd, (0..PLACES).map(|place| self.addresses(place).internal).collect())
    }

    /// Returns the program under test.
    pub fn newest(&self) -> PathBuf {
        self.program.roostd.clone()
    }

    /// Removes the node at `place`, which is no longer a member.
    pub fn clear(&mut self, place: usize) -> Result<()> {
        // Its process may still be running.
        self.node(place)?.kill()?;
        self.nodes[place] = None;
        Ok(())
    }

    pub fn address(&self, place: usize) -> Address {
        let at = self.addresses(place);
        Address { peer: at.peer, client: at.client, internal: at.internal }
    }

    pub fn addresses(&self, place: usize) -> Addresses {
        at(&self.ports, place)
    }

    pub fn node(&mut self, place: usize) -> Result<&mut Node> {
        self.nodes.get_mut(place).and_then(Option::as_mut).with_context(|| format!("no node at place {place}"))
    }

    /// Returns the places that have a node, running or not.
    pub fn places(&self) -> Vec<usize> {
        (0..PLACES).filter(|place| self.nodes[*place].is_some()).collect()
    }

    fn free_place(&self) -> Option<usize> {
        (0..PLACES).find(|place| self.nodes[*place].is_none())
    }

    /// Keeps the directory for diagnosis.
    pub fn keep(mut self) -> PathBuf {
        self.nodes.clear();
        self.home.disable_cleanup(true);
        if self.has_small_disk {
            // The small disk disappears with the run's mounts. If it cannot be copied, there is nothing to inspect.
            let disk = self.small_disk();
            let _ = Command::new("cp").arg("-a").arg(&disk).arg(disk.with_extension("kept")).status();
        }
        self.home.path().to_owned()
    }

    /// Opens all links, corrects clocks and disks, and resumes or starts all nodes.
    pub fn heal(&mut self) -> Result<()> {
        self.links.heal();
        for node in self.nodes.iter_mut().flatten() {
            node.resume()?;
            node.slow_sync(0)?;
            node.step_clock(0)?;
            node.drift_clock(0)?;
            node.start()?;
        }
        Ok(())
    }

    /// Returns the nodes that ended unexpectedly, with the end of their logs.
    pub fn fallen(&mut self) -> Result<Vec<String>> {
        self.nodes.iter_mut().flatten().filter_map(|node| node.ended().transpose()).collect()
    }

    pub fn admin(&self, place: usize) -> AdminClient<Channel> {
        AdminClient::new(channel(&self.addresses(place).internal))
    }

    /// Returns the leader and its term, according to the node with the newest term.
    pub async fn leader_now(&self) -> Option<(usize, u64)> {
        let mut newest: Option<(u64, u64)> = None;
        for place in self.places() {
            let mut admin = self.admin(place);
            let asked = timeout(Duration::from_millis(500), admin.leader_show(LeaderShowRequest {})).await;
            if let Ok(Ok(answer)) = asked
                && let answer = answer.into_inner()
                && let Some(leader) = answer.leader
            {
                newest = newest.max(Some((answer.term, leader)));
            }
        }
        let (term, leader) = newest?;
        let place = self.nodes.iter().position(|node| node.as_ref().is_some_and(|node| node.id == leader))?;
        Some((place, term))
    }

    /// Waits for a leader.
    pub async fn leader(&self, within: Duration) -> Result<usize> {
        let deadline = Instant::now() + within;
        loop {
            if let Some((place, _)) = self.leader_now().await {
                return Ok(place);
            }
            if Instant::now() > deadline {
                bail!("no leader within {within:?}");
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// Returns the status of a node, if it answers.
    pub async fn status(&self, place: usize) -> Option<NodeStatus> {
        let mut admin = self.admin(place);
        Some(timeout(ADMIN_CALL, admin.status(StatusRequest {})).await.ok()?.ok()?.into_inner())
    }

    /// Returns the recent state hashes of a node, if it answers.
    pub async fn hashes(&self, place: usize, min_index: u64) -> Option<StateHashResponse> {
        let mut admin = self.admin(place);
        Some(timeout(ADMIN_CALL, admin.state_hash(StateHashRequest { min_index })).await.ok()?.ok()?.into_inner())
    }

    /// Returns whether there is a disk that can be filled, with a node on it.
    pub fn can_fill(&self) -> bool {
        self.has_small_disk && self.nodes[SMALL_DISK].is_some()
    }

    /// Returns the directory on the small disk.
    pub fn small_disk(&self) -> PathBuf {
        data_dir(&self.home.path().join(format!("place{SMALL_DISK}")))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Stop the processes first, then remove what they use. The rest is dropped automatically.
        self.nodes.clear();
        if self.has_small_disk {
            let _ = Command::new("umount").arg(self.small_disk()).status();
        }
    }
}

/// Creates the folders for files and backups, and returns the settings that name them.
///
/// Files without a record keep their tolerance of a day. Nothing else protects a file that a node has not reported yet,
/// and faults move the clocks by hours.
fn storage_settings(home: &Path) -> Result<config::Settings> {
    let (store, backups) = (home.join(STORE), home.join(BACKUPS));
    std::fs::create_dir(&store)?;
    std::fs::create_dir(&backups)?;
    Ok(vec![
        ("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()),
        ("ROOST_OBJECT_STORAGE_ROOT_PATH", store.display().to_string()),
        ("ROOST_OBJECT_STORAGE_GC_INTERVAL_MS", "2000".to_owned()),
        ("ROOST_OBJECT_STORAGE_GC_SCAN_INTERVAL_MS", "20000".to_owned()),
        ("ROOST_OBJECT_STORAGE_GC_DROP_TOLERANCE_MS", "1000".to_owned()),
        ("ROOST_BACKUP_URL", backups.display().to_string()),
        ("ROOST_BACKUP_SCHEDULE", "45s".to_owned()),
        ("ROOST_BACKUP_KEEP", "2".to_owned()),
    ])
}

fn at(ports: &Ports, place: usize) -> Addresses {
    ports.of(place as u64 + 1)
}

/// Needs permission to mount. scripts/chaos provides it where possible, in a namespace that ends with the run.
pub fn mount_small_disk(directory: &Path) -> bool {
    let made = std::fs::create_dir_all(directory).is_ok();
    let size = format!("size={SMALL_DISK_BYTES}");
    let allowed = std::env::var_os("ROOST_CHAOS_MAY_MOUNT").is_some();
    let mount = || Command::new("mount").args(["-t", "tmpfs", "-o", &size, "roost-chaos"]).arg(directory).output();
    made && allowed && mount().is_ok_and(|done| done.status.success())
}
