//! The guarantees ([`Promise`]) that the lifecycle test verifies, and the checks shared by several steps.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::TestEnv;
use super::clients::{read_keys, write_untracked};
use super::runner::is_simulated;
use super::site::{Impairment, Site};
use super::world::World;
use crate::storage::referenced_files_at;

/// Time limit for any operation that a healthy majority must complete.
const RETRY_TIMEOUT: Duration = Duration::from_secs(45);
const PRODUCTION_RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// Time limit for operations that need at most one election. Only simulated time is precise enough to enforce it.
pub const FAILOVER_LIMIT: Duration = Duration::from_secs(10);
/// Longer, because Milvus nodes must first notice that their connection is dead.
const MILVUS_FAILOVER_LIMIT: Duration = Duration::from_secs(25);
/// Problems that outlast their cause by design, or that result from the test configuration.
const TOLERATED_PROBLEMS: [&str; 6] =
    ["no_backups", "clock_ahead", "frequent_elections", "restore_unfinished", "slow_disk", "starved_cpu"];
pub const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The exit code of a node that cannot use its disk.
pub const EXIT_DISK: i32 = 3;

static USES_DEFAULT_TIMEOUTS: AtomicBool = AtomicBool::new(false);

/// Timeouts are shortened only for runs with simulated workers in real time.
pub fn choose_timeouts(env: &TestEnv) {
    USES_DEFAULT_TIMEOUTS.store(is_simulated() || env.has_real_nodes, Ordering::Relaxed);
}

pub fn uses_default_timeouts() -> bool {
    USES_DEFAULT_TIMEOUTS.load(Ordering::Relaxed)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    Keys,
    Rows,
    Files,
    Backups,
    Majority,
    Progress,
    Problems,
    Commands,
    SingleOwner,
    Privileges,
    Streams,
    MonotonicReads,
    Schedules,
    Isolation,
    Work,
    ProblemsClear,
    SelfHealing,
    Protocol,
}

impl Promise {
    pub fn violation(self, detail: impl Into<String>) -> anyhow::Error {
        anyhow::anyhow!("not true that {}: {}", self.description(), detail.into())
    }

    pub fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Result<()> {
        if holds { Ok(()) } else { Err(self.violation(detail())) }
    }

    fn description(self) -> &'static str {
        match self {
            Promise::Keys => "acknowledged keys are there, and deleted ones are not",
            Promise::Rows => "acknowledged rows are there, and deleted ones are not",
            Promise::Files => "live records have their files",
            Promise::Backups => "kept backups verify",
            Promise::Majority => "a sound node does not exit",
            Promise::Progress => "a sound majority serves",
            Promise::Problems => "a lasting trouble shows in `problems`",
            Promise::Commands => "a command that succeeded did what it said",
            Promise::SingleOwner => "after a hand-over the old owner takes no writes",
            Promise::Privileges => "no right outlasts its removal",
            Promise::Streams => "a node that does not follow the log ends its streams",
            Promise::MonotonicReads => "a read shows all that an earlier one has shown",
            Promise::Schedules => "schedules go on whatever the clocks have done",
            Promise::Isolation => "a collection with sound nodes and WALs serves",
            Promise::Work => "waiting work ends",
            Promise::ProblemsClear => "a problem ends with its cause",
            Promise::SelfHealing => "a node with a damaged disk replaces itself",
            Promise::Protocol => "no node panics, and Milvus' nodes get only what they can take",
        }
    }
}

/// Retries `attempt` until it succeeds. A timeout is reported as a violation of `promise`.
pub async fn insist<T>(promise: Promise, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T> {
    let started = Instant::now();
    let timeout = if uses_default_timeouts() { PRODUCTION_RETRY_TIMEOUT } else { RETRY_TIMEOUT };
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(reason) if started.elapsed() > timeout => return Err(promise.violation(reason)),
            Err(_) => sleep(RETRY_DELAY.max(started.elapsed() / 8)).await,
        }
    }
}

