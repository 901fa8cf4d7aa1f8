//! A three-node cluster of Roost or etcd, running in its own temporary directory.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use clap::ValueEnum;
use roost_raft::restore::restore;
use roost_raft::types::Member;
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::maintenance_client::MaintenanceClient;
use roost_state_machine::pb::etcd::api::{PutRequest, StatusRequest};
use tempfile::TempDir;

use crate::connect::connect;
use crate::env::BenchEnv;
use crate::ports;
use crate::process::Server;

const NODES: usize = 3;
pub const SECRET: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";
/// The key that the readiness check writes.
pub const READY_KEY: &[u8] = b"bench/ready";
/// How long a newly started node may take to accept its first write.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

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

/// Overrides of the default cluster configuration.
#[derive(Clone, Copy, Default)]
pub struct ClusterOptions<'a> {
    /// Extra YAML sections for Roost's configuration files.
    pub settings: &'a str,
    /// Extra environment variables for Roost.
    pub env_vars: &'a [(String, String)],
    /// A backup to restore Roost from before it starts.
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
    dir: TempDir,
}

impl Cluster {
    /// Starts three nodes and waits until a write through each of them succeeds.
    pub async fn start(env: &BenchEnv, side: Side) -> Result<Self> {
        Self::start_with(env, side, "").await
    }

    /// Like [`Self::start`], with extra YAML sections in Roost's configuration files.
    pub async fn start_with(env: &BenchEnv, side: Side, settings: &str) -> Result<Self> {
        Self::launch(env, side, ClusterOptions { settings, ..ClusterOptions::default() }).await
    }

    /// Starts three Roost nodes restored from a backup.
    pub async fn from_backup(env: &BenchEnv, settings: &str, backup: &Path) -> Result<Self> {
        Self::launch(env, Side::Roost, ClusterOptions { settings, backup: Some(backup), ..ClusterOptions::default() })
            .await
    }

