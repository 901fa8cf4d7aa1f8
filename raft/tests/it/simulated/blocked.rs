//! Nodes whose application is blocked while Raft runs.

use std::time::Duration;

use tokio::time::sleep;

use super::harness::{Disk, SimulatedCluster, eventually, run};
use crate::cluster::harness::proposal;
use crate::support::Op;

fn with_three(test: impl AsyncFnOnce(SimulatedCluster) + Send + 'static) {
    run((0..3).map(|_| Disk::new()).collect(), |_| {}, test);
}

#[test]
fn the_leadership_is_not_handed_to_a_blocked_node() {
    with_three(async |cluster| {
        let leader = cluster.leader().await;
        let followers = cluster.followers().await;
        for id in followers.iter() {
            cluster.hosts[id].progress().set_blocked(true);
        }
        assert!(leader.start_transfer(None).await.is_err());
        assert!(leader.start_transfer(Some(followers[0])).await.is_err());
        cluster.hosts[&followers[0]].progress().set_blocked(false);
        assert_eq!(leader.start_transfer(None).await, Ok(followers[0]));
    });
}

#[test]
fn a_blocked_node_leaves_an_election_to_the_others() {
    for blocked in 0..2 {
        with_three(async move |cluster| {
            let leader = cluster.leader().await.node_id();
            let followers = cluster.followers().await;
            cluster.hosts[&followers[blocked]].progress().set_blocked(true);
            sleep(Duration::from_secs(10)).await;
            cluster.network.isolate(leader);
            assert_eq!(cluster.leader().await.node_id(), followers[1 - blocked]);
        });
    }
}

#[test]
fn a_blocked_node_campaigns_if_only_it_can_win() {
    with_three(async |cluster| {
        let leader = cluster.leader().await;
        let [blocked, behind] = cluster.followers().await[..] else { unreachable!() };
        cluster.hosts[&blocked].progress().set_blocked(true);
        cluster.network.isolate(behind);
        leader.propose(proposal(&Op::put("key", "value"))).await.unwrap();
        cluster.network.isolate(leader.node_id());
        cluster.network.heal(behind);
        eventually(async || cluster.hosts[&blocked].leadership().borrow().is_self.then_some(())).await;
    });
}

#[test]
fn a_node_is_dispensable_only_while_a_majority_works_without_it() {
    with_three(async |cluster| {
        cluster.leader().await;
        let [first, second] = [1, 2].map(|id| cluster.hosts[&id].progress());
        first.set_blocked(true);
        assert!(first.others_have_majority().await);
        second.set_blocked(true);
        assert!(!first.others_have_majority().await);
        second.set_blocked(false);
        cluster.network.isolate(3);
        assert!(!first.others_have_majority().await);
    });
}
