//! Compares the nodes' states. Once a minute the leader commits an entry with its hash at an earlier index, and every
//! node compares its own hash at that index. A node that detects a difference requests the hashes of all voters. If a
//! majority agrees on another hash, the node gives up its leadership and stops. A node never accuses another one, and
//! never stops without a majority against it.
//!
//! A node whose state machine has found contradicting rows compares at once. If it has them alone, it has rejected a
//! command that the others executed.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::start::HostCore;
use crate::apply::StateHash;
use crate::codec;
use crate::machine::Machine;
use crate::network::proto::StateHashRequest;
use crate::system::{Alarm, AlarmKind, SystemCommand};
use crate::types::NodeId;

/// The node id of an alarm that concerns no particular node.
const NO_NODE: NodeId = 0;
/// How long voters may be behind or unreachable before an undecided comparison raises an alarm.
const UNDECIDED_MAX: Duration = Duration::from_secs(10);
/// How long a node that doubts its rows asks the voters. Further doubts wait for the end of this time.
const DOUBT_TIME: Duration = Duration::from_secs(5);

/// State that the housekeeping task keeps between comparisons.
pub(super) struct HashComparison {
    last: Instant,
    undecided_since: Option<Instant>,
    doubt_until: Instant,
}

impl HashComparison {
    pub fn new() -> Self {
        HashComparison { last: Instant::now(), undecided_since: None, doubt_until: Instant::now() }
    }
}

/// The result of comparing this node's hash with those of the voters.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// A majority has the same hash.
    Sound,
    /// A majority has another hash.
    Odd,
    Undecided,
}

/// Compares this node's hash with `votes`, the hashes of the voters that answered.
fn judge(own: StateHash, votes: &[StateHash], voters: usize) -> Verdict {
    let majority = |hash: &StateHash| votes.iter().filter(|vote| *vote == hash).count() > voters / 2;
    match votes.iter().find(|vote| majority(vote)) {
        Some(agreed) if *agreed == own => Verdict::Sound,
        Some(_) => Verdict::Odd,
        None => Verdict::Undecided,
    }
}

impl<M: Machine> HostCore<M> {
    pub(super) async fn compare_states(&self, comparing: &mut HashComparison) {
        let mut doubt = self.shared.differs_at();
        if comparing.last.elapsed() >= self.config.compare_every {
            comparing.last = Instant::now();
            if self.leadership.borrow().is_self {
                // A node that was just started has no hashes yet, but this entry creates one.
                let (at, hash) = self.shared.newest_boundary().unwrap_or_default();
                self.try_submit(&SystemCommand::CompareHash { at, hash }).await;
                // The leader never differs from its own hash, so it always requests those of the voters.
                doubt = doubt.or(Some(at));
            }
        }
        let doubted = self.doubted_boundary(comparing).await;
        let Some(at) = doubt.or(doubted) else { return };
        let Some(own) = self.shared.boundary(at) else {
            comparing.undecided_since = None;
            return self.shared.no_longer_differs();
        };
        let voters = self.voters();
        let votes = join_all(voters.iter().map(|voter| self.hash_of(*voter, at))).await;
        let votes: Vec<StateHash> = votes.into_iter().flatten().collect();
        match judge(own, &votes, voters.len()) {
            Verdict::Sound => {
                comparing.undecided_since = None;
                self.shared.no_longer_differs();
            }
            Verdict::Odd => self.give_up(at).await,
            // All voters that answered have the same hash.
            Verdict::Undecided if self.shared.differs_at().is_none() && votes.iter().all(|vote| *vote == own) => {}
            Verdict::Undecided => {
                let since = *comparing.undecided_since.get_or_insert_with(Instant::now);
                let alarm = Alarm { kind: AlarmKind::Corrupt, node: NO_NODE };
                if since.elapsed() > UNDECIDED_MAX && !self.shared.system().alarms.contains(&alarm) {
                    tracing::error!(at, "the members' states differ, and no majority of the voters agrees on one");
                    self.try_submit(&SystemCommand::RaiseAlarm(alarm)).await;
                }
            }
        }
    }

    /// Returns the index to compare while this node doubts its rows.
    async fn doubted_boundary(&self, comparing: &mut HashComparison) -> Option<u64> {
        if Instant::now() >= comparing.doubt_until {
            if !self.shared.take_doubt() {
                return None;
            }
            // This entry makes every node end a batch after the doubted command.
            let (at, hash) = self.shared.newest_boundary().unwrap_or_default();
            self.try_submit(&SystemCommand::CompareHash { at, hash }).await;
            comparing.doubt_until = Instant::now() + DOUBT_TIME;
        }
        self.shared.newest_boundary().map(|(at, _)| at)
    }

    /// Stops this node: its replies are unreliable, and its snapshots would damage others.
    async fn give_up(&self, at: u64) {
        let alarm = Alarm { kind: AlarmKind::Corrupt, node: self.identity.node_id };
        self.try_submit(&SystemCommand::RaiseAlarm(alarm)).await;
        if self.leadership.borrow().is_self {
            // If no voter is ready to take over, there is an election.
            let _ = self.start_transfer(None).await;
        }
        self.condemn(&format!("this node's state differed from that of most voters at index {at}"));
    }

    /// Returns a voter's hash at an index at which every node ended a batch, if the voter still has it.
    async fn hash_of(&self, voter: NodeId, at: u64) -> Option<StateHash> {
        if voter == self.identity.node_id {
            return self.shared.boundary(at);
        }
        let client = self.transport.client(voter, &self.member(voter)?);
        let answer = client.rpc().ok()?.state_hash(client.sign_bounded(StateHashRequest { at })).await.ok()?;
        codec::decode(&answer.into_inner().record).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Space;

    #[test]
    fn only_a_majority_of_all_voters_decides_whose_state_is_wrong() {
        let [own, other, third] = [b"a", b"b", b"c"].map(|key| {
            let mut hash = StateHash::default();
            hash.add(Space::STATE, key, b"");
            hash
        });
        assert_eq!(judge(own, &[own, own, other], 3), Verdict::Sound);
        assert_eq!(judge(own, &[own, other, other], 3), Verdict::Odd);
        assert_eq!(judge(own, &[own, other], 3), Verdict::Undecided);
        assert_eq!(judge(own, &[own, other, third], 3), Verdict::Undecided);
        assert_eq!(judge(own, &[own, other], 2), Verdict::Undecided);
        assert_eq!(judge(own, &[own], 1), Verdict::Sound);
        // A learner has no vote.
        assert_eq!(judge(own, &[other], 1), Verdict::Odd);
    }
}
