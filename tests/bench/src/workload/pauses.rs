//! The longest pauses of inserts and of strongly consistent counts after a process is killed or hangs.
//! Each fault meets a new cluster, in which another process can take over. The failed one does not return.

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::json;

use crate::cluster::Side;
use crate::deployment::{Deployment, Plan};
use crate::lab::Lab;
use crate::report::{Goal, Metric, Sample};

const ROLES: &[&str] = &["streamingnode", "streamingnode", "querynode", "querynode", "datanode", "proxy"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Log {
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
    log: Log,
    victim: Victim,
    hangs: bool,
}

/// The result of `tests/bench/nodes/outage.py`. Pauses are in seconds.
#[derive(Deserialize)]
struct Seen {
    writes: f64,
    counts: f64,
    /// Number of counts that were below the rows acknowledged before them.
    short_counts: u32,
    /// Absent if the outage did not end.
    rows: Option<Rows>,
}

#[derive(Clone, Copy, Default, Deserialize)]
struct Rows {
    duplicate: u32,
    lost: u32,
}

pub async fn run(lab: &Lab, side: Side, log: Log) -> Result<Vec<Sample>> {
    let mut samples = Vec::new();
    for victim in [Victim::Coordinator, Victim::QueryNode, Victim::StreamingNode] {
        for hangs in [false, true] {
            let fault = Fault { log, victim, hangs };
            samples.extend(fault.measure(lab, side).await.with_context(|| fault.name())?);
        }
    }
    Ok(samples)
}

impl Fault {
    async fn measure(self, lab: &Lab, side: Side) -> Result<Vec<Sample>> {
        eprintln!("    {}", self.name());
        let log = if self.log == Log::Kafka { "kafka" } else { "woodpecker" };
        let plan = Plan { log, roles: ROLES, standby: true, ..Plan::ONE_OF_EACH };
        let mut deployment = Deployment::start(lab, side, plan).await?;
        let victim = match self.victim {
            Victim::Coordinator => json!(deployment.coordinator_process().await?),
            Victim::QueryNode => json!("querynode"),
            Victim::StreamingNode => json!("streamingnode"),
        };
        let arguments = json!({ "entry": deployment.entry().await?, "victim": victim, "hangs": self.hangs });
        let seen: Seen = deployment.call("outage", arguments)?;
        Ok(deployment.attribute(self.samples(side, &seen)?))
    }

    fn samples(self, side: Side, seen: &Seen) -> Result<Vec<Sample>> {
        // A lower bound of Milvus' pause can only make a ratio worse. One of Roost's could meet a target.
        ensure!(seen.rows.is_some() || side == Side::Etcd, "the outage does not end");
        let note = if seen.rows.is_some() { "" } else { "or more: the outage did not end" };
        let metric = |what: &str, unit, goal| Metric {
            workload: format!("{}: {what}", self.name()).leak(),
            clients: 1,
            unit,
            goal,
        };
        // Inserts do not pass a query node, so their ratio is noise.
        let of_writes = if self.victim == Victim::QueryNode { Goal::None } else { self.goal() };
        let Rows { duplicate, lost } = seen.rows.unwrap_or_default();
        let wrong =
            Sample::new(metric("wrong results", "errors", Goal::Never), (duplicate + lost + seen.short_counts).into());
        let kinds = format!("{duplicate} duplicate rows, {lost} lost rows, {} short counts", seen.short_counts);
        Ok(vec![
            Sample::new(metric("pause of writes", "s", of_writes), seen.writes).with_note(note),
            Sample::new(metric("pause of counts", "s", self.goal()), seen.counts).with_note(note),
            wrong.with_note(if seen.rows.is_some() { &kinds } else { "the rows could not be read" }),
        ])
    }

    /// Woodpecker fences a log, so its next owner need not wait for the end of a session.
    fn goal(self) -> Goal {
        let fenced = self.log == Log::Woodpecker && self.victim == Victim::StreamingNode;
        Goal::RatioAtMost(if fenced { 0.2 } else { 1.0 })
    }

    fn name(self) -> String {
        let log = if self.log == Log::Kafka { "Kafka" } else { "Woodpecker" };
        let victim = match self.victim {
            Victim::Coordinator => "coordinator",
            Victim::QueryNode => "query node",
            Victim::StreamingNode => "streaming node",
        };
        format!("{log}, {victim} {}", if self.hangs { "hangs" } else { "killed" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outage_of_milvus_may_be_cut_short() {
        let fault = Fault { log: Log::Kafka, victim: Victim::Coordinator, hangs: true };
        let endless = Seen { writes: 120.0, counts: 120.0, short_counts: 0, rows: None };
        assert!(fault.samples(Side::Roost, &endless).is_err());
        assert!(fault.samples(Side::Etcd, &endless).unwrap()[0].to_string().contains("120 s (or more"));
    }
}
