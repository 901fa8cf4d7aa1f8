//! Three or five nodes that found their cluster by one `cluster.join`.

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
use crate::ctl::{Failed, Roostctl};
use crate::node::{Node, Program, data_dir};
use crate::support::client::Client;
use crate::support::config::SECRET;
use crate::support::ports::{Addresses, Ports};

/// Times are short where a step waits for them, and long where a busy machine would only elect leaders.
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
    Full,
    Removed,
    /// It has the disk of another cluster, and may have stopped for that.
    Foreign,
}

/// The places that clusters may share.
#[derive(Clone)]
pub struct SharedPlaces {
    pub store: PathBuf,
    pub backups: PathBuf,
}

pub struct Site {
    pub nodes: Vec<Node>,
    pub impairments: Vec<Option<Impairment>>,
    pub places: SharedPlaces,
    /// Each node has a small disk of its own, which can be filled.
    pub has_small_disks: bool,
    pub ports: Ports,
    pub problems_seen: RefCell<BTreeSet<String>>,
    roostd: PathBuf,
}

impl Site {
    /// Prepares nodes below `home`. With `like`, they have the addresses of that site, but reach only each other.
    pub fn new(home: &Path, program: &Program, places: SharedPlaces, size: usize, like: Option<&Site>) -> Result<Site> {
        let ports = Ports::claim();
        let addresses = |ports: &Ports| Vec::from_iter((1..=size as u64).map(|id| ports.of(id)));
        let (listen, advertised) = (addresses(&ports), addresses(like.map_or(&ports, |site| &site.ports)));
        let routes = routes(&advertised, &listen);
        let mut nodes = Vec::new();
        let mut has_small_disks = !checks::has_shipped_timeouts();
        for (node, listen) in listen.iter().enumerate() {
            let home = home.join(format!("node-{}", node + 1));
            has_small_disks = has_small_disks && mount_small_disk(&data_dir(&home));
            let config = configuration(node, &data_dir(&home), listen, &advertised, &places);
            // A second site has machines of its own.
            let id = node + 1 + like.map_or(0, |_| size);
            nodes.push(Node::new(id as u64, &home, program.clone(), routes.clone(), &config, false)?);
            nodes[node].has_shared_disk = true;
        }
        let (impairments, roostd) = (vec![None; size], program.roostd.clone());
        Ok(Site { nodes, impairments, places, has_small_disks, ports, problems_seen: RefCell::default(), roostd })
    }

    /// Prepares a cluster of one node with these addresses, and with a store of its own.
    pub fn lone_node(at: &Addresses, home: &Path, backups: &Path, program: &Program) -> Result<Node> {
        let places = SharedPlaces { store: home.join("store"), backups: backups.to_owned() };
        fs::create_dir_all(&places.store)?;
        let config = configuration(0, &data_dir(home), at, std::slice::from_ref(at), &places);
        Node::new(0, home, program.clone(), String::new(), &config, false)
    }

