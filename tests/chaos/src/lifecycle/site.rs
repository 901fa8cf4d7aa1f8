//! A site: three or five Roost nodes that bootstrap a cluster from the same `cluster.join` list.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use super::checks::{self, Promise};
use crate::cluster::mount_small_disk;
use crate::ctl::{CtlError, Roostctl};
use crate::node::{LaunchConfig, Node, data_dir};
use crate::support::client::Client;
use crate::support::config::SECRET;
use crate::support::ports::{Addresses, Ports};

/// Timeouts are short where a step waits for them, and long where a busy machine would cause spurious elections.
const TUNING: &str = "\
raft: { heartbeat_ms: 150, election_min_ms: 700, election_max_ms: 1000, quorum_loss_probe_ms: 3000 }
storage: { min_free_bytes: 67108864, ballast_bytes: 0, block_cache_bytes: 8388608, write_buffer_bytes: 16777216 }
";
const CLUSTER_TUNING: &str = "replace_after_ms: 2000";
const STORE_TUNING: &str = "gc_interval_ms: 2000, gc_heartbeat_ms: 700, gc_drop_tolerance_ms: 1000";

/// Why a node is not expected to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    Down,
    Unreachable,
    DiskFull,
    Removed,
    /// The node's disk belongs to another cluster, so the node may have exited.
    ForeignDisk,
}

/// The object store and backup directories, which clusters may share.
#[derive(Clone)]
pub struct StorageDirs {
    pub store: PathBuf,
    pub backups: PathBuf,
}

pub struct Site {
    pub nodes: Vec<Node>,
    pub impairments: Vec<Option<Impairment>>,
    pub dirs: StorageDirs,
    /// Each node has a small disk of its own, which can be filled.
    pub has_small_disks: bool,
    pub ports: Ports,
    pub problems_seen: RefCell<BTreeSet<String>>,
    roostd: PathBuf,
}

impl Site {
    /// Creates nodes under `home`. With `original`, they advertise that site's addresses, but reach only each other.
    pub fn new(
        home: &Path,
        program: &LaunchConfig,
        dirs: StorageDirs,
        size: usize,
        original: Option<&Site>,
    ) -> Result<Site> {
        let ports = Ports::claim();
        let addresses = |ports: &Ports| Vec::from_iter((1..=size as u64).map(|id| ports.addrs(id)));
        let listen = addresses(&ports);
        let advertised = addresses(original.map_or(&ports, |site| &site.ports));
        let routes = routes(&advertised, &listen);
        let mut nodes = Vec::new();
        let mut has_small_disks = !checks::uses_default_timeouts();
        for (node, listen) in listen.iter().enumerate() {
            let home = home.join(format!("node-{}", node + 1));
            has_small_disks = has_small_disks && mount_small_disk(&data_dir(&home));
            let config = build_config(node, &data_dir(&home), listen, &advertised, &dirs);
            // A second site runs on separate simulated hosts.
            let id = node + 1 + original.map_or(0, |_| size);
            nodes.push(Node::new(id as u64, &home, program.clone(), routes.clone(), &config, false)?);
            nodes[node].has_shared_disk = true;
        }
        let impairments = vec![None; size];
        let roostd = program.roostd.clone();
        Ok(Site { nodes, impairments, dirs, has_small_disks, ports, problems_seen: RefCell::default(), roostd })
    }

    /// Creates a single-node cluster with these addresses and its own object store.
    pub fn standalone_node(addrs: &Addresses, home: &Path, backups: &Path, program: &LaunchConfig) -> Result<Node> {
        let dirs = StorageDirs { store: home.join("store"), backups: backups.to_owned() };
        fs::create_dir_all(&dirs.store)?;
        let config = build_config(0, &data_dir(home), addrs, std::slice::from_ref(addrs), &dirs);
        Node::new(0, home, program.clone(), String::new(), &config, false)
    }

