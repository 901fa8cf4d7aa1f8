//! The promises, and the checks that more than one step makes.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::clients::read_keys;
use super::site::{ALL, Impairment, Site};
use super::world::World;
use crate::stored::files_named_by;

/// How long anything may take that a sound majority must do.
const PATIENCE: Duration = Duration::from_secs(45);
pub const PAUSE: Duration = Duration::from_millis(100);
/// The exit code of a node that cannot use its disk.
pub const EXIT_DISK: i32 = 3;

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
}

/// A promise that was not kept.
#[derive(Debug)]
pub struct Broken {
    pub promise: Promise,
    detail: String,
}

impl Promise {
    pub fn broken(self, detail: impl Into<String>) -> anyhow::Error {
        Broken { promise: self, detail: detail.into() }.into()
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
        }
    }
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not true that {}: {}", self.promise.text(), self.detail)
    }
}

impl std::error::Error for Broken {}

/// Repeats an attempt until it succeeds. If none does in time, the promise is broken.
pub async fn insist<T>(promise: Promise, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(why) if began.elapsed() > PATIENCE => return Err(promise.broken(why)),
            Err(_) => sleep(PAUSE).await,
        }
    }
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
        insist(Promise::Problems, async || {
            let report = self.try_command("problems").await.unwrap_or_else(|failed| failed.output);
            let is_shown = items(&report["problems"]).iter().any(|one| kinds.iter().any(|kind| one["kind"] == *kind));
            if is_shown { Ok(()) } else { Err(format!("none of {kinds:?} is in {report}")) }
        })
        .await
    }

    /// Waits until the node answers no linearizable read any more.
    pub async fn expect_pause(&self, node: usize) -> Result<()> {
        let is_refused = async || read_keys(&self.at(node)).await.err().map(drop);
        insist(Promise::Problems, async || is_refused().await.ok_or_else(|| "the node has not paused".to_owned())).await
    }

    pub async fn check_files(&self) -> Result<()> {
        let named = async || {
            let reading = async || files_named_by(&self.serving().internal, &self.places.store).await;
            insist(Promise::Progress, async || reading().await.map_err(|refusal| format!("{refusal:?}"))).await
        };
        let mut missing = named().await?;
        missing.retain(|file| !file.exists());
        if !missing.is_empty() {
            // A segment may have been replaced and collected since its record was read.
            missing = &missing & &named().await?;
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
            let lost = self.try_command("problems").await.unwrap_or_else(|failed| failed.output);
            let lost = items(&lost["problems"]).iter().find(|problem| problem["subject"] == "missing backup");
            lost.map_or(Ok(()), |problem| Err(problem["cause"].to_string()))
        })
        .await
    }
}

impl World<'_> {
    pub fn check_running(&mut self) -> Result<()> {
        for node in ALL {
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
        let querying = async || self.sim.keys(self.collection.collection_id).await.map_err(|status| status.to_string());
        let listed = insist(Promise::Progress, querying).await?;
        let found: BTreeSet<i64> = listed.iter().copied().collect();
        Promise::Rows.require(found.len() == listed.len(), || format!("{} are doubled", listed.len() - found.len()))?;
        let certain = &found - &self.model.doubtful_rows;
        Promise::Rows.require(certain == self.model.rows, || difference(&self.model.rows, &certain))
    }

    /// Waits until all three nodes vote.
    pub async fn check_members(&self) -> Result<()> {
        insist(Promise::Progress, async || {
            let status = self.site.try_command("status").await.map_err(|failed| failed.text)?;
            let votes = |node: &Value| node["member"]["role"] == "voter" && node["reachable"] == true;
            let nodes = items(&status["nodes"]);
            if nodes.len() == ALL.len() && nodes.iter().all(votes) { Ok(()) } else { Err(format!("status: {status}")) }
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
