//! The nodes of one cluster on loopback, each a process with its own directory. Dropping the cluster kills the
//! processes and removes the directories.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use roost_state_machine::pb::admin::LeaderShowRequest;
use roost_state_machine::pb::admin::admin_client::AdminClient;
use tempfile::TempDir;

use super::client::{Client, channel};
use super::config::{self, Settings};
use super::ctl::{self, CmdOutput};
use super::node::Node;
use super::ports::{Addresses, Ports};
use super::program::program;
use super::sim::Sim;
use super::wait::soon;

/// The maximum time for a graceful stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Cluster {
    // Declared before the directory, so that the processes have ended when the directory is removed.
    nodes: BTreeMap<u64, Node>,
    ports: Ports,
    settings: Settings,
    home: TempDir,
}

impl Cluster {
    /// Starts `size` nodes with ids from 1, and waits for a leader.
    pub async fn start(size: u64) -> Self {
        Self::start_with(size, Settings::new()).await
    }

    pub async fn start_with(size: u64, settings: Settings) -> Self {
        let mut cluster = Self::prepare(size, settings);
        cluster.start_all();
        cluster.ready().await;
        cluster
    }

    /// Creates the directories and the configuration, but starts no process.
    pub fn prepare(size: u64, settings: Settings) -> Self {
        let home = tempfile::Builder::new().prefix("roost-it-").tempdir().unwrap();
        let mut cluster = Cluster { nodes: BTreeMap::new(), ports: Ports::claim(), settings, home };
        let members: Vec<(u64, Addresses)> = (1..=size).map(|id| (id, cluster.ports.addrs(id))).collect();
        for (id, _) in &members {
            cluster.create_node(*id, &members);
        }
        cluster
    }

    fn create_node(&mut self, id: u64, members: &[(u64, Addresses)]) {
        let home = self.home.path().join(format!("node{id}"));
        let addrs = self.ports.addrs(id);
        let yaml = config::yaml(id, &home.join("data"), &addrs, members);
        let mut node = Node::new(id, home, &yaml);
        node.settings = self.settings.clone();
        self.nodes.insert(id, node);
    }

    /// Starts a node with an empty disk that no configuration lists. The node waits until it is added.
    pub fn start_unlisted(&mut self, id: u64) {
        self.create_node(id, &[]);
        self.node(id).start();
    }

    /// Configures a node with a name and with `seeds` as `cluster.join`. `id` is then only its number in this test.
    pub fn configure_join(&mut self, id: u64, seeds: &[u64]) {
        self.create_node(id, &[]);
        let list: Vec<String> = seeds.iter().map(|id| self.addrs(*id).peer).collect();
        self.node(id).settings.extend([
            ("ROOST_NODE_ID", "auto".to_owned()),
            ("ROOST_NODE_NAME", format!("roost-{id}")),
            ("ROOST_CLUSTER_JOIN", list.join(",")),
            ("ROOST_CLUSTER_REPLACE_AFTER_MS", "1s".to_owned()),
        ]);
    }

    /// Starts simulated Milvus nodes that know all endpoints. Their control API takes a port of node `unused_id`.
    pub fn start_sim(&self, unused_id: u64, flags: &[&str]) -> Sim {
        let mut arguments: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        arguments.extend(self.endpoints().iter().map(|endpoint| format!("--endpoint={endpoint}")));
        arguments.extend(self.ids().iter().map(|id| format!("--etcd-endpoint={}", self.addrs(*id).client)));
        Sim::start(&program("roost-sim"), self.home(), &self.addrs(unused_id).client, &arguments).unwrap()
    }

    pub fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub fn log_of(&self, id: u64) -> String {
        self.nodes[&id].log()
    }

    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the running nodes that are not paused.
    pub fn live_nodes(&mut self) -> Vec<u64> {
        self.nodes.values_mut().filter_map(|node| node.is_live().then_some(node.id)).collect()
    }

    pub fn addrs(&self, id: u64) -> Addresses {
        self.ports.addrs(id)
    }

    pub fn home(&self) -> &Path {
        self.home.path()
    }

    pub fn start_all(&mut self) {
        for node in self.nodes.values_mut() {
            node.start();
        }
    }

    pub fn kill_all(&mut self) {
        for node in self.nodes.values_mut() {
            node.kill();
        }
    }

    pub fn restart(&mut self, id: u64) {
        self.node(id).kill();
        self.node(id).start();
    }

