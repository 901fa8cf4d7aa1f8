//! Adding, promoting, swapping and removing members, and catching up by snapshot.

use roost_raft::error::MembershipError;
use roost_raft::host::{HostConfig, NodeState};
use roost_raft::types::NodeId;

use super::harness::{Cluster, eventually, proposal};
use crate::support::Op;

/// Requests a change from the current leader, and repeats it while it is too early or the leadership changes.
macro_rules! change {
    ($cluster:expr, $leader:ident => $call:expr) => {
        eventually("a membership change", async || {
            let $leader = $cluster.leader().await;
            match $call.await {
                Ok(index) => Some(index),
                Err(MembershipError::Invalid(why)) => panic!("{why}"),
                Err(_) => None,
            }
        })
        .await
    };
}

async fn wait_for_catch_up(cluster: &Cluster, id: NodeId, index: u64) {
    eventually("the node catches up", async || {
        (cluster.host(id).status().unwrap().applied_index >= index).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_added_promoted_swapped_in_and_removed() {
    let mut cluster = Cluster::start(3).await;
    cluster.propose(&Op::put("key", "v")).await;
    cluster.wait_for_announcements().await;
    let four = cluster.launch_non_member(4).await;
    assert_eq!(cluster.host(4).status().unwrap().state, NodeState::Uninitialized);
    let added = change!(cluster, leader => leader.add_learner(4, four.clone()));
    change!(cluster, leader => leader.add_learner(4, four.clone()));
    wait_for_catch_up(&cluster, 4, added).await;
    assert_eq!(cluster.read(4, "key").await.as_deref(), Some(&b"v"[..]), "a learner serves linearizable reads");

    let old = cluster.follower().await;
    let old = if old == 4 { 1 + cluster.leader().await.node_id() % 3 } else { old };
    change!(cluster, leader => leader.swap(old, 4, false));
    let voters = cluster.leader().await.voters();
    assert!(voters.contains(&4) && !voters.contains(&old), "{voters:?}");
    change!(cluster, leader => leader.remove(old, false));
    cluster.kill(old);
    cluster.wait_for_announcements().await;
    let last = cluster.propose(&Op::put("key", "w")).await.index;
    wait_for_catch_up(&cluster, 4, last).await;

    // The id is retired, and the cluster continues.
    let leader = cluster.leader().await;
    let again = leader.add_learner(old, cluster.members[&old].clone()).await;
    assert!(matches!(&again, Err(MembershipError::Invalid(reason)) if reason.contains("never reused")), "{again:?}");
    let five = cluster.launch_non_member(5).await;
    let added = change!(cluster, leader => leader.add_learner(5, five.clone()));
    wait_for_catch_up(&cluster, 5, added).await;
    change!(cluster, leader => leader.promote(5, false));
    assert_eq!(cluster.leader().await.voters().len(), 4);
    let all: Vec<NodeId> = cluster.hosts.keys().copied().collect();
    cluster.assert_converged(all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_member_is_replaced_by_a_new_node_at_its_address_while_writes_go_on() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_announcements().await;
    let old = cluster.follower().await;
    cluster.kill(old);
    let address = cluster.members[&old].clone();
    cluster.members.insert(4, address.clone());
    cluster.launch(4).await;
    let added = change!(cluster, leader => leader.add_learner(4, address.clone()));
    cluster.propose(&Op::put("during", "1")).await;
    wait_for_catch_up(&cluster, 4, added).await;
    change!(cluster, leader => leader.swap(old, 4, false));
    cluster.propose(&Op::put("during", "2")).await;
    change!(cluster, leader => leader.remove(old, false));
    let voters = cluster.leader().await.voters();
    assert!(voters.len() == 3 && voters.contains(&4), "{voters:?}");
    cluster.wait_for_announcements().await;
    assert_eq!(cluster.read(4, "during").await.as_deref(), Some(&b"2"[..]));
    let all: Vec<NodeId> = cluster.hosts.keys().copied().collect();
    cluster.assert_converged(all).await;
    // The replaced node may return at another address, but no member accepts its calls.
    let elsewhere = cluster.ports.addrs(9).peer;
    cluster.members.insert(old, super::harness::member(elsewhere));
    let term = cluster.leader().await.leadership().borrow().term;
    let ghost = cluster.launch(old).await;
    cluster.propose(&Op::put("after", "1")).await;
    let applied = ghost.status().unwrap();
    assert!(!ghost.leadership().borrow().is_self, "{applied:?}");
    assert_eq!(cluster.leader().await.leadership().borrow().term, term);
    cluster.kill(old);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_changes_are_refused() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_announcements().await;
    let leader = cluster.leader().await;
    let id = leader.node_id();
    let mut refused = Vec::new();
    refused.push(leader.promote(77, false).await);
    refused.push(leader.remove(id, false).await);
    refused.push(leader.swap(77, 1, false).await);
    refused.push(leader.add_learner(0, super::harness::member("127.0.0.1:1".into())).await);
    // Adding a member again does not change its address.
    refused.push(leader.add_learner(id, super::harness::member("127.0.0.1:1".into())).await);
    for result in refused {
        assert!(matches!(result, Err(MembershipError::Invalid(_) | MembershipError::NotLeader { .. })), "{result:?}");
    }
    let follower = cluster.follower().await;
    let asked = cluster.host(follower).promote(1, false).await;
    assert!(matches!(asked, Err(MembershipError::NotLeader { .. })), "{asked:?}");
    cluster.kill(follower);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_leaves_a_minority_is_refused_and_writes_go_on() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_announcements().await;
    let dead = cluster.follower().await;
    cluster.kill(dead);
    let leader = cluster.leader().await;
    let id = leader.node_id();
    let other = leader.voters().into_iter().find(|voter| ![id, dead].contains(voter)).unwrap();
    let minority = |refused: &Result<u64, MembershipError>, without: NodeId| {
        let Err(MembershipError::NoQuorum { voters, responsive: answering }) = refused else { return false };
        voters.len() == 2 && voters.contains(&without) && *answering == [id]
    };
    let refused = leader.remove(other, false).await;
    assert!(minority(&refused, dead), "{refused:?}");
    cluster.propose(&Op::put("key", "1")).await;

    // The dead node may be removed, and then the other one.
    change!(cluster, leader => leader.remove(dead, false));
    change!(cluster, leader => leader.remove(other, false));
    cluster.kill(other);
    let four = cluster.launch_non_member(4).await;
    let added = change!(cluster, leader => leader.add_learner(4, four.clone()));
    wait_for_catch_up(&cluster, 4, added).await;
    cluster.kill(4);
    let refused = leader.promote(4, false).await;
    assert!(minority(&refused, 4), "{refused:?}");
    cluster.propose(&Op::put("key", "2")).await;

    // An operator who knows that the node will return may force the change.
    let forced = tokio::spawn({
        let leader = leader.clone();
        async move { leader.promote(4, true).await }
    });
    eventually("the change is in the log", async || leader.voters().contains(&4).then_some(())).await;
    cluster.launch(4).await;
    forced.await.unwrap().unwrap();
    cluster.propose(&Op::put("key", "3")).await;
    cluster.assert_converged([id, 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_node_catches_up_by_snapshot_after_a_purge() {
    fn small_logs(config: &mut HostConfig) {
        (config.snapshot_log_bytes, config.keep_log_bytes) = (1 << 20, 1 << 20);
    }
    let mut cluster = Cluster::start_tuned(1, small_logs).await;
    let leader = cluster.leader().await;
    for part in 0..34 {
        let puts = (0..500).map(|number| {
            let op = Op::put(format!("key{}", part * 500 + number), vec![b'x'; 300]);
            let leader = &leader;
            async move { leader.propose(proposal(&op)).await }
        });
        for result in futures::future::join_all(puts).await {
            result.unwrap();
        }
    }
    eventually("the log is purged", async || (leader.status().unwrap().first_log_index > 1).then_some(())).await;
    // A restarted leader has no snapshot in memory and must pin one.
    drop(leader);
    cluster.kill(1);
    cluster.launch(1).await;
    let two = cluster.launch_non_member(2).await;
    let added = change!(cluster, leader => leader.add_learner(2, two.clone()));
    wait_for_catch_up(&cluster, 2, added).await;
    // Raft's metrics follow the installation.
    let first_log_index = || cluster.host(2).status().unwrap().first_log_index;
    eventually("it got a snapshot", async || (first_log_index() > 1).then_some(())).await;
    cluster.assert_converged([1, 2]).await;
    change!(cluster, leader => leader.promote(2, false));
    // Data from a snapshot survives a restart.
    cluster.kill(2);
    cluster.launch(2).await;
    cluster.propose(&Op::put("after", "1")).await;
    assert_eq!(cluster.read(2, "key0").await, Some(vec![b'x'; 300]));
    cluster.assert_converged([1, 2]).await;
}
