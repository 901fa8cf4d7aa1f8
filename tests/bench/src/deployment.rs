//! A Milvus cluster under either side's coordinators: three nodes of Roost, or mixcoord on three nodes of etcd.
//! Both sides have the same real nodes. Without `--milvus`, Roost runs alone.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Setup, Side};
use crate::full_log;
use crate::lab::Lab;
use crate::nodes::Nodes;
use crate::process::{cpu_of, resident_bytes_of};
use crate::report::Sample;

/// As the launcher sets them. They are free, because the benchmark has a network of its own.
const PROXY: &str = "127.0.0.1:19530";
const MIXCOORD: &str = "127.0.0.1:22125";
/// As in Milvus' Compose file.
const ETCD_FLAGS: [&str; 3] =
    ["--auto-compaction-mode=revision", "--auto-compaction-retention=1000", "--quota-backend-bytes=4294967296"];

/// What a cluster consists of.
#[derive(Clone, Copy)]
pub struct Plan {
    /// The value of Milvus' `mq.type`.
    pub log: &'static str,
    pub roles: &'static [&'static str],
    /// Whether a second mixcoord stands by.
    pub standby: bool,
    /// Whether Roost begins with a full log.
    pub full_log: bool,
}

impl Plan {
    pub const ONE_OF_EACH: Plan = Plan {
        log: "woodpecker",
        roles: &["streamingnode", "querynode", "datanode", "proxy"],
        standby: false,
        full_log: false,
    };
    /// For workloads that first create many collections. On Woodpecker, Milvus creates five a second.
    pub const ON_KAFKA: Plan = Plan { log: "kafka", ..Plan::ONE_OF_EACH };
}

pub struct Deployment {
    /// Before the cluster, so that the nodes end first.
    nodes: Option<Nodes>,
    pub cluster: Cluster,
    side: Side,
    /// The process of the active mixcoord.
    mixcoord: Option<u32>,
    /// The name of Milvus' side.
    peer: String,
}

impl Deployment {
    /// Returns when clients are served.
    pub async fn start(lab: &Lab, side: Side, plan: Plan) -> Result<Self> {
        let mut settings = if plan.full_log { full_log::SETTINGS } else { "" }.to_owned();
        let (mut nodes, mut variables) = (None, BTreeMap::new());
        if let Some(milvus) = &lab.milvus {
            let home = tempfile::Builder::new().prefix("roost-bench-").tempdir_in(&lab.data)?;
            variables =
                nodes.insert(Nodes::prepare(milvus, home, plan.log, plan.roles)?).call("variables", json!({}))?;
            settings += &format!("milvus: {{ config_dir: {:?} }}\n", milvus.configs);
        }
        let variables: Vec<(String, String)> = variables.into_iter().collect();
        let setup = Setup { settings: &settings, variables: &variables, etcd_flags: &ETCD_FLAGS, backup: None };
        let cluster = Cluster::start_as(lab, side, setup).await?;
        if plan.full_log {
            full_log::fill(&cluster).await?;
        }
        let mut deployment = Deployment { nodes, cluster, side, mixcoord: None, peer: String::new() };
        if deployment.nodes.is_some() {
            deployment.start_nodes(lab, plan)?;
        }
        Ok(deployment)
    }

    fn start_nodes(&mut self, lab: &Lab, plan: Plan) -> Result<()> {
        let mixcoords = if self.side == Side::Roost { 0 } else { 1 + usize::from(plan.standby) };
        let etcd = self.cluster.endpoints().join(",");
        let arguments = json!({ "etcd": etcd, "mixcoords": mixcoords, "entries": self.entries() });
        let version: String = self.call("start", arguments)?;
        self.peer = format!("the coordinators of Milvus {version} on three nodes of {}", lab.etcd);
        if mixcoords > 0 {
            self.mixcoord = Some(self.call("mixcoord", json!({}))?);
        }
        Ok(())
    }

    /// Calls a method of the nodes' launcher.
    pub fn call<T: DeserializeOwned>(&mut self, method: &str, arguments: Value) -> Result<T> {
        self.nodes.as_mut().context("this workload needs --milvus")?.call(method, arguments)
    }

    /// Returns the addresses that clients call: Roost's nodes, or the proxy.
    pub fn entries(&self) -> Vec<String> {
        match self.side {
            Side::Roost => self.cluster.endpoints().to_vec(),
            Side::Etcd => vec![PROXY.to_owned()],
        }
    }

    /// Returns an address for clients that is not the active coordinator's, as for most clients.
    pub async fn entry(&self) -> Result<String> {
        let mut entries = self.entries();
        let after_leader = self.cluster.leader().await? + 1;
        Ok(entries.swap_remove(after_leader % entries.len()))
    }

    /// Returns the address at which Milvus' nodes call the active coordinator.
    pub async fn coordinator(&self) -> Result<String> {
        Ok(match self.side {
            Side::Roost => self.cluster.internal()[self.cluster.leader().await?].clone(),
            Side::Etcd => MIXCOORD.to_owned(),
        })
    }

    /// Returns the process of the active coordinator.
    pub async fn coordinator_process(&mut self) -> Result<u32> {
        let leader = self.cluster.leader().await?;
        Ok(self.mixcoord.unwrap_or(self.cluster.server(leader).id()))
    }

    /// Returns the CPU time of Roost, or that of mixcoord and etcd.
    pub fn cpu(&self) -> Result<Duration> {
        Ok(self.cluster.cpu()? + self.mixcoord.map_or(Ok(Duration::ZERO), cpu_of)?)
    }

    /// Returns the memory of Roost, or that of mixcoord and etcd.
    pub fn resident_bytes(&self) -> Result<u64> {
        Ok(self.cluster.resident_bytes()? + self.mixcoord.map_or(Ok(0), resident_bytes_of)?)
    }

    /// Returns the samples with the name of Milvus' side. Fails if a process of Milvus has ended.
    pub fn finish(mut self, samples: Vec<Sample>) -> Result<Vec<Sample>> {
        if self.nodes.is_some() {
            self.call::<()>("check", json!({}))?;
        }
        Ok(self.attribute(samples))
    }

    /// Returns the samples with the name of Milvus' side.
    pub fn attribute(&self, samples: Vec<Sample>) -> Vec<Sample> {
        samples.into_iter().map(|sample| sample.with_peer(&self.peer)).collect()
    }
}
