//! Three nodes of either side, in a separate directory that is removed with them.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use clap::ValueEnum;
use roost_core::pb::etcd::api::kv_client::KvClient;
use roost_core::pb::etcd::api::maintenance_client::MaintenanceClient;
use roost_core::pb::etcd::api::{PutRequest, StatusRequest};
use roost_raft::restore::restore;
use roost_raft::types::Member;
use tempfile::TempDir;

use crate::connect::connect;
use crate::lab::Lab;
use crate::ports;
use crate::process::Server;

const NODES: usize = 3;
pub const SECRET: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";
/// The key whose write shows that a server is ready.
pub const READY_KEY: &[u8] = b"bench/ready";
/// Time limit between the start of the processes and a write through each of them.
const READY_IN: Duration = Duration::from_secs(60);
const RETRY_EVERY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Side {
    Roost,
    /// etcd; in workloads with real nodes, Milvus' coordinators on it.
    #[value(alias = "milvus")]
    Etcd,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Roost => "Roost",
            Side::Etcd => "etcd",
        })
    }
}

/// What differs from the defaults.
#[derive(Clone, Copy, Default)]
pub struct Setup<'a> {
    /// Further sections in Roost's configuration files.
    pub settings: &'a str,
    /// Further variables in the environment of Roost.
    pub variables: &'a [(String, String)],
    /// The backup whose state Roost begins with.
    pub backup: Option<&'a Path>,
    pub etcd_flags: &'a [&'a str],
}

/// A running cluster. Dropping it kills the servers, then removes their data.
pub struct Cluster {
    side: Side,
    servers: Vec<Server>,
    endpoints: Vec<String>,
    internal: Vec<String>,
    http: Vec<String>,
    home: TempDir,
}

impl Cluster {
    /// Starts three nodes and waits until a write through each of them succeeds.
    pub async fn start(lab: &Lab, side: Side) -> Result<Self> {
        Self::start_with(lab, side, "").await
    }

    /// Does the same with further sections in Roost's configuration files.
    pub async fn start_with(lab: &Lab, side: Side, settings: &str) -> Result<Self> {
        Self::start_as(lab, side, Setup { settings, ..Setup::default() }).await
    }

    /// Starts three nodes of Roost with exactly the state of a backup.
    pub async fn restored(lab: &Lab, settings: &str, backup: &Path) -> Result<Self> {
        Self::start_as(lab, Side::Roost, Setup { settings, backup: Some(backup), ..Setup::default() }).await
    }

    pub async fn start_as(lab: &Lab, side: Side, setup: Setup<'_>) -> Result<Self> {
        let home = tempfile::Builder::new().prefix("roost-bench-").tempdir_in(&lab.data)?;
        let Started { servers, endpoints, internal, http } = match side {
            Side::Roost => start_roost(lab, home.path(), setup)?,
            Side::Etcd => start_etcd(lab, home.path(), setup.etcd_flags)?,
        };
        let mut cluster = Cluster { side, servers, endpoints, internal, http, home };
        for node in 0..NODES {
            cluster.wait_ready(node).await?;
        }
        Ok(cluster)
    }

    /// Waits until a write through a node succeeds.
    pub async fn wait_ready(&mut self, node: usize) -> Result<()> {
        let ready = wait_for_write(&mut self.servers[node], &self.endpoints[node]).await;
        ready.with_context(|| format!("node {} of {}", node + 1, self.side))
    }

    /// Returns `host:port` of each node's etcd API. Milvus' clients use the same addresses of Roost.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns `host:port` of each of Roost's listeners for Milvus' own processes.
    pub fn internal(&self) -> &[String] {
        &self.internal
    }

    /// Returns `host:port` of each of Roost's listeners for metrics.
    pub fn http(&self) -> &[String] {
        &self.http
    }

    /// Returns the process of a node.
    pub fn server(&mut self, node: usize) -> &mut Server {
        &mut self.servers[node]
    }

