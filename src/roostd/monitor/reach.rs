//! Hands the leadership to a voter that reaches more of Milvus' processes. Raft sees only the links between Roost's
//! nodes, and would keep a leader for ever that is cut off from Milvus.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use roost_cluster::peers::MemberAddress;
use roost_cluster::raft_node::ClusterMember;
use roost_milvus::nodes::proxy::SessionPrefix;
use roost_platform::tls::open_socket;
use roost_state_machine::pb::monitor::ReachWorkersRequest;
use roost_state_machine::pb::monitor::monitor_client::MonitorClient;
use roost_state_machine::pb::store::Worker;
use tokio::time::{sleep, timeout};

use super::Monitor;
use super::finding::now_ms;
use super::poller::DELAY_PER_WORKER;

const INTERVAL: Duration = Duration::from_secs(1);
/// Longer than the delay between the health checks of a worker.
const SILENCE_MAX: Duration = Duration::from_secs(6);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CONCURRENT_CONNECTS: usize = 256;
/// Time for a voter's own attempts.
const VOTER_TIMEOUT: Duration = Duration::from_secs(5);

type Addresses = BTreeSet<String>;

impl Monitor {
    /// Runs until it is cancelled.
    pub(super) async fn stay_in_reach(&self) {
        let mut lost = Addresses::new();
        loop {
            sleep(INTERVAL).await;
            // A failed read stops the node.
            let workers = self.led_workers().unwrap_or_default();
            let lost_before = std::mem::replace(&mut lost, self.find_lost(&workers).await);
            // One round may have met a lost packet.
            let missed = &lost & &lost_before;
            if !missed.is_empty() {
                self.hand_over(self.find_successors(&addresses(&workers), &missed).await, "Milvus' processes").await;
                // A dead worker leads here in every round until its session ends.
                sleep(pace(&workers)).await;
            }
        }
    }

    /// Returns the addresses of the workers that accept a connection from this node.
    pub(super) async fn reached_workers(&self) -> io::Result<Addresses> {
        let _turn = self.reach_check.acquire().await;
        let workers = self.raft.view()?.workers()?;
        Ok(reach(addresses(&workers)).await)
    }

    /// Returns none on a follower, and if this cluster is only the etcd of Milvus' own coordinators.
    fn led_workers(&self) -> io::Result<Vec<Worker>> {
        if self.term_as_leader().is_none() {
            return Ok(Vec::new());
        }
        let view = self.raft.view()?;
        let is_etcd = SessionPrefix::new(&self.root).has_another_coordinator(view.as_ref())?;
        if is_etcd { Ok(Vec::new()) } else { view.workers() }
    }

    /// Returns the workers that answer no health check, and accept no connection.
    async fn find_lost(&self, workers: &[Worker]) -> Addresses {
        let is_silent = |worker: &&Worker| {
            let seen_ms = self.cache.tracker.lock().last_seen_ms.get(&worker.id).copied().unwrap_or(0);
            Duration::from_millis(now_ms().abs_diff(seen_ms)) > SILENCE_MAX + pace(workers)
        };
        let silent = addresses(workers.iter().filter(is_silent));
        &silent - &reach(silent.clone()).await
    }

    async fn find_successors(&self, all: &Addresses, missed: &Addresses) -> Vec<u64> {
        let (own, others) = self.compare_reach(all, |voter| voter != self.raft.node_id()).await;
        rank_successors(&own, &(missed - &own), others)
    }

    /// Returns the candidates that reach all workers which this node reaches. Another would hand the leadership back.
    pub(super) async fn without_loss_of_workers(&self, candidates: BTreeSet<u64>) -> Vec<u64> {
        if candidates.is_empty() {
            return Vec::new();
        }
        let all = addresses(&self.led_workers().unwrap_or_default());
        let (own, others) = self.compare_reach(&all, |voter| candidates.contains(&voter)).await;
        others.into_iter().filter(|(_, reached)| reached.is_superset(&own)).map(|(id, _)| id).collect()
    }

