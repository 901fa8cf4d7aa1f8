//! Tests recovery, restore and manual membership changes on clusters that use `cluster.join`.

use super::{ALL, bootstrap_cluster, wait_for_voters, wait_until_blocked, wipe};
use crate::backup::run_offline;
use crate::support::{Cluster, soon};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_wiped_nodes_wait_for_a_recovery() {
    let mut cluster = bootstrap_cluster().await;
    cluster.client(3).create("kept").await.unwrap();
    cluster.client(3).describe("kept").await.unwrap();
    cluster.stop(3).await;
    cluster.kill_all();
    for node in [1, 2] {
        wipe(&mut cluster, node);
        cluster.node(node).start();
    }
    wait_until_blocked(&cluster, 1, &format!("needs all of cluster.join; {}", cluster.addrs(3).peer)).await;
    cluster.node(3).start();
    wait_until_blocked(&cluster, 1, "roostctl cluster recover").await;
    cluster.node(3).kill();
    run_offline(&mut cluster, 3, &["cluster", "recover"]).await.ok();
    cluster.node(3).start();
    assert_eq!(wait_for_voters(&cluster, &ALL).await[2], 3);
    cluster.client(1).describe("kept").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_needs_no_ids_and_a_node_that_missed_it_joins() {
    let mut cluster = bootstrap_cluster().await;
    cluster.client(1).create("kept").await.unwrap();
    let file = cluster.home().join("saved").display().to_string();
    cluster.ctl(&["snapshot", "save", &file]).await.ok();
    cluster.kill_all();
    wipe(&mut cluster, 1);
    for node in [2, 3] {
        run_offline(&mut cluster, node, &["snapshot", "restore", &file]).await.ok();
    }
    cluster.start_all();
    assert_eq!(wait_for_voters(&cluster, &ALL).await, [4, 2, 3]);
    cluster.client(1).describe("kept").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fixed_ids_give_way_to_a_list_and_a_removed_node_returns_only_when_added() {
    let mut cluster = Cluster::start(3).await;
    for node in ALL {
        cluster.stop(node).await;
        cluster.configure_join(node, &ALL);
        cluster.node(node).start();
        cluster.ready().await;
    }
    assert_eq!(wait_for_voters(&cluster, &ALL).await, ALL);
    cluster.ctl(&["--yes", "member", "remove", "3"]).await.ok();
    wipe(&mut cluster, 3);
    cluster.node(3).start();
    let peer = cluster.addrs(3).peer;
    wait_until_blocked(&cluster, 3, &format!("roostctl member add {peer}")).await;
    cluster.ctl(&["member", "add", &peer]).await.ok();
    assert_eq!(wait_for_voters(&cluster, &ALL).await, [1, 2, 4]);

    let at = cluster.addrs(7);
    cluster.ctl(&["member", "add", &at.peer]).await.fails_with(1, "Connection refused");
    cluster.start_unlisted(7);
    let add = ["-o", "json", "member", "add", &at.peer];
    let added =
        soon("the node is added", async || Some(cluster.ctl(&add).await).filter(|output| output.code == 0)).await;
    assert_eq!(added.json()["members"][3]["id"], 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replacement_by_hand_keeps_its_timeout_and_names_the_cause() {
    let mut cluster = Cluster::start(2).await;
    let old = cluster.followers().await[0];
    let at = cluster.addrs(4);
    let line = format!(
        "--yes --timeout 3s member replace {old} 4 --peer {} --client {} --internal {}",
        at.peer, at.client, at.internal
    );
    let words: Vec<&str> = line.split(' ').collect();
    cluster.ctl(&words).await.fails_with(1, "no progress for 3s").fails_with(1, "Connection refused");
}