    pub fn indexes(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    /// Whether this node is healthy, and the other healthy nodes form a majority without it.
    pub fn can_spare(&self, node: usize) -> bool {
        self.impairments[node].is_none() && (self.healthy().len() - 1) * 2 > self.nodes.len()
    }

    pub fn addrs(&self, node: usize) -> Addresses {
        self.ports.addrs(node as u64 + 1)
    }

    pub fn healthy(&self) -> Vec<usize> {
        self.indexes().filter(|node| self.impairments[*node].is_none()).collect()
    }

    pub fn is_whole(&self) -> bool {
        self.healthy().len() == self.nodes.len()
    }

    /// Returns the addresses of a random healthy node.
    pub fn any_healthy(&self) -> Addresses {
        let healthy = self.healthy();
        self.addrs(healthy[rand::random_range(0..healthy.len())])
    }

    pub fn client(&self) -> Client {
        Client::new(&self.any_healthy())
    }

    pub fn roostctl(&self, nodes: &[usize]) -> Roostctl {
        Roostctl::next_to(&self.roostd, nodes.iter().map(|node| self.addrs(*node).internal).collect())
    }

    /// Runs a `roostctl` command once. `line` is split at spaces, without quoting.
    pub async fn try_command(&self, line: &str) -> Result<Value, CtlError> {
        let args: Vec<&str> = ["--yes", "--timeout=30"].into_iter().chain(line.split(' ')).collect();
        self.roostctl(&self.healthy()).run_json(&args).await
    }

    /// Retries a `roostctl` command until it succeeds.
    pub async fn command(&self, line: &str) -> Result<Value> {
        checks::insist(Promise::Progress, async || self.try_command(line).await.map_err(|err| err.text)).await
    }

    /// Retries a command that cannot succeed twice, until `query` prints `expected`.
    pub async fn command_until(&self, line: &str, query: &str, expected: &str) -> Result<()> {
        checks::insist(Promise::Progress, async || {
            let outcome = self.try_command(line).await.map(drop).map_err(|err| err.text);
            let output = self.try_command(query).await.map_err(|err| err.text)?.to_string();
            if output.contains(expected) { Ok(()) } else { Err(format!("{outcome:?}, and `{query}` prints {output}")) }
        })
        .await
    }

    pub async fn problems(&self) -> Value {
        self.problems_at(&self.healthy()).await
    }

    pub async fn problems_at(&self, nodes: &[usize]) -> Value {
        let args = ["--yes", "--timeout=30", "problems"];
        let report = self.roostctl(nodes).run_json(&args).await.unwrap_or_else(|err| err.output);
        let kinds = checks::items(&report["problems"]).iter().filter_map(|problem| problem["kind"].as_str());
        self.problems_seen.borrow_mut().extend(kinds.map(str::to_owned));
        report
    }

    /// Returns the warnings, errors and panics in the nodes' logs, with digits stripped.
    pub fn warnings(&self) -> Result<BTreeSet<String>> {
        let is_warning = |line: &&str| [" WARN ", " ERROR ", "panicked"].iter().any(|word| line.contains(word));
        let mut warnings = BTreeSet::new();
        for node in self.nodes.iter().filter(|node| node.log().exists()) {
            let log = fs::read(node.log())?;
            let log = String::from_utf8_lossy(&log);
            warnings.extend(log.lines().filter(is_warning).map(|line| line.replace(char::is_numeric, "")));
        }
        Ok(warnings)
    }

    /// Runs the commands that `roostctl problems` suggests, and ignores their results.
    pub async fn apply_remedies(&self) -> Result<(), String> {
        let report = self.problems().await;
        let lines = checks::items(&report["problems"]).iter().flat_map(|problem| checks::items(&problem["commands"]));
        // Skip `debug bundle`, which would leave a file in the working directory.
        for line in lines.filter_map(Value::as_str).filter(|line| !line.contains("debug bundle")) {
            let args: Vec<&str> = ["--yes"].into_iter().chain(line.split(' ').skip(1)).collect();
            let _ = self.roostctl(&self.healthy()).run_json(&args).await;
        }
        if report["complete"] == true { Ok(()) } else { Err(format!("the problems are {report}")) }
    }

    /// Runs a command on the machine of a stopped node.
    pub async fn offline_command(&self, node: usize, line: &str) -> Result<Value> {
        let config = format!("--config={}", self.nodes[node].config_file().display());
        let args: Vec<&str> = ["--yes"].into_iter().chain(line.split(' ')).chain([config.as_str()]).collect();
        self.roostctl(&[]).run_json(&args).await.map_err(|err| Promise::Progress.violation(err.text))
    }

    /// Returns the Raft member id of a node.
    pub async fn id_of(&self, node: usize) -> Result<u64> {
        let members = self.command("member list").await?;
        let has_address = |member: &&Value| member["address"]["peer"] == self.addrs(node).peer;
        let ids =
            checks::items(&members["members"]).iter().filter(has_address).filter_map(|member| member["id"].as_u64());
        ids.max().with_context(|| format!("node {} is not among {members}", node + 1))
    }

    pub fn kill_all(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Node::kill)
    }

    pub fn start_all(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Node::start)
    }

    /// Stops a node, and empties its data directory, which may be a mount point.
    pub fn wipe(&mut self, node: usize) -> Result<()> {
        self.nodes[node].kill()?;
        for entry in fs::read_dir(self.nodes[node].data_dir())? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        Ok(())
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = self.kill_all();
        for node in self.nodes.iter().filter(|_| self.has_small_disks) {
            // Failure is harmless: the mount disappears with the run's namespace.
            let _ = Command::new("umount").arg(node.data_dir()).output();
        }
    }
}

/// Returns the shim's routes from the advertised ports to those on which the nodes listen.
fn routes(advertised: &[Addresses], listen: &[Addresses]) -> String {
    let port = |address: &str| address.rsplit(':').next().unwrap_or_default().to_owned();
    let pairs = advertised
        .iter()
        .zip(listen)
        .flat_map(|(from, to)| [(&from.client, &to.client), (&from.internal, &to.internal), (&from.peer, &to.peer)]);
    pairs.map(|(from, to)| format!("{}={}", port(from), port(to))).collect::<Vec<_>>().join(",")
}

fn build_config(node: usize, data: &Path, listen: &Addresses, all: &[Addresses], dirs: &StorageDirs) -> String {
    let peers: Vec<&String> = all.iter().map(|addrs| &addrs.peer).collect();
    let addresses = |addrs: &Addresses| {
        format!("client: {:?}, internal: {:?}, peer: {:?}", addrs.client, addrs.internal, addrs.peer)
    };
    let [tuning, cluster_tuning, store_tuning] =
        if checks::uses_default_timeouts() { [""; 3] } else { [TUNING, CLUSTER_TUNING, STORE_TUNING] };
    format!(
        "{tuning}\
         etcd: {{ enabled: true }}\n\
         node: {{ name: roost-{number}, data_dir: {data:?} }}\n\
         listen: {{ {listened}, http: {http:?} }}\n\
         advertise: {{ {advertised} }}\n\
         cluster: {{ secret: {SECRET:?}, join: {peers:?}, {cluster_tuning} }}\n\
         backup: {{ url: {backups:?}, keep: 2 }}\n\
         object_storage: {{ kind: local, root_path: {store:?}, {store_tuning} }}\n",
        number = node + 1,
        listened = addresses(listen),
        http = listen.http,
        advertised = addresses(&all[node]),
        backups = dirs.backups,
        store = dirs.store,
    )
}