    pub async fn launch(env: &BenchEnv, side: Side, options: ClusterOptions<'_>) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("roost-bench-").tempdir_in(&env.data_dir)?;
        let StartedNodes { servers, endpoints, internal, http } = match side {
            Side::Roost => start_roost(env, dir.path(), options)?,
            Side::Etcd => start_etcd(env, dir.path(), options.etcd_flags)?,
        };
        let mut cluster = Cluster { side, servers, endpoints, internal, http, dir };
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

    /// Returns `host:port` of each node's etcd API. Roost serves Milvus clients on the same addresses.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns `host:port` of each Roost node's internal listener, which Milvus nodes call. Empty for etcd.
    pub fn internal(&self) -> &[String] {
        &self.internal
    }

    /// Returns `host:port` of each Roost node's metrics listener. Empty for etcd.
    pub fn http(&self) -> &[String] {
        &self.http
    }

    /// Returns the process of a node.
    pub fn server(&mut self, node: usize) -> &mut Server {
        &mut self.servers[node]
    }

    /// Returns the node that reports itself as the leader.
    pub async fn leader(&self) -> Result<usize> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            for (node, endpoint) in self.endpoints.iter().enumerate() {
                if is_leader(endpoint).await.unwrap_or(false) {
                    return Ok(node);
                }
            }
            if Instant::now() > deadline {
                bail!("{} has no leader after {READY_TIMEOUT:?}", self.side);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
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
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

/// Waits until a write through a server succeeds.
pub async fn wait_for_write(server: &mut Server, endpoint: &str) -> Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while let Err(error) = put_ready_key(endpoint).await {
        server.ensure_running()?;
        if Instant::now() > deadline {
            bail!("not ready after {READY_TIMEOUT:?}: {error:#}\n{}", server.log_tail());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

async fn put_ready_key(endpoint: &str) -> Result<()> {
    let channel = connect(endpoint).await?;
    let request = PutRequest { key: READY_KEY.to_vec(), value: b"yes".to_vec(), ..Default::default() };
    tokio::time::timeout(Duration::from_secs(5), KvClient::new(channel).put(request)).await??;
    Ok(())
}

async fn is_leader(endpoint: &str) -> Result<bool> {
    let mut client = MaintenanceClient::new(connect(endpoint).await?);
    let status = tokio::time::timeout(Duration::from_secs(5), client.status(StatusRequest {})).await??.into_inner();
    let member_id = status.header.context("a status without a header")?.member_id;
    Ok(member_id != 0 && member_id == status.leader)
}

/// The processes and listen addresses of a newly started cluster.
struct StartedNodes {
    servers: Vec<Server>,
    endpoints: Vec<String>,
    internal: Vec<String>,
    http: Vec<String>,
}

fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Returns two ports for each node.
fn port_pairs() -> Result<Vec<(u16, u16)>> {
    (0..NODES).map(|_| Ok((ports::allocate()?, ports::allocate()?))).collect()
}

/// Starts etcd with its defaults, including fsync, and the given flags.
fn start_etcd(env: &BenchEnv, dir: &Path, flags: &[&str]) -> Result<StartedNodes> {
    let pairs = port_pairs()?;
    let members: Vec<String> =
        pairs.iter().enumerate().map(|(node, (_, peer))| format!("n{node}=http://127.0.0.1:{peer}")).collect();
    let mut servers = Vec::new();
    for (node, (client, peer)) in pairs.iter().enumerate() {
        let client = format!("http://127.0.0.1:{client}");
        let peer = format!("http://127.0.0.1:{peer}");
        let arguments = [
            format!("--name=n{node}"),
            format!("--data-dir={}", dir.join(format!("n{node}")).display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={}", members.join(",")),
        ];
        let arguments = arguments.iter().map(String::as_str).chain(flags.iter().copied());
        servers.push(Server::start(&format!("etcd{}", node + 1), dir, &env.etcd.program, arguments)?);
    }
    Ok(StartedNodes {
        servers,
        endpoints: pairs.iter().map(|(client, _)| loopback(*client)).collect(),
        internal: Vec::new(),
        http: Vec::new(),
    })
}

/// Starts Roost with its defaults, the etcd API and the given settings.
fn start_roost(env: &BenchEnv, dir: &Path, options: ClusterOptions) -> Result<StartedNodes> {
    let ClusterOptions { settings, env_vars, backup, .. } = options;
    let clients_and_peers = port_pairs()?;
    let internal_and_http = port_pairs()?;
    let mut members = String::new();
    let mut voters = BTreeMap::new();
    for (node, ((client, peer), (internal, _))) in clients_and_peers.iter().zip(&internal_and_http).enumerate() {
        members.push_str(&format!("    - {{ id: {}, peer: \"127.0.0.1:{peer}\",", node + 1));
        members.push_str(&format!(" client: \"127.0.0.1:{client}\", internal: \"127.0.0.1:{internal}\" }}\n"));
        voters.insert(
            node as u64 + 1,
            Member { peer: loopback(*peer), client: loopback(*client), internal: loopback(*internal) },
        );
    }
    if let Some(backup) = backup {
        restore_all(backup, dir, &voters)?;
    }
    let mut servers = Vec::new();
    for (node, ((client, peer), (internal, http))) in clients_and_peers.iter().zip(&internal_and_http).enumerate() {
        let id = node + 1;
        let file = dir.join(format!("roost{id}.yaml"));
        let text = format!(
            "node: {{ id: {id}, data_dir: \"{}\" }}\n\
             listen:\n  client: \"127.0.0.1:{client}\"\n  internal: \"127.0.0.1:{internal}\"\n  \
             peer: \"127.0.0.1:{peer}\"\n  http: \"127.0.0.1:{http}\"\n\
             etcd: {{ enabled: true }}\n{settings}\
             cluster:\n  secret: \"{SECRET}\"\n  initial_members:\n{members}",
            dir.join(format!("data{id}")).display(),
        );
        fs::write(&file, text).with_context(|| format!("writing {}", file.display()))?;
        let arguments = ["--config".as_ref(), file.as_os_str()];
        servers.push(Server::start_with(&format!("roost{id}"), dir, &env.roostd, arguments, env_vars)?);
    }
    Ok(StartedNodes {
        servers,
        endpoints: clients_and_peers.iter().map(|(client, _)| loopback(*client)).collect(),
        internal: internal_and_http.iter().map(|(internal, _)| loopback(*internal)).collect(),
        http: internal_and_http.iter().map(|(_, http)| loopback(*http)).collect(),
    })
}

fn restore_all(backup: &Path, dir: &Path, members: &BTreeMap<u64, Member>) -> Result<()> {
    std::thread::scope(|scope| {
        let spawn_restore =
            |&id: &u64| scope.spawn(move || restore(backup, &dir.join(format!("data{id}")), id, members, |_| Ok(())));
        for thread in members.keys().map(spawn_restore).collect::<Vec<_>>() {
            thread.join().map_err(|_| anyhow!("a restore panicked"))??;
        }
        Ok(())
    })
}