/// Like [`insist`], but in simulated time a success after `limit` is a violation too.
pub async fn insist_within<T>(
    limit: Duration,
    promise: Promise,
    attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T> {
    let started = Instant::now();
    let value = insist(promise, attempt).await?;
    let elapsed = started.elapsed();
    promise
        .require(elapsed <= limit || !is_simulated(), || format!("it took {elapsed:.1?}, and {limit:?} are allowed"))?;
    Ok(value)
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub fn format_diff<T: Ord + fmt::Debug>(expected: &BTreeSet<T>, found: &BTreeSet<T>) -> String {
    let missing = Vec::from_iter(expected.difference(found));
    let extra = Vec::from_iter(found.difference(expected));
    let count = expected.len();
    let first = missing.first().or(extra.first());
    format!("{} of {count} are missing and {} are too many, such as {first:?}", missing.len(), extra.len())
}

impl Site {
    /// Waits until there is a problem of one of these kinds.
    pub async fn expect_problem(&self, kinds: &[&str]) -> Result<()> {
        self.expect_problem_of(None, kinds).await
    }

    /// Like `expect_problem`, but if `member` is given, the problem must be about that member.
    pub async fn expect_problem_of(&self, member: Option<u64>, kinds: &[&str]) -> Result<()> {
        let is_expected = |problem: &Value| {
            let names_member = member.is_none_or(|id| problem["subject"] == format!("node {id}"));
            names_member && kinds.iter().any(|kind| problem["kind"] == *kind)
        };
        insist(Promise::Problems, async || {
            let report = self.problems().await;
            let is_reported = items(&report["problems"]).iter().any(is_expected);
            if is_reported { Ok(()) } else { Err(format!("none of {kinds:?} is in {report}")) }
        })
        .await
    }

    pub async fn expect_end_of_problem(&self, kind: &str) -> Result<()> {
        insist(Promise::ProblemsClear, async || {
            let report = self.problems().await;
            let is_shown = items(&report["problems"]).iter().any(|problem| problem["kind"] == kind);
            if report["complete"] == true && !is_shown { Ok(()) } else { Err(format!("{kind} lasts: {report}")) }
        })
        .await
    }

    pub fn check_no_panic(&self) -> Result<()> {
        let panic = self.warnings()?.into_iter().find(|line| line.contains("panicked"));
        Promise::Protocol.require(panic.is_none(), || format!("{panic:?}"))
    }

    /// Waits until the node stops serving linearizable reads.
    pub async fn expect_pause(&self, node: usize) -> Result<()> {
        let is_refused = async || read_keys(&self.addrs(node)).await.err().map(drop);
        insist(Promise::Problems, async || is_refused().await.ok_or_else(|| "the node has not paused".to_owned())).await
    }

    pub async fn referenced_files(&self) -> Result<BTreeSet<PathBuf>> {
        let read = async || referenced_files_at(&self.any_healthy().internal, &self.dirs.store).await;
        insist(Promise::Progress, async || read().await.map_err(|error| format!("{error:?}"))).await
    }

    pub async fn check_files(&self) -> Result<()> {
        let mut missing = self.referenced_files().await?;
        missing.retain(|file| !file.exists());
        if !missing.is_empty() {
            // A segment may have been compacted and garbage-collected since its metadata was read.
            missing = &missing & &self.referenced_files().await?;
        }
        Promise::Files.require(missing.is_empty(), || format!("{} are missing: {:?}", missing.len(), missing.first()))
    }

    /// Verifies the retained backups that this cluster wrote. Predecessor clusters are free to remove their own.
    pub async fn check_backups(&self) -> Result<()> {
        insist(Promise::Backups, async || {
            let status = self.try_command("status").await.map_err(|err| err.text)?;
            let list = self.try_command("backup list").await.map_err(|err| err.text)?;
            let is_own = |backup: &&Value| backup["cluster_id"] == status["cluster_id"] && backup["missing"] != true;
            for name in items(&list["backups"]).iter().filter(is_own).filter_map(|backup| backup["name"].as_str()) {
                self.try_command(&format!("backup verify {name}")).await.map_err(|err| err.text)?;
            }
            let lost = self.problems().await;
            let lost = items(&lost["problems"]).iter().find(|problem| problem["subject"] == "missing backup");
            lost.map_or(Ok(()), |problem| Err(problem["cause"].to_string()))
        })
        .await
    }
}

impl World<'_> {
    pub fn check_running(&mut self) -> Result<()> {
        for node in self.site.indexes() {
            let may_stop = matches!(self.site.impairments[node], Some(Impairment::ForeignDisk | Impairment::Removed));
            if may_stop && self.site.nodes[node].has_exited_with(EXIT_DISK)? {
                continue;
            }
            if let Some(exit) = self.site.nodes[node].exit_report()? {
                return Err(Promise::Majority.violation(exit));
            }
        }
        Ok(())
    }

    /// Retries until this node serves a read. The first response must already match the model.
    pub async fn check_keys_at(&self, node: usize) -> Result<()> {
        let found = insist(Promise::Progress, async || read_keys(&self.site.addrs(node)).await).await?;
        let keys = &self.model.keys;
        Promise::Keys.require(found == *keys, || format!("at node {}, {}", node + 1, format_diff(keys, &found)))
    }

    pub async fn check_keys(&self) -> Result<()> {
        for node in self.site.healthy() {
            self.check_keys_at(node).await?;
        }
        Ok(())
    }

    /// Retries until a strongly consistent query succeeds. The first response must already match the model.
    pub async fn check_rows(&self) -> Result<()> {
        self.check_rows_within(Duration::MAX).await
    }

    async fn check_rows_within(&self, limit: Duration) -> Result<()> {
        let query = async || self.sim.keys(self.collection.collection_id).await.map_err(|status| status.to_string());
        let list = insist_within(limit, Promise::Progress, query).await?;
        let found: BTreeSet<i64> = list.iter().copied().collect();
        Promise::Rows.require(found.len() == list.len(), || format!("{} are doubled", list.len() - found.len()))?;
        let certain = &found - &self.model.uncertain_rows;
        Promise::Rows.require(certain == self.model.rows, || format_diff(&self.model.rows, &certain))
    }

    /// Checks that the remaining nodes serve clients and Milvus right after one Roost node has failed.
    pub async fn expect_available(&self) -> Result<()> {
        let attempt_timeout = if is_simulated() { FAILOVER_LIMIT / 2 } else { RETRY_TIMEOUT };
        let write = async || {
            let result = tokio::time::timeout(attempt_timeout, write_untracked(&self.site.any_healthy())).await;
            result.map_err(|_| "a write gets no answer".to_owned())?
        };
        insist_within(FAILOVER_LIMIT, Promise::Progress, write).await?;
        self.check_rows_within(if self.has_troubled_workers { Duration::MAX } else { MILVUS_FAILOVER_LIMIT }).await
    }

    /// Waits until all nodes are reachable voters.
    pub async fn check_members(&self) -> Result<()> {
        insist(Promise::Progress, async || {
            let status = self.site.try_command("status").await.map_err(|err| err.text)?;
            let is_voter = |node: &Value| node["member"]["role"] == "voter" && node["reachable"] == true;
            let nodes = items(&status["nodes"]);
            if nodes.len() == self.site.nodes.len() && nodes.iter().all(is_voter) {
                Ok(())
            } else {
                Err(format!("status: {status}"))
            }
        })
        .await
    }

    pub async fn finish(&mut self) -> Result<()> {
        self.log_marker("the last cure")?;
        self.heal_and_check().await?;
        let hashes = insist(Promise::Progress, async || {
            let output = self.site.try_command("state hash --all").await.unwrap_or_else(|err| err.output);
            if output["equal"].is_boolean() { Ok(output) } else { Err(format!("the hashes are {output}")) }
        });
        let hashes = hashes.await?;
        Promise::Keys.require(hashes["equal"] == true, || format!("the states differ: {hashes}"))?;
        // In real time, a busy machine causes unrelated problems and inflates the durations that workers measure.
        if is_simulated() {
            let violations = [self.sim.wals().await?.violations, self.sim.violations().await?].concat();
            Promise::Protocol.require(violations.is_empty(), || format!("{violations:?}"))?;
            self.expect_no_problem().await?;
        }
        self.site.check_no_panic()
    }

    async fn expect_no_problem(&self) -> Result<()> {
        insist(Promise::ProblemsClear, async || {
            let report = self.site.problems().await;
            let is_unexpected = |problem: &&Value| TOLERATED_PROBLEMS.iter().all(|kind| problem["kind"] != *kind);
            if report["complete"] == true && !items(&report["problems"]).iter().any(|problem| is_unexpected(&problem)) {
                return Ok(());
            }
            self.site.apply_remedies().await?;
            Err(items(&report["problems"]).iter().filter(is_unexpected).map(Value::to_string).collect())
        })
        .await
    }

    pub async fn heal_and_check(&mut self) -> Result<()> {
        let checks = async {
            self.heal().await?;
            self.check_keys().await?;
            self.check_members().await?;
            self.check_rows().await?;
            self.check_snapshot().await?;
            self.site.check_files().await?;
            self.site.check_backups().await?;
            self.site.command("doctor").await.map(drop)
        };
        let result = Box::pin(checks).await;
        self.check_running()?;
        result
    }
}
