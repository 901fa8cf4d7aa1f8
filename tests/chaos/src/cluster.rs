//! The cluster under test: three nodes and the network links between them. Each node occupies a slot (ports and a
//! directory); a fourth slot is spare, so that a node can be replaced. Clients connect to the nodes directly.

mod workers;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use roost_state_machine::pb::admin::admin_client::AdminClient;
use roost_state_machine::pb::admin::{
    Address, LeaderShowRequest, NodeStatus, StateHashRequest, StateHashResponse, StatusRequest,
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use crate::ctl::Roostctl;
use crate::fault::Capabilities;
use crate::node::{LaunchConfig, Node, data_dir};
use crate::proxy::Links;
use crate::support::client::channel;
use crate::support::config;
use crate::support::forwarder::Forwarder;
use crate::support::ports::{Addresses, Ports};
use crate::support::sim::Sim;

pub use workers::{FORWARDED_COUNT, SESSION_TTL, STREAMING_COUNT, WORKER_COUNT, WalKind};

pub const VOTERS: usize = 3;
/// One more than the voters, for a replacement node.
pub const SLOTS: usize = VOTERS + 1;
/// The slot that gets the small disk, if it could be mounted.
pub const SMALL_DISK_SLOT: usize = 0;
/// Enough for two copies of the state, a received snapshot file, and the RocksDB WALs for all of these.
const SMALL_DISK_BYTES: u64 = 256 << 20;
const ADMIN_TIMEOUT: Duration = Duration::from_secs(2);
pub const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// The slot whose clocks all stand still while its machine is suspended.
pub const HIDDEN_PAUSE_SLOT: usize = 2;
/// A short Raft log makes a node need a snapshot after seconds of downtime. etcd history is compacted under load.
const TUNING: &str = "etcd: { enabled: true, auto_compaction_revisions: 20000 }\n\
                      streaming: { balancer_check_interval_ms: 500, balancer_min_interval_ms: 0, \
                      balancer_operation_timeout_ms: 1500 }\n\
                      raft: { snapshot_log_bytes: 262144, keep_log_bytes: 524288";

const STORE_DIR: &str = "store";
const BACKUP_DIR: &str = "backups";

pub struct Cluster {
    // Declared before `home`, so that the processes exit before the directory is removed.
    nodes: Vec<Option<Node>>,
    workers: Option<Sim>,
    forwarders: Vec<Forwarder>,
    /// The server ids that a fault has made unreachable while they lived.
    cut_off: Vec<i64>,
    /// The log files of all nodes, including removed ones.
    logs: Vec<PathBuf>,
    /// The path of `roost-sim`, until the simulated nodes are started.
    pending_sim: Option<PathBuf>,
    pub wal: WalKind,
    pub links: Links,
    ports: Ports,
    home: TempDir,
    program: LaunchConfig,
    /// The released roostd binary, until the upgrade from it has finished.
    pub released: Option<PathBuf>,
    last_node_id: u64,
    has_small_disk: bool,
}

impl Cluster {
    /// Sets up disks and links, and starts the initial members, using the `released` binary if given.
    pub async fn start(
        mut program: LaunchConfig,
        released: Option<PathBuf>,
        workers: Option<PathBuf>,
        wal: WalKind,
        data: &Path,
    ) -> Result<Self> {
        let home = tempfile::Builder::new().prefix("roost-chaos-").tempdir_in(data)?;
        program.settings = storage_settings(home.path())?;
        let ports = Ports::claim();
        let peers: Vec<SocketAddr> =
            (0..SLOTS).map(|slot| Ok(slot_addresses(&ports, slot).peer.parse()?)).collect::<Result<_>>()?;
        let links = Links::start(&peers).await?;
        let has_small_disk = mount_small_disk(&data_dir(&home.path().join(format!("place{SMALL_DISK_SLOT}"))));
        let mut cluster = Cluster {
            nodes: (0..SLOTS).map(|_| None).collect(),
            workers: None,
            forwarders: Vec::new(),
            cut_off: Vec::new(),
            logs: Vec::new(),
            pending_sim: workers,
            wal,
            links,
            ports,
            home,
            program,
            released,
            last_node_id: VOTERS as u64,
            has_small_disk,
        };
        let members: Vec<(u64, Addresses)> =
            (0..VOTERS).map(|slot| (slot as u64 + 1, cluster.addresses(slot))).collect();
        let roostd = cluster.released.clone().unwrap_or_else(|| cluster.program.roostd.clone());
        for slot in 0..VOTERS {
            cluster.create_node(slot, slot as u64 + 1, &members, roostd.clone())?;
        }
        for slot in 0..VOTERS {
            cluster.node(slot)?.start()?;
        }
        Ok(cluster)
    }

    /// Returns which faults are possible at the moment.
    pub fn capabilities(&self) -> Capabilities {
        Capabilities {
            small_disk: self.can_fill_disk(),
            workers: self.workers.is_some(),
            hides_pauses: self.nodes[HIDDEN_PAUSE_SLOT].is_some(),
            is_upgraded: self.released.is_none(),
        }
    }

    /// Returns which faults will be possible once all nodes are upgraded.
    pub fn eventual_capabilities(&self) -> Capabilities {
        let workers = self.workers.is_some() || self.pending_sim.is_some();
        Capabilities { workers, hides_pauses: true, is_upgraded: true, ..self.capabilities() }
    }

    /// Creates a node with an empty disk in a free slot, without starting it.
    fn create_node(&mut self, slot: usize, id: u64, members: &[(u64, Addresses)], roostd: PathBuf) -> Result<()> {
        let home = self.home.path().join(format!("place{slot}"));
        std::fs::create_dir_all(&home)?;
        let others = (0..SLOTS).filter(|other| *other != slot);
        let route = |other| {
            let port = self.addresses(other).peer.rsplit_once(':').map(|(_, port)| port.to_owned());
            format!("{}={}", port.unwrap_or_default(), self.links.port(slot, other))
        };
        let routes = others.map(route).collect::<Vec<_>>().join(",");
        let text = config::yaml(id, &data_dir(&home), &self.addresses(slot), members) + TUNING;
        // Released binaries do not support this setting. Clocks that show pauses may be trusted, so leases are tested.
        let may_trust = slot != HIDDEN_PAUSE_SLOT && slot.is_multiple_of(2) && self.released.is_none();
        let text = text + if self.program.trust_clock || may_trust { ", trust_clock: true }\n" } else { " }\n" };
        let mut node = Node::new(id, &home, self.program.clone(), routes, &text, slot == HIDDEN_PAUSE_SLOT)?;
        node.roostd = roostd;
        self.logs.push(node.log());
        self.nodes[slot] = Some(node);
        Ok(())
    }

    /// Creates a stopped node in the free slot, with the same binary as the node in `template`. Returns its slot.
    pub fn create_spare_node(&mut self, template: usize) -> Result<usize> {
        let free = self.free_slot().context("no free place")?;
        self.last_node_id += 1;
        let roostd = self.node(template)?.roostd.clone();
        self.create_node(free, self.last_node_id, &[], roostd)?;
        Ok(free)
    }

    /// Returns the directory that serves as the object store.
    pub fn store_dir(&self) -> PathBuf {
        self.home.path().join(STORE_DIR)
    }

    pub fn roostctl(&self) -> Roostctl {
        Roostctl::next_to(&self.program.roostd, (0..SLOTS).map(|slot| self.addresses(slot).internal).collect())
    }

    pub fn roostd_under_test(&self) -> PathBuf {
        self.program.roostd.clone()
    }

    /// Removes the node at `slot`, which is no longer a member.
    pub fn remove_node(&mut self, slot: usize) -> Result<()> {
        // Its process may still be running.
        self.node(slot)?.kill()?;
        self.nodes[slot] = None;
        Ok(())
    }

    pub fn address(&self, slot: usize) -> Address {
        let addrs = self.addresses(slot);
        Address { peer: addrs.peer, client: addrs.client, internal: addrs.internal }
    }

    pub fn addresses(&self, slot: usize) -> Addresses {
        slot_addresses(&self.ports, slot)
    }

    pub fn node(&mut self, slot: usize) -> Result<&mut Node> {
        self.nodes.get_mut(slot).and_then(Option::as_mut).with_context(|| format!("no node at place {slot}"))
    }

    /// Returns the occupied slots, whether or not their nodes are running.
    pub fn slots(&self) -> Vec<usize> {
        (0..SLOTS).filter(|slot| self.nodes[*slot].is_some()).collect()
    }

    fn free_slot(&self) -> Option<usize> {
        (0..SLOTS).find(|slot| self.nodes[*slot].is_none())
    }

    /// Keeps the directory for diagnosis.
    pub fn keep_dir(mut self) -> PathBuf {
        self.nodes.clear();
        self.home.disable_cleanup(true);
        if self.has_small_disk {
            // The small disk is unmounted when the run ends, so copy it on a best-effort basis.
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

    /// Returns the exit status and log tail of each node that exited on its own.
    pub fn unexpected_exits(&mut self) -> Result<Vec<String>> {
        self.nodes.iter_mut().flatten().filter_map(|node| node.exit_report().transpose()).collect()
    }

    pub fn admin(&self, slot: usize) -> AdminClient<Channel> {
        AdminClient::new(channel(&self.addresses(slot).internal))
    }

    /// Returns the leader's slot and term, according to the node with the highest term.
    pub async fn current_leader(&self) -> Option<(usize, u64)> {
        let mut newest: Option<(u64, u64)> = None;
        for slot in self.slots() {
            let mut admin = self.admin(slot);
            let result = timeout(Duration::from_millis(500), admin.leader_show(LeaderShowRequest {})).await;
            if let Ok(Ok(response)) = result
                && let response = response.into_inner()
                && let Some(leader) = response.leader
            {
                newest = newest.max(Some((response.term, leader)));
            }
        }
        let (term, leader) = newest?;
        let slot = self.nodes.iter().position(|node| node.as_ref().is_some_and(|node| node.id == leader))?;
        Some((slot, term))
    }

    /// Returns the leader's slot.
    pub async fn wait_for_leader(&self, limit: Duration) -> Result<usize> {
        let deadline = Instant::now() + limit;
        loop {
            if let Some((slot, _)) = self.current_leader().await {
                return Ok(slot);
            }
            if Instant::now() > deadline {
                bail!("no leader within {limit:?}");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns `None` if the node does not respond.
    pub async fn status(&self, slot: usize) -> Option<NodeStatus> {
        let mut admin = self.admin(slot);
        Some(timeout(ADMIN_TIMEOUT, admin.status(StatusRequest {})).await.ok()?.ok()?.into_inner())
    }

    /// Returns the recent state hashes of a node, if it responds.
    pub async fn hashes(&self, slot: usize, min_index: u64) -> Option<StateHashResponse> {
        let mut admin = self.admin(slot);
        Some(timeout(ADMIN_TIMEOUT, admin.state_hash(StateHashRequest { min_index })).await.ok()?.ok()?.into_inner())
    }

    /// Returns whether there is a disk that can be filled, with a node on it.
    pub fn can_fill_disk(&self) -> bool {
        self.has_small_disk && self.nodes[SMALL_DISK_SLOT].is_some()
    }

    /// Returns the directory on the small disk.
    pub fn small_disk(&self) -> PathBuf {
        data_dir(&self.home.path().join(format!("place{SMALL_DISK_SLOT}")))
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

/// Creates the object store and backup directories, and returns the settings that point to them.
///
/// The GC tolerance for unreferenced files stays at one day. Nothing else protects a file that a worker has not
/// reported yet, and faults move the clocks by hours.
fn storage_settings(home: &Path) -> Result<config::Settings> {
    let store = home.join(STORE_DIR);
    let backups = home.join(BACKUP_DIR);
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

fn slot_addresses(ports: &Ports, slot: usize) -> Addresses {
    ports.addrs(slot as u64 + 1)
}

/// Needs permission to mount. scripts/chaos provides it where possible, in a namespace that ends with the run.
pub fn mount_small_disk(directory: &Path) -> bool {
    let has_dir = std::fs::create_dir_all(directory).is_ok();
    let size = format!("size={SMALL_DISK_BYTES}");
    let allowed = std::env::var_os("ROOST_CHAOS_MAY_MOUNT").is_some();
    let mount = || Command::new("mount").args(["-t", "tmpfs", "-o", &size, "roost-chaos"]).arg(directory).output();
    has_dir && allowed && mount().is_ok_and(|output| output.status.success())
}
