//! Changes the cluster's members and its leader. Each operation is one step and may be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::{ChangeMembers, Instant as _};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::start::HostCore;
use crate::error::ChangeError;
use crate::machine::Machine;
use crate::storage::marker::ClusterId;
use crate::system::{self, Alarm, SystemCommand};
use crate::types::{Member, NodeId, TypeConfig};

/// How long a change may wait until this node has applied everything that the change depends on.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long voters may take to answer before a transfer to them, or a change that relies on them, is refused.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// Entries that a voter may lack when new proposals are held back until it has them.
const TRANSFER_LAG: u64 = 256;

type Change = ChangeMembers<NodeId, Member>;
type Metrics = openraft::RaftMetrics<TypeConfig>;

impl<M: Machine> HostCore<M> {
    /// Gives a node its first membership. All voters in it must be running and empty.
    pub async fn initialize(&self, members: BTreeMap<NodeId, Member>) -> Result<ClusterId, ChangeError> {
        if !members.contains_key(&self.identity.node_id) {
            return Err(ChangeError::Invalid(format!("the members must include this node, {}", self.identity.node_id)));
        }
        if self.raft.is_initialized().await.map_err(|_| ChangeError::Stopped)? {
            let cluster = self.identity.cluster_id().map_or("(unknown)".into(), |id| id.to_string());
            return Err(ChangeError::Invalid(format!("this node already belongs to cluster {cluster}")));
        }
        let cluster_id = self.identity.cluster_id().unwrap_or_else(ClusterId::draw);
        self.identity.join(cluster_id).map_err(|error| ChangeError::Invalid(error.to_string()))?;
        match self.raft.initialize(members).await {
            Ok(()) => Ok(cluster_id),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(ChangeError::Invalid(format!("this node already belongs to cluster {cluster_id}")))
            }
            Err(RaftError::APIError(error)) => Err(ChangeError::Invalid(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(ChangeError::Stopped),
        }
    }

    /// Adds a node that receives the log but does not vote. Returns the entry's index. Repeated calls change nothing.
    pub async fn add_learner(&self, id: NodeId, member: Member) -> Result<u64, ChangeError> {
        let _one = self.changing.lock().await;
        // A new leader may not have applied the removal of an id yet.
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.read_barrier(deadline).await.map_err(|error| ChangeError::TimedOut(error.to_string()))?;
        let facts = system::node_facts(self.shared.engine.as_ref(), id).map_err(|_| ChangeError::Stopped)?;
        if id == 0 || facts.is_some_and(|facts| facts.retired) {
            return Err(ChangeError::Invalid(format!(
                "invalid node id {id}: it is 0 or was used before, and ids are never reused"
            )));
        }
        for (other, known) in self.members() {
            if other == id && known != member {
                return Err(ChangeError::Invalid(format!("node {id} is already a member, at {known}")));
            }
        }
        written(self.raft.add_learner(id, member, false).await)
    }

    /// Records the new addresses of a member. Every peer proves its node id and its disk, so a wrong address only makes
    /// the member unreachable.
    pub async fn move_member(&self, id: NodeId, member: Member) -> Result<u64, ChangeError> {
        self.require_member(id)?;
        let _one = self.changing.lock().await;
        let nodes = BTreeMap::from([(id, member.clone())]);
        let moved = written(self.raft.change_membership(Change::SetNodes(nodes), true).await);
        // The metrics may still contain the old address.
        let mut members = self.members();
        if moved.is_ok() {
            members.iter_mut().filter(|(other, _)| *other == id).for_each(|(_, known)| *known = member.clone());
        }
        self.transport.follow(&members);
        moved
    }

    /// Makes a learner a voter. `force` allows the change even if no majority of the new voters answers. This also
    /// holds for the methods below.
    pub async fn promote(&self, id: NodeId, force: bool) -> Result<u64, ChangeError> {
        self.require_member(id)?;
        let _one = self.changing.lock().await;
        let mut voters = self.voters();
        voters.insert(id);
        self.can_commit(&voters, force).await?;
        written(self.raft.change_membership(Change::AddVoterIds(BTreeSet::from([id])), true).await)
    }

    /// Makes the learner `new` a voter and the voter `old` a learner, in one change.
    pub async fn swap(&self, old: NodeId, new: NodeId, force: bool) -> Result<u64, ChangeError> {
        self.require_member(new)?;
        let _one = self.changing.lock().await;
        let mut voters = self.voters();
        if !voters.remove(&old) {
            return Err(ChangeError::Invalid(format!("node {old} is not a voter")));
        }
        voters.insert(new);
        self.can_commit(&voters, force).await?;
        written(self.raft.change_membership(Change::ReplaceAllVoters(voters), true).await)
    }

    /// Makes the learner `new` a voter and removes the voters among `former`, in one change.
    pub(super) async fn succeed(&self, former: &BTreeSet<NodeId>, new: NodeId) -> Result<u64, ChangeError> {
        let _one = self.changing.lock().await;
        let mut voters = &self.voters() - former;
        voters.insert(new);
        self.can_commit(&voters, false).await?;
        written(self.raft.change_membership(Change::ReplaceAllVoters(voters), false).await)
    }

    /// A change of voters has two entries. Writes the second, if an earlier leader wrote only the first. Returns
    /// whether it did.
    pub(super) async fn leave_joint_membership(&self) -> Result<bool, ChangeError> {
        let _one = self.changing.lock().await;
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        let [_, goal] = stored.membership().get_joint_config().as_slice() else { return Ok(false) };
        written(self.raft.change_membership(Change::ReplaceAllVoters(goal.clone()), false).await).map(|_| true)
    }

    /// Removes a node. Applying the membership entry retires its id. The leader must transfer its leadership first.
    pub async fn remove(&self, id: NodeId, force: bool) -> Result<u64, ChangeError> {
        self.require_member(id)?;
        if id == self.identity.node_id {
            return Err(ChangeError::Invalid(format!("node {id} is the leader; transfer leadership first")));
        }
        let _one = self.changing.lock().await;
        let mut voters = self.voters();
        let change = if voters.remove(&id) {
            if voters.is_empty() {
                return Err(ChangeError::Invalid("the last voter cannot be removed".into()));
            }
            self.can_commit(&voters, force).await?;
            Change::RemoveVoters(BTreeSet::from([id]))
        } else {
            Change::RemoveNodes(BTreeSet::from([id]))
        };
        let removed = written(self.raft.change_membership(change, false).await)?;
        // It only lets the removed node say when that was.
        let _ = self.note_removal(id);
        Ok(removed)
    }

    /// Starts a leadership transfer to `to`, or to the voter that has most of the log. [`HostCore::leadership`] shows
    /// when it has succeeded.
    pub async fn start_transfer(&self, to: Option<NodeId>) -> Result<NodeId, ChangeError> {
        self.require_leader()?;
        let voters = self.voters();
        if to == Some(self.identity.node_id) {
            return Ok(self.identity.node_id);
        }
        if let Some(target) = to.filter(|target| !voters.contains(target)) {
            return Err(ChangeError::Invalid(format!("node {target} is not a voter")));
        }
        if let Some(target) = to.filter(|target| self.short_nodes().contains(target)) {
            return Err(ChangeError::Invalid(format!("node {target} is short of disk space")));
        }
        if voters.len() < 2 {
            return Err(ChangeError::Invalid("there is no other voter".into()));
        }
        // After the trigger, this node rejects proposals and sends no heartbeats, so the target must be ready.
        let finding = async {
            loop {
                if let Some(found) = self.successor(to).await {
                    return found;
                }
                tokio::time::sleep(self.retry_pause).await;
            }
        };
        let lagging = |_| ChangeError::Lagging("no other voter answers and has caught up".into());
        let (target, held) = tokio::time::timeout(ANSWER_WAIT, finding).await.map_err(lagging)?;
        let (raft, transfer) = (self.raft.clone(), self.leader_checks.transfer());
        let begin = async move {
            let _held = held;
            raft.trigger().transfer_leader(target).await?;
            // The answer comes after the trigger was processed, so its term is the transfer's or a later one.
            raft.with_raft_state(|state| state.vote_ref().leader_id.term).await
        };
        match transfer.begin(begin).await {
            Some(Ok(())) => Ok(target),
            Some(Err(_)) | None => Err(ChangeError::Stopped),
        }
    }

    /// Clears an alarm. It is raised again if its cause persists.
    pub async fn clear_alarm(&self, alarm: Alarm) -> Result<(), ChangeError> {
        self.require_leader()?;
        let cleared = self.propose_system(&SystemCommand::ClearAlarm(alarm)).await;
        cleared.map(drop).map_err(|error| ChangeError::TimedOut(error.to_string()))
    }

    /// Waits briefly for a voter that has the whole log. While the second value is held, no proposal is sent that this
    /// voter would lack.
    async fn successor(&self, wanted: Option<NodeId>) -> Option<(NodeId, Option<OwnedSemaphorePermit>)> {
        let wanted = &self.candidates(wanted);
        let mut metrics = self.raft.metrics();
        let last = |metrics: &Metrics| metrics.last_log_index.unwrap_or(0);
        {
            let now = metrics.borrow_watched();
            self.ready_to_lead(&now, wanted, last(&now).saturating_sub(TRANSFER_LAG))?;
        }
        // An entry that takes longer to execute holds back further proposals by itself.
        let held = tokio::time::timeout(self.config.lease() / 5, self.batches.hold()).await.ok().flatten();
        let last = last(&metrics.borrow_watched());
        let ready = async {
            loop {
                if let Some(target) = self.ready_to_lead(&metrics.borrow_watched(), wanted, last) {
                    return Some(target);
                }
                metrics.changed().await.ok()?;
            }
        };
        // A voter that needs longer receives the rest while proposals continue.
        let target = tokio::time::timeout(self.config.lease() / 5, ready).await.ok()??;
        Some((target, held))
    }

    /// Returns the voters that may take over: the wanted one, else those that have disk space, else all.
    fn candidates(&self, wanted: Option<NodeId>) -> BTreeSet<NodeId> {
        let candidates = wanted.map_or_else(|| self.voters_with_space(), |wanted| BTreeSet::from([wanted]));
        if candidates.is_empty() { self.voters() } else { candidates }
    }

    /// Returns the wanted voter that has most of the log. It must have answered within the lease and have the log up to
    /// `index`.
    fn ready_to_lead(&self, metrics: &Metrics, wanted: &BTreeSet<NodeId>, index: u64) -> Option<NodeId> {
        let answered = |id: &NodeId| {
            let acked = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
            Some(acked.elapsed() < self.config.lease())
        };
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        let may_lead = |id: &NodeId| voters.contains(id) && *id != metrics.id && wanted.contains(id);
        let candidates = metrics.replication.iter().flatten().filter(|(id, _)| may_lead(id));
        let matched = candidates.map(|(id, matched)| (matched.as_ref().map_or(0, |id| id.index()), *id));
        let ready = matched.filter(|(matched, id)| *matched >= index && answered(id) == Some(true));
        ready.max().map(|(_, id)| id)
    }

    /// Rejects voters of which no majority follows the log. A membership takes effect as soon as it is in the log:
    /// without a majority, neither it nor any later entry could be committed.
    async fn can_commit(&self, voters: &BTreeSet<NodeId>, force: bool) -> Result<(), ChangeError> {
        if force {
            return Ok(());
        }
        let began = Instant::now();
        let last = self.raft.metrics().borrow_watched().last_log_index.unwrap_or(0);
        let with_space = voters - &self.withdrawing(voters).await;
        loop {
            let answering = self.following_since(began, last, &with_space);
            if answering.len() > voters.len() / 2 {
                return Ok(());
            }
            self.require_leader()?;
            if began.elapsed() >= ANSWER_WAIT {
                return Err(ChangeError::NoQuorum { voters: voters.iter().copied().collect(), answering });
            }
            tokio::time::sleep(self.retry_pause).await;
        }
    }

    /// Returns the nodes that are short of space now. In a cluster that depends on such nodes already, they count.
    async fn withdrawing(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        if self.is_out_of_space() {
            return BTreeSet::new();
        }
        let replies = self.ask_members(nodes.iter().copied()).await;
        let reported = replies.into_iter().filter(|(_, reply)| reply.short_of_space).map(|(node, _)| node);
        reported.chain(self.short_nodes()).collect()
    }

    /// Returns the nodes, including this one, that answered messages sent after `began`, and have the entry `index`.
    fn following_since(&self, began: Instant, index: u64, nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let since = began.elapsed();
        let follows = |id: &NodeId| {
            let acked = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
            let matched = metrics.replication.as_ref()?.get(id)?.as_ref()?;
            Some(acked.elapsed() < since && matched.index() >= index)
        };
        nodes.iter().copied().filter(|id| *id == metrics.id || follows(id) == Some(true)).collect()
    }

    fn require_member(&self, id: NodeId) -> Result<(), ChangeError> {
        self.require_leader()?;
        match self.member(id) {
            Some(_) => Ok(()),
            None => Err(ChangeError::Invalid(format!("node {id} is not a member"))),
        }
    }

    fn require_leader(&self) -> Result<(), ChangeError> {
        let leadership = *self.leadership.borrow();
        if leadership.is_self { Ok(()) } else { Err(ChangeError::NotLeader { leader: leadership.leader }) }
    }
}

type Written =
    Result<openraft::raft::ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

fn written(result: Written) -> Result<u64, ChangeError> {
    match result {
        Ok(response) => Ok(response.log_id.index()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            Err(ChangeError::NotLeader { leader: forward.leader_id })
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)))) => {
            Err(ChangeError::InProgress)
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
            Err(ChangeError::Invalid(error.to_string()))
        }
        Err(RaftError::APIError(error)) => Err(ChangeError::TimedOut(error.to_string())),
        Err(RaftError::Fatal(_)) => Err(ChangeError::Stopped),
    }
}