    /// Returns those of `all` that this node reaches, and the same for each voter that is asked.
    async fn compare_reach(&self, all: &Addresses, asks: impl Fn(u64) -> bool) -> (Addresses, Vec<(u64, Addresses)>) {
        let mut voters = self.raft.members();
        voters.retain(|member| member.voter && asks(member.id));
        tokio::join!(reach(all.clone()), join_all(voters.iter().map(|voter| self.ask_voter(voter, all))))
    }

    /// Returns those of `all` that the voter reaches, and none if it does not answer.
    async fn ask_voter(&self, voter: &ClusterMember, all: &Addresses) -> (u64, Addresses) {
        let call = |channel| async move { MonitorClient::new(channel).reach_workers(ReachWorkersRequest {}).await };
        let reply = self.peers.call(MemberAddress::Internal(&voter.internal), VOTER_TIMEOUT, call).await;
        let reached = reply.unwrap_or_default().addresses;
        (voter.id, reached.into_iter().filter(|address| all.contains(address)).collect())
    }

    /// A voter may be unable to lead, for example with a full disk.
    pub(super) async fn hand_over(&self, successors: Vec<u64>, reached: &str) {
        for successor in successors {
            tracing::warn!(successor, "another node reaches more of {reached}; transferring leadership");
            match self.admin.transfer_leadership(successor).await {
                Ok(()) => return,
                Err(error) => tracing::info!(%error, "leadership not transferred"),
            }
        }
    }
}

/// Returns by how much so many workers lengthen the delay between health checks.
fn pace(workers: &[Worker]) -> Duration {
    DELAY_PER_WORKER * u32::try_from(workers.len()).unwrap_or(u32::MAX)
}

fn addresses<'w>(workers: impl IntoIterator<Item = &'w Worker>) -> Addresses {
    workers.into_iter().map(|worker| worker.address.clone()).collect()
}

/// Only connects, because a slow or paused process would be as slow for another leader.
async fn reach(addresses: Addresses) -> Addresses {
    let connect = |address: String| async move {
        let is_reached = matches!(timeout(CONNECT_TIMEOUT, open_socket(address.clone())).await, Ok(Ok(_)));
        is_reached.then_some(address)
    };
    let results: Vec<Option<String>> =
        stream::iter(addresses).map(connect).buffer_unordered(CONCURRENT_CONNECTS).collect().await;
    results.into_iter().flatten().collect()
}

/// Returns the best first. Each reaches a missed worker, and all that the leader reaches, so the leadership cannot go
/// round in a circle.
fn rank_successors(own: &Addresses, missed: &Addresses, mut others: Vec<(u64, Addresses)>) -> Vec<u64> {
    others.retain(|(_, reached)| reached.is_superset(own) && !reached.is_disjoint(missed));
    others.sort_by_key(|(_, reached)| Reverse(reached.len()));
    others.into_iter().map(|(id, _)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a worker. The others are the voters from 2 on.
    fn rank(own: &str, missed: &str, others: [&str; 2]) -> Vec<u64> {
        let set = |workers: &str| workers.chars().map(String::from).collect();
        rank_successors(&set(own), &set(missed), (2..).zip(others.map(set)).collect())
    }

    #[test]
    fn the_voter_that_reaches_most_is_tried_first() {
        assert_eq!(rank("", "abc", ["abc", "a"]), [2, 3]);
        assert_eq!(rank("a", "bc", ["ab", "abc"]), [3, 2]);
    }

    #[test]
    fn no_voter_takes_over_that_would_lose_a_worker() {
        assert_eq!(rank("a", "bc", ["bc", "ac"]), [3]);
    }

    #[test]
    fn a_dead_worker_and_a_lost_packet_move_no_leader() {
        assert_eq!(rank("a", "c", ["ab", "ab"]), [0; 0]);
    }
}
