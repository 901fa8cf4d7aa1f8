//! Tests upgrades: node by node from the last release, and with all nodes stopped from older ones.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use roost_raft::apply::{AppliedPosition, StateHash};
use roost_raft::kv::{Batch, Space};
use roost_raft::snapshot::SnapshotReader;
use roost_raft::storage::engine::Engine;
use roost_raft::storage::rocks::{RocksBudget, RocksEngine};
use roost_state_machine::state::Roost;
use serde_json::Value;

use crate::support::etcd::enabled;
use crate::support::writers::Writers;
use crate::support::{Cluster, soon};

/// The apply version of the last release.
pub const PREVIOUS_VERSION: u64 = 12;
/// Makes a node announce this version to its cluster, like a binary of that version.
pub const OFFER_VERSION_VAR: &str = "ROOST_OFFER_APPLY_VERSION";

async fn json(cluster: &Cluster, args: &[&str]) -> Option<Value> {
    let args: Vec<&str> = ["-o", "json"].iter().chain(args).copied().collect();
    serde_json::from_str(&cluster.ctl(&args).await.stdout).ok()
}

/// Returns the apply version in force, if all running nodes agree on it, and the version that each node supports.
async fn versions(cluster: &Cluster) -> Option<(u64, Vec<u64>)> {
    let status = json(cluster, &["cluster", "status"]).await?;
    let nodes: Vec<&Value> = status["nodes"].as_array()?.iter().map(|node| &node["status"]).collect();
    let field = |name: &str| nodes.iter().map(|node| node[name].as_u64()).collect::<Option<Vec<u64>>>();
    let in_force = field("apply_version")?;
    let supported = field("apply_version_supported")?;
    in_force.iter().all(|version| *version == in_force[0]).then(|| (in_force[0], supported))
}

