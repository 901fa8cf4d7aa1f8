//! Measures the cost of TLS for puts. A plaintext and a TLS cluster alternate rapidly, so both see the same noise.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use roost_config::PemFile;
use roost_platform::tls::Connector;
use tonic::transport::{Channel, Endpoint};

use super::puts::Putter;
use crate::cluster::{Cluster, Side};
use crate::env::BenchEnv;
use crate::load::{self, RunLength};
use crate::report::{Goal, Metric, Sample};

const CLIENTS: [usize; 3] = [1, 64, 256];
const CONNECTIONS: usize = 9;
const KEYS: u64 = 1000;
const SLICES: u32 = 10;

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    let dir = tempfile::tempdir_in(&env.data_dir)?;
    let (settings, connector) = set_up_tls(env, dir.path())?;
    let sides = [Bench::start(env, "", &Connector::default()).await?, Bench::start(env, &settings, &connector).await?];
    let mut samples = Vec::new();
    for clients in CLIENTS {
        let mut rates = [0.0; 2];
        for slice in 0..SLICES as usize {
            for side in [slice % 2, 1 - slice % 2] {
                rates[side] += sides[side].rate(clients, env.duration() / SLICES).await? / f64::from(SLICES);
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

/// Returns the nodes' settings and the clients' connector. Plaintext clients stay allowed for the readiness check.
fn set_up_tls(env: &BenchEnv, dir: &Path) -> Result<(String, Connector)> {
    let mut roostctl = Command::new(env.roostd.with_file_name("roostctl"));
    let output = roostctl.args(["cert", "create", "node", "--dir"]).arg(dir).output()?;
    ensure!(output.status.success(), "roostctl cert create: {output:?}");
    let [certificate, key, ca] = ["node/node.crt", "node/node.key", "ca.crt"].map(|name| dir.join(name));
    let files = format!("certificate: {certificate:?}, key: {key:?}, authority: {ca:?}");
    let connector = Connector::new(PemFile { path: ca, setting: "authority".to_owned() }, None, None)?;
    Ok((format!("tls: {{ mode: require, client: {{ mode: allow }}, {files} }}\n"), connector))
}

/// A cluster and the load generator's connections to it.
struct Bench {
    cluster: Cluster,
    channels: Vec<Channel>,
}

impl Bench {
    async fn start(env: &BenchEnv, settings: &str, connector: &Connector) -> Result<Self> {
        let cluster = Cluster::start_with(env, Side::Roost, settings).await?;
        let mut channels = Vec::new();
        for address in cluster.endpoints().iter().cycle().take(CONNECTIONS) {
            let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
            channels.push(endpoint.connect_with_connector(connector.peer_service()).await?);
        }
        Ok(Bench { cluster, channels })
    }

    async fn rate(&self, clients: usize, duration: Duration) -> Result<f64> {
        let length = RunLength::Timed { warm_up: duration / 5, duration };
        Ok(load::run(Putter::new_many(clients, &self.channels, KEYS), length, || self.cluster.cpu())
            .await?
            .per_second())
    }
}
