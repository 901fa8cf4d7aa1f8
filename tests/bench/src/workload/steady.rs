//! Runs puts for minutes, to include all periodic work: both sides keep a minute of history and purge their Raft
//! logs, and Roost compares state hashes. etcd's first large compaction happens when it is two minutes old.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::maintenance_client::MaintenanceClient;
use roost_state_machine::pb::etcd::api::{RangeRequest, StatusRequest};
use tempfile::TempDir;
use tokio::process::Command;
use tonic::Code;
use tonic::transport::Channel;

use super::puts::{self, Putter};
use super::writes::{CONNECTIONS, KEYS, put_goal};
use crate::cluster::{Cluster, ClusterOptions, SECRET, Side};
use crate::connect::connect_all;
use crate::env::BenchEnv;
use crate::full_log;
use crate::load::{LoadStats, Paced, RunLength};
use crate::report::{Goal, Metric, Sample};

const MANY_CLIENTS: usize = 256;
const FEW_CLIENTS: [usize; 2] = [1, 64];
/// About half of what etcd sustains on two cores.
const PACED_PER_SECOND: u32 = 2000;
const MINUTE: Duration = Duration::from_secs(60);
const TWO_MINUTES: Duration = Duration::from_secs(120);
/// Like Roost's default, this keeps at least a minute of history. A fast machine would exceed etcd's default quota.
const ETCD_FLAGS: [&str; 3] =
    ["--auto-compaction-mode=periodic", "--auto-compaction-retention=1m", "--quota-backend-bytes=8589934592"];

/// Measures four minutes with many clients, and then the first seconds of a backup.
pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let bench = Bench::start(env, side, MANY_CLIENTS).await?;
    let mut samples = bench.measure().await?;
    let (stats, elapsed) = tokio::try_join!(bench.put_for(env.duration()), bench.back_up(env, side))?;
    let backup = bench.metric("that backup, which only Roost verifies", "s", Goal::RatioAtMost(1.0));
    samples.extend([
        Sample::throughput(bench.metric("put of 256 B during a backup", "puts/s", Goal::None), &stats),
        Sample::new(backup, elapsed.as_secs_f64()),
    ]);
    Ok(samples)
}

/// Measures four minutes at one rate for both sides. At full load the faster side has more history to store.
pub async fn run_paced(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let bench = Bench { pace: Some(PACED_PER_SECOND), ..Bench::start(env, side, MANY_CLIENTS).await? };
    let Minutes { late, stored_mib, written_per_put, .. } = bench.run_minutes().await?;
    let no_more = |workload, unit| bench.metric(workload, unit, Goal::RatioAtMost(1.0));
    let rate = bench.metric("put of 256 B at a fixed rate, minutes 3 and 4", "puts/s", Goal::None);
    let written = bench.metric("at that rate: a node's writes to its disk for a put", "B", Goal::RatioAtMost(0.5));
    Ok(vec![
        Sample::throughput(rate, &late),
        Sample::new(no_more("at that rate: p99", "ms"), late.latency_ms(0.99)),
        Sample::new(no_more("at that rate: most data of a node, without logs", "MiB"), stored_mib),
        Sample::new(written, written_per_put),
    ])
}

/// Measures four minutes for each smaller number of clients.
pub async fn run_with_few(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for clients in FEW_CLIENTS {
        samples.extend(Bench::start(env, side, clients).await?.measure().await?);
    }
    Ok(samples)
}

/// A cluster and the load generator's connections to it.
struct Bench {
    cluster: Cluster,
    started: Instant,
    clients: usize,
    /// Puts per second, or `None` for full load.
    pace: Option<u32>,
    channels: Vec<Channel>,
    backups: TempDir,
}

/// The results of minutes 1 and 2, and of minutes 3 and 4.
struct Minutes {
    early: LoadStats,
    late: LoadStats,
    stored_mib: f64,
    written_per_put: f64,
}

impl Bench {
    async fn start(env: &BenchEnv, side: Side, clients: usize) -> Result<Self> {
        let backups = tempfile::Builder::new().prefix("roost-bench-").tempdir_in(&env.data_dir)?;
        let settings = format!("backup: {{ url: {:?} }}\n", backups.path());
        let options = ClusterOptions { settings: &settings, etcd_flags: &ETCD_FLAGS, ..ClusterOptions::default() };
        let cluster = Cluster::launch(env, side, options).await?;
        // The periodic timers of both sides start at about this time, not when the load starts.
        let started = Instant::now();
        full_log::fill(&cluster).await?;
        let channels = connect_all(cluster.endpoints(), CONNECTIONS).await?;
        Ok(Bench { cluster, started, clients, pace: None, channels, backups })
    }

