//! Measures the pause at the cut of `roostctl migrate`, with a million segments (a tenth with `--quick`) compared with
//! a thousand. Milvus is an export in a real etcd with a simulated mixcoord, and has no nodes. Roost only.
//!
//! The pause lasts from the first write of a key that the cut holds until Roost gives out the first timestamp.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use roost_state_machine::pb::etcd::api::RangeRequest;
use roost_state_machine::pb::milvus::AllocTimestampRequest;
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::sleep;

use super::data_coord::{SEGMENTS_EACH, collection_count, fixture, metric};
use super::migration::empty_cluster;
use super::migration::source::Source;
use crate::cluster::{Cluster, SECRET};
use crate::connect::connect;
use crate::env::BenchEnv;
use crate::report::{Goal, Metric, Sample};
use crate::support::etcd::{EtcdClient, prefix_end};
use crate::support::old_milvus::{EtcdEndpoints, Mixcoord};

const FEW_COLLECTIONS: usize = 10;
/// So many segments are written again just before the cut.
const CHANGED_SEGMENTS: i64 = 100;
const SEGMENTS: &str = "by-dev/meta/datacoord-meta/s/";
const NODE_KEY: &str = "by-dev/meta/streamingnode-meta/wal/bench/checkpoint";
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

const PAUSE: Metric =
    Metric { workload: "live move: pause with 1,000 segments", clients: 0, unit: "ms", goal: Goal::None };
const MANY_SEGMENTS: Metric = metric("live move: pause with many segments over that with 1,000", 0, "x", 2.0);
const MANY_COLLECTIONS: Metric = metric("live move: the same with 100 segments in each collection", 0, "x", 2.0);

struct Cut {
    pause_ms: f64,
    note: String,
}

pub async fn run(env: &BenchEnv) -> Result<Vec<Sample>> {
    let segments = env.moved_segments.unwrap_or(collection_count(env) * SEGMENTS_EACH);
    ensure!(segments >= FEW_COLLECTIONS * SEGMENTS_EACH, "--moved-segments is less than 1,000");
    let small = move_cluster(env, FEW_COLLECTIONS, SEGMENTS_EACH).await?;
    let deep = move_cluster(env, FEW_COLLECTIONS, segments / FEW_COLLECTIONS).await?;
    let wide = move_cluster(env, segments / SEGMENTS_EACH, SEGMENTS_EACH).await?;
    Ok(vec![
        Sample::new(PAUSE, small.pause_ms).with_note(&small.note),
        Sample::new(MANY_SEGMENTS, deep.pause_ms / small.pause_ms).with_note(&deep.note),
        Sample::new(MANY_COLLECTIONS, wide.pause_ms / small.pause_ms).with_note(&wide.note),
    ])
}

async fn roostctl(env: &BenchEnv, cluster: &Cluster, line: &str) -> Result<Value> {
    let mut command = Command::new(env.roostd.with_file_name("roostctl"));
    command.args(["--endpoint", &cluster.internal().join(","), "-o", "json", "--yes"]).args(line.split(' '));
    command.env("ROOST_CLUSTER_SECRET", SECRET).env("TMPDIR", cluster.dir()).kill_on_drop(true);
    let output = command.output().await.context("starting roostctl")?;
    ensure!(output.status.success(), "roostctl {line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

async fn move_cluster(env: &BenchEnv, collections: usize, segments_each: usize) -> Result<Cut> {
    let source = Source::start(env, collections, segments_each).await?;
    let store = tempfile::tempdir_in(&env.data_dir)?;
    let cluster = empty_cluster(env, store.path()).await?;
    let started = Instant::now();
    roostctl(env, &cluster, &format!("migrate start --etcd {}", source.endpoint)).await?;
    let _mixcoord = Mixcoord::start(&EtcdEndpoints::new(cluster.endpoints().to_vec(), None), "2.6.20");
    loop {
        let status = roostctl(env, &cluster, "migrate status").await?;
        if status["segments_left"] == 0 && status["blockers"] == serde_json::json!([]) {
            ensure!(status["segments"] == source.segments, "not all segments are known: {status}");
            break;
        }
        ensure!(started.elapsed() < COPY_TIMEOUT, "the cut cannot begin: {status}");
        sleep(STATUS_INTERVAL).await;
    }
    let ready_s = started.elapsed().as_secs_f64();
    fixture::wait_until_idle(&cluster).await?;

    let etcd = EtcdClient::new(&cluster.endpoints()[0]);
    change_segments(&etcd).await?;
    let served_at = Cell::new(None);
    let (status, held_at, ()) = tokio::try_join!(
        roostctl(env, &cluster, "migrate cutover --limit 60s"),
        find_longest_write(&etcd, &served_at),
        wait_for_timestamp(&cluster, &served_at)
    )?;
    let pause_ms = served_at.get().context("no timestamp")?.duration_since(held_at).as_secs_f64() * 1e3;
    let note = format!(
        "{pause_ms:.0} ms with {} segments in {collections} collections; held for {} ms; ready after {ready_s:.0} s",
        source.segments, status["held_for_ms"]
    );
    eprintln!("    {note}");
    Ok(Cut { pause_ms, note })
}

async fn change_segments(etcd: &EtcdClient) -> Result<()> {
    let first = RangeRequest {
        key: SEGMENTS.into(),
        range_end: prefix_end(SEGMENTS),
        limit: CHANGED_SEGMENTS,
        ..RangeRequest::default()
    };
    for row in etcd.kv.clone().range(first).await?.into_inner().kvs {
        etcd.put(str::from_utf8(&row.key)?, row.value, 0).await?;
    }
    Ok(())
}

/// Writes a key as a streaming node does, until Roost serves. Returns when the slowest write began.
async fn find_longest_write(etcd: &EtcdClient, served_at: &Cell<Option<Instant>>) -> Result<Instant> {
    let mut longest = (Duration::ZERO, Instant::now());
    while served_at.get().is_none() {
        let began = Instant::now();
        etcd.put(NODE_KEY, "position", 0).await.context("a write has failed at the cut")?;
        longest = longest.max((began.elapsed(), began));
        sleep(PROBE_INTERVAL).await;
    }
    Ok(longest.1)
}

async fn wait_for_timestamp(cluster: &Cluster, served_at: &Cell<Option<Instant>>) -> Result<()> {
    let mut client = MilvusServiceClient::new(connect(&cluster.endpoints()[0]).await?);
    while !client
        .alloc_timestamp(AllocTimestampRequest::default())
        .await
        .is_ok_and(|reply| reply.get_ref().timestamp > 0)
    {
        sleep(PROBE_INTERVAL).await;
    }
    served_at.set(Some(Instant::now()));
    Ok(())
}
