//! DataCoord with a million segments in 10,000 collections, or a tenth of both. Calls go to the leader, as those of
//! Milvus' nodes do. There are no data nodes, so flushed segments wait for their sort. Roost only.

pub mod fixture;
mod recovery;
mod rounds;
pub mod writer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::connect::{connect, connect_all};
use crate::lab::{Lab, Size};
use crate::load::{self, Amount, Outcome};
use crate::report::{Goal, Metric, Sample};
use writer::{Segments, Writer};

/// Segments of the first collection, and of each other one.
const OF_LARGEST: usize = 10_000;
pub const OF_EACH: usize = 100;
const COLLECTIONS_FULL: usize = 10_000;
const COLLECTIONS_QUICK: usize = 1000;
/// Collections of the small cluster, with which the large one is compared.
const COLLECTIONS_FEW: usize = 10;
const CLIENTS: usize = 64;
const CONNECTIONS: usize = 4;
const VIEWS: usize = 50;
const FLUSHES: usize = 500;

pub const fn metric(workload: &'static str, clients: u64, unit: &'static str, most: f64) -> Metric {
    Metric { workload, clients, unit, goal: Goal::OursAtMost(most) }
}

const VIEW: Metric = metric("recovery view of 10,000 segments, median", 1, "ms", 30.0);
const FLUSH: Metric = metric("a flush among many segments over one among 1,000, median", 1, "x", 1.25);
const ROUND: Metric = metric("planning round over all segments, without reads, median", 0, "ms", 300.0);
const DISTURBED: Metric = metric("SaveBinlogPaths, p99 during rounds over between them", 1, "x", 1.5);
const SAVE: Metric =
    Metric { workload: "SaveBinlogPaths", clients: CLIENTS as u64, unit: "/s", goal: Goal::OursAtLeast(5000.0) };
const MEMORY: Metric = metric("many segments: peak memory of the largest node", 0, "MiB", 1024.0);
const RESTART: Metric = metric("many segments: all nodes killed, until writes and a recovery view", 0, "s", 8.0);

/// A cluster with segments.
struct Filled {
    cluster: Cluster,
    segments: Arc<Segments>,
}

pub fn collections(lab: &Lab) -> usize {
    if lab.size == Size::Quick { COLLECTIONS_QUICK } else { COLLECTIONS_FULL }
}

pub async fn run(lab: &Lab) -> Result<Vec<Sample>> {
    let mut sizes = vec![OF_EACH; collections(lab)];
    sizes[0] = OF_LARGEST;
    let mut large = Filled::start(lab, &sizes).await?;
    let mut samples = vec![large.views().await?];
    samples.push(flushes(&large, &Filled::start(lab, &[OF_EACH; COLLECTIONS_FEW]).await?).await?);
    samples.extend(large.rounds(lab).await?);
    let amount = Amount::For { warm_up: lab.warm_up(), measured: lab.measured() };
    let saves = load::run(large.writers(CLIENTS).await?, amount, || large.cluster.cpu()).await?;
    samples.push(Sample::speed(SAVE, &saves));
    let note = format!("{} segments in {} collections", sizes.iter().sum::<usize>(), sizes.len());
    samples.push(large.memory()?.with_note(&note));
    samples.push(large.restart().await?);
    Ok(samples)
}

impl Filled {
    /// Returns when the leader has read all segments.
    async fn start(lab: &Lab, sizes: &[usize]) -> Result<Self> {
        let count: usize = sizes.iter().sum();
        let (state, homes) = fixture::prepare(sizes, fixture::SAVES)?;
        let cluster = fixture::start(lab, rounds::SETTINGS, state).await?;
        let started = Instant::now();
        rounds::cover(&cluster.http()[cluster.leader().await?], count).await?;
        eprintln!("    the leader has read {count} segments after {:.0?}", started.elapsed());
        fixture::rest(&cluster).await?;
        Ok(Filled { cluster, segments: Arc::new(Segments { homes, owner: fixture::OWNER, next: count.into() }) })
    }

    async fn leader(&self) -> Result<String> {
        Ok(self.cluster.internal()[self.cluster.leader().await?].clone())
    }

    async fn writer(&self) -> Result<Writer> {
        Ok(Writer::new(connect(&self.leader().await?).await?, self.segments.clone()))
    }

    async fn writers(&self, count: usize) -> Result<Vec<Writer>> {
        let channels = connect_all(&[self.leader().await?], CONNECTIONS).await?;
        Ok(channels
            .into_iter()
            .cycle()
            .take(count)
            .map(|channel| Writer::new(channel, self.segments.clone()))
            .collect())
    }

    /// Requests the recovery view of the largest collection. No answer is cached.
    async fn view(&self, times: usize) -> Result<Outcome> {
        let channel = connect(&self.leader().await?).await?;
        let collection_id = self.segments.homes[0].collection_id;
        let mut latencies = Vec::new();
        for _ in 0..times {
            let asked = Instant::now();
            let view = recovery::view(channel.clone(), collection_id).await?;
            latencies.push(asked.elapsed());
            ensure!(view.segments.len() == OF_LARGEST, "{} segments: {:?}", view.segments.len(), view.status);
        }
        Ok(Outcome::of(latencies, Duration::ZERO))
    }

    async fn views(&self) -> Result<Sample> {
        let views = self.view(VIEWS).await?;
        Ok(Sample::new(VIEW, views.latency_ms(0.5)).with_note(&format!("slowest {:.0} ms", views.latency_ms(1.0))))
    }

    async fn rounds(&self, lab: &Lab) -> Result<[Sample; 2]> {
        let http = &self.cluster.http()[self.cluster.leader().await?];
        let measured = rounds::measure(http, self.writer().await?, lab.measured().as_secs() as usize).await?;
        let disturbed = ratio(DISTURBED, measured.during.latency_ms(0.99), measured.between.latency_ms(0.99));
        Ok([Sample::new(ROUND, measured.rounds.latency_ms(0.5)), disturbed])
    }

    fn memory(&mut self) -> Result<Sample> {
        let mut peak = 0;
        for node in 0..self.cluster.endpoints().len() {
            peak = peak.max(self.cluster.server(node).peak_bytes()?);
        }
        Ok(Sample::new(MEMORY, (peak >> 20) as f64))
    }

    async fn restart(&mut self) -> Result<Sample> {
        let nodes = 0..self.cluster.endpoints().len();
        nodes.clone().try_for_each(|node| self.cluster.server(node).kill())?;
        let started = Instant::now();
        nodes.clone().try_for_each(|node| self.cluster.server(node).start_again())?;
        for node in nodes {
            self.cluster.wait_ready(node).await?;
        }
        self.view(1).await?;
        Ok(Sample::new(RESTART, started.elapsed().as_secs_f64()))
    }
}

/// Changes segments from growing to flushed, in both clusters in turn.
async fn flushes(large: &Filled, small: &Filled) -> Result<Sample> {
    let mut sides = [(large.writer().await?, Vec::new()), (small.writer().await?, Vec::new())];
    for _ in 0..FLUSHES {
        for (writer, latencies) in &mut sides {
            writer.create().await?;
            let asked = Instant::now();
            writer.save(fixture::SAVES).await?;
            latencies.push(asked.elapsed());
        }
    }
    let [large, small] = sides.map(|(_, latencies)| Outcome::of(latencies, Duration::ZERO).latency_ms(0.5));
    Ok(ratio(FLUSH, large, small))
}

fn ratio(metric: Metric, ms: f64, other_ms: f64) -> Sample {
    Sample::new(metric, ms / other_ms).with_note(&format!("{ms:.2} over {other_ms:.2} ms"))
}
