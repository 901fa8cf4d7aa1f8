//! Compares puts before and after the Raft log is full. Purging must neither reduce throughput nor add disk writes.

use anyhow::{Result, ensure};

use super::puts::Putter;
use crate::cluster::{Cluster, Side};
use crate::connect::connect_all;
use crate::env::BenchEnv;
use crate::full_log::{self, PurgeTracker};
use crate::load::{self, LoadStats, RunLength};
use crate::report::{Goal, Metric, Sample};

const CLIENTS: usize = 256;
const CONNECTIONS: usize = 8;
const KEYS: u64 = 10_000;
/// The puts fill a memtable several times, so its fill level at the end hardly affects the result. Even together with
/// the warm-up, they do not fill the Raft log.
const PUTS: u64 = 100_000;
const WARM_UP_PUTS: u64 = 10_000;

const fn metric(workload: &'static str, unit: &'static str, goal: Goal) -> Metric {
    Metric { workload, clients: CLIENTS as u64, unit, goal }
}

const THROUGHPUT: [Metric; 2] = [
    metric("put of 256 B, log not full yet", "puts/s", Goal::None),
    metric("put of 256 B, full log", "puts/s", Goal::None),
];
const DISK_WRITES: [Metric; 2] = [
    metric("a node's writes to its disk for a put, log not full yet", "B", Goal::None),
    metric("a node's writes to its disk for a put, full log", "B", Goal::None),
];
const THROUGHPUT_RATIO: Metric = metric("full log over not full: puts", "x", Goal::OursAtLeast(0.8));
/// The first phase has less key data to compact. Rewriting the Raft log on each purge would cost several times more.
const DISK_RATIO: Metric = metric("full log over not full: writes to the disk", "x", Goal::OursAtMost(1.5));

struct PhaseResult {
    stats: LoadStats,
    written_bytes: f64,
}

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let cluster = Cluster::start_with(env, side, full_log::SETTINGS).await?;
    let before = measure(&cluster).await?;
    let first = full_log::first_log_indexes(&cluster).await?;
    ensure!(first.iter().all(|first| *first == 0), "the log was full too early: it begins at {first:?}");
    full_log::fill(&cluster).await?;
    let tracker = PurgeTracker::start(&cluster).await?;
    let mut after = measure(&cluster).await?;
    after.stats.purged = tracker.has_purged(&cluster).await?;
    let mut samples = vec![
        Sample::new(THROUGHPUT_RATIO, after.stats.per_second() / before.stats.per_second()),
        Sample::new(DISK_RATIO, after.written_bytes / before.written_bytes),
    ];
    for ((throughput, written), phase) in THROUGHPUT.into_iter().zip(DISK_WRITES).zip([before, after]) {
        samples.push(Sample::throughput(throughput, &phase.stats));
        samples.push(Sample::new(written, phase.written_bytes));
    }
    Ok(samples)
}

async fn measure(cluster: &Cluster) -> Result<PhaseResult> {
    let channels = connect_all(cluster.endpoints(), CONNECTIONS).await?;
    let putters = || Putter::new_many(CLIENTS, &channels, KEYS);
    load::run(putters(), RunLength::Calls(WARM_UP_PUTS), || cluster.cpu()).await?;
    let written = cluster.written_bytes()?;
    let stats = load::run(putters(), RunLength::Calls(PUTS), || cluster.cpu()).await?;
    let written = cluster.written_bytes()? - written;
    let nodes = cluster.endpoints().len() as f64;
    Ok(PhaseResult { stats, written_bytes: written as f64 / nodes / PUTS as f64 })
}
