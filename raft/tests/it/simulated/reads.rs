//! How the leader confirms reads and timestamps.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::harness::{Disk, SimulatedCluster, run};

/// A message to a follower, and its reply.
const ROUND_TRIP: Duration = Duration::from_millis(2);

fn disks() -> Vec<Disk> {
    (0..3).map(|_| Disk::new()).collect()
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
    assert!(!run(disks(), |_| {}, confirms_when_cut_off));
    assert!(run(disks(), |config| config.trust_clock = true, confirms_when_cut_off));
}

#[test]
fn concurrent_confirmations_share_a_round_trip() {
    let slowest = run(
        disks(),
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
