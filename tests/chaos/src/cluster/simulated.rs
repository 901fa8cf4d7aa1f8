//! The simulated Milvus nodes of the cluster, the forwarders in front of some, and their faults.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use roost_core::pb::session::session_client::SessionClient;
use roost_core::pb::session::{DrainRequest, ListRequest, Worker};
use roost_core::pb::sim::sim_client::SimClient;
use roost_core::pb::sim::{self, Knobs, Power};
use roost_core::pb::streaming::StreamingCode;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::{ADMIN_CALL, ASK_EVERY, Cluster, PLACES};
use crate::fault::Trouble;
use crate::support::client::channel;
use crate::support::forwarder::Forwarder;
use crate::support::sim::Sim;

/// Number of simulated streaming nodes, number of simulated nodes of all roles, and their TTL. The streaming nodes have
/// the first numbers. Nodes with even numbers register through the etcd API.
pub const STREAMING: u32 = 4;
pub const WORKERS: u32 = STREAMING + 3;
pub const SESSION: Duration = Duration::from_secs(2);
/// These ports are free, because there are fewer places.
const SIM_PORTS: u64 = 9;
/// The first streaming nodes are behind forwarders. Only the crash of another one is seen at once.
pub const FORWARDED: u32 = 2;
const STARTED_IN: Duration = Duration::from_secs(30);

/// The kind of the simulated logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Wal {
    Woodpecker,
    /// It does not fence.
    Pulsar,
    /// A Woodpecker that does not fence, which is a deliberate error.
    #[value(skip)]
    BrokenFence,
}

impl Wal {
    /// Whether it promises to reject appends of previous owners.
    pub fn fences(self) -> bool {
        self != Wal::Pulsar
    }
}

impl fmt::Display for Wal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.fences() { "Woodpecker" } else { "Pulsar" })
    }
}

impl Cluster {
    /// Starts the simulated nodes, if they are still waiting and no node runs a released program, which may answer them
    /// differently. If they were just started, returns the client that controls them.
    pub async fn admit_workers(&mut self) -> Result<Option<SimClient<Channel>>> {
        let Some(program) = self.awaited.take_if(|_| self.released.is_none()) else { return Ok(None) };
        self.forwarders = (0..FORWARDED).map(|_| Forwarder::listen()).collect::<Result<_, _>>()?;
        let sim = self.start_workers(&program)?;
        let began = Instant::now();
        while sim.nodes().await.is_err() && began.elapsed() < STARTED_IN {
            sleep(ASK_EVERY).await;
        }
        let control = sim.control();
        self.workers = Some(sim);
        self.heal_workers().await?;
        Ok(Some(control))
    }

    fn start_workers(&self, program: &Path) -> Result<Sim> {
        let mut arguments = vec![format!("--nodes={STREAMING}"), format!("--ttl={}", SESSION.as_secs())];
        arguments.extend(["--query-nodes=2", "--data-nodes=1", "--register=both"].map(str::to_owned));
        arguments.extend((0..PLACES).map(|place| format!("--endpoint={}", self.addresses(place).internal)));
        arguments.extend((0..PLACES).map(|place| format!("--etcd-endpoint={}", self.addresses(place).client)));
        arguments.extend(self.forwarders.iter().map(|forwarder| format!("--advertise={}", forwarder.address())));
        let store = self.store();
        arguments.extend(["store", "store-root"].map(|option| format!("--{option}={}", store.display())));
        match self.wal {
            Wal::Woodpecker => {}
            Wal::Pulsar => arguments.push("--unfenced".to_owned()),
            Wal::BrokenFence => arguments.push("--broken-fence".to_owned()),
        }
        let control = self.ports.of(SIM_PORTS).client;
        Sim::start(program, self.home.path(), &control, &arguments).context("starting roost-sim")
    }

    /// Returns the simulated nodes, if they are running.
    pub fn workers(&self) -> Option<&Sim> {
        self.workers.as_ref()
    }

    /// Returns the address that one of them has registered.
    pub fn registered_address(&self, node: &sim::Node) -> String {
        let forwarder = self.forwarders.get(node.number as usize - 1);
        forwarder.map_or_else(|| node.address.clone(), |forwarder| forwarder.address().to_string())
    }

    /// Applies a fault to one of them.
    pub async fn trouble(&mut self, number: u32, trouble: Trouble) -> Result<()> {
        let Some(sim) = &self.workers else { return Ok(()) };
        match trouble {
            Trouble::Crash => sim.power(number, Power::Crashed).await?,
            Trouble::Pause => sim.power(number, Power::Paused).await?,
            Trouble::Isolate => sim.turn(number, Knobs { isolated: true, ..Knobs::default() }).await?,
            Trouble::Slow(slow_ms) => sim.turn(number, Knobs { slow_ms, ..Knobs::default() }).await?,
            Trouble::Reject => {
                sim.turn(number, Knobs { reject: StreamingCode::Inner.into(), ..Knobs::default() }).await?;
            }
            Trouble::Leave => sim.power(number, Power::Stopped).await?,
            Trouble::Forwarder => {
                if let Some(forwarder) = self.forwarders.get_mut(number as usize - 1) {
                    forwarder.kill().await;
                }
            }
            Trouble::Drain => {
                let nodes = sim.nodes().await?;
                let server_id = nodes.get(number as usize - 1).map_or(0, |node| node.server_id);
                // A node without a session has nothing to be drained.
                self.drain(server_id, true).await;
            }
        }
        Ok(())
    }

    /// Tries node after node to set the drain order. Returns whether one of them accepted it.
    pub async fn drain(&self, server_id: i64, draining: bool) -> bool {
        for place in self.places() {
            let mut sessions = SessionClient::new(channel(&self.addresses(place).internal));
            let call = sessions.drain(DrainRequest { server_id, draining });
            if matches!(timeout(ADMIN_CALL, call).await, Ok(Ok(_))) {
                return true;
            }
        }
        false
    }

    /// Returns the live workers according to the node at `place`.
    pub async fn sessions(&self, place: usize) -> Result<Vec<Worker>, Status> {
        let mut sessions = SessionClient::new(channel(&self.addresses(place).internal));
        let answer = timeout(ADMIN_CALL, sessions.list(ListRequest::default())).await;
        Ok(answer.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner().workers)
    }

    /// Ends all faults of simulated nodes, except an operator's orders.
    pub async fn heal_workers(&mut self) -> Result<()> {
        let Some(sim) = &self.workers else { return Ok(()) };
        for (forwarder, node) in self.forwarders.iter_mut().zip(sim.nodes().await?) {
            forwarder.forward(&node.address)?;
        }
        for number in 1..=WORKERS {
            sim.turn(number, Knobs::default()).await?;
            sim.power(number, Power::Running).await?;
        }
        Ok(())
    }
}
