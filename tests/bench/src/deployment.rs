//! A Milvus cluster coordinated either by three Roost nodes or by mixcoord on a three-node etcd. Both sides use the
//! same real Milvus nodes. Without `--milvus`, Roost runs alone.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cluster::{Cluster, ClusterOptions, Side};
use crate::env::BenchEnv;
use crate::full_log;
use crate::nodes::MilvusNodes;
use crate::process::{cpu_of, resident_bytes_of};
use crate::report::Sample;

/// The addresses that the launcher configures. The ports are free because the benchmark runs in an isolated network.
const PROXY_ADDRESS: &str = "127.0.0.1:19530";
const MIXCOORD_ADDRESS: &str = "127.0.0.1:22125";
/// The flags from Milvus' Docker Compose file.
const ETCD_FLAGS: [&str; 3] =
    ["--auto-compaction-mode=revision", "--auto-compaction-retention=1000", "--quota-backend-bytes=4294967296"];

/// The components of a deployment.
#[derive(Clone, Copy)]
pub struct Topology {
    /// The value of Milvus' `mq.type`.
    pub wal: &'static str,
    pub roles: &'static [&'static str],
    /// Whether to run a second mixcoord as a standby.
    pub standby: bool,
    /// Whether to fill Roost's Raft log before the workload starts.
    pub full_log: bool,
    /// Further lines of Roost's configuration file.
    pub settings: &'static str,
}

impl Topology {
    pub const ONE_OF_EACH: Topology = Topology {
        wal: "woodpecker",
        roles: &["streamingnode", "querynode", "datanode", "proxy"],
        standby: false,
        full_log: false,
        settings: "",
    };
    /// For workloads that first create many collections. On Woodpecker, Milvus creates only five per second.
    pub const ON_KAFKA: Topology = Topology { wal: "kafka", ..Topology::ONE_OF_EACH };
}

pub struct Deployment {
    /// Declared before `cluster` so that the Milvus nodes are stopped first on drop.
    nodes: Option<MilvusNodes>,
    pub cluster: Cluster,
    side: Side,
    /// The process id of the active mixcoord.
    mixcoord_pid: Option<u32>,
    /// How the report names the Milvus side.
    peer: String,
}

impl Deployment {
    /// Starts the deployment and waits until it serves clients.
    pub async fn start(env: &BenchEnv, side: Side, topology: Topology) -> Result<Self> {
        let mut settings = if topology.full_log { full_log::SETTINGS } else { "" }.to_owned() + topology.settings;
        let mut nodes = None;
        let mut env_vars = BTreeMap::new();
        if let Some(milvus) = &env.milvus {
            let dir = tempfile::Builder::new().prefix("roost-bench-").tempdir_in(&env.data_dir)?;
            env_vars = nodes
                .insert(MilvusNodes::prepare(milvus, dir, topology.wal, topology.roles)?)
                .call("variables", json!({}))?;
            settings += &format!("milvus: {{ config_dir: {:?} }}\n", milvus.configs);
        }
        let env_vars: Vec<(String, String)> = env_vars.into_iter().collect();
        let options =
            ClusterOptions { settings: &settings, env_vars: &env_vars, etcd_flags: &ETCD_FLAGS, backup: None };
        let cluster = Cluster::launch(env, side, options).await?;
        if topology.full_log {
            full_log::fill(&cluster).await?;
        }
        let mut deployment = Deployment { nodes, cluster, side, mixcoord_pid: None, peer: String::new() };
        if deployment.nodes.is_some() {
            deployment.start_nodes(env, topology)?;
        }
        Ok(deployment)
    }

    fn start_nodes(&mut self, env: &BenchEnv, topology: Topology) -> Result<()> {
        let mixcoords = if self.side == Side::Roost { 0 } else { 1 + usize::from(topology.standby) };
        let etcd = self.cluster.endpoints().join(",");
        let arguments = json!({ "etcd": etcd, "mixcoords": mixcoords, "entries": self.endpoints() });
        let version: String = self.call("start", arguments)?;
        self.peer = format!("the coordinators of Milvus {version} on three nodes of {}", env.etcd);
        if mixcoords > 0 {
            self.mixcoord_pid = Some(self.call("mixcoord", json!({}))?);
        }
        Ok(())
    }

    /// Calls a method of the nodes' launcher.
    pub fn call<T: DeserializeOwned>(&mut self, method: &str, arguments: Value) -> Result<T> {
        self.nodes.as_mut().context("this workload needs --milvus")?.call(method, arguments)
    }

    /// Returns the addresses that clients call: Roost's nodes, or the proxy.
    pub fn endpoints(&self) -> Vec<String> {
        match self.side {
            Side::Roost => self.cluster.endpoints().to_vec(),
            Side::Etcd => vec![PROXY_ADDRESS.to_owned()],
        }
    }

    /// Returns a client address other than the active coordinator's, since most clients connect to another node.
    pub async fn endpoint(&self) -> Result<String> {
        let mut endpoints = self.endpoints();
        let after_leader = self.cluster.leader().await? + 1;
        Ok(endpoints.swap_remove(after_leader % endpoints.len()))
    }

    /// Returns the address at which Milvus' nodes call the active coordinator.
    pub async fn coordinator(&self) -> Result<String> {
        Ok(match self.side {
            Side::Roost => self.cluster.internal()[self.cluster.leader().await?].clone(),
            Side::Etcd => MIXCOORD_ADDRESS.to_owned(),
        })
    }

    /// Returns the process id of the active coordinator.
    pub async fn coordinator_pid(&mut self) -> Result<u32> {
        let leader = self.cluster.leader().await?;
        Ok(self.mixcoord_pid.unwrap_or(self.cluster.server(leader).pid()))
    }

    /// Returns the CPU time of Roost, or that of mixcoord and etcd.
    pub fn cpu(&self) -> Result<Duration> {
        Ok(self.cluster.cpu()? + self.mixcoord_pid.map_or(Ok(Duration::ZERO), cpu_of)?)
    }

    /// Returns the CPU time of the proxy and of the query, streaming and data nodes.
    pub fn nodes_cpu(&mut self) -> Result<Duration> {
        self.call::<Vec<u32>>("node_pids", json!({}))?.into_iter().map(cpu_of).sum()
    }

    /// Returns the memory of Roost, or that of mixcoord and etcd.
    pub fn resident_bytes(&self) -> Result<u64> {
        Ok(self.cluster.resident_bytes()? + self.mixcoord_pid.map_or(Ok(0), resident_bytes_of)?)
    }

    /// Fails if a Milvus process has exited, and otherwise returns the labeled samples.
    pub fn finish(mut self, samples: Vec<Sample>) -> Result<Vec<Sample>> {
        if self.nodes.is_some() {
            self.call::<()>("check", json!({}))?;
        }
        Ok(self.label_samples(samples))
    }

    /// Labels the samples with the name of the Milvus side.
    pub fn label_samples(&self, samples: Vec<Sample>) -> Vec<Sample> {
        samples.into_iter().map(|sample| sample.with_peer(&self.peer)).collect()
    }
}