    fn metric(&self, workload: &'static str, unit: &'static str, goal: Goal) -> Metric {
        Metric { workload, clients: self.clients as u64, unit, goal }
    }

    async fn run_minutes(&self) -> Result<Minutes> {
        let remaining = TWO_MINUTES.saturating_sub(self.started.elapsed());
        ensure!(remaining > MINUTE, "filling the log took more than the first minute");
        let early = self.put_for(remaining).await?;
        let revision = self.get(0).await?;
        let written_before = self.cluster.written_bytes()?;
        let (late, stored_mib) = tokio::try_join!(self.put_for(TWO_MINUTES), self.peak_stored_mib(TWO_MINUTES))?;
        let written = self.cluster.written_bytes()? - written_before;
        self.ensure_compacted(revision / 2).await?;
        let written_per_put = written as f64 / (self.cluster.endpoints().len() * late.calls()) as f64;
        Ok(Minutes { early, late, stored_mib, written_per_put })
    }

    async fn measure(&self) -> Result<Vec<Sample>> {
        let Minutes { early, late, stored_mib, written_per_put } = self.run_minutes().await?;
        let rate = self.metric("put of 256 B, minutes 3 and 4", "puts/s", put_goal(self.clients));
        let decay = self.metric("puts in minutes 3 and 4 over minutes 1 and 2", "x", Goal::OursAtLeast(0.85));
        let slowest = self.metric("the slowest ten seconds of these over their mean", "x", Goal::OursAtLeast(0.8));
        let written = self.metric("a node's writes to its disk for such a put", "B", Goal::RatioAtMost(0.5));
        Ok(vec![
            Sample::throughput(self.metric("put of 256 B, minutes 1 and 2", "puts/s", Goal::None), &early),
            Sample::throughput(rate, &late),
            Sample::cpu("put of 256 B, minutes 3 and 4: servers' CPU", rate, &late),
            Sample::new(slowest, late.lowest_per_second() / late.per_second()),
            Sample::new(written, written_per_put),
            Sample::new(decay, late.per_second() / early.per_second()),
            Sample::new(self.metric("most data of a node in minutes 3 and 4", "MiB", Goal::None), stored_mib),
        ])
    }

    async fn put_for(&self, duration: Duration) -> Result<LoadStats> {
        let length = RunLength::Timed { warm_up: Duration::ZERO, duration };
        let putters = Putter::new_many(self.clients, &self.channels, KEYS);
        match self.pace {
            Some(per_second) => full_log::run(&self.cluster, Paced::all(putters, per_second), length).await,
            None => full_log::run(&self.cluster, putters, length).await,
        }
    }

    /// Reads a key at `revision`, where 0 means the latest. Returns the current revision.
    async fn get(&self, revision: i64) -> Result<i64, tonic::Status> {
        let request = RangeRequest { key: puts::key(0), revision, ..Default::default() };
        let reply = KvClient::new(self.channels[0].clone()).range(request).await?.into_inner();
        Ok(reply.header.unwrap_or_default().revision)
    }

    /// Returns the largest database size in use, without logs. A single sample would depend on the last compaction.
    async fn peak_stored_mib(&self, duration: Duration) -> Result<f64> {
        let mut client = MaintenanceClient::new(self.channels[0].clone());
        let started = Instant::now();
        let mut peak = 0;
        while started.elapsed() < duration {
            peak = peak.max(client.status(StatusRequest {}).await?.into_inner().db_size_in_use);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok((peak >> 20) as f64)
    }

    /// Fails unless `revision` was compacted, because a side that skipped compaction would have had less work.
    async fn ensure_compacted(&self, revision: i64) -> Result<()> {
        match self.get(revision).await {
            Err(status) if status.code() == Code::OutOfRange => Ok(()),
            other => bail!("revision {revision} is not compacted after four minutes: {other:?}"),
        }
    }

    /// Makes a backup with the side's own tool, and returns its duration.
    async fn back_up(&self, env: &BenchEnv, side: Side) -> Result<Duration> {
        let mut command;
        match side {
            Side::Roost => {
                command = Command::new(env.roostd.with_file_name("roostctl"));
                command.args(["--endpoint", &self.cluster.internal().join(","), "--timeout=10m", "backup", "now"]);
                command.env("ROOST_CLUSTER_SECRET", SECRET);
            }
            Side::Etcd => {
                command = Command::new("etcdctl");
                command.args(["--endpoints", &self.cluster.endpoints()[0], "snapshot", "save"]);
                command.arg(self.backups.path().join("snapshot.db"));
            }
        }
        let started = Instant::now();
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await.context("starting a backup")?;
        ensure!(output.status.success(), "the backup failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(started.elapsed())
    }
}
