//! The promises, and the checks that more than one step makes.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Tools;
use super::clients::{read_keys, write_aside};
use super::runner::is_simulated;
use super::site::{Impairment, Site};
use super::world::World;
use crate::stored::files_named_by;

/// How long anything may take that a sound majority must do.
const PATIENCE: Duration = Duration::from_secs(45);
const SHIPPED_PATIENCE: Duration = Duration::from_secs(300);
/// The limit for what needs at most an election. Only simulated time is exact enough for it.
pub const PROMPT: Duration = Duration::from_secs(10);
/// Milvus' nodes must also notice that their connection is useless.
const PROMPT_FOR_MILVUS: Duration = Duration::from_secs(25);
/// These outlast their cause by design, or follow from the configuration of the runs.
const LASTING_PROBLEMS: [&str; 6] =
    ["no_backups", "open_access", "clock_ahead", "frequent_elections", "restore_unfinished", "slow_disk"];
pub const PAUSE: Duration = Duration::from_millis(100);
/// The exit code of a node that cannot use its disk.
pub const EXIT_DISK: i32 = 3;

static HAS_SHIPPED_TIMEOUTS: AtomicBool = AtomicBool::new(false);

/// Only simulated nodes in real time get shorter ones.
pub fn choose_timeouts(tools: &Tools) {
    HAS_SHIPPED_TIMEOUTS.store(is_simulated() || tools.has_real_nodes, Ordering::Relaxed);
}

pub fn has_shipped_timeouts() -> bool {
    HAS_SHIPPED_TIMEOUTS.load(Ordering::Relaxed)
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
    OneOwner,
    Rights,
    Streams,
    Order,
    Schedules,
    Isolation,
    Work,
    Cures,
    Healing,
    Protocol,
}

impl Promise {
    pub fn broken(self, detail: impl Into<String>) -> anyhow::Error {
        anyhow::anyhow!("not true that {}: {}", self.text(), detail.into())
    }

    pub fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Result<()> {
        if holds { Ok(()) } else { Err(self.broken(detail())) }
    }

    fn text(self) -> &'static str {
        match self {
            Promise::Keys => "acknowledged keys are there, and deleted ones are not",
            Promise::Rows => "acknowledged rows are there, and deleted ones are not",
            Promise::Files => "live records have their files",
            Promise::Backups => "kept backups verify",
            Promise::Majority => "a sound node does not exit",
            Promise::Progress => "a sound majority serves",
            Promise::Problems => "a lasting trouble shows in `problems`",
            Promise::Commands => "a command that succeeded did what it said",
            Promise::OneOwner => "after a hand-over the old owner takes no writes",
            Promise::Rights => "no right outlasts its removal",
            Promise::Streams => "a node that does not follow the log ends its streams",
            Promise::Order => "a read shows all that an earlier one has shown",
            Promise::Schedules => "schedules go on whatever the clocks have done",
            Promise::Isolation => "a collection with sound nodes and WALs serves",
            Promise::Work => "waiting work ends",
            Promise::Cures => "a problem ends with its cause",
            Promise::Healing => "a node with a damaged disk replaces itself",
            Promise::Protocol => "no node panics, and Milvus' nodes get only what they can take",
        }
    }
}

/// Repeats an attempt until it succeeds. If none does in time, the promise is broken.
pub async fn insist<T>(promise: Promise, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T> {
    let (began, patience) = (Instant::now(), if has_shipped_timeouts() { SHIPPED_PATIENCE } else { PATIENCE });
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(why) if began.elapsed() > patience => return Err(promise.broken(why)),
            Err(_) => sleep(PAUSE.max(began.elapsed() / 8)).await,
        }
    }
}