    /// Sends SIGTERM, and waits until the process has exited gracefully.
    pub async fn stop(&mut self, id: u64) {
        let node = self.node(id);
        node.terminate();
        soon("the stopped node exits", async || (!node.is_running()).then_some(())).await;
        assert!(node.wait_exit(STOP_TIMEOUT).success(), "node {id} exits with code 0");
    }

    pub fn client(&self, id: u64) -> Client {
        Client::new(&self.addrs(id))
    }

    /// Waits until every running node follows the same leader and serves a linearizable read.
    pub async fn ready(&mut self) {
        self.leader().await;
        for id in self.live_nodes() {
            let client = self.client(id);
            soon(&format!("node {id} serves"), async || client.names().await.ok()).await;
        }
    }

    /// Waits until all running nodes name the same leader, which must be one of them. Returns its id.
    pub async fn leader(&mut self) -> u64 {
        let mut dead = None;
        let leader = soon("the nodes agree on a leader", async || {
            let live_nodes = self.live_nodes();
            if let Some(node) =
                self.nodes.values_mut().find_map(|node| (!node.paused && node.has_exited()).then_some(node.id))
            {
                dead = Some(node);
                return Some(0);
            }
            let mut reported = Vec::new();
            for id in &live_nodes {
                reported.push(self.leader_of(*id).await?);
            }
            let (first, others) = reported.split_first()?;
            (live_nodes.contains(&first.1) && others.iter().all(|other| other == first)).then_some(first.1)
        })
        .await;
        assert!(dead.is_none(), "node {dead:?} exited unexpectedly");
        leader
    }

    /// Transfers the leadership to node `id`. Retries, because a transfer may fail on a busy machine.
    pub async fn transfer_to(&mut self, id: u64) {
        soon(&format!("the leadership is transferred to node {id}"), async || {
            let is_done = self.ctl(&["--yes", "leader", "transfer", &id.to_string()]).await.code == 0;
            (is_done && self.leader().await == id).then_some(())
        })
        .await;
    }

    /// Returns term and leader, as a node reports them.
    pub async fn leader_of(&self, id: u64) -> Option<(u64, u64)> {
        let mut client = AdminClient::new(channel(&self.addrs(id).internal));
        let call = tokio::time::timeout(Duration::from_secs(1), client.leader_show(LeaderShowRequest {}));
        let response = call.await.ok()?.ok()?.into_inner();
        Some((response.term, response.leader?))
    }

    /// Returns the running nodes that do not lead.
    pub async fn followers(&mut self) -> Vec<u64> {
        let leader = self.leader().await;
        self.live_nodes().into_iter().filter(|id| *id != leader).collect()
    }

    /// Returns the internal addresses of all nodes, including dead ones. roostctl finds one that responds.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.keys().map(|id| self.addrs(*id).internal).collect()
    }

    pub async fn ctl(&self, args: &[&str]) -> CmdOutput {
        ctl::run(&self.endpoints(), args).await
    }

    /// Waits until `roostctl problems` lists a problem of this kind.
    pub async fn wait_for_problem(&self, kind: &str) {
        let problems = async || self.ctl(&["--secret", config::SECRET, "problems"]).await.stdout;
        soon(kind, async || problems().await.contains(&format!("[{kind}]")).then_some(())).await;
    }

    /// Waits until a complete report lacks this kind.
    pub async fn wait_for_end_of_problem(&self, kind: &str) {
        soon(&format!("{kind} ends"), async || {
            let stdout = self.ctl(&["--secret", config::SECRET, "-o", "json", "problems"]).await.stdout;
            let report: serde_json::Value = serde_json::from_str(&stdout).ok()?;
            let is_shown = report["problems"].as_array()?.iter().any(|problem| problem["kind"] == kind);
            (report["complete"] == true && !is_shown).then_some(())
        })
        .await;
    }

    pub async fn wait_for_log_line(&self, id: u64, text: &str) {
        soon(text, async || self.log_of(id).contains(text).then_some(())).await;
    }

    /// Waits until no broadcast is in flight.
    pub async fn wait_for_broadcasts(&self) {
        soon("every broadcast has finished", async || {
            let list = self.ctl(&["-o", "json", "broadcast", "list"]).await.json();
            (list["pending"] == 0).then_some(())
        })
        .await;
    }

    /// Returns the state hash of all members at one index, which must be equal.
    pub async fn hash(&self) -> String {
        let hashes = self.ctl(&["-o", "json", "--timeout", "30s", "state", "hash", "--all"]).await.json();
        assert_eq!(hashes["equal"], true, "{hashes}");
        hashes["nodes"][0]["hash"].as_str().unwrap().to_owned()
    }
}
