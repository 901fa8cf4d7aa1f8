//! Measures the machine's fsync and empty RPC rates, which bound all other results.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use tonic::Status;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::connect::{ClientPool, connect_all};
use crate::env::BenchEnv;
use crate::load::{self, Client, LoadStats, RunLength};
use crate::noop_server;
use crate::report::{Goal, Metric, Sample};

/// Approximate growth of a Raft log for one write of 256 B.
const APPENDED_BYTES: usize = 512;
const CONNECTIONS: usize = 8;
const CLIENTS: [usize; 2] = [1, 256];

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    let directory = env.data_dir.clone();
    let time = env.duration() / 4;
    let mut samples = vec![tokio::task::spawn_blocking(move || measure_fsync(&directory, time)).await??];
    let channels = connect_all(&noop_server::serve(1)?, CONNECTIONS).await?;
    for clients in CLIENTS {
        let metric =
            Metric { workload: "machine: empty RPC", clients: clients as u64, unit: "calls/s", goal: Goal::None };
        let length = RunLength::Timed { warm_up: env.warm_up() / 2, duration: env.duration() / 2 };
        // The server runs in this process, so all CPU time is attributed to the load generator.
        let stats = load::run(Pinger::new_many(clients, &channels), length, || Ok(Duration::ZERO)).await?;
        samples.push(Sample::throughput(metric, &stats));
    }
    Ok(samples)
}

/// Alternates between appends and syncs.
fn measure_fsync(directory: &Path, time: Duration) -> Result<Sample> {
    const SYNCS: Metric =
        Metric { workload: "machine: fdatasync of 512 B appended", clients: 1, unit: "/s", goal: Goal::None };
    let temp_dir = tempfile::Builder::new().prefix("roost-bench-").tempdir_in(directory)?;
    let mut file = File::create(temp_dir.path().join("log"))?;
    let started = Instant::now();
    let mut latencies = Vec::new();
    while started.elapsed() < time {
        let before = Instant::now();
        file.write_all(&[0x5a; APPENDED_BYTES])?;
        file.sync_data()?;
        latencies.push(before.elapsed());
    }
    let stats = LoadStats::new(latencies, started.elapsed());
    Ok(Sample::throughput(SYNCS, &stats))
}

/// A client of the gRPC health check, whose handler does almost nothing.
pub struct Pinger {
    clients: ClientPool<HealthClient<Channel>>,
}

impl Pinger {
    pub fn new_many(count: usize, channels: &[Channel]) -> Vec<Self> {
        (0..count).map(|index| Pinger { clients: ClientPool::new(channels, index, count, HealthClient::new) }).collect()
    }
}

impl Client for Pinger {
    async fn call(&mut self) -> Result<(), Status> {
        self.clients.next().check(HealthCheckRequest::default()).await?;
        Ok(())
    }
}
