//! `roostctl import milvus` with a million segments in 10,000 collections, or a tenth of both, compared with a cluster
//! a tenth as large. The keys are those of an export. Roost only.

mod source;

use std::fs::File;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use roost_core::pb::etcd::api::DeleteRangeRequest;
use roost_core::pb::etcd::api::kv_client::KvClient;

use super::data_coord::{OF_EACH, collections, metric};
use crate::cluster::{Cluster, READY_KEY, SECRET, Side};
use crate::connect::connect;
use crate::lab::Lab;
use crate::process::peak_bytes_of;
use crate::report::{Metric, Sample};
use source::Source;

const GROWTH: usize = 10;
const LOOK_EVERY: Duration = Duration::from_millis(20);

const FROM_SNAPSHOT: Metric = metric("import of many segments from a snapshot of etcd", 0, "s", 60.0);
const FROM_ETCD: Metric = metric("import of many segments from a running etcd", 0, "s", 60.0);
const MEMORY: Metric = metric("import of many segments: peak memory of roostctl", 0, "MiB", 1024.0);
const SCALING: Metric = metric("import of ten times the metadata, from a snapshot", 0, "x", 12.0);

/// One import that has ended.
struct Imported {
    seconds: f64,
    peak_bytes: u64,
}

pub async fn run(lab: &Lab) -> Result<Vec<Sample>> {
    let count = collections(lab);
    let small = Source::start(lab, count / GROWTH).await?;
    let few = import(lab, &small, "--snapshot", &small.snapshot).await?;
    drop(small);
    let large = Source::start(lab, count).await?;
    let many = import(lab, &large, "--snapshot", &large.snapshot).await?;
    let live = import(lab, &large, "--etcd", &large.endpoint).await?;
    let size = format!("{} segments in {count} collections, {} keys", count * OF_EACH, large.keys);
    let times = format!("{:.1} over {:.1} s", many.seconds, few.seconds);
    Ok(vec![
        Sample::new(FROM_SNAPSHOT, many.seconds).with_note(&size),
        Sample::new(FROM_ETCD, live.seconds),
        Sample::new(MEMORY, (many.peak_bytes.max(live.peak_bytes) >> 20) as f64),
        Sample::new(SCALING, many.seconds / few.seconds).with_note(&times),
    ])
}

async fn empty_cluster(lab: &Lab, store: &std::path::Path) -> Result<Cluster> {
    let settings = format!("object_storage: {{ kind: local, root_path: \"{}\" }}\n", store.display());
    let cluster = Cluster::start_with(lab, Side::Roost, &settings).await?;
    let request = DeleteRangeRequest { key: READY_KEY.to_vec(), ..DeleteRangeRequest::default() };
    KvClient::new(connect(&cluster.endpoints()[0]).await?).delete_range(request).await?;
    Ok(cluster)
}

/// Runs the whole command against three new nodes.
async fn import(lab: &Lab, source: &Source, option: &str, place: &str) -> Result<Imported> {
    // The segments have no files, so the import must be confirmed.
    let store = tempfile::tempdir_in(&lab.data)?;
    let cluster = empty_cluster(lab, store.path()).await?;
    let report = cluster.home().join("report.json");
    let started = Instant::now();
    let mut child = Command::new(lab.roostd.with_file_name("roostctl"))
        .args(["--endpoint", &cluster.internal().join(","), "-o", "json", "import", "milvus", option, place, "--yes"])
        .env("ROOST_CLUSTER_SECRET", SECRET)
        .env("TMPDIR", cluster.home())
        .stdout(File::create(&report)?)
        .spawn()
        .context("starting roostctl")?;
    let mut peak_bytes = 0;
    let status = loop {
        // A process that has ended has no memory any more.
        peak_bytes = peak_bytes_of(child.id()).unwrap_or(peak_bytes);
        match child.try_wait()? {
            Some(status) => break status,
            None => tokio::time::sleep(LOOK_EVERY).await,
        }
    };
    let seconds = started.elapsed().as_secs_f64();
    let report = std::fs::read_to_string(report)?;
    ensure!(status.success(), "roostctl ended with {status}: {report}");
    let moved = serde_json::from_str::<serde_json::Value>(&report)?["moved"].take();
    ensure!(moved["segments"] == source.segments, "not all segments have moved: {moved}");
    Ok(Imported { seconds, peak_bytes })
}
