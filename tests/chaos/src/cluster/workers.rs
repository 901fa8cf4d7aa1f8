//! Starts the cluster's simulated Milvus workers, some behind TCP forwarders, and injects faults into them.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use roost_state_machine::pb::session::session_client::SessionClient;
use roost_state_machine::pb::session::{DrainRequest, ListRequest, Worker};
use roost_state_machine::pb::sim::sim_client::SimClient;
use roost_state_machine::pb::sim::{self, Knobs, Power};
use roost_state_machine::pb::streaming::StreamingCode;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::{ADMIN_TIMEOUT, Cluster, POLL_INTERVAL, SLOTS};
use crate::fault::WorkerFault;
use crate::support::client::channel;
use crate::support::forwarder::Forwarder;
use crate::support::sim::Sim;

/// Workers are numbered from 1, streaming nodes first. Even-numbered workers register through the etcd API.
pub const STREAMING_COUNT: u32 = 4;
pub const WORKER_COUNT: u32 = STREAMING_COUNT + 3;
pub const SESSION_TTL: Duration = Duration::from_secs(2);
/// The port set of `roost-sim`, beyond those of the node slots.
const SIM_PORT_SLOT: u64 = 9;
/// This many streaming nodes are behind forwarders. Only the other nodes' crashes are detected immediately.
pub const FORWARDED_COUNT: u32 = 2;
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The kind of the simulated logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum WalKind {
    Woodpecker,
    /// It does not fence.
    Pulsar,
    /// A Woodpecker that does not fence, which is a deliberate error.
    #[value(skip)]
    BrokenFence,
}

impl WalKind {
    /// Whether the WAL is supposed to reject appends from previous owners.
    pub fn has_fencing(self) -> bool {
        self != WalKind::Pulsar
    }
}

impl fmt::Display for WalKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.has_fencing() { "Woodpecker" } else { "Pulsar" })
    }
}

impl Cluster {
    /// Starts the simulated workers once no node runs a released binary, which might respond to them differently.
    /// Returns their control client if this call started them.
    pub async fn maybe_start_workers(&mut self) -> Result<Option<SimClient<Channel>>> {
        let Some(program) = self.pending_sim.take_if(|_| self.released.is_none()) else { return Ok(None) };
        self.forwarders = (0..FORWARDED_COUNT).map(|_| Forwarder::listen()).collect::<Result<_, _>>()?;
        let sim = self.start_workers(&program)?;
        let started = Instant::now();
        while sim.nodes().await.is_err() && started.elapsed() < STARTUP_TIMEOUT {
            sleep(POLL_INTERVAL).await;
        }
        let control = sim.control();
        self.workers = Some(sim);
        self.heal_workers().await?;
        Ok(Some(control))
    }

    fn start_workers(&self, program: &Path) -> Result<Sim> {
        let mut args = vec![format!("--nodes={STREAMING_COUNT}"), format!("--ttl={}", SESSION_TTL.as_secs())];
        args.extend(["--query-nodes=2", "--data-nodes=1", "--register=both"].map(str::to_owned));
        args.extend((0..SLOTS).map(|slot| format!("--endpoint={}", self.addresses(slot).internal)));
        args.extend((0..SLOTS).map(|slot| format!("--etcd-endpoint={}", self.addresses(slot).client)));
        args.extend(self.forwarders.iter().map(|forwarder| format!("--advertise={}", forwarder.address())));
        let store = self.store_dir();
        args.extend(["store", "store-root"].map(|option| format!("--{option}={}", store.display())));
        match self.wal {
            WalKind::Woodpecker => {}
            WalKind::Pulsar => args.push("--unfenced".to_owned()),
            WalKind::BrokenFence => args.push("--broken-fence".to_owned()),
        }
        let control = self.ports.addrs(SIM_PORT_SLOT).client;
        Sim::start(program, self.home.path(), &control, &args).context("starting roost-sim")
    }

    /// Returns the simulated nodes, if they are running.
    pub fn workers(&self) -> Option<&Sim> {
        self.workers.as_ref()
    }

