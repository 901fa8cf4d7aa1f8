//! How reads and timestamps are confirmed.

use std::time::Duration;

use futures::future::join_all;
use roost_raft::host::HostConfig;
use roost_raft::kv::{Read, Space};
use tokio::time::{Instant, sleep};

use super::harness::{Disk, SimulatedCluster, SimulatedHost, run};
use crate::cluster::harness::proposal;
use crate::support::Op;

/// A message to a follower, and its reply.
const ROUND_TRIP: Duration = Duration::from_millis(2);
const READ_TIMEOUT: Duration = Duration::from_secs(1);

fn disks(count: usize) -> Vec<Disk> {
    (0..count).map(|_| Disk::new()).collect()
}

/// To the leader, this is the same as a pause that its clocks hide.
async fn confirms_when_cut_off(cluster: SimulatedCluster) -> bool {
    let leader = cluster.leader().await;
    let term = leader.leadership().borrow().term;
    cluster.network.isolate(leader.node_id());
    leader.confirm_leader(term).await.is_ok()
}

#[test]
fn a_lease_counts_only_if_the_clock_is_trusted() {
    assert!(!run(disks(3), |_| {}, confirms_when_cut_off));
    assert!(run(disks(3), |config| config.trust_clock = true, confirms_when_cut_off));
}

#[test]
fn concurrent_confirmations_share_a_round_trip() {
    let slowest = run(
        disks(3),
        |_| {},
        async |cluster| {
            let leader = cluster.leader().await;
            let term = leader.leadership().borrow().term;
            sleep(Duration::from_secs(1)).await;
            let confirm = async |number: u64| {
                sleep(Duration::from_millis(number % 50)).await;
                let started = Instant::now();
                leader.confirm_leader(term).await.unwrap();
                started.elapsed()
            };
            join_all((0..5000).map(confirm)).await.into_iter().max().unwrap()
        },
    );
    // A caller waits for the round that is under way, and then for its own.
    assert!((ROUND_TRIP..=2 * ROUND_TRIP).contains(&slowest), "{slowest:?}");
}

/// Returns how long a follower's read takes, once its connections are open.
async fn time_of_a_follower_read(cluster: SimulatedCluster) -> Duration {
    let follower = &cluster.hosts[&cluster.followers().await[0]];
    sleep(Duration::from_secs(10)).await;
    follower.read_barrier(Instant::now() + READ_TIMEOUT).await.unwrap();
    sleep(Duration::from_millis(50)).await;
    let started = Instant::now();
    follower.read_barrier(started + READ_TIMEOUT).await.unwrap();
    started.elapsed()
}

#[test]
fn a_follower_and_the_leader_confirm_a_read_alone_only_if_they_are_a_quorum() {
    let [of_three, of_five] = [3, 5].map(|count| run(disks(count), |_| {}, time_of_a_follower_read));
    assert!(of_three < 2 * ROUND_TRIP && of_five >= 2 * ROUND_TRIP, "{of_three:?} and {of_five:?}");
}

#[test]
fn a_restarted_leader_confirms_no_read_of_its_followers() {
    let disks = disks(3);
    run(disks.clone(), no_tuning, async |cluster| {
        sleep(Duration::from_secs(10)).await;
        cluster.leader().await.propose(proposal(&Op::put("last", "value"))).await.unwrap();
    });
    for disk in &disks {
        disk.engine.lose_unsynced();
    }
    run(disks, no_tuning, async |cluster| {
        let read = async |host: &SimulatedHost| {
            let confirmed = host.read_barrier(Instant::now() + 10 * READ_TIMEOUT).await;
            assert!(confirmed.is_ok(), "{confirmed:?}: {:?}", host.failure().borrow());
            assert!(host.view().unwrap().get(Space::STATE, b"last").unwrap().is_some());
        };
        join_all(cluster.hosts.values().map(read)).await;
    });
}

fn no_tuning(_: &mut HostConfig) {}