    /// Returns the node that reports itself as the leader.
    pub async fn leader(&self) -> Result<usize> {
        let deadline = Instant::now() + READY_IN;
        loop {
            for (node, endpoint) in self.endpoints.iter().enumerate() {
                if leads(endpoint).await.unwrap_or(false) {
                    return Ok(node);
                }
            }
            if Instant::now() > deadline {
                bail!("{} has no leader after {READY_IN:?}", self.side);
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    /// Returns the current memory use of all nodes.
    pub fn resident_bytes(&self) -> Result<u64> {
        self.servers.iter().map(Server::resident_bytes).sum()
    }

    /// Returns the bytes that all nodes have written to the disk since their start.
    pub fn written_bytes(&self) -> Result<u64> {
        self.servers.iter().map(Server::written_bytes).sum()
    }

    /// Returns the CPU time of all nodes since their start.
    pub fn cpu(&self) -> Result<Duration> {
        self.servers.iter().map(Server::cpu).sum()
    }

    /// Returns the directory of the cluster, for data that should be removed with it.
    pub fn home(&self) -> &Path {
        self.home.path()
    }
}

/// Waits until a write through a server succeeds.
pub async fn wait_for_write(server: &mut Server, endpoint: &str) -> Result<()> {
    let deadline = Instant::now() + READY_IN;
    while let Err(error) = write_through(endpoint).await {
        server.check()?;
        if Instant::now() > deadline {
            bail!("not ready after {READY_IN:?}: {error:#}\n{}", server.log_tail());
        }
        tokio::time::sleep(RETRY_EVERY).await;
    }
    Ok(())
}

/// Writes a key that no workload counts.
async fn write_through(endpoint: &str) -> Result<()> {
    let channel = connect(endpoint).await?;
    let request = PutRequest { key: READY_KEY.to_vec(), value: b"yes".to_vec(), ..Default::default() };
    tokio::time::timeout(Duration::from_secs(5), KvClient::new(channel).put(request)).await??;
    Ok(())
}

async fn leads(endpoint: &str) -> Result<bool> {
    let mut client = MaintenanceClient::new(connect(endpoint).await?);
    let status = tokio::time::timeout(Duration::from_secs(5), client.status(StatusRequest {})).await??.into_inner();
    let own = status.header.context("a status without a header")?.member_id;
    Ok(own != 0 && own == status.leader)
}

/// The result of starting one side.
struct Started {
    servers: Vec<Server>,
    endpoints: Vec<String>,
    internal: Vec<String>,
    http: Vec<String>,
}

fn local(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Returns two ports for each node.
fn port_pairs() -> Result<Vec<(u16, u16)>> {
    (0..NODES).map(|_| Ok((ports::free()?, ports::free()?))).collect()
}

/// Starts etcd with its defaults, including fsync, and the given flags.
fn start_etcd(lab: &Lab, home: &Path, flags: &[&str]) -> Result<Started> {
    let pairs = port_pairs()?;
    let members: Vec<String> =
        pairs.iter().enumerate().map(|(node, (_, peer))| format!("n{node}=http://127.0.0.1:{peer}")).collect();
    let mut servers = Vec::new();
    for (node, (client, peer)) in pairs.iter().enumerate() {
        let client = format!("http://127.0.0.1:{client}");
        let peer = format!("http://127.0.0.1:{peer}");
        let arguments = [
            format!("--name=n{node}"),
            format!("--data-dir={}", home.join(format!("n{node}")).display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={}", members.join(",")),
        ];
        let arguments = arguments.iter().map(String::as_str).chain(flags.iter().copied());
        servers.push(Server::start(&format!("etcd{}", node + 1), home, &lab.etcd.program, arguments)?);
    }
    Ok(Started {
        servers,
        endpoints: pairs.iter().map(|(client, _)| local(*client)).collect(),
        internal: Vec::new(),
        http: Vec::new(),
    })
}

/// Starts Roost with its defaults, the etcd API and the given settings.
fn start_roost(lab: &Lab, home: &Path, setup: Setup) -> Result<Started> {
    let Setup { settings, variables, backup, .. } = setup;
    let clients_and_peers = port_pairs()?;
    let internal_and_http = port_pairs()?;
    let (mut members, mut voters) = (String::new(), BTreeMap::new());
    for (node, ((client, peer), (internal, _))) in clients_and_peers.iter().zip(&internal_and_http).enumerate() {
        members.push_str(&format!("    - {{ id: {}, peer: \"127.0.0.1:{peer}\",", node + 1));
        members.push_str(&format!(" client: \"127.0.0.1:{client}\", internal: \"127.0.0.1:{internal}\" }}\n"));
        voters
            .insert(node as u64 + 1, Member { peer: local(*peer), client: local(*client), internal: local(*internal) });
    }
    if let Some(backup) = backup {
        restore_all(backup, home, &voters)?;
    }
    let mut servers = Vec::new();
    for (node, ((client, peer), (internal, http))) in clients_and_peers.iter().zip(&internal_and_http).enumerate() {
        let id = node + 1;
        let file = home.join(format!("roost{id}.yaml"));
        let text = format!(
            "node: {{ id: {id}, data_dir: \"{}\" }}\n\
             listen:\n  client: \"127.0.0.1:{client}\"\n  internal: \"127.0.0.1:{internal}\"\n  \
             peer: \"127.0.0.1:{peer}\"\n  http: \"127.0.0.1:{http}\"\n\
             etcd: {{ enabled: true }}\n{settings}\
             cluster:\n  secret: \"{SECRET}\"\n  initial_members:\n{members}",
            home.join(format!("data{id}")).display(),
        );
        fs::write(&file, text).with_context(|| format!("writing {}", file.display()))?;
        let arguments = ["--config".as_ref(), file.as_os_str()];
        servers.push(Server::start_with(&format!("roost{id}"), home, &lab.roostd, arguments, variables)?);
    }
    Ok(Started {
        servers,
        endpoints: clients_and_peers.iter().map(|(client, _)| local(*client)).collect(),
        internal: internal_and_http.iter().map(|(internal, _)| local(*internal)).collect(),
        http: internal_and_http.iter().map(|(_, http)| local(*http)).collect(),
    })
}

fn restore_all(backup: &Path, home: &Path, members: &BTreeMap<u64, Member>) -> Result<()> {
    std::thread::scope(|scope| {
        let one =
            |&id: &u64| scope.spawn(move || restore(backup, &home.join(format!("data{id}")), id, members, |_| Ok(())));
        for thread in members.keys().map(one).collect::<Vec<_>>() {
            thread.join().map_err(|_| anyhow!("a restore panicked"))??;
        }
        Ok(())
    })
}