/// Does the same, but in the simulation a success after `limit` breaks the promise too.
pub async fn within<T>(
    limit: Duration,
    promise: Promise,
    attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T> {
    let began = Instant::now();
    let done = insist(promise, attempt).await?;
    let took = began.elapsed();
    promise.require(took <= limit || !is_simulated(), || format!("it took {took:.1?}, and {limit:?} are allowed"))?;
    Ok(done)
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Describes how two sets differ.
pub fn difference<T: Ord + fmt::Debug>(expected: &BTreeSet<T>, found: &BTreeSet<T>) -> String {
    let (missing, extra) = (Vec::from_iter(expected.difference(found)), Vec::from_iter(found.difference(expected)));
    let (count, first) = (expected.len(), missing.first().or(extra.first()));
    format!("{} of {count} are missing and {} are too many, such as {first:?}", missing.len(), extra.len())
}

impl Site {
    /// Waits until there is a problem of one of these kinds.
    pub async fn expect_problem(&self, kinds: &[&str]) -> Result<()> {
        self.expect_problem_of(None, kinds).await
    }

    /// Does the same for the problems of one member, if its id is given.
    pub async fn expect_problem_of(&self, member: Option<u64>, kinds: &[&str]) -> Result<()> {
        let is_expected = |problem: &Value| {
            let names_member = member.is_none_or(|id| problem["subject"] == format!("node {id}"));
            names_member && kinds.iter().any(|kind| problem["kind"] == *kind)
        };
        insist(Promise::Problems, async || {
            let report = self.problems().await;
            let is_shown = items(&report["problems"]).iter().any(is_expected);
            if is_shown { Ok(()) } else { Err(format!("none of {kinds:?} is in {report}")) }
        })
        .await
    }

    pub async fn expect_end_of_problem(&self, kind: &str) -> Result<()> {
        insist(Promise::Cures, async || {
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

    /// Waits until the node answers no linearizable read any more.
    pub async fn expect_pause(&self, node: usize) -> Result<()> {
        let is_refused = async || read_keys(&self.at(node)).await.err().map(drop);
        insist(Promise::Problems, async || is_refused().await.ok_or_else(|| "the node has not paused".to_owned())).await
    }

    pub async fn referenced_files(&self) -> Result<BTreeSet<PathBuf>> {
        let reading = async || files_named_by(&self.serving().internal, &self.places.store).await;
        insist(Promise::Progress, async || reading().await.map_err(|refusal| format!("{refusal:?}"))).await
    }

    pub async fn check_files(&self) -> Result<()> {
        let mut missing = self.referenced_files().await?;
        missing.retain(|file| !file.exists());
        if !missing.is_empty() {
            // A segment may have been replaced and collected since its record was read.
            missing = &missing & &self.referenced_files().await?;
        }
        Promise::Files.require(missing.is_empty(), || format!("{} are missing: {:?}", missing.len(), missing.first()))
    }

    /// Verifies the kept backups that this cluster has written. Those of its ancestors are theirs to remove.
    pub async fn check_backups(&self) -> Result<()> {
        insist(Promise::Backups, async || {
            let status = self.try_command("status").await.map_err(|failed| failed.text)?;
            let listed = self.try_command("backup list").await.map_err(|failed| failed.text)?;
            let is_own = |backup: &&Value| backup["cluster_id"] == status["cluster_id"] && backup["missing"] != true;
            for name in items(&listed["backups"]).iter().filter(is_own).filter_map(|backup| backup["name"].as_str()) {
                self.try_command(&format!("backup verify {name}")).await.map_err(|failed| failed.text)?;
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
        for node in self.site.all() {
            let may_stop = matches!(self.site.impairments[node], Some(Impairment::Foreign | Impairment::Removed));
            if may_stop && self.site.nodes[node].has_exited_with(EXIT_DISK)? {
                continue;
            }
            if let Some(end) = self.site.nodes[node].ended()? {
                return Err(Promise::Majority.broken(end));
            }
        }
        Ok(())
    }

    /// Waits for the first answer of this node, which must be right.
    pub async fn check_keys_at(&self, node: usize) -> Result<()> {
        let found = insist(Promise::Progress, async || read_keys(&self.site.at(node)).await).await?;
        let keys = &self.model.keys;
        Promise::Keys.require(found == *keys, || format!("at node {}, {}", node + 1, difference(keys, &found)))
    }

    pub async fn check_keys(&self) -> Result<()> {
        for node in self.site.sound() {
            self.check_keys_at(node).await?;
        }
        Ok(())
    }

    /// Waits for the first answer to a strong query, which must be right.
    pub async fn check_rows(&self) -> Result<()> {
        self.check_rows_within(Duration::MAX).await
    }

    async fn check_rows_within(&self, limit: Duration) -> Result<()> {
        let querying = async || self.sim.keys(self.collection.collection_id).await.map_err(|status| status.to_string());
        let listed = within(limit, Promise::Progress, querying).await?;
        let found: BTreeSet<i64> = listed.iter().copied().collect();
        Promise::Rows.require(found.len() == listed.len(), || format!("{} are doubled", listed.len() - found.len()))?;
        let certain = &found - &self.model.doubtful_rows;
        Promise::Rows.require(certain == self.model.rows, || difference(&self.model.rows, &certain))
    }

    /// Right after one node of Roost has failed, the others must serve clients and Milvus.
    pub async fn expect_service(&self) -> Result<()> {
        let attempt_time = if is_simulated() { PROMPT / 2 } else { PATIENCE };
        let writing = async || {
            let written = tokio::time::timeout(attempt_time, write_aside(&self.site.serving())).await;
            written.map_err(|_| "a write gets no answer".to_owned())?
        };
        within(PROMPT, Promise::Progress, writing).await?;
        self.check_rows_within(if self.has_troubled_workers { Duration::MAX } else { PROMPT_FOR_MILVUS }).await
    }

    /// Waits until all nodes vote.
    pub async fn check_members(&self) -> Result<()> {
        insist(Promise::Progress, async || {
            let status = self.site.try_command("status").await.map_err(|failed| failed.text)?;
            let votes = |node: &Value| node["member"]["role"] == "voter" && node["reachable"] == true;
            let nodes = items(&status["nodes"]);
            if nodes.len() == self.site.nodes.len() && nodes.iter().all(votes) {
                Ok(())
            } else {
                Err(format!("status: {status}"))
            }
        })
        .await
    }

    pub async fn finish(&mut self) -> Result<()> {
        self.note("the last cure")?;
        self.cure_and_check().await?;
        self.site.check_no_panic()?;
        let hashes = insist(Promise::Progress, async || {
            let shown = self.site.try_command("state hash --all").await.unwrap_or_else(|failed| failed.output);
            if shown["equal"].is_boolean() { Ok(shown) } else { Err(format!("the hashes are {shown}")) }
        });
        let hashes = hashes.await?;
        Promise::Keys.require(hashes["equal"] == true, || format!("the states differ: {hashes}"))?;
        // A busy machine has problems of its own, and stretches the times that Milvus' nodes measure.
        if is_simulated() {
            let violations = [self.sim.wals().await?.violations, self.sim.early_deaths().await?].concat();
            Promise::Protocol.require(violations.is_empty(), || format!("{violations:?}"))?;
            self.expect_no_problem().await?;
        }
        Ok(())
    }

    async fn expect_no_problem(&self) -> Result<()> {
        insist(Promise::Cures, async || {
            let report = self.site.problems().await;
            let is_due = |problem: &&Value| LASTING_PROBLEMS.iter().all(|kind| problem["kind"] != *kind);
            if report["complete"] == true && !items(&report["problems"]).iter().any(|problem| is_due(&problem)) {
                return Ok(());
            }
            self.site.follow_remedies().await?;
            Err(items(&report["problems"]).iter().filter(is_due).map(Value::to_string).collect())
        })
        .await
    }

    pub async fn cure_and_check(&mut self) -> Result<()> {
        let checking = async {
            self.cure().await?;
            self.check_keys().await?;
            self.check_members().await?;
            self.check_rows().await?;
            self.check_snapshot().await?;
            self.site.check_files().await?;
            self.site.check_backups().await?;
            self.site.command("doctor").await.map(drop)
        };
        let checked = Box::pin(checking).await;
        self.check_running()?;
        checked
    }
}
