//! `etcdctl check perf --load=l`: attempts 8,000 puts of 1 KiB per second for a minute, from 500 clients.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::process::Command;

use crate::cluster::Side;
use crate::env::BenchEnv;
use crate::full_log::{self, PurgeTracker};
use crate::noop_server;
use crate::report::{Goal, Metric, Sample};

const CLIENTS: u64 = 500;
const NODES: usize = 3;
const WRITES: Metric =
    Metric { workload: "check perf --load=l", clients: CLIENTS, unit: "writes/s", goal: Goal::RatioAtLeast(2.0) };
const SLOWEST: Metric = Metric {
    workload: "check perf --load=l: slowest request",
    clients: CLIENTS,
    unit: "s",
    goal: Goal::RatioAtMost(1.0),
};
/// The check writes for a minute, then deletes its keys.
const TIMEOUT: Duration = Duration::from_secs(150);
const DURATION_SECS: f64 = 60.0;

/// Runs the check against a server that responds immediately. etcdctl sends one put per rate limiter token, so it loses
/// throughput whenever it oversleeps while waiting for a token.
pub async fn baseline() -> Result<Vec<Sample>> {
    const BASELINE: Metric =
        Metric { workload: "machine: check perf --load=l, answered at once", goal: Goal::None, ..WRITES };
    let result = check(&noop_server::serve(NODES)?).await?;
    Ok(vec![Sample::new(BASELINE, result.writes_per_second).with_note(&result.status)])
}

pub async fn run(env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
    let cluster = full_log::start(env, side).await?;
    let tracker = PurgeTracker::start(&cluster).await?;
    let cpu_before = cluster.cpu()?;
    let result = check(cluster.endpoints()).await?;
    let cpu = cluster.cpu()?.saturating_sub(cpu_before);
    let cpu_us = cpu.as_secs_f64() * 1e6 / (result.writes_per_second * DURATION_SECS).max(1.0);
    let writes = Sample::new(WRITES, result.writes_per_second).with_cpu(cpu_us).with_note(&result.status);
    Ok(vec![writes.with_purged(tracker.has_purged(&cluster).await?), Sample::new(SLOWEST, result.slowest_s)])
}

async fn check(endpoints: &[String]) -> Result<PerfResult> {
    let check = Command::new("etcdctl")
        .env("ETCDCTL_API", "3")
        .args(["check", "perf", "--load=l", &format!("--endpoints={}", endpoints.join(","))])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    // The exit status is ignored, because the output also says whether the check passed.
    let output = tokio::time::timeout(TIMEOUT, check).await.context("etcdctl check perf did not finish")??;
    let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    PerfResult::parse(&text)
}

#[derive(Debug, PartialEq)]
struct PerfResult {
    writes_per_second: f64,
    slowest_s: f64,
    status: String,
}

impl PerfResult {
    /// The output begins with a progress bar, with a carriage return after each step. A failed criterion is worded
    /// differently from a passed one, and its line may or may not begin with FAIL.
    fn parse(text: &str) -> Result<Self> {
        let lines = || text.split(['\n', '\r']).map(str::trim);
        let find = |label: &str| {
            let line = lines().find(|line| line.contains(label))?;
            line.split_whitespace().find_map(|word| word.strip_suffix('s').unwrap_or(word).parse::<f64>().ok())
        };
        match (find("hroughput"), find("lowest request"), lines().find(|line| matches!(*line, "PASS" | "FAIL"))) {
            (Some(writes_per_second), Some(slowest_s), Some(status)) => {
                Ok(PerfResult { writes_per_second, slowest_s, status: status.to_owned() })
            }
            _ => bail!("etcdctl check perf said:\n{}", text.rsplit('\r').next().unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_and_a_fail_are_parsed() {
        let passed = " 59 / 60 Boooo 98.33%\rPASS: Throughput is 7989 writes/s\nPASS: Slowest request took 0.134021s\n\
                      PASS: Stddev is 0.011\nPASS\n";
        let status = PerfResult::parse(passed).unwrap();
        assert_eq!(status, PerfResult { writes_per_second: 7989.0, slowest_s: 0.134021, status: "PASS".to_owned() });
        let failed = "\r 60 / 60 Boooo 100.00% 1m0s\nFAIL: Throughput too low: 1320 writes/s\n\
                      Slowest request took too long: 1.544880s\nStddev too high: 0.237969s\nFAIL\n";
        let status = PerfResult::parse(failed).unwrap();
        assert_eq!(status, PerfResult { writes_per_second: 1320.0, slowest_s: 1.54488, status: "FAIL".to_owned() });
    }

    #[test]
    fn no_verdict_is_an_error() {
        assert!(PerfResult::parse("\r 12 / 60\nError: context deadline exceeded\n").is_err());
    }
}