    /// Returns the address that a worker advertises: that of its forwarder, if it has one.
    pub fn registered_address(&self, node: &sim::Node) -> String {
        let forwarder = self.forwarders.get(node.number as usize - 1);
        forwarder.map_or_else(|| node.address.clone(), |forwarder| forwarder.address().to_string())
    }

    pub async fn inject_worker_fault(&mut self, number: u32, fault: WorkerFault) -> Result<()> {
        let Some(sim) = &self.workers else { return Ok(()) };
        match fault {
            WorkerFault::Crash => sim.power(number, Power::Crashed).await?,
            WorkerFault::Pause => sim.power(number, Power::Paused).await?,
            WorkerFault::Isolate => sim.set_knobs(number, Knobs { isolated: true, ..Knobs::default() }).await?,
            WorkerFault::Slow(slow_ms) => sim.set_knobs(number, Knobs { slow_ms, ..Knobs::default() }).await?,
            WorkerFault::Reject => {
                sim.set_knobs(number, Knobs { reject: StreamingCode::Inner.into(), ..Knobs::default() }).await?;
            }
            WorkerFault::Leave => sim.power(number, Power::Stopped).await?,
            WorkerFault::KillForwarder => {
                if let Some(forwarder) = self.forwarders.get_mut(number as usize - 1) {
                    forwarder.kill().await;
                }
            }
            WorkerFault::Drain => {
                let nodes = sim.nodes().await?;
                let server_id = nodes.get(number as usize - 1).map_or(0, |node| node.server_id);
                // Failure is fine: a worker without a session has nothing to drain.
                self.set_draining(server_id, true).await;
            }
        }
        if matches!(fault, WorkerFault::Pause | WorkerFault::Isolate | WorkerFault::KillForwarder) {
            self.cut_off.extend(sim.nodes().await?.get(number as usize - 1).map(|node| node.server_id));
        }
        Ok(())
    }

    /// Returns the nodes that were cut off and whose sessions a leader ended on purpose. They keep their channels
    /// and do not answer, so a leader must do that unless it takes them for exited.
    pub fn bypassed_owners(&self) -> Result<Vec<i64>> {
        const MESSAGE: &str = "previous owner does not answer; ending its session node=";
        let mut ids = Vec::new();
        for log in self.logs.iter().filter(|log| log.exists()) {
            let text = String::from_utf8_lossy(&std::fs::read(log)?).into_owned();
            ids.extend(text.lines().filter_map(|line| line.split_once(MESSAGE)?.1.parse::<i64>().ok()));
        }
        ids.retain(|id| self.cut_off.contains(id));
        Ok(ids)
    }

    /// Sends the drain request to each node in turn. Returns whether any node accepted it.
    pub async fn set_draining(&self, server_id: i64, draining: bool) -> bool {
        for slot in self.slots() {
            let mut sessions = SessionClient::new(channel(&self.addresses(slot).internal));
            let call = sessions.drain(DrainRequest { server_id, draining });
            if matches!(timeout(ADMIN_TIMEOUT, call).await, Ok(Ok(_))) {
                return true;
            }
        }
        false
    }

    /// Returns the live workers according to the node at `slot`.
    pub async fn sessions(&self, slot: usize) -> Result<Vec<Worker>, Status> {
        let mut sessions = SessionClient::new(channel(&self.addresses(slot).internal));
        let response = timeout(ADMIN_TIMEOUT, sessions.list(ListRequest::default())).await;
        Ok(response.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner().workers)
    }

    /// Clears all worker faults, except for drains requested by the operator.
    pub async fn heal_workers(&mut self) -> Result<()> {
        let Some(sim) = &self.workers else { return Ok(()) };
        for (forwarder, node) in self.forwarders.iter_mut().zip(sim.nodes().await?) {
            forwarder.forward(&node.address)?;
        }
        for number in 1..=WORKER_COUNT {
            sim.set_knobs(number, Knobs::default()).await?;
            sim.power(number, Power::Running).await?;
        }
        Ok(())
    }
}
