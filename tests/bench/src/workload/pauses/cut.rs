//! Compares the pauses at the cut of `roostctl migrate` with those of a fail-over of Milvus' own coordinator. Its
//! active mixcoord is stopped gracefully in one cluster and killed in another, and the shorter pause counts.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{Outage, ROLES, RowErrors, Wal};
use crate::cluster::{Cluster, ClusterOptions, SECRET, Side};
use crate::deployment::{Deployment, Topology};
use crate::env::BenchEnv;
use crate::report::{Goal, Metric, Sample};

pub async fn run(env: &BenchEnv, side: Side, wal: Wal) -> Result<Vec<Sample>> {
    let (name, wal) = if wal == Wal::Kafka { ("Kafka", "kafka") } else { ("Woodpecker", "woodpecker") };
    let topology = Topology { wal, roles: ROLES, standby: true, ..Topology::ONE_OF_EACH };
    let mut deployment = Deployment::start(env, Side::Etcd, topology).await?;
    let entry = deployment.endpoint().await?;
    if side == Side::Roost {
        let cut = cut_over(env, &mut deployment, &entry).await?;
        ensure!(cut.rows.is_some(), "the outage does not end");
        return Ok(deployment.label_samples(samples(name, &[("cut", cut)])));
    }
    let stopped = deployment.call("stop_active_mixcoord", json!({ "entry": entry }))?;
    // The next cluster needs the same ports.
    drop(deployment);
    let mut deployment = Deployment::start(env, Side::Etcd, topology).await?;
    let victim = deployment.coordinator_pid().await?;
    let killed = deployment.call("outage", json!({ "entry": entry, "victim": victim, "hangs": false }))?;
    Ok(deployment.label_samples(samples(name, &[("stopped", stopped), ("killed", killed)])))
}

/// Starts an empty Roost cluster beside Milvus' coordinators, and moves the deployment onto it.
async fn cut_over(env: &BenchEnv, deployment: &mut Deployment, entry: &str) -> Result<Outage> {
    let milvus = env.milvus.as_ref().context("this workload needs --milvus")?;
    let settings = format!("milvus: {{ config_dir: {:?} }}\n", milvus.configs);
    let env_vars = Vec::from_iter(deployment.call::<BTreeMap<String, String>>("variables", json!({}))?);
    let options = ClusterOptions { settings: &settings, env_vars: &env_vars, ..ClusterOptions::default() };
    let roost = Cluster::launch(env, Side::Roost, options).await?;
    let arguments = json!({
        "entry": entry,
        "old_etcd": deployment.cluster.endpoints().join(","),
        "roost": roost.endpoints().join(","),
        "roostctl": [env.roostd.with_file_name("roostctl"), "--endpoint", roost.internal().join(",")],
        "secret": SECRET,
    });
    deployment.call("cut_over", arguments)
}

fn samples(wal: &str, outages: &[(&str, Outage)]) -> Vec<Sample> {
    let metric =
        |label: &str, unit, goal| Metric { workload: format!("{wal}, cut: {label}").leak(), clients: 1, unit, goal };
    let shortest = |label, goal, pause: fn(&Outage) -> f64| {
        let all: Vec<_> = outages.iter().map(|(cause, outage)| format!("{cause}: {:.2} s", pause(outage))).collect();
        let seconds = outages.iter().map(|(_, outage)| pause(outage)).fold(f64::INFINITY, f64::min);
        Sample::new(metric(label, "s", goal), seconds).with_note(&all.join(", "))
    };
    let errors = outages.iter().map(|(_, outage)| {
        let RowErrors { duplicate, lost } = outage.rows.unwrap_or_default();
        duplicate + lost + outage.short_counts
    });
    vec![
        shortest("pause of writes", Goal::RatioAtMost(0.5), |outage| outage.writes),
        shortest("pause of counts", Goal::None, |outage| outage.counts),
        Sample::new(metric("wrong results", "errors", Goal::AlwaysZero), errors.sum::<u32>().into()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shorter_fail_over_counts_and_both_are_reported() {
        let outage = |writes| Outage { writes, counts: 1.0, short_counts: 0, rows: None };
        let writes = samples("Kafka", &[("stopped", outage(2.0)), ("killed", outage(14.0))])[0].to_string();
        assert!(writes.contains("clients: 2") && writes.ends_with("(stopped: 2.00 s, killed: 14.00 s)"), "{writes}");
    }
}
