//! Times restores to an earlier moment: how they and the replacement of an index grow with the segments, on simulated
//! nodes, and how they compare with those of milvus-backup, on real ones. Roost only.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost_state_machine::pb::milvus::{CreatePartitionRequest, DescribeCollectionRequest, ShowPartitionsRequest};
use roost_state_machine::pb::sim::WriteRequest;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::cluster::{Cluster, SECRET, Side};
use crate::connect::connect;
use crate::deployment::{Deployment, Topology};
use crate::env::{BenchEnv, Size};
use crate::milvus::check_status;
use crate::ports;
use crate::report::{Goal, Metric, Sample};
use crate::support::client::new_collection;
use crate::support::sim::Sim;

const NAME: &str = "rows";
const ROWS_OF_SEGMENT: i64 = 20;
/// The simulator waits only some seconds for a flush.
const SEGMENTS_OF_FLUSH: i64 = 50;
const TIMEOUT: Duration = Duration::from_secs(600);
/// The default limit is an hour.
const WAIT: &str = "--wait --wait-timeout 10m";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const fn metric(workload: &'static str, max: f64) -> Metric {
    Metric { workload, clients: 0, unit: "x", goal: Goal::OursAtMost(max) }
}

const GROWTHS: [Metric; 2] = [
    metric("restore to a moment: time with ten times the segments", 12.0),
    metric("index replacement: time with ten times the segments", 12.0),
];
const SHARE: Metric = metric("restore to a moment, as a part of milvus-backup's restore", 0.5);

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    let few = if env.size == Size::Quick { 10 } else { 100 };
    let small = time_both(env, few).await?;
    let large = time_both(env, 10 * few).await?;
    let growth = |(metric, (small, large)): (Metric, (f64, f64))| {
        let note = format!("{small:.2} s with {few} segments, {large:.2} s with {}", 10 * few);
        Sample::new(metric, large / small).with_note(&note)
    };
    let mut samples = Vec::from_iter(GROWTHS.into_iter().zip(small.into_iter().zip(large)).map(growth));
    if env.milvus.as_ref().is_some_and(|milvus| milvus.backup_tool.is_some()) {
        samples.extend(compare_with_backup_tool(env).await?);
    }
    Ok(samples)
}

async fn roostctl(env: &BenchEnv, cluster: &Cluster, line: &str) -> Result<Value> {
    let mut command = Command::new(env.roostd.with_file_name("roostctl"));
    command.args(["--endpoint", &cluster.internal().join(","), "-o", "json", "--yes", "--timeout", "60"]);
    let output = command.args(line.split(' ')).env("ROOST_CLUSTER_SECRET", SECRET).output().await?;
    ensure!(output.status.success(), "roostctl {line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

async fn seconds_of(env: &BenchEnv, cluster: &Cluster, line: &str) -> Result<f64> {
    let started = Instant::now();
    roostctl(env, cluster, line).await?;
    Ok(started.elapsed().as_secs_f64())
}

async fn time_restore(env: &BenchEnv, cluster: &Cluster) -> Result<f64> {
    seconds_of(env, cluster, &format!("collection restore {NAME} --at 0s --as copy")).await
}

/// Returns the seconds of a restore and of a replacement.
async fn time_both(env: &BenchEnv, segments: i64) -> Result<[f64; 2]> {
    let store = tempfile::tempdir_in(&env.data_dir)?;
    let root = store.path().display();
    let settings = format!(
        "object_storage: {{ kind: local, root_path: \"{root}\" }}\n\
         compaction: {{ automatic: false }}\nindex: {{ min_segment_rows: 1 }}\n"
    );
    let cluster = Cluster::start_with(env, Side::Roost, &settings).await?;
    // Milvus 2.6 replaces an index through a second query node.
    let mut arguments = Vec::from(["--query-nodes=2", "--data-nodes=1", "--register=etcd"].map(str::to_owned));
    arguments.extend(cluster.endpoints().iter().map(|client| format!("--etcd-endpoint={client}")));
    arguments.extend(["store", "store-root"].map(|option| format!("--{option}={root}")));
    arguments.extend(cluster.internal().iter().map(|internal| format!("--endpoint={internal}")));
    let sim = Sim::start(&env.roost_sim, cluster.dir(), &format!("127.0.0.1:{}", ports::allocate()?), &arguments)?;
    fill(&cluster, &sim, segments).await?;
    roostctl(env, &cluster, &format!("index create {NAME} vector --type IVF_FLAT --metric L2 {WAIT}")).await?;
    roostctl(env, &cluster, &format!("load start {NAME} {WAIT}")).await?;
    let restore = time_restore(env, &cluster).await?;
    let jobs = roostctl(env, &cluster, "collection-snapshot jobs").await?;
    ensure!(jobs["jobs"][0]["segments"] == segments, "not {segments} segments: {jobs}");
    Ok([restore, seconds_of(env, &cluster, &format!("index replace {NAME} vector --type HNSW {WAIT}")).await?])
}

/// Gives each segment its own partition, so that one flush makes many.
async fn fill(cluster: &Cluster, sim: &Sim, segments: i64) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while sim.nodes().await.unwrap_or_default().iter().all(|node| node.channels.is_empty()) {
        ensure!(Instant::now() < deadline, "no streaming node has a channel");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut client = MilvusServiceClient::new(connect(&cluster.endpoints()[0]).await?);
    check_status(client.create_collection(new_collection(NAME)).await?.get_ref())?;
    for number in 1..segments {
        let partition_name = format!("part_{number}");
        let request = CreatePartitionRequest { collection_name: NAME.into(), partition_name, ..Default::default() };
        check_status(client.create_partition(request).await?.get_ref())?;
    }
    let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    let collection_id = client.describe_collection(request).await?.into_inner().collection_id;
    let request = ShowPartitionsRequest { collection_name: NAME.into(), ..Default::default() };
    for (number, partition_id) in (0..).zip(client.show_partitions(request).await?.into_inner().partition_i_ds) {
        let inserts = (number * ROWS_OF_SEGMENT..(number + 1) * ROWS_OF_SEGMENT).collect();
        sim.write(WriteRequest { collection_id, partition_id, inserts, deletes: Vec::new() }).await?;
        if (number + 1) % SEGMENTS_OF_FLUSH == 0 {
            sim.flush(collection_id).await?;
        }
    }
    Ok(sim.flush(collection_id).await.map(drop)?)
}

/// Both restore the same collection on the same nodes. Only Roost's copy has its indexes by then.
async fn compare_with_backup_tool(env: &BenchEnv) -> Result<Vec<Sample>> {
    let program = env.milvus.as_ref().and_then(|milvus| milvus.backup_tool.clone()).context("no milvus-backup")?;
    let rows = if env.size == Size::Quick { 20_000 } else { 100_000 };
    let mut deployment = Deployment::start(env, Side::Roost, Topology::ONE_OF_EACH).await?;
    let arguments = json!({ "entry": deployment.endpoint().await?, "name": NAME, "rows": rows, "program": program });
    let theirs: f64 = deployment.call("time_backup_tool", arguments)?;
    let ours = time_restore(env, &deployment.cluster).await?;
    let note = format!("{ours:.2} s and {theirs:.2} s for {rows} rows");
    deployment.finish(vec![Sample::new(SHARE, ours / theirs).with_note(&note)])
}
