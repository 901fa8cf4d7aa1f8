//! Tests nodes with different histories that meet: after a fork, a recovery, or a restore of only one of them.

use std::fs;
use std::process::Command;
use std::time::Duration;

use super::{ALL, bootstrap_cluster, wait_for_voters, wipe};
use crate::backup::run_offline;
use crate::support::{Cluster, soon};

const EXIT_DISK: i32 = 3;
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// A node compares itself with its peers every second. A comparison without an effect cannot be awaited.
const SOME_PEER_CHECKS: Duration = Duration::from_secs(3);

async fn save_snapshot(cluster: &Cluster) -> String {
    let file = cluster.home().join("saved").display().to_string();
    cluster.ctl(&["snapshot", "save", &file]).await.ok();
    file
}

async fn recover_from_first_node(cluster: &mut Cluster) {
    cluster.kill_all();
    run_offline(cluster, 1, &["cluster", "recover"]).await.ok();
    cluster.node(1).start();
    cluster.ready().await;
    cluster.client(1).describe("kept").await.unwrap();
}

/// Node 2 returns from an earlier copy of its disk and elects a leader with node 3, which is behind. No Raft can
/// prevent that. Node 1 has the lost writes, so it must stop and stay usable for a recovery.
///
/// `leader` leads when node 3 fails, and `later_leaders` raise the term without it.
async fn fork(leader: u64, later_leaders: &[u64]) {
    let mut cluster = bootstrap_cluster().await;
    let disk = cluster.node(2).data_dir();
    let copy = cluster.home().join("copy");
    cluster.node(2).kill();
    assert!(Command::new("cp").arg("--archive").args([&disk, &copy]).status().unwrap().success());
    cluster.node(2).start();
    cluster.ready().await;
    cluster.transfer_to(leader).await;
    cluster.node(3).kill();
    cluster.ready().await;
    for node in later_leaders {
        cluster.transfer_to(*node).await;
    }
    // That an entry is committed becomes durable only when a later entry is synced.
    for name in ["kept", "later"] {
        cluster.client(1).create(name).await.unwrap();
    }
    cluster.kill_all();

    wipe(&mut cluster, 2);
    fs::rename(copy, disk).unwrap();
    cluster.node(2).start();
    cluster.node(3).start();
    cluster.ready().await;
    assert_eq!(cluster.client(3).names().await.unwrap(), [""; 0]);
    cluster.node(1).start();
    assert_eq!(cluster.node(1).wait_exit(EXIT_TIMEOUT).code(), Some(EXIT_DISK));
    recover_from_first_node(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fork_with_a_higher_term_does_not_overwrite_the_lost_writes() {
    fork(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fork_is_found_although_both_leaders_have_the_same_term() {
    fork(3, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fork_is_found_although_the_returning_node_could_depose_its_leader() {
    fork(1, &[2, 1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_machines_that_return_after_a_recovery_take_no_write() {
    let mut cluster = bootstrap_cluster().await;
    cluster.client(1).create("kept").await.unwrap();
    cluster.client(1).describe("kept").await.unwrap();
    recover_from_first_node(&mut cluster).await;
    cluster.node(2).start();
    cluster.node(3).start();
    for node in [2, 3] {
        soon("the old node stops", async || {
            assert!(cluster.client(node).create("stray").await.is_err());
            cluster.node(node).has_exited().then_some(())
        })
        .await;
        assert_eq!(cluster.node(node).wait_exit(EXIT_TIMEOUT).code(), Some(EXIT_DISK));
    }
    cluster.wait_for_problem("few_voters").await;
    for node in [2, 3] {
        wipe(&mut cluster, node);
        cluster.node(node).start();
    }
    wait_for_voters(&cluster, &ALL).await;
    cluster.wait_for_end_of_problem("few_voters").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_on_one_node_alone_stops_no_other() {
    let mut cluster = Cluster::start(3).await;
    let file = save_snapshot(&cluster).await;
    cluster.client(1).create("kept").await.unwrap();
    cluster.node(3).kill();
    cluster.wait_for_problem("member_down").await;
    run_offline(&mut cluster, 3, &["snapshot", "restore", &file]).await.ok();
    cluster.node(3).start();
    cluster.wait_for_problem("member_foreign").await;
    assert_majority_goes_on(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rehearsal_at_the_addresses_of_a_member_stops_no_other() {
    let mut cluster = bootstrap_cluster().await;
    let file = save_snapshot(&cluster).await;
    cluster.client(1).create("kept").await.unwrap();
    wipe(&mut cluster, 3);
    cluster.configure_join(3, &[3]);
    cluster.node(3).settings.push(("ROOST_NODE_NAME", "spare".to_owned()));
    run_offline(&mut cluster, 3, &["snapshot", "restore", &file]).await.ok();
    cluster.node(3).start();
    assert_eq!(soon("the rehearsal serves", async || cluster.client(3).names().await.ok()).await, [""; 0]);
    assert_majority_goes_on(&mut cluster).await;
}

async fn assert_majority_goes_on(cluster: &mut Cluster) {
    tokio::time::sleep(SOME_PEER_CHECKS).await;
    cluster.node(3).kill();
    cluster.ready().await;
    cluster.client(1).create("later").await.unwrap();
    assert_eq!(cluster.client(2).names().await.unwrap(), ["kept", "later"]);
}
