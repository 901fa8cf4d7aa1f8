//! Detects corruption by comparing state hashes. Once a minute the leader commits an entry with its hash at an earlier
//! checkpoint (an index at which every node records its hash), and every node compares its own. On a mismatch the node
//! fetches the hashes of all voters. If a majority agrees on a different hash, the node steps down and stops. A node
//! never declares another node corrupt, and never stops unless a majority disagrees with it.
//!
//! A node whose state machine finds inconsistent rows compares immediately: if no other node has those rows, it has
//! rejected a command that the others executed.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::membership::Members;
use super::node::RaftNode;
use super::propose::Proposer;
use crate::apply::StateHash;
use crate::codec;
use crate::machine::Machine;
use crate::network::proto::StateHashRequest;
use crate::system::{Alarm, AlarmKind, SystemCommand};
use crate::types::NodeId;

/// The node id of an alarm that concerns no particular node.
const NO_NODE: NodeId = 0;
/// How long voters may be behind or unreachable before an undecided comparison raises an alarm.
const UNDECIDED_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node keeps comparing after it has found inconsistent rows. Further reports wait until this window ends.
const SUSPECT_WINDOW: Duration = Duration::from_secs(5);

/// The result of comparing this node's hash with those of the voters.
#[derive(Debug, PartialEq, Eq)]
enum HashOutcome {
    /// A majority has the same hash.
    Match,
    /// A majority has another hash.
    Mismatch,
    Undecided,
}

/// Compares this node's hash with `votes`, the hashes of the voters that answered.
fn compare_with_majority(local: StateHash, votes: &[StateHash], voters: usize) -> HashOutcome {
    let has_majority = |hash: &StateHash| votes.iter().filter(|vote| *vote == hash).count() > voters / 2;
    match votes.iter().find(|vote| has_majority(vote)) {
        Some(agreed) if *agreed == local => HashOutcome::Match,
        Some(_) => HashOutcome::Mismatch,
        None => HashOutcome::Undecided,
    }
}

/// State that the housekeeping task keeps between comparisons.
pub(super) struct HashCheck<M: Machine> {
    node: Arc<RaftNode<M>>,
    proposer: Proposer<M>,
    members: Arc<Members<M>>,
    last_run: Instant,
    undecided_since: Option<Instant>,
    suspect_until: Instant,
}

impl<M: Machine> HashCheck<M> {
    pub fn new(node: &Arc<RaftNode<M>>, proposer: &Proposer<M>, members: &Arc<Members<M>>) -> Self {
        HashCheck {
            node: node.clone(),
            proposer: proposer.clone(),
            members: members.clone(),
            last_run: Instant::now(),
            undecided_since: None,
            suspect_until: Instant::now(),
        }
    }

    pub(super) async fn compare_states(&mut self) {
        let mut index = self.node.shared.mismatch_index();
        if self.last_run.elapsed() >= self.node.config.compare_interval {
            self.last_run = Instant::now();
            if self.node.leadership.borrow().is_self {
                // A freshly started node has no checkpoint yet, but this entry creates one.
                let (at, hash) = self.node.shared.last_checkpoint().unwrap_or_default();
                self.proposer.try_submit(&SystemCommand::CompareHash { at, hash }).await;
                // The leader never differs from its own hash, so it always requests those of the voters.
                index = index.or(Some(at));
            }
        }
        let suspect_index = self.suspect_checkpoint().await;
        let Some(at) = index.or(suspect_index) else { return };
        let Some(local) = self.node.shared.checkpoint_hash(at) else {
            self.undecided_since = None;
            return self.node.shared.clear_mismatch();
        };
        let voters = self.node.voters();
        let votes = join_all(voters.iter().map(|voter| self.fetch_hash(*voter, at))).await;
        let votes: Vec<StateHash> = votes.into_iter().flatten().collect();
        match compare_with_majority(local, &votes, voters.len()) {
            HashOutcome::Match => {
                self.undecided_since = None;
                self.node.shared.clear_mismatch();
            }
            HashOutcome::Mismatch => self.stop_as_corrupt(at).await,
            // All voters that answered have the same hash.
            HashOutcome::Undecided
                if self.node.shared.mismatch_index().is_none() && votes.iter().all(|vote| *vote == local) => {}
            HashOutcome::Undecided => {
                let since = *self.undecided_since.get_or_insert_with(Instant::now);
                let alarm = Alarm { kind: AlarmKind::Corrupt, node: NO_NODE };
                if since.elapsed() > UNDECIDED_TIMEOUT && !self.node.shared.system().alarms.contains(&alarm) {
                    tracing::error!(at, "the members' states differ, and no majority of the voters agrees on one");
                    self.proposer.try_submit(&SystemCommand::RaiseAlarm(alarm)).await;
                }
            }
        }
    }

    /// Returns the index to compare while this node's rows are suspect.
    async fn suspect_checkpoint(&mut self) -> Option<u64> {
        if Instant::now() >= self.suspect_until {
            if !self.node.shared.take_suspect() {
                return None;
            }
            // This entry creates a checkpoint on every node after the command that found the inconsistency.
            let (at, hash) = self.node.shared.last_checkpoint().unwrap_or_default();
            self.proposer.try_submit(&SystemCommand::CompareHash { at, hash }).await;
            self.suspect_until = Instant::now() + SUSPECT_WINDOW;
        }
        self.node.shared.last_checkpoint().map(|(at, _)| at)
    }

    /// Stops this node: its replies are unreliable, and its snapshots would damage others.
    async fn stop_as_corrupt(&self, at: u64) {
        let alarm = Alarm { kind: AlarmKind::Corrupt, node: self.node.identity.node_id };
        self.proposer.try_submit(&SystemCommand::RaiseAlarm(alarm)).await;
        if self.node.leadership.borrow().is_self {
            // If no voter is ready to take over, there is an election.
            let _ = self.members.start_transfer(None).await;
        }
        self.node.mark_disk_unusable(&format!("this node's state differed from that of most voters at index {at}"));
    }

    /// Returns a voter's hash at a checkpoint, if the voter still has it.
    async fn fetch_hash(&self, voter: NodeId, at: u64) -> Option<StateHash> {
        if voter == self.node.identity.node_id {
            return self.node.shared.checkpoint_hash(at);
        }
        let client = self.node.transport.client(voter, &self.node.member(voter)?);
        let reply = client.rpc().ok()?.state_hash(client.sign_with_timeout(StateHashRequest { at })).await.ok()?;
        codec::decode(&reply.into_inner().record).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Space;

    #[test]
    fn only_a_majority_of_all_voters_decides_whose_state_is_wrong() {
        let [local, other, third] = [b"a", b"b", b"c"].map(|key| {
            let mut hash = StateHash::default();
            hash.add(Space::STATE, key, b"");
            hash
        });
        assert_eq!(compare_with_majority(local, &[local, local, other], 3), HashOutcome::Match);
        assert_eq!(compare_with_majority(local, &[local, other, other], 3), HashOutcome::Mismatch);
        assert_eq!(compare_with_majority(local, &[local, other], 3), HashOutcome::Undecided);
        assert_eq!(compare_with_majority(local, &[local, other, third], 3), HashOutcome::Undecided);
        assert_eq!(compare_with_majority(local, &[local, other], 2), HashOutcome::Undecided);
        assert_eq!(compare_with_majority(local, &[local], 1), HashOutcome::Match);
        // A learner has no vote.
        assert_eq!(compare_with_majority(local, &[other], 1), HashOutcome::Mismatch);
    }
}
