//! Leadership transfers while clients write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use roost_raft::types::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::harness::{Cluster, Disk, SimulatedHost, run};
use crate::cluster::harness::proposal;
use crate::support::Op;

const CLIENTS: u64 = 16;

/// The times of successful writes.
type Written = Arc<Mutex<Vec<Instant>>>;

/// Writes through node `at`, which forwards to the leader that it sees, and retries after a pause or a change.
async fn write(hosts: BTreeMap<NodeId, SimulatedHost>, at: NodeId, written: Written) {
    let mut leadership = hosts[&at].leadership();
    for number in 0_u64.. {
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
        written.lock().push(Instant::now());
    }
}

fn clients(cluster: &Cluster) -> Written {
    let written = Written::default();
    for client in 0..CLIENTS {
        tokio::spawn(write(cluster.hosts.clone(), 1 + client % 3, written.clone()));
    }
    written
}

/// Transfers the leadership, and returns how long no write succeeded.
async fn pause(cluster: &Cluster, to: Option<NodeId>, written: &Written) -> Duration {
    let leader = cluster.leader().await;
    written.lock().clear();
    leader.start_transfer(to).await.unwrap();
    let mut leadership = leader.leadership();
    let moved = timeout(Duration::from_secs(2), leadership.wait_for(|seen| seen.leader.is_some() && !seen.is_self));
    assert!(moved.await.is_ok(), "the leader stays: {:?}", leader.status());
    sleep(Duration::from_millis(100)).await;
    written.lock().windows(2).map(|two| two[1] - two[0]).max().unwrap()
}

#[test]
fn writes_pause_only_briefly() {
    let disks = (0..3).map(|_| Disk::new()).collect();
    let mut pauses = run(
        disks,
        |_| {},
        async |cluster| {
            cluster.leader().await;
            let written = clients(&cluster);
            let mut pauses = Vec::new();
            for round in 0..6 {
                // At different times between two heartbeats.
                sleep(Duration::from_millis(50 + 13 * round)).await;
                let named = 1 + cluster.leader().await.node_id() % 3;
                pauses.push(pause(&cluster, (round % 2 == 0).then_some(named), &written).await);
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
            let (leader, late) = (cluster.leader().await, cluster.followers().await[0]);
            cluster.network.silence(late);
            for number in 0..40 {
                leader.propose(proposal(&Op::put(format!("large{number}"), vec![b'x'; 1 << 20]))).await.unwrap();
            }
            let written = clients(&cluster);
            sleep(Duration::from_millis(50)).await;
            cluster.network.heal(late);
            let pause = pause(&cluster, Some(late), &written).await;
            assert_eq!(cluster.leader().await.node_id(), late);
            pause
        },
    );
    // The node needs 600 ms to catch up. The attempt to wait for it may take a fifth of the lease.
    assert!(pause < Duration::from_millis(150), "{pause:?}");
}
