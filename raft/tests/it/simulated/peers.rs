//! The behaviour of a leader whose peers do not answer.

use std::time::Duration;

use roost_raft::host::HostConfig;
use roost_raft::types::NodeId;
use tokio::time::{Instant, sleep};

use super::harness::{Disk, SimulatedCluster, SimulatedHost, eventually, run};
use crate::cluster::harness::proposal;
use crate::support::Op;

fn three_disks() -> Vec<Disk> {
    (0..3).map(|_| Disk::new()).collect()
}

/// Snapshots and purges after each MiB of log.
fn short_logs(config: &mut HostConfig) {
    (config.snapshot_log_bytes, config.keep_log_bytes) = (1 << 20, 1 << 20);
}

/// Writes this many MiB to new keys.
async fn fill(leader: &SimulatedHost, mib: usize) {
    for number in 0..mib {
        leader.propose(proposal(&Op::put(format!("key{number}"), vec![b'x'; 1 << 20]))).await.unwrap();
    }
}

/// The last quarter covers clock drift, and the time between the lease check and the reply.
#[test]
fn a_leader_relies_on_three_quarters_of_its_lease() {
    let served = run(
        three_disks(),
        |config| config.trust_clock = true,
        async |cluster| {
            let leader = cluster.leader().await;
            let term = leader.leadership().borrow().term;
            for id in cluster.followers().await {
                cluster.network.isolate(id);
            }
            let alone_since = Instant::now();
            let mut served = Duration::ZERO;
            while leader.confirm_leader(term).await.is_ok() {
                served = alone_since.elapsed();
                sleep(Duration::from_millis(1)).await;
            }
            served
        },
    );
    // Followers grant 500 ms. The last heartbeat that they received may be one interval old.
    assert!(served <= Duration::from_millis(375), "{served:?}");
    assert!(served >= Duration::from_millis(375 - 110), "{served:?}");
}

/// Without pre-vote, the node would keep campaigning, and rejoin with a higher term than the leader's.
#[test]
fn an_isolated_node_does_not_depose_the_leader() {
    run(
        three_disks(),
        |_| {},
        async |cluster| {
            let leader = cluster.leader().await;
            let away = cluster.followers().await[0];
            let before = *leader.leadership().borrow();
            cluster.network.isolate(away);
            sleep(Duration::from_secs(10)).await;
            cluster.network.heal(away);
            let written = leader.propose(proposal(&Op::put("key", "value"))).await.unwrap();
            wait_for_catch_up(&cluster, away, written.index).await;
            assert_eq!(*leader.leadership().borrow(), before);
        },
    );
}

#[test]
fn the_log_stays_bounded_while_a_peer_hangs() {
    run(three_disks(), short_logs, async |cluster| {
        let leader = cluster.leader().await;
        fill(&leader, 2).await;
        cluster.network.isolate(cluster.followers().await[0]);
        fill(&leader, 12).await;
        let last = leader.status().unwrap().last_log_index;
        eventually(async || (leader.status().unwrap().first_log_index + 3 > last).then_some(())).await;
    });
}

async fn wait_for_catch_up(cluster: &SimulatedCluster, id: NodeId, index: u64) {
    eventually(async || (cluster.hosts[&id].status().unwrap().applied_index >= index).then_some(())).await;
}

/// A receiver accepts one snapshot at a time.
#[test]
fn a_snapshot_whose_sender_hangs_is_replaced_by_another() {
    let disks = three_disks();
    let dirs: Vec<_> = disks.iter().map(|disk| disk.dir.clone()).collect();
    run(disks, short_logs, async move |cluster| {
        let leader = cluster.leader().await;
        let late = cluster.followers().await[0];
        cluster.network.isolate(late);
        fill(&leader, 12).await;
        let last = leader.status().unwrap();
        eventually(async || (leader.status().unwrap().first_log_index + 3 > last.last_log_index).then_some(())).await;
        cluster.network.heal(late);
        let arriving = dirs[late as usize - 1].path().join("snapshots");
        eventually(async || std::fs::read_dir(&arriving).is_ok_and(|mut files| files.next().is_some()).then_some(()))
            .await;
        cluster.network.isolate(late);
        sleep(Duration::from_secs(1)).await;
        assert!(cluster.hosts[&late].status().unwrap().applied_index < last.last_log_index, "it was not interrupted");
        cluster.network.heal(late);
        wait_for_catch_up(&cluster, late, last.last_log_index).await;
    });
}
