//! Tests disks that are damaged, wiped, or belong to another node.

use std::fs;
use std::time::Duration;

use roost_raft::apply::AppliedPosition;
use roost_raft::error::HostStartError;
use roost_raft::host::HostConfig;
use roost_raft::kv::{Batch, Space};
use roost_raft::system::{Alarm, AlarmKind};
use roost_raft::{Host, storage::marker::DiskError};

use super::harness::{Cluster, SECRET, eventually};
use crate::support::{Op, TestMachine, rocks, segments};

/// Waits until the disk is no longer in use, and returns the error with which the host fails to start.
async fn start_error(config: HostConfig) -> HostStartError {
    eventually("the disk is free", async || match Host::start(config.clone(), TestMachine).await {
        Err(HostStartError::Io(error)) if error.to_string().contains("/LOCK") => None,
        started => Some(started.err().expect("it starts")),
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_different_state_stops_and_no_other_node_is_accused() {
    let mut cluster = Cluster::start_tuned(3, |config| config.compare_interval = Duration::from_millis(200)).await;
    cluster.propose(&Op::put("key", "v")).await;
    cluster.wait_for_announcements().await;
    cluster.assert_converged([1, 2, 3]).await;
    let corrupt_id = cluster.follower().await;
    cluster.kill(corrupt_id);
    let mut changed = Batch::default();
    changed.put(Space::STATE, *b"key", *b"never written");
    let engine = rocks(&cluster.dir(corrupt_id)).unwrap();
    // Update the hash to match the row, as an apply bug would. Only a comparison with other nodes can detect that.
    let mut position = AppliedPosition::read(engine.as_ref()).unwrap();
    if let Some(old) = engine.get(Space::STATE, b"key").unwrap() {
        position.hash.remove(Space::STATE, b"key", &old);
    }
    position.hash.add(Space::STATE, b"key", b"never written");
    position.hash.add(Space::STATE, b"other", b"never written");
    changed.put(Space::STATE, *b"other", *b"never written");
    position.put(&mut changed).unwrap();
    engine.write(changed).unwrap();
    engine.sync().unwrap();
    drop(engine);

    let host = cluster.launch(corrupt_id).await;
    eventually("the node with the different state leads", async || {
        // The transfer fails until the node may vote and has caught up.
        let _ = cluster.leader().await.start_transfer(Some(corrupt_id)).await;
        host.leadership().borrow().is_self.then_some(())
    })
    .await;
    cluster.propose(&Op::put("key", "w")).await;
    let reason = eventually("the node detects the difference", async || host.failure().borrow().clone()).await;
    assert!(reason.contains("differed from that of most voters"), "{reason}");
    drop(host);
    cluster.kill(corrupt_id);
    let refused = start_error(HostConfig::new(corrupt_id, cluster.dir(corrupt_id), Default::default(), SECRET)).await;
    assert!(
        matches!(refused, HostStartError::Refused(DiskError::Unusable(_))),
        "the disk must stay unusable: {refused:?}"
    );
    cluster.propose(&Op::put("key", "x")).await;
    assert_eq!(cluster.leader().await.alarms(), [Alarm { kind: AlarmKind::Corrupt, node: corrupt_id }]);
    assert!(cluster.hosts.values().all(|host| host.failure().borrow().is_none()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_has_lost_a_row_is_refused_without_another_node() {
    let mut cluster = Cluster::start(1).await;
    cluster.propose(&Op::put("key", "v")).await;
    eventually("the rows are checked", async || cluster.host(1).has_checked_rows().then_some(())).await;
    cluster.host(1).stop().await;
    cluster.kill(1);
    let mut lost = Batch::default();
    lost.delete(Space::STATE, *b"key");
    let engine = rocks(&cluster.dir(1)).unwrap();
    engine.write(lost).unwrap();
    engine.sync().unwrap();
    drop(engine);
    let refused = start_error(HostConfig::new(1, cluster.dir(1), Default::default(), SECRET)).await;
    assert!(refused.to_string().contains("its rows do not match"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_disk_under_a_known_id_is_refused_and_the_others_continue() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose(&Op::put("key", "v")).await;
    cluster.wait_for_announcements().await;
    let victim = cluster.follower().await;
    cluster.kill(victim);
    // This waits until the node has let go of its files.
    drop(rocks(&cluster.dir(victim)).unwrap());
    fs::rename(cluster.dir(victim), cluster.dir(victim).with_extension("wiped")).unwrap();
    let wiped = cluster.launch(victim).await;
    let reason = eventually("the node notices", async || wiped.failure().borrow().clone()).await;
    assert!(reason.contains("wiped") && reason.contains("roostctl member replace"), "{reason}");
    cluster.kill(victim);
    drop(wiped);
    cluster.propose(&Op::put("key", "w")).await;
    drop(rocks(&cluster.dir(victim)).unwrap());
    // The old disk is accepted again.
    fs::remove_dir_all(cluster.dir(victim)).unwrap();
    fs::rename(cluster.dir(victim).with_extension("wiped"), cluster.dir(victim)).unwrap();
    cluster.launch(victim).await;
    assert_eq!(cluster.read(victim, "key").await.as_deref(), Some(&b"w"[..]));
    cluster.assert_converged([1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_nodes_disk_is_refused_at_start() {
    let mut cluster = Cluster::start(1).await;
    cluster.propose(&Op::put("key", "v")).await;
    cluster.kill(1);
    let refused = start_error(HostConfig::new(2, cluster.dir(1), Default::default(), SECRET)).await;
    assert!(matches!(refused, HostStartError::Refused(DiskError::Node { found: 1, expected: 2 })), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_refuses_a_disk_that_lost_what_it_acknowledged() {
    let mut cluster = Cluster::start(1).await;
    let dir = cluster.dir(1);
    let newest = eventually("the log has a file", async || {
        cluster.propose(&Op::put("key", "v")).await;
        segments(&dir).pop()
    })
    .await;
    cluster.host(1).stop().await;
    cluster.kill(1);
    fs::write(newest, []).unwrap();
    let config = HostConfig::new(1, cluster.dir(1), Default::default(), SECRET);
    let refused = eventually("the disk is free", async || match Host::start(config.clone(), TestMachine).await {
        Err(HostStartError::Io(error)) if error.to_string().contains("/LOCK") => None,
        other => Some(other.err()),
    })
    .await;
    assert!(matches!(refused, Some(HostStartError::Log(_))), "{refused:?}");
}
