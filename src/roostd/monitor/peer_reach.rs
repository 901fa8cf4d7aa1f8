//! Hands the leadership to a voter that reaches more of the other voters. Raft keeps a leader that has a majority, and
//! a node that is cut off from that leader alone would serve none of its callers.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use roost_admin::MemberClient;
use roost_cluster::peers::MemberAddress;
use roost_cluster::raft_node::ClusterMember;
use roost_platform::process::backoff::Backoff;
use roost_state_machine::pb::admin::admin_server::Admin;
use roost_state_machine::pb::admin::{NodeStatus, StatusRequest};
use tokio::time::{sleep, timeout};
use tonic::Request;

use super::Monitor;

const INTERVAL: Duration = Duration::from_secs(2);
/// The nodes notice a peer's death or return at different times, so a successor must be better this often in a row.
const ROUNDS: usize = 5;
/// A successor may refuse, or hand the leadership back because it is slow. So the pause after each attempt doubles,
/// unless the link is repaired during it.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);

type NodeIds = BTreeSet<u64>;

impl Monitor {
    /// Runs until it is cancelled.
    pub(super) async fn stay_in_reach_of_voters(&self) {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let successors = self.find_lasting_successors().await;
            let successors = self.without_loss_of_workers(successors).await;
            if successors.is_empty() {
                continue;
            }
            self.hand_over(successors, "the voters").await;
            if timeout(backoff.next_delay(), self.wait_for_all_voters()).await.is_ok() {
                backoff.reset();
            }
        }
    }

    async fn wait_for_all_voters(&self) {
        while !self.missed_voters(&self.voters()).await.is_empty() {
            sleep(INTERVAL).await;
        }
    }

    fn voters(&self) -> Vec<ClusterMember> {
        self.raft.members().into_iter().filter(|member| member.voter).collect()
    }

    async fn missed_voters(&self, voters: &[ClusterMember]) -> NodeIds {
        let status = self.admin.status(Request::new(StatusRequest {})).await;
        status.ok().and_then(|status| unreached(status.into_inner(), voters)).unwrap_or_default()
    }

    async fn find_lasting_successors(&self) -> NodeIds {
        sleep(INTERVAL).await;
        let mut successors = self.find_better_linked().await;
        for _ in 1..ROUNDS {
            if successors.is_empty() {
                break;
            }
            sleep(INTERVAL).await;
            successors = &successors & &self.find_better_linked().await;
        }
        successors
    }

    /// Returns none on a follower. The monitor's own rounds would be too slow, because they wait for the missed voter.
    async fn find_better_linked(&self) -> NodeIds {
        if self.term_as_leader().is_none() {
            return NodeIds::new();
        }
        let voters = self.voters();
        let own = self.missed_voters(&voters).await;
        if own.is_empty() {
            return NodeIds::new();
        }
        let reached = voters.iter().filter(|voter| voter.id != self.raft.node_id() && !own.contains(&voter.id));
        let others = join_all(reached.map(|voter| self.unreached_by(voter, &voters))).await;
        better_linked(&own, others.into_iter().flatten())
    }

    async fn unreached_by(&self, voter: &ClusterMember, voters: &[ClusterMember]) -> Option<(u64, NodeIds)> {
        let status = self.peers.status(MemberAddress::Internal(&voter.internal)).await.ok()?;
        Some((voter.id, unreached(status, voters)?))
    }
}

fn unreached(status: NodeStatus, voters: &[ClusterMember]) -> Option<NodeIds> {
    let is_voter = |id: &u64| voters.iter().any(|voter| voter.id == *id);
    Some(status.vitals?.unreached.into_iter().filter(is_voter).collect())
}

/// Takes the voters that each node misses. A successor misses fewer, so the leadership cannot go round in a circle.
fn better_linked(own: &NodeIds, others: impl Iterator<Item = (u64, NodeIds)>) -> NodeIds {
    others.filter(|(_, missed)| missed.is_subset(own) && missed != own).map(|(id, _)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The others are the voters from 2 on.
    fn better(own: &[u64], others: &[&[u64]]) -> Vec<u64> {
        let set = |ids: &&[u64]| ids.iter().copied().collect();
        better_linked(&set(&own), (2..).zip(others.iter().map(set))).into_iter().collect()
    }

    #[test]
    fn a_voter_takes_over_only_if_it_gains_one_and_loses_none() {
        assert_eq!(better(&[4, 5], &[&[5], &[4, 5]]), [2]);
        assert_eq!(better(&[4, 5], &[&[3], &[]]), [3]);
    }
}
