//! Puts for minutes, so that they meet all periodic work: both sides compact their history each minute and purge their
//! logs, and Roost compares its hashes. The first compaction that deletes much comes when a cluster is two minutes old.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use roost_core::pb::etcd::api::kv_client::KvClient;
use roost_core::pb::etcd::api::maintenance_client::MaintenanceClient;
use roost_core::pb::etcd::api::{RangeRequest, StatusRequest};
use tempfile::TempDir;
use tokio::process::Command;
use tonic::Code;
use tonic::transport::Channel;

use super::puts::{self, Putter};
use super::writes::{CONNECTIONS, KEYS, least_ratio};
use crate::cluster::{Cluster, SECRET, Setup, Side};
use crate::connect::connect_all;
use crate::full_log;
use crate::lab::Lab;
use crate::load::{Amount, Outcome};
use crate::report::{Goal, Metric, Sample};

const MANY: usize = 256;
const FEW: [usize; 2] = [1, 64];
const MINUTE: Duration = Duration::from_secs(60);
const TWO_MINUTES: Duration = Duration::from_secs(120);
/// Like Roost's default, this keeps one to two minutes of history. A fast machine would exceed etcd's default quota.
const ETCD_FLAGS: [&str; 3] =
    ["--auto-compaction-mode=periodic", "--auto-compaction-retention=1m", "--quota-backend-bytes=8589934592"];

/// Measures four minutes with many clients, and then the first seconds of a backup.
pub async fn run(lab: &Lab, side: Side) -> Result<Vec<Sample>> {
    let loaded = Loaded::start(lab, side, MANY).await?;
    let mut samples = loaded.four_minutes().await?;
    let (outcome, took) = tokio::try_join!(loaded.put_for(lab.measured()), loaded.back_up(lab, side))?;
    samples.extend([
        Sample::speed(loaded.metric("put of 256 B during a backup", "puts/s", Goal::None), &outcome),
        Sample::new(loaded.metric("that backup, which only Roost verifies", "s", Goal::None), took.as_secs_f64()),
    ]);
    Ok(samples)
}

/// Measures four minutes for each smaller number of clients.
pub async fn run_with_few(lab: &Lab, side: Side) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for clients in FEW {
        samples.extend(Loaded::start(lab, side, clients).await?.four_minutes().await?);
    }
    Ok(samples)
}

/// A cluster with the connections of its load.
struct Loaded {
    cluster: Cluster,
    started: Instant,
    clients: usize,
    channels: Vec<Channel>,
    backups: TempDir,
}

impl Loaded {
    async fn start(lab: &Lab, side: Side, clients: usize) -> Result<Self> {
        let backups = tempfile::Builder::new().prefix("roost-bench-").tempdir_in(&lab.data)?;
        let settings = format!("{}backup: {{ url: {:?} }}\n", full_log::SETTINGS, backups.path());
        let setup = Setup { settings: &settings, etcd_flags: &ETCD_FLAGS, ..Setup::default() };
        let cluster = Cluster::start_as(lab, side, setup).await?;
        // The periods of both sides count from about now, not from the begin of the load.
        let started = Instant::now();
        full_log::fill(&cluster).await?;
        let channels = connect_all(cluster.endpoints(), CONNECTIONS).await?;
        Ok(Loaded { cluster, started, clients, channels, backups })
    }

    fn metric(&self, workload: &'static str, unit: &'static str, goal: Goal) -> Metric {
        Metric { workload, clients: self.clients as u64, unit, goal }
    }

    async fn four_minutes(&self) -> Result<Vec<Sample>> {
        let left = TWO_MINUTES.saturating_sub(self.started.elapsed());
        ensure!(left > MINUTE, "filling the log took more than the first minute");
        let early = self.put_for(left).await?;
        let revision = self.get(0).await?;
        let late = self.put_for(TWO_MINUTES).await?;
        self.ensure_compacted(revision / 2).await?;
        let rate = self.metric("put of 256 B, minutes 3 and 4", "puts/s", least_ratio(self.clients));
        let kept = self.metric("puts in minutes 3 and 4 over minutes 1 and 2", "x", Goal::OursAtLeast(0.85));
        Ok(vec![
            Sample::speed(self.metric("put of 256 B, minutes 1 and 2", "puts/s", Goal::None), &early),
            Sample::speed(rate, &late),
            Sample::cpu("put of 256 B, minutes 3 and 4: servers' CPU", rate, &late),
            Sample::new(kept, late.per_second() / early.per_second()),
            Sample::new(self.metric("data of a node after minute 4", "MiB", Goal::None), self.stored_mib().await?),
        ])
    }

    async fn put_for(&self, measured: Duration) -> Result<Outcome> {
        let amount = Amount::For { warm_up: Duration::ZERO, measured };
        full_log::run(&self.cluster, Putter::many(self.clients, &self.channels, KEYS), amount).await
    }

    /// Reads a key at a revision, or with 0 at the newest. Returns the newest.
    async fn get(&self, revision: i64) -> Result<i64, tonic::Status> {
        let request = RangeRequest { key: puts::key(0), revision, ..Default::default() };
        let reply = KvClient::new(self.channels[0].clone()).range(request).await?.into_inner();
        Ok(reply.header.unwrap_or_default().revision)
    }

    /// Shows whether a side has also deleted what it has compacted.
    async fn stored_mib(&self) -> Result<f64> {
        let status = MaintenanceClient::new(self.channels[0].clone()).status(StatusRequest {}).await?;
        Ok((status.into_inner().db_size_in_use >> 20) as f64)
    }

    /// A side that kept its history would have had less work.
    async fn ensure_compacted(&self, revision: i64) -> Result<()> {
        match self.get(revision).await {
            Err(status) if status.code() == Code::OutOfRange => Ok(()),
            other => bail!("revision {revision} is not compacted after four minutes: {other:?}"),
        }
    }

    /// Makes a backup with the side's own tool, and returns its duration.
    async fn back_up(&self, lab: &Lab, side: Side) -> Result<Duration> {
        let mut command;
        match side {
            Side::Roost => {
                command = Command::new(lab.roostd.with_file_name("roostctl"));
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
