//! Measures the longest pause in inserts and in strongly consistent count queries after a process is killed or hangs.
//! Each fault is injected into a fresh cluster with a spare process to take over. The failed process stays down.

pub mod cut;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Topology};
use crate::env::BenchEnv;
use crate::report::{Goal, Metric, Sample};

pub(super) const ROLES: &[&str] = &["streamingnode", "streamingnode", "querynode", "querynode", "datanode", "proxy"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wal {
    Woodpecker,
    Kafka,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    Coordinator,
    QueryNode,
    StreamingNode,
}

#[derive(Clone, Copy)]
struct Fault {
    wal: Wal,
    victim: Victim,
    hangs: bool,
}

/// The result of `tests/bench/nodes/outage.py`. Pauses are in seconds.
#[derive(Deserialize)]
pub(super) struct Outage {
    writes: f64,
    counts: f64,
    /// Number of count queries that returned fewer rows than had been acknowledged before the query.
    short_counts: u32,
    /// Absent if the outage did not end.
    rows: Option<RowErrors>,
}

#[derive(Clone, Copy, Default, Deserialize)]
struct RowErrors {
    duplicate: u32,
    lost: u32,
}

pub async fn run(env: &BenchEnv, side: Side, wal: Wal) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for victim in [Victim::Coordinator, Victim::QueryNode, Victim::StreamingNode] {
        for hangs in [false, true] {
            let fault = Fault { wal, victim, hangs };
            samples.extend(fault.measure(env, side).await.with_context(|| fault.name())?);
        }
    }
    Ok(samples)
}

impl Outage {
    pub(super) fn samples(&self, side: Side, name: &str, write_goal: Goal, count_goal: Goal) -> Result<Vec<Sample>> {
        // An unfinished outage gives only a lower bound. That is conservative for Milvus, but would flatter Roost.
        ensure!(self.rows.is_some() || side == Side::Etcd, "the outage does not end");
        let note = if self.rows.is_some() { "" } else { "or more: the outage did not end" };
        let metric =
            |label: &str, unit, goal| Metric { workload: format!("{name}: {label}").leak(), clients: 1, unit, goal };
        let RowErrors { duplicate, lost } = self.rows.unwrap_or_default();
        let errors = Sample::new(
            metric("wrong results", "errors", Goal::AlwaysZero),
            (duplicate + lost + self.short_counts).into(),
        );
        let kinds = format!("{duplicate} duplicate rows, {lost} lost rows, {} short counts", self.short_counts);
        Ok(vec![
            Sample::new(metric("pause of writes", "s", write_goal), self.writes).with_note(note),
            Sample::new(metric("pause of counts", "s", count_goal), self.counts).with_note(note),
            errors.with_note(if self.rows.is_some() { &kinds } else { "the rows could not be read" }),
        ])
    }
}

impl Fault {
    async fn measure(self, env: &BenchEnv, side: Side) -> Result<Vec<Sample>> {
        eprintln!("    {}", self.name());
        let wal = if self.wal == Wal::Kafka { "kafka" } else { "woodpecker" };
        let topology = Topology { wal, roles: ROLES, standby: true, ..Topology::ONE_OF_EACH };
        let mut deployment = Deployment::start(env, side, topology).await?;
        let victim = match self.victim {
            Victim::Coordinator => json!(deployment.coordinator_pid().await?),
            Victim::QueryNode => json!("querynode"),
            Victim::StreamingNode => json!("streamingnode"),
        };
        let arguments = json!({ "entry": deployment.endpoint().await?, "victim": victim, "hangs": self.hangs });
        let outage: Outage = deployment.call("outage", arguments)?;
        Ok(deployment.label_samples(self.samples(side, &outage)?))
    }

    fn samples(self, side: Side, outage: &Outage) -> Result<Vec<Sample>> {
        // Inserts do not go through a query node, so their ratio is noise.
        let write_goal = if self.victim == Victim::QueryNode { Goal::None } else { self.goal() };
        outage.samples(side, &self.name(), write_goal, self.goal())
    }

    /// Woodpecker fences a WAL, so the next owner need not wait for the previous owner's session to expire.
    fn goal(self) -> Goal {
        let fenced = self.wal == Wal::Woodpecker && self.victim == Victim::StreamingNode;
        Goal::RatioAtMost(if fenced { 0.2 } else { 1.0 })
    }

    fn name(self) -> String {
        let wal = if self.wal == Wal::Kafka { "Kafka" } else { "Woodpecker" };
        let victim = match self.victim {
            Victim::Coordinator => "coordinator",
            Victim::QueryNode => "query node",
            Victim::StreamingNode => "streaming node",
        };
        format!("{wal}, {victim} {}", if self.hangs { "hangs" } else { "killed" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outage_of_milvus_may_be_cut_short() {
        let fault = Fault { wal: Wal::Kafka, victim: Victim::Coordinator, hangs: true };
        let endless = Outage { writes: 120.0, counts: 120.0, short_counts: 0, rows: None };
        assert!(fault.samples(Side::Roost, &endless).is_err());
        assert!(fault.samples(Side::Etcd, &endless).unwrap()[0].to_string().contains("120 s (or more"));
    }
}
