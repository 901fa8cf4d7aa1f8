//! Tests that a cluster that has lost two of its three disks can be recovered from the third.

use std::fs;

use crate::disk::SmallDisk;
use crate::support::config::Settings;
use crate::support::writers::Writers;
use crate::support::{Cluster, CmdOutput, ctl, soon};

async fn recover(arguments: &[&str]) -> CmdOutput {
    // The command works offline, so it needs no endpoint.
    ctl::run(&[], &[&["-o", "json", "cluster", "recover"], arguments].concat()).await
}

async fn add_voter(cluster: &mut Cluster, id: u64, through: u64) {
    cluster.start_unlisted(id);
    let at = cluster.addrs(id);
    let id = id.to_string();
    let endpoints = [cluster.addrs(through).internal];
    let addresses = ["--peer", &at.peer, "--client", &at.client, "--internal", &at.internal];
    ctl::run(&endpoints, &[&["--yes", "member", "add", &id], &addresses[..]].concat()).await.ok();
    let promote = ["--yes", "member", "promote", &id];
    soon("the learner is promoted", async || (ctl::run(&endpoints, &promote).await.code == 0).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_keeps_its_whole_log_and_grows_to_three_again() {
    let mut cluster = Cluster::prepare(3, Settings::new());
    let _mounted = SmallDisk::mount(&cluster.node(1).data_dir());
    cluster.start_all();
    cluster.ready().await;
    let dir = cluster.node(1).data_dir();
    let config = cluster.node(1).home.join("roost.yaml");
    let dir = dir.to_str().unwrap();
    let config = config.to_str().unwrap();
    recover(&["--yes", "--data-dir", dir]).await.fails_with(1, "in use by a running node");

    // With node 3 gone, every acknowledged write is in the Raft log of node 1.
    cluster.node(3).kill();
    cluster.ready().await;
    let writers = Writers::start(&cluster, &[1, 2], 2);
    soon("writers make progress", async || (writers.count() > 30).then_some(())).await;
    let last_id = cluster.client(1).ids(1).await.unwrap();
    let last_timestamp = cluster.client(1).timestamp().await;
    cluster.kill_all();
    let acknowledged = writers.finish().await;
    for lost in [2, 3] {
        fs::remove_dir_all(cluster.node(lost).data_dir()).unwrap();
    }

    assert!(recover(&["--data-dir", dir]).await.stderr.contains("--yes"));
    let leftover = cluster.node(1).data_dir().join("recover.work/copy/db");
    fs::create_dir_all(&leftover).unwrap();
    fs::write(leftover.join("CURRENT"), "left by an interrupted attempt").unwrap();
    let first = recover(&["--yes", "--config", config]).await.json();
    assert_ne!(first["cluster_id"], first["old_cluster_id"]);
    assert!(first["last_log_index"].as_u64() > first["applied_index"].as_u64(), "nothing was left to do: {first}");
    assert!(!leftover.exists() && fs::exists(format!("{}/db", first["replaced"].as_str().unwrap())).unwrap());
    let repeated = recover(&["--yes", "--data-dir", dir]).await.json();
    assert_eq!(repeated["old_cluster_id"], first["cluster_id"]);

    cluster.node(1).start();
    cluster.ready().await;
    assert!(cluster.client(1).ids(1).await.unwrap() > last_id + (1 << 40), "ids skip those of the lost nodes");
    assert!(cluster.client(1).timestamp().await.unwrap() > last_timestamp.unwrap());
    for id in [4, 5] {
        add_voter(&mut cluster, id, 1).await;
    }
    cluster.hash().await;
    cluster.node(1).kill();
    cluster.ready().await;
    cluster.client(4).create("after").await.unwrap();
    let names = cluster.client(5).names().await.unwrap();
    let missing: Vec<_> = acknowledged.iter().filter(|name| !names.contains(name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[tokio::test]
async fn a_directory_without_a_node_is_left_alone() {
    let home = tempfile::tempdir().unwrap();
    let missing = home.path().join("missing");
    for dir in [home.path(), &missing] {
        recover(&["--yes", "--data-dir", dir.to_str().unwrap()]).await.fails_with(1, "contains no data of a node");
    }
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
}
