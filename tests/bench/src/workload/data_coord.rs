//! Measures DataCoord with a million segments in 10,000 collections (a tenth with `--quick`). Like Milvus nodes, the
//! clients call the leader. There are no data nodes, so flushed segments stay unsorted. Roost only.

pub mod fixture;
mod recovery;
mod rounds;
pub mod writer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::connect::{connect, connect_all};
use crate::env::{BenchEnv, Size};
use crate::load::{self, LoadStats, RunLength};
use crate::report::{Goal, Metric, Sample};
use writer::{Writer, WriterContext};

/// The first collection is much larger than the others.
const LARGEST_SEGMENT_COUNT: usize = 10_000;
pub const SEGMENTS_EACH: usize = 100;
const COLLECTIONS_FULL: usize = 10_000;
const COLLECTIONS_QUICK: usize = 1000;
/// Number of collections in the small cluster that the large cluster is compared with.
const COLLECTIONS_SMALL: usize = 10;
const CLIENTS: usize = 64;
const CONNECTIONS: usize = 4;
const VIEW_REQUESTS: usize = 50;
const FLUSHES: usize = 500;

pub const fn metric(workload: &'static str, clients: u64, unit: &'static str, max: f64) -> Metric {
    Metric { workload, clients, unit, goal: Goal::OursAtMost(max) }
}

const VIEW: Metric = metric("recovery view of 10,000 segments, median", 1, "ms", 30.0);
const FLUSH: Metric = metric("a flush among many segments over one among 1,000, median", 1, "x", 1.25);
const ROUND: Metric = metric("planning round over all segments, without reads, median", 0, "ms", 300.0);
const SLOWDOWN: Metric = metric("SaveBinlogPaths, p99 during rounds over between them", 1, "x", 1.5);
const SAVE: Metric =
    Metric { workload: "SaveBinlogPaths", clients: CLIENTS as u64, unit: "/s", goal: Goal::OursAtLeast(5000.0) };
const MEMORY: Metric = metric("many segments: peak memory of the largest node", 0, "MiB", 1024.0);
const RESTART: Metric = metric("many segments: all nodes killed, until writes and a recovery view", 0, "s", 8.0);

/// A cluster that is pre-populated with segments.
struct SeededCluster {
    cluster: Cluster,
    segments: Arc<WriterContext>,
}

pub fn collection_count(env: &BenchEnv) -> usize {
    if env.size == Size::Quick { COLLECTIONS_QUICK } else { COLLECTIONS_FULL }
}

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    let mut sizes = vec![SEGMENTS_EACH; collection_count(env)];
    sizes[0] = LARGEST_SEGMENT_COUNT;
    let mut large = SeededCluster::start(env, &sizes).await?;
    let mut samples = vec![large.measure_views().await?];
    samples
        .push(measure_flushes(&large, &SeededCluster::start(env, &[SEGMENTS_EACH; COLLECTIONS_SMALL]).await?).await?);
    samples.extend(large.measure_rounds(env).await?);
    let length = RunLength::Timed { warm_up: env.warm_up(), duration: env.duration() };
    let saves = load::run(large.writers(CLIENTS).await?, length, || large.cluster.cpu()).await?;
    samples.push(Sample::throughput(SAVE, &saves));
    let note = format!("{} segments in {} collections", sizes.iter().sum::<usize>(), sizes.len());
    samples.push(large.peak_memory()?.with_note(&note));
    samples.push(large.measure_restart().await?);
    Ok(samples)
}

impl SeededCluster {
    /// Starts the cluster and waits until the leader has read all segments.
    async fn start(env: &BenchEnv, sizes: &[usize]) -> Result<Self> {
        let count: usize = sizes.iter().sum();
        let (state, collections) = fixture::prepare(sizes, fixture::SAVES)?;
        let cluster = fixture::start(env, rounds::SETTINGS, state).await?;
        let started = Instant::now();
        rounds::wait_for_coverage(&cluster.http()[cluster.leader().await?], count).await?;
        eprintln!("    the leader has read {count} segments after {:.0?}", started.elapsed());
        fixture::wait_until_idle(&cluster).await?;
        Ok(SeededCluster {
            cluster,
            segments: Arc::new(WriterContext { collections, owner: fixture::OWNER, next: count.into() }),
        })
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

    /// Requests the recovery view of the largest collection. The responses are not cached.
    async fn request_views(&self, times: usize) -> Result<LoadStats> {
        let channel = connect(&self.leader().await?).await?;
        let collection_id = self.segments.collections[0].collection_id;
        let mut latencies = Vec::new();
        for _ in 0..times {
            let sent_at = Instant::now();
            let view = recovery::fetch_view(channel.clone(), collection_id).await?;
            latencies.push(sent_at.elapsed());
            ensure!(
                view.segments.len() == LARGEST_SEGMENT_COUNT,
                "{} segments: {:?}",
                view.segments.len(),
                view.status
            );
        }
        Ok(LoadStats::new(latencies, Duration::ZERO))
    }

    async fn measure_views(&self) -> Result<Sample> {
        let views = self.request_views(VIEW_REQUESTS).await?;
        Ok(Sample::new(VIEW, views.latency_ms(0.5)).with_note(&format!("slowest {:.0} ms", views.latency_ms(1.0))))
    }

    async fn measure_rounds(&self, env: &BenchEnv) -> Result<[Sample; 2]> {
        let http = &self.cluster.http()[self.cluster.leader().await?];
        let stats = rounds::measure(http, self.writer().await?, env.duration().as_secs() as usize).await?;
        let slowdown = ratio(SLOWDOWN, stats.during.latency_ms(0.99), stats.between.latency_ms(0.99));
        Ok([Sample::new(ROUND, stats.rounds.latency_ms(0.5)), slowdown])
    }

    fn peak_memory(&mut self) -> Result<Sample> {
        let mut peak = 0;
        for node in 0..self.cluster.endpoints().len() {
            peak = peak.max(self.cluster.server(node).peak_bytes()?);
        }
        Ok(Sample::new(MEMORY, (peak >> 20) as f64))
    }

    async fn measure_restart(&mut self) -> Result<Sample> {
        let nodes = 0..self.cluster.endpoints().len();
        nodes.clone().try_for_each(|node| self.cluster.server(node).kill())?;
        let started = Instant::now();
        nodes.clone().try_for_each(|node| self.cluster.server(node).restart())?;
        for node in nodes {
            self.cluster.wait_ready(node).await?;
        }
        self.request_views(1).await?;
        Ok(Sample::new(RESTART, started.elapsed().as_secs_f64()))
    }
}

/// Compares the latency of flushing a growing segment, alternating between the two clusters.
async fn measure_flushes(large: &SeededCluster, small: &SeededCluster) -> Result<Sample> {
    let mut sides = [(large.writer().await?, Vec::new()), (small.writer().await?, Vec::new())];
    for _ in 0..FLUSHES {
        for (writer, latencies) in &mut sides {
            writer.alloc_segment().await?;
            let sent_at = Instant::now();
            writer.save(fixture::SAVES).await?;
            latencies.push(sent_at.elapsed());
        }
    }
    let [large, small] = sides.map(|(_, latencies)| LoadStats::new(latencies, Duration::ZERO).latency_ms(0.5));
    Ok(ratio(FLUSH, large, small))
}

fn ratio(metric: Metric, ms: f64, other_ms: f64) -> Sample {
    Sample::new(metric, ms / other_ms).with_note(&format!("{ms:.2} over {other_ms:.2} ms"))
}
