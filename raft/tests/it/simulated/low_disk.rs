//! Members that are short of disk space. Their watermarks are set above the free space of this machine.

use std::time::Duration;

use roost_raft::error::{MembershipError, ProposeError, ReadError};
use roost_raft::host::{HostConfig, LowDiskMode, Proposal};
use roost_raft::storage::disk::DiskGuard;
use tokio::time::{Instant, sleep};

use super::harness::{Disk, SimulatedCluster, SimulatedHost, eventually, run};
use crate::cluster::harness::proposal;
use crate::support::Op;

/// Sets the watermark to four times the free space, so that the node appends only if the quorum needs it.
fn make_low(config: &mut HostConfig) {
    config.min_free_bytes = DiskGuard::new(&config.data_dir, 0, 0).state().unwrap().free * 4;
}

fn first_is_low(config: &mut HostConfig) {
    if config.node_id == 1 {
        make_low(config);
    }
}

fn disks() -> Vec<Disk> {
    (0..3).map(|_| Disk::new()).collect()
}

/// Returns the leader once node 1 is in low-disk mode and its alarm is active.
async fn wait_for_low_disk_mode(cluster: &SimulatedCluster) -> SimulatedHost {
    eventually(async || {
        let leader = cluster.leader().await;
        let is_paused = cluster.hosts[&1].low_disk_mode() == Some(LowDiskMode::Paused);
        (is_paused && leader.node_id() != 1 && !leader.alarms().is_empty()).then_some(leader)
    })
    .await
}

async fn accepts_only_urgent_proposals(cluster: &SimulatedCluster) {
    let put = proposal(&Op::put("key", "value"));
    eventually(async || {
        let leader = cluster.leader().await;
        leader.is_out_of_space().then_some(())?;
        assert_eq!(leader.propose(put.clone()).await, Err(ProposeError::NoSpace));
        leader.propose(Proposal { urgent: true, ..put.clone() }).await.ok()
    })
    .await;
}

#[test]
fn one_short_voter_pauses_and_the_others_go_on() {
    run(disks(), first_is_low, async |cluster| {
        let leader = wait_for_low_disk_mode(&cluster).await;
        let short = &cluster.hosts[&1];
        let paused_at = short.status().unwrap().last_log_index;
        let written = leader.propose(proposal(&Op::put("key", "value"))).await.unwrap().index;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(short.status().unwrap().last_log_index, paused_at);
        let now = leader.status().unwrap();
        assert!(now.last_log_index <= written + 4, "the paused node does not repeat its requests: {now:?}");
        assert_eq!(short.leadership().borrow().leader, Some(leader.node_id()));
        assert_eq!(short.read_barrier(Instant::now() + Duration::from_secs(5)).await, Err(ReadError::Paused));
        assert!(matches!(leader.start_transfer(Some(1)).await, Err(MembershipError::Invalid(_))));
    });
}

#[test]
fn the_alarm_of_a_dead_node_rejects_nothing() {
    run(disks(), first_is_low, async |cluster| {
        let leader = wait_for_low_disk_mode(&cluster).await;
        cluster.network.isolate(1);
        sleep(Duration::from_secs(10)).await;
        leader.propose(proposal(&Op::put("key", "value"))).await.unwrap();
    });
}

#[test]
fn a_short_voter_stands_in_for_a_dead_one() {
    for leader_dies in [false, true] {
        run(disks(), first_is_low, async move |cluster| {
            let leader = wait_for_low_disk_mode(&cluster).await.node_id();
            let dead = if leader_dies { leader } else { 5 - leader };
            cluster.network.isolate(dead);
            eventually(async || cluster.hosts[&1].low_disk_mode().is_none().then_some(())).await;
            accepts_only_urgent_proposals(&cluster).await;
            cluster.network.heal(dead);
            let put = proposal(&Op::put("key", "value"));
            eventually(async || wait_for_low_disk_mode(&cluster).await.propose(put.clone()).await.ok()).await;
        });
    }
}

#[test]
fn a_short_voter_stands_in_for_one_that_only_the_leader_cannot_reach() {
    run(disks(), first_is_low, async |cluster| {
        wait_for_low_disk_mode(&cluster).await;
        cluster.network.cut([2, 3]);
        eventually(async || cluster.hosts[&1].low_disk_mode().is_none().then_some(())).await;
        accepts_only_urgent_proposals(&cluster).await;
    });
}

#[test]
fn a_short_voter_that_is_needed_takes_a_snapshot() {
    let tune = |config: &mut HostConfig| {
        first_is_low(config);
        (config.snapshot_log_bytes, config.keep_log_bytes) = (1 << 10, 1 << 10);
    };
    run(disks(), tune, async |cluster| {
        let leader = wait_for_low_disk_mode(&cluster).await;
        let paused_at = cluster.hosts[&1].status().unwrap().last_log_index;
        while leader.status().unwrap().first_log_index <= paused_at + 1 {
            leader.propose(proposal(&Op::put("key", "v".repeat(1 << 18)))).await.unwrap();
            sleep(Duration::from_millis(500)).await;
        }
        cluster.network.isolate(5 - leader.node_id());
        accepts_only_urgent_proposals(&cluster).await;
    });
}

#[test]
fn voters_that_are_all_short_keep_a_leader() {
    run(disks(), make_low, async |cluster| {
        accepts_only_urgent_proposals(&cluster).await;
        sleep(Duration::from_secs(5)).await;
        let leadership = *cluster.leader().await.leadership().borrow();
        sleep(Duration::from_secs(20)).await;
        assert_eq!(*cluster.leader().await.leadership().borrow(), leadership);
        assert!(cluster.hosts.values().all(|host| host.low_disk_mode().is_none()));
    });
}
