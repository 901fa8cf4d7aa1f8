//! Tests that an invariant violation rejects the command and raises an alarm, while the cluster keeps running.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use roost::state::DEFAULT_DATABASE_ID;
use roost::state::engine::tables::DATABASE_USAGE;
use roost_raft::apply::AppliedPosition;
use roost_raft::kv::{Batch, Read, Space};
use roost_raft::storage::engine::Engine;
use roost_raft::storage::rocks::{RocksBudget, RocksEngine};
use serde_json::{Value, json};

use crate::http;
use crate::support::config::Settings;
use crate::support::{Cluster, ctl, program, soon};

async fn alarms(cluster: &Cluster) -> Value {
    cluster.ctl(&["-o", "json", "alarm", "list"]).await.json()["alarms"].take()
}

/// Stops the node, deletes the default database's collection count to simulate a bug, and restarts the node.
async fn corrupt(cluster: &mut Cluster, id: u64) {
    cluster.stop(id).await;
    let engine = RocksEngine::open(&cluster.node(id).data_dir().join("db"), RocksBudget::default()).unwrap();
    let mut batch = Batch::default();
    let key = DATABASE_USAGE.key(&DEFAULT_DATABASE_ID);
    // Update the state hash too, or the node would conclude that its disk is corrupt.
    let mut position = AppliedPosition::read(&engine).unwrap();
    position.hash.remove(Space::STATE, &key, &engine.get(Space::STATE, &key).unwrap().unwrap());
    position.put(&mut batch).unwrap();
    batch.delete(Space::STATE, key);
    engine.write(batch).unwrap();
    engine.sync().unwrap();
    drop(engine);
    cluster.node(id).start();
    cluster.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_invariant_rejects_one_command_and_shows_everywhere() {
    let mut cluster = Cluster::start(1).await;
    cluster.client(1).create("a").await.unwrap();
    assert_eq!(cluster.ctl(&["-o", "json", "doctor"]).await.json()["findings"], json!([]));
    corrupt(&mut cluster, 1).await;
    let found = cluster.ctl(&["-o", "json", "doctor"]).await.assert_code(6).stdout;
    assert_eq!(serde_json::from_str::<Value>(&found).unwrap()["findings"][0]["table"], "database use");

    let started = Instant::now();
    let error = cluster.client(1).remove("a").await.unwrap_err();
    assert!(started.elapsed() >= Duration::from_secs(1), "no caller can repeat the command in a hot loop");
    assert!(format!("{error:?}").contains("an invariant is broken: drop_collection in log entry"), "{error:?}");
    cluster.ctl(&["db", "create", "other"]).await.ok();
    assert_eq!(cluster.client(1).names().await.unwrap(), ["a"]);
    let raised = alarms(&cluster).await;
    assert_eq!(raised[0]["kind"], "INVARIANT");
    assert!(raised[0]["message"].as_str().unwrap().contains("table database use"), "{raised}");
    assert!(cluster.ctl(&["health"]).await.assert_code(6).stdout.contains("alarm INVARIANT: drop_collection"));
    cluster.wait_for_problem("broken_invariant").await;
    assert!(http::get(&cluster.addrs(1).http, "/metrics").await.1.contains("\nroost_broken_invariants 1\n"));
    assert_eq!(http::get(&cluster.addrs(1).http, "/readyz").await.0, 200);

    let disarm = ["--yes", "alarm", "disarm", "--kind", "invariant"];
    soon("the alarm is disarmed", async || cluster.ctl(&disarm).await.stdout.contains("INVARIANT").then_some(())).await;
    assert_eq!(alarms(&cluster).await, json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_alone_meets_a_broken_invariant_stops_long_before_the_next_comparison() {
    let mut cluster = Cluster::start(3).await;
    cluster.client(1).create("a").await.unwrap();
    cluster.hash().await;
    let damaged = cluster.followers().await[0];
    corrupt(&mut cluster, damaged).await;
    let healthy = damaged % 3 + 1;
    // The reply is the leader's, and the damaged node may have become the leader.
    let _ = cluster.client(healthy).remove("a").await;
    assert!(!cluster.node(damaged).wait_exit(Duration::from_secs(30)).success());
    assert!(cluster.log_of(damaged).contains("differed from that of most voters"), "{}", cluster.log_of(damaged));
    soon("the others go on", async || cluster.client(healthy).create("b").await.ok()).await;
    assert_eq!(cluster.client(healthy).names().await.unwrap(), ["b"]);
}

/// Returns a cluster whose garbage collection scans only its own empty directory.
fn prepare(size: u64, programs: Option<&Path>) -> Cluster {
    let mut cluster = Cluster::prepare(size, Settings::new());
    let files = cluster.home().join("files");
    std::fs::create_dir(&files).unwrap();
    for id in cluster.ids() {
        let node = cluster.node(id);
        node.settings.push(("ROOST_OBJECT_STORAGE_KIND", "local".to_owned()));
        node.settings.push(("ROOST_OBJECT_STORAGE_ROOT_PATH", files.display().to_string()));
        node.program = programs.map_or_else(|| program("roostd"), |dir| dir.join("roostd"));
    }
    cluster
}

/// Queues a GC run during a pause, then lets enough dry runs overtake it to fill the run history.
async fn overtake_paused_gc_run(cluster: &Cluster) {
    // A new cluster rejects the command until it has raised its apply version.
    soon("the pause is accepted", async || (cluster.ctl(&["gc", "pause"]).await.code == 0).then_some(())).await;
    cluster.ctl(&["gc", "run"]).await.ok();
    for _ in 0..20 {
        for _ in 0..4 {
            cluster.ctl(&["gc", "run", "--dry-run"]).await.ok();
        }
        cluster.ctl(&["gc", "run", "--dry-run", "--wait"]).await.ok();
    }
}

/// Checks that the cluster accepts writes and collects garbage, and that its tables are consistent.
async fn assert_works(cluster: &mut Cluster) {
    cluster.ready().await;
    cluster.client(1).create("after").await.unwrap();
    let is_healthy = async || cluster.ctl(&["doctor"]).await.stdout.contains("agree with each other").then_some(());
    soon("the list of open runs is repaired", is_healthy).await;
    cluster.ctl(&["gc", "run", "--wait"]).await.ok();
    cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "starts roostctl 100 times"]
async fn dry_runs_that_pass_a_waiting_run_break_nothing() {
    let mut cluster = prepare(3, None);
    cluster.start_all();
    cluster.ready().await;
    overtake_paused_gc_run(&cluster).await;
    cluster.ctl(&["gc", "resume"]).await.ok();
    assert_works(&mut cluster).await;
    assert_eq!(alarms(&cluster).await, json!([]));
}

/// The release in which these dry runs stop all nodes.
const AFFECTED_RELEASE: &str = "502b575";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs released binaries: scripts/test --long builds them"]
async fn a_cluster_that_a_release_stopped_starts_again_and_so_does_its_backup() {
    let released =
        PathBuf::from(std::env::var_os("ROOST_RELEASES").expect("a directory of releases")).join(AFFECTED_RELEASE);
    let mut cluster = prepare(3, Some(&released));
    cluster.start_all();
    cluster.ready().await;
    cluster.client(1).create("before").await.unwrap();
    overtake_paused_gc_run(&cluster).await;
    let backup = cluster.home().join("backup.roost").display().to_string();
    cluster.ctl(&["snapshot", "save", &backup]).await.ok();
    cluster.ctl(&["gc", "resume"]).await;
    let has_failed = |cluster: &Cluster, id| cluster.log_of(id).contains("cannot be executed by this binary");
    soon("a node stops", async || (1..=3).any(|id| has_failed(&cluster, id)).then_some(())).await;
    cluster.kill_all();
    for id in 1..=3 {
        cluster.node(id).program = program("roostd");
    }
    cluster.start_all();
    assert_works(&mut cluster).await;
    assert_eq!(cluster.client(2).names().await.unwrap(), ["after", "before"]);
    cluster.kill_all();

    let mut restored = prepare(1, None);
    let at = restored.addrs(1);
    let dir = restored.node(1).data_dir().display().to_string();
    let member = format!("id=1,peer={},client={},internal={}", at.peer, at.client, at.internal);
    let restore = ["--yes", "snapshot", "restore", &backup, "--data-dir", &dir, "--node-id", "1", "--member", &member];
    ctl::run(&[], &restore).await.ok();
    restored.start_all();
    restored.ready().await;
    for step in [&["gc", "resume"][..], &["gc", "run", "--dry-run", "--wait"], &["--yes", "gc", "release"]] {
        restored.ctl(step).await.ok();
    }
    assert_works(&mut restored).await;
    assert_eq!(restored.client(1).names().await.unwrap(), ["after", "before"]);
}