    pub fn all(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    /// Whether this node is sound, and the other sound ones are a majority.
    pub fn can_spare(&self, node: usize) -> bool {
        self.impairments[node].is_none() && (self.sound().len() - 1) * 2 > self.nodes.len()
    }

    pub fn at(&self, node: usize) -> Addresses {
        self.ports.of(node as u64 + 1)
    }

    /// Returns the nodes that must serve.
    pub fn sound(&self) -> Vec<usize> {
        self.all().filter(|node| self.impairments[*node].is_none()).collect()
    }

    pub fn is_whole(&self) -> bool {
        self.sound().len() == self.nodes.len()
    }

    /// Returns the addresses of one of the nodes that must serve.
    pub fn serving(&self) -> Addresses {
        let sound = self.sound();
        self.at(sound[rand::random_range(0..sound.len())])
    }

    pub fn client(&self) -> Client {
        Client::new(&self.serving())
    }

    pub fn roostctl(&self, nodes: &[usize]) -> Roostctl {
        Roostctl::beside(&self.roostd, nodes.iter().map(|node| self.at(*node).internal).collect())
    }

    /// Gives a command once. Its words have no blanks.
    pub async fn try_command(&self, line: &str) -> Result<Value, Failed> {
        let words: Vec<&str> = ["--yes", "--timeout=30"].into_iter().chain(line.split(' ')).collect();
        self.roostctl(&self.sound()).json(&words).await
    }

    /// Repeats a command until it succeeds.
    pub async fn command(&self, line: &str) -> Result<Value> {
        checks::insist(Promise::Progress, async || self.try_command(line).await.map_err(|failed| failed.text)).await
    }

    /// Gives a command that must not be executed twice, until `showing` prints `shown`.
    pub async fn achieve(&self, line: &str, showing: &str, shown: &str) -> Result<()> {
        checks::insist(Promise::Progress, async || {
            let outcome = self.try_command(line).await.map(drop).map_err(|failed| failed.text);
            let printed = self.try_command(showing).await.map_err(|failed| failed.text)?.to_string();
            if printed.contains(shown) { Ok(()) } else { Err(format!("{outcome:?}, and `{showing}` prints {printed}")) }
        })
        .await
    }

    pub async fn problems(&self) -> Value {
        let report = self.try_command("problems").await.unwrap_or_else(|failed| failed.output);
        let kinds = checks::items(&report["problems"]).iter().filter_map(|problem| problem["kind"].as_str());
        self.problems_seen.borrow_mut().extend(kinds.map(str::to_owned));
        report
    }

    /// Returns the warnings, errors and panics in the nodes' logs, without their digits.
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

    /// Gives the commands that the problems print, whatever comes of them.
    pub async fn follow_remedies(&self) -> Result<(), String> {
        let report = self.problems().await;
        let lines = checks::items(&report["problems"]).iter().flat_map(|problem| checks::items(&problem["commands"]));
        // A bundle would be left in the working directory.
        for line in lines.filter_map(Value::as_str).filter(|line| !line.contains("debug bundle")) {
            let words: Vec<&str> = ["--yes"].into_iter().chain(line.split(' ').skip(1)).collect();
            let _ = self.roostctl(&self.sound()).json(&words).await;
        }
        if report["complete"] == true { Ok(()) } else { Err(format!("the problems are {report}")) }
    }

    /// Gives a command on the machine of a stopped node.
    pub async fn offline(&self, node: usize, line: &str) -> Result<Value> {
        let config = format!("--config={}", self.nodes[node].config_file().display());
        let words: Vec<&str> = ["--yes"].into_iter().chain(line.split(' ')).chain([config.as_str()]).collect();
        self.roostctl(&[]).json(&words).await.map_err(|failed| Promise::Progress.broken(failed.text))
    }

    /// Returns the id under which a node is a member.
    pub async fn id_of(&self, node: usize) -> Result<u64> {
        let members = self.command("member list").await?;
        let is_there = |member: &&Value| member["address"]["peer"] == self.at(node).peer;
        let ids = checks::items(&members["members"]).iter().filter(is_there).filter_map(|member| member["id"].as_u64());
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
            // The mount ends with the run's namespace in any case.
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

fn configuration(node: usize, data: &Path, listen: &Addresses, all: &[Addresses], places: &SharedPlaces) -> String {
    let list: Vec<&String> = all.iter().map(|at| &at.peer).collect();
    let addresses =
        |at: &Addresses| format!("client: {:?}, internal: {:?}, peer: {:?}", at.client, at.internal, at.peer);
    let [tuning, cluster_tuning, store_tuning] =
        if checks::has_shipped_timeouts() { [""; 3] } else { [TUNING, CLUSTER_TUNING, STORE_TUNING] };
    format!(
        "{tuning}\
         etcd: {{ enabled: true }}\n\
         node: {{ name: roost-{number}, data_dir: {data:?} }}\n\
         listen: {{ {listened}, http: {http:?} }}\n\
         advertise: {{ {advertised} }}\n\
         cluster: {{ secret: {SECRET:?}, join: {list:?}, {cluster_tuning} }}\n\
         backup: {{ url: {backups:?}, keep: 2 }}\n\
         object_storage: {{ kind: local, root_path: {store:?}, {store_tuning} }}\n",
        number = node + 1,
        listened = addresses(listen),
        http = listen.http,
        advertised = addresses(&all[node]),
        backups = places.backups,
        store = places.store,
    )
}
