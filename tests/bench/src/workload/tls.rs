//! The cost of TLS for puts. A plain and an encrypted cluster take short turns, so that both meet the same machine.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use roost_core::config::PemFile;
use roost_core::tls::Connector;
use tonic::transport::{Channel, Endpoint};

use super::puts::Putter;
use crate::cluster::{Cluster, Side};
use crate::lab::Lab;
use crate::load::{self, Amount};
use crate::report::{Goal, Metric, Sample};

const CLIENTS: [usize; 3] = [1, 64, 256];
const CONNECTIONS: usize = 9;
const KEYS: u64 = 1000;
const TURNS: u32 = 10;

pub async fn run(lab: &Lab) -> Result<Vec<Sample>> {
    let folder = tempfile::tempdir_in(&lab.data)?;
    let (settings, connector) = certificates(lab, folder.path())?;
    let sides =
        [Loaded::start(lab, "", &Connector::default()).await?, Loaded::start(lab, &settings, &connector).await?];
    let mut samples = Vec::new();
    for clients in CLIENTS {
        let mut rates = [0.0; 2];
        for turn in 0..TURNS as usize {
            for side in [turn % 2, 1 - turn % 2] {
                rates[side] += sides[side].rate(clients, lab.measured() / TURNS).await? / f64::from(TURNS);
            }
        }
        let [plain, encrypted] = rates;
        let metric = |workload, unit, goal| Metric { workload, clients: clients as u64, unit, goal };
        samples.extend([
            Sample::new(metric("puts of 256 B without TLS", "puts/s", Goal::None), plain),
            Sample::new(metric("puts of 256 B with TLS", "puts/s", Goal::None), encrypted),
            Sample::new(metric("puts with TLS over puts without", "x", Goal::OursAtLeast(0.9)), encrypted / plain),
        ]);
    }
    Ok(samples)
}

/// Returns the nodes' settings and the clients' connector. The check that a node is ready has no TLS.
fn certificates(lab: &Lab, folder: &Path) -> Result<(String, Connector)> {
    let mut roostctl = Command::new(lab.roostd.with_file_name("roostctl"));
    let made = roostctl.args(["cert", "create", "node", "--dir"]).arg(folder).output()?;
    ensure!(made.status.success(), "roostctl cert create: {made:?}");
    let [certificate, key, authority] = ["node/node.crt", "node/node.key", "ca.crt"].map(|name| folder.join(name));
    let files = format!("certificate: {certificate:?}, key: {key:?}, authority: {authority:?}");
    let connector = Connector::new(PemFile { path: authority, setting: "authority".to_owned() }, None, None)?;
    Ok((format!("tls: {{ mode: require, client: {{ mode: allow }}, {files} }}\n"), connector))
}

/// A cluster with the connections of its load.
struct Loaded {
    cluster: Cluster,
    channels: Vec<Channel>,
}

impl Loaded {
    async fn start(lab: &Lab, settings: &str, connector: &Connector) -> Result<Self> {
        let cluster = Cluster::start_with(lab, Side::Roost, settings).await?;
        let mut channels = Vec::new();
        for address in cluster.endpoints().iter().cycle().take(CONNECTIONS) {
            let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
            channels.push(endpoint.connect_with_connector(connector.peer_service()).await?);
        }
        Ok(Loaded { cluster, channels })
    }

    async fn rate(&self, clients: usize, measured: Duration) -> Result<f64> {
        let amount = Amount::For { warm_up: measured / 5, measured };
        Ok(load::run(Putter::many(clients, &self.channels, KEYS), amount, || self.cluster.cpu()).await?.per_second())
    }
}