/// Waits until the version in force is the one that all nodes support, and returns it.
async fn settled_version(cluster: &Cluster) -> u64 {
    soon("the supported version is in force", async || {
        let (in_force, supported) = versions(cluster).await?;
        supported.iter().all(|version| *version == in_force).then_some(in_force)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_version_rises_when_the_last_node_is_upgraded_and_nothing_is_lost() {
    let older = (OFFER_VERSION_VAR, PREVIOUS_VERSION.to_string());
    let mut cluster = Cluster::start_with(3, vec![older.clone()]).await;
    for id in cluster.ids() {
        cluster.client(id).create(&format!("before{id}")).await.unwrap();
        let (in_force, _) = soon("all nodes report a version", async || versions(&cluster).await).await;
        assert_eq!(in_force, PREVIOUS_VERSION, "node {id} is not upgraded yet");
        cluster.stop(id).await;
        cluster.node(id).settings.retain(|(name, _)| *name != OFFER_VERSION_VAR);
        cluster.node(id).start();
        cluster.ready().await;
    }
    assert!(settled_version(&cluster).await > PREVIOUS_VERSION);
    for id in cluster.ids() {
        assert_eq!(cluster.client(id).names().await.unwrap(), ["before1", "before2", "before3"]);
    }
    cluster.hash().await;

    // A downgrade is impossible, because an old binary cannot apply the new Raft log entries.
    cluster.stop(3).await;
    cluster.node(3).settings.push(older);
    cluster.node(3).start();
    let ended = cluster.node(3).wait_exit(Duration::from_secs(30));
    assert!(!ended.success(), "{ended:?}");
    assert!(cluster.log_of(3).contains("upgrade this node"), "{}", cluster.log_of(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_can_be_downgraded_while_one_node_holds_the_version() {
    let held = ("ROOST_RAFT_APPLY_VERSION_MAX", PREVIOUS_VERSION.to_string());
    let mut cluster = Cluster::prepare(3, enabled());
    cluster.node(2).settings.push(held.clone());
    cluster.start_all();
    cluster.ready().await;
    let held_back = async |cluster: &Cluster| {
        let (in_force, supported) = versions(cluster).await?;
        (in_force == PREVIOUS_VERSION && supported.iter().all(|version| *version > PREVIOUS_VERSION)).then_some(())
    };
    soon("the new binaries apply the old version", async || held_back(&cluster).await).await;
    cluster.client(1).create("kept").await.unwrap();
    for id in cluster.ids() {
        cluster.stop(id).await;
        cluster.node(id).settings.retain(|(name, _)| *name != held.0);
        cluster.node(id).settings.push((OFFER_VERSION_VAR, PREVIOUS_VERSION.to_string()));
        cluster.node(id).start();
        cluster.ready().await;
        assert_eq!(cluster.client(id).names().await.unwrap(), ["kept"]);
    }
    for id in cluster.ids() {
        cluster.stop(id).await;
        cluster.node(id).settings.retain(|(name, _)| *name != OFFER_VERSION_VAR);
        cluster.node(id).start();
        cluster.ready().await;
    }
    let risen = async || versions(&cluster).await.filter(|(in_force, _)| *in_force > PREVIOUS_VERSION);
    soon("the version rises when no node holds it", risen).await;
}

/// A leader of the last release sends a new node its log from the start, with the entries from before the first raise.
#[test]
fn the_whole_log_of_each_release_is_replayed_to_the_same_state() {
    for released in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../released")).unwrap() {
        let archive = released.unwrap().path().join("data.tar.xz");
        let home = tempfile::tempdir().unwrap();
        let mut tar = std::process::Command::new("tar");
        assert!(tar.arg("-xf").arg(&archive).arg("-C").arg(home.path()).arg("node1/data").status().unwrap().success());
        let data_dir = home.path().join("node1/data");
        let released_hash = hash_after_replay(&data_dir, &home.path().join("tail"));
        clear_state(&data_dir);
        assert_eq!(hash_after_replay(&data_dir, &home.path().join("all")), released_hash, "{archive:?}");
    }
}

fn hash_after_replay(data_dir: &Path, work_dir: &Path) -> StateHash {
    let replayed = roost_raft::recover::replay(data_dir, work_dir, None, Roost).unwrap();
    SnapshotReader::open(File::open(replayed.file).unwrap()).unwrap().header().hash
}

/// Leaves the disk as if it had applied no entry.
fn clear_state(data_dir: &Path) {
    let engine = RocksEngine::open(&data_dir.join("db"), RocksBudget::default()).unwrap();
    let mut batch = Batch::default();
    for space in Space::REPLICATED {
        batch.clear_all(space);
    }
    AppliedPosition::default().put(&mut batch).unwrap();
    engine.write(batch).unwrap();
    engine.sync().unwrap();
}

/// Returns a cluster whose nodes have the `roostd` of a released build, which is not in the repository, and the current
/// program.
fn prepare_released() -> (Cluster, PathBuf) {
    let released = std::env::var_os("ROOST_RELEASED_PROGRAMS").expect("a directory with a released roostd");
    let mut cluster = Cluster::prepare(3, enabled());
    let current = cluster.node(1).program.clone();
    for id in cluster.ids() {
        cluster.node(id).program = Path::new(&released).join("roostd");
    }
    (cluster, current)
}

async fn assert_upgraded(cluster: &Cluster, acknowledged: &[String]) {
    assert!(settled_version(cluster).await > PREVIOUS_VERSION);
    for id in cluster.ids() {
        let names = cluster.client(id).names().await.unwrap();
        assert!(acknowledged.iter().all(|name| names.contains(name)), "node {id}");
    }
    cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs released binaries: scripts/test --long builds them"]
async fn nodes_of_any_release_are_killed_under_load_and_upgraded_at_once() {
    let (mut cluster, current) = prepare_released();
    cluster.start_all();
    cluster.ready().await;
    settled_version(&cluster).await;
    let writers = Writers::start(&cluster, &cluster.ids(), 2);
    soon("writers make progress", async || (writers.count() > 20).then_some(())).await;
    cluster.kill_all();
    let acknowledged = writers.finish().await;
    for id in cluster.ids() {
        cluster.node(id).program = current.clone();
    }
    cluster.start_all();
    cluster.ready().await;
    assert_upgraded(&cluster, &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs released binaries: scripts/test --long builds them"]
async fn nodes_of_the_last_release_found_a_cluster_with_a_current_one() {
    let (mut cluster, current) = prepare_released();
    // These two begin, so that the first leader is of the release.
    cluster.node(1).start();
    cluster.node(2).start();
    cluster.ready().await;
    cluster.node(3).program = current;
    cluster.node(3).start();
    cluster.ready().await;
    cluster.client(3).create("mixed").await.unwrap();
    assert_eq!(soon("all nodes report a version", async || versions(&cluster).await).await.0, PREVIOUS_VERSION);
    cluster.hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs released binaries: scripts/test --long builds them"]
async fn nodes_of_the_last_release_are_upgraded_and_downgraded_under_load() {
    let (mut cluster, current) = prepare_released();
    let ids = cluster.ids();
    let old = cluster.node(1).program.clone();
    cluster.start_all();
    cluster.ready().await;
    assert_eq!(settled_version(&cluster).await, PREVIOUS_VERSION);
    let held = ("ROOST_RAFT_APPLY_VERSION_MAX", PREVIOUS_VERSION.to_string());
    let writers = Writers::start(&cluster, &ids, 2);
    // Halfway through, all nodes run the new binary. They can still be downgraded, because node 1 pins the apply
    // version until the last step.
    let upgrades =
        [(1, &current, true), (1, &old, false), (1, &current, true), (2, &current, false), (3, &current, false)];
    let back = [(3, &old, false), (2, &old, false), (2, &current, false), (3, &current, false), (1, &current, false)];
    for (id, program, holds) in upgrades.into_iter().chain(back) {
        let written = writers.count();
        soon("writers make progress", async || (writers.count() > written + 20).then_some(())).await;
        cluster.stop(id).await;
        cluster.node(id).settings.retain(|(name, _)| *name != held.0);
        if holds {
            cluster.node(id).settings.push(held.clone());
        }
        cluster.node(id).program = program.clone();
        cluster.node(id).start();
        cluster.ready().await;
        // Every node leads once, so the leadership passes between the two versions in both directions.
        let first = cluster.leader().await;
        for step in 0..3 {
            cluster.transfer_to((first + step) % 3 + 1).await;
            let written = writers.count();
            soon("the new leader writes", async || (writers.count() > written + 6).then_some(())).await;
        }
        cluster.hash().await;
    }
    assert_upgraded(&cluster, &writers.finish().await).await;
}
