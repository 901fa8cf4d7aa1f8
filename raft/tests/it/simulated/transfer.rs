//! Leadership transfers while clients write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_raft::types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::harness::{Disk, SimulatedCluster, SimulatedHost, run};
use crate::cluster::harness::proposal;
use crate::support::Op;

const CLIENTS: u64 = 16;

/// The times of successful writes.
type WriteTimes = Arc<Mutex<Vec<Instant>>>;

/// Writes through node `at`, which forwards to its current leader. Retries after a delay or a leader change.
async fn write(hosts: BTreeMap<NodeId, SimulatedHost>, at: NodeId, writes: WriteTimes) {
    let mut leadership = hosts[&at].leadership();
    for number in 0..u64::MAX {
        let op = Op::put(format!("{at} {number}"), vec![b'x'; 1000]);
        let mut pause = Duration::from_millis(10);
        loop {
            let leader = leadership.borrow_and_update().leader;
            if let Some(leader) = leader
                && hosts[&leader].propose(proposal(&op)).await.is_ok()
            {
                break;
            }
            let _ = timeout(pause, leadership.changed()).await;
            pause = (pause * 2).min(Duration::from_millis(200));
        }
        writes.lock().push(Instant::now());
    }
}

fn spawn_clients(cluster: &SimulatedCluster) -> WriteTimes {
    let writes = WriteTimes::default();
    for client in 0..CLIENTS {
        tokio::spawn(write(cluster.hosts.clone(), 1 + client % 3, writes.clone()));
    }
    writes
}

/// Transfers the leadership, and returns how long no write succeeded.
async fn measure_transfer(cluster: &SimulatedCluster, to: Option<NodeId>, writes: &WriteTimes) -> Duration {
    let leader = cluster.leader().await;
    writes.lock().clear();
    leader.start_transfer(to).await.unwrap();
    let mut leadership = leader.leadership();
    let moved = timeout(Duration::from_secs(2), leadership.wait_for(|seen| seen.leader.is_some() && !seen.is_self));
    assert!(moved.await.is_ok(), "the leader stays: {:?}", leader.status());
    sleep(Duration::from_millis(100)).await;
    writes.lock().windows(2).map(|two| two[1] - two[0]).max().unwrap()
}

#[test]
fn writes_pause_only_briefly() {
    let disks = (0..3).map(|_| Disk::new()).collect();
    let mut pauses = run(
        disks,
        |_| {},
        async |cluster| {
            cluster.leader().await;
            let writes = spawn_clients(&cluster);
            let mut pauses = Vec::new();
            for round in 0..6 {
                // Vary the point between two heartbeats at which the transfer starts.
                sleep(Duration::from_millis(50 + 13 * round)).await;
                let named = 1 + cluster.leader().await.node_id() % 3;
                pauses.push(measure_transfer(&cluster, (round % 2 == 0).then_some(named), &writes).await);
            }
            pauses
        },
    );
    // It takes 8 ms until another node leads and 7 ms until a quorum has answered it. A write takes 5 ms.
    pauses.sort_unstable();
    assert!(pauses[pauses.len() / 2] < Duration::from_millis(38), "{pauses:?}");
}

#[test]
fn writes_continue_until_the_next_leader_has_caught_up() {
    let disks = (0..3).map(|_| Disk::new()).collect();
    let pause = run(
        disks,
        |_| {},
        async |cluster| {
            let leader = cluster.leader().await;
            let late = cluster.followers().await[0];
            cluster.network.isolate(late);
            for number in 0..40 {
                leader.propose(proposal(&Op::put(format!("large{number}"), vec![b'x'; 1 << 20]))).await.unwrap();
            }
            let writes = spawn_clients(&cluster);
            sleep(Duration::from_millis(50)).await;
            cluster.network.heal(late);
            let pause = measure_transfer(&cluster, Some(late), &writes).await;
            assert_eq!(cluster.leader().await.node_id(), late);
            pause
        },
    );
    // The node needs 600 ms to catch up. The attempt to wait for it may take a fifth of the lease.
    assert!(pause < Duration::from_millis(150), "{pause:?}");
}
