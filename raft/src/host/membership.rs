//! Membership changes and leadership transfer. Each operation is a single step and is safe to retry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::{ChangeMembers, Instant as _};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::disk_pressure::DiskMonitor;
use super::node::RaftNode;
use super::propose::Proposer;
use super::read::Reader;
use crate::error::MembershipError;
use crate::machine::Machine;
use crate::storage::marker::ClusterId;
use crate::system::{self, Alarm, SystemCommand};
use crate::types::{Member, NodeId, TypeConfig};

/// How long a change may wait until this node has applied everything that the change depends on.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for voters to respond before refusing a transfer or a change that depends on them.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Proposals are paused for a leadership transfer only if the target lags by at most this many entries.
const TRANSFER_LAG_MAX: u64 = 256;

type Change = ChangeMembers<NodeId, Member>;
type Metrics = openraft::RaftMetrics<TypeConfig>;

/// Changes the membership and transfers the leadership.
pub(super) struct Members<M: Machine> {
    node: Arc<RaftNode<M>>,
    disk: DiskMonitor<M>,
    reader: Reader<M>,
    proposer: Proposer<M>,
    /// Allows one membership change at a time from this node.
    change_lock: tokio::sync::Mutex<()>,
}

impl<M: Machine> Members<M> {
    pub fn new(node: &Arc<RaftNode<M>>, disk: &DiskMonitor<M>, reader: &Reader<M>, proposer: &Proposer<M>) -> Self {
        Members {
            node: node.clone(),
            disk: disk.clone(),
            reader: reader.clone(),
            proposer: proposer.clone(),
            change_lock: tokio::sync::Mutex::new(()),
        }
    }

    /// Gives a node its first membership. All voters in it must be running and empty.
    pub async fn initialize(&self, members: BTreeMap<NodeId, Member>) -> Result<ClusterId, MembershipError> {
        if !members.contains_key(&self.node.identity.node_id) {
            return Err(MembershipError::Invalid(format!(
                "the members must include this node, {}",
                self.node.identity.node_id
            )));
        }
        if self.node.raft.is_initialized().await.map_err(|_| MembershipError::Stopped)? {
            let cluster = self.node.identity.cluster_id().map_or("(unknown)".into(), |id| id.to_string());
            return Err(MembershipError::Invalid(format!("this node already belongs to cluster {cluster}")));
        }
        let cluster_id = self.node.identity.cluster_id().unwrap_or_else(ClusterId::random);
        self.node.identity.join(cluster_id).map_err(|error| MembershipError::Invalid(error.to_string()))?;
        match self.node.raft.initialize(members).await {
            Ok(()) => Ok(cluster_id),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(MembershipError::Invalid(format!("this node already belongs to cluster {cluster_id}")))
            }
            Err(RaftError::APIError(error)) => Err(MembershipError::Invalid(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(MembershipError::Stopped),
        }
    }

    /// Adds a node that receives the log but does not vote. Returns the entry's index. Repeated calls change nothing.
    pub async fn add_learner(&self, id: NodeId, member: Member) -> Result<u64, MembershipError> {
        let _guard = self.change_lock.lock().await;
        // A new leader may not have applied the removal of an id yet.
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.reader.read_barrier(deadline).await.map_err(|error| MembershipError::TimedOut(error.to_string()))?;
        let record =
            system::member_record(self.node.shared.engine.as_ref(), id).map_err(|_| MembershipError::Stopped)?;
        if id == 0 || record.is_some_and(|record| record.retired) {
            return Err(MembershipError::Invalid(format!(
                "invalid node id {id}: it is 0 or was used before, and ids are never reused"
            )));
        }
        for (other, existing) in self.node.members() {
            if other == id && existing != member {
                return Err(MembershipError::Invalid(format!("node {id} is already a member, at {existing}")));
            }
        }
        to_log_index(self.node.raft.add_learner(id, member, false).await)
    }

    /// Records the new addresses of a member. Every peer proves its node id and its disk, so a wrong address only makes
    /// the member unreachable.
    pub async fn update_member(&self, id: NodeId, member: Member) -> Result<u64, MembershipError> {
        self.require_member(id)?;
        let _guard = self.change_lock.lock().await;
        let nodes = BTreeMap::from([(id, member.clone())]);
        let result = to_log_index(self.node.raft.change_membership(Change::SetNodes(nodes), true).await);
        // The metrics may still contain the old address.
        let mut members = self.node.members();
        if result.is_ok() {
            for (_, existing) in members.iter_mut().filter(|(other, _)| *other == id) {
                *existing = member.clone();
            }
        }
        self.node.transport.update_members(&members);
        result
    }

    /// Promotes a learner to voter. Here and in the methods below, `force` skips the check that a majority of the new
    /// voters responds.
    pub async fn promote(&self, id: NodeId, force: bool) -> Result<u64, MembershipError> {
        self.require_member(id)?;
        let _guard = self.change_lock.lock().await;
        let mut voters = self.node.voters();
        voters.insert(id);
        self.check_quorum(&voters, force).await?;
        to_log_index(self.node.raft.change_membership(Change::AddVoterIds(BTreeSet::from([id])), true).await)
    }

    /// Makes the learner `new` a voter and the voter `old` a learner, in one change.
    pub async fn swap(&self, old: NodeId, new: NodeId, force: bool) -> Result<u64, MembershipError> {
        self.require_member(new)?;
        let _guard = self.change_lock.lock().await;
        let mut voters = self.node.voters();
        if !voters.remove(&old) {
            return Err(MembershipError::Invalid(format!("node {old} is not a voter")));
        }
        voters.insert(new);
        self.check_quorum(&voters, force).await?;
        to_log_index(self.node.raft.change_membership(Change::ReplaceAllVoters(voters), true).await)
    }

    /// Promotes the learner `new` and removes the voters in `old`, in one change.
    pub(super) async fn replace_voters(&self, old: &BTreeSet<NodeId>, new: NodeId) -> Result<u64, MembershipError> {
        let _guard = self.change_lock.lock().await;
        let mut voters = &self.node.voters() - old;
        voters.insert(new);
        self.check_quorum(&voters, false).await?;
        to_log_index(self.node.raft.change_membership(Change::ReplaceAllVoters(voters), false).await)
    }

    /// Completes a voter change that a previous leader left in joint consensus. Returns whether there was one.
    pub(super) async fn leave_joint_membership(&self) -> Result<bool, MembershipError> {
        let _guard = self.change_lock.lock().await;
        let stored = self.node.raft.metrics().borrow_watched().membership_config.clone();
        let [_, target] = stored.membership().get_joint_config().as_slice() else { return Ok(false) };
        to_log_index(self.node.raft.change_membership(Change::ReplaceAllVoters(target.clone()), false).await)
            .map(|_| true)
    }

    /// Removes a node. Applying the membership entry retires its id. The leader must transfer its leadership first.
    pub async fn remove(&self, id: NodeId, force: bool) -> Result<u64, MembershipError> {
        self.require_member(id)?;
        if id == self.node.identity.node_id {
            return Err(MembershipError::Invalid(format!("node {id} is the leader; transfer leadership first")));
        }
        let _guard = self.change_lock.lock().await;
        let mut voters = self.node.voters();
        let change = if voters.remove(&id) {
            if voters.is_empty() {
                return Err(MembershipError::Invalid("the last voter cannot be removed".into()));
            }
            self.check_quorum(&voters, force).await?;
            Change::RemoveVoters(BTreeSet::from([id]))
        } else {
            Change::RemoveNodes(BTreeSet::from([id]))
        };
        let index = to_log_index(self.node.raft.change_membership(change, false).await)?;
        // Best effort: the record only lets the removed node report when it was removed.
        let _ = self.node.record_removal(id);
        Ok(index)
    }

    /// Starts a leadership transfer to `to`, or to the most up-to-date voter. Watch [`RaftNode::leadership`] to see
    /// when it has succeeded.
    pub async fn start_transfer(&self, to: Option<NodeId>) -> Result<NodeId, MembershipError> {
        self.require_leader()?;
        let voters = self.node.voters();
        if to == Some(self.node.identity.node_id) {
            return Ok(self.node.identity.node_id);
        }
        if let Some(target) = to.filter(|target| !voters.contains(target)) {
            return Err(MembershipError::Invalid(format!("node {target} is not a voter")));
        }
        if let Some(target) = to.filter(|target| self.disk.low_disk_nodes().contains(target)) {
            return Err(MembershipError::Invalid(format!("node {target} is short of disk space")));
        }
        if voters.len() < 2 {
            return Err(MembershipError::Invalid("there is no other voter".into()));
        }
        // After the trigger, this node rejects proposals and sends no heartbeats, so the target must be ready.
        let search = async {
            loop {
                if let Some(successor) = self.wait_for_successor(to).await {
                    return successor;
                }
                tokio::time::sleep(self.node.retry_delay).await;
            }
        };
        let lagging = |_| MembershipError::Lagging("no other voter answers and has caught up".into());
        let (target, permit) = tokio::time::timeout(RESPONSE_TIMEOUT, search).await.map_err(lagging)?;
        let raft = self.node.raft.clone();
        let transfer = self.node.leader_checks.prepare_transfer();
        let begin = async move {
            let _permit = permit;
            raft.trigger().transfer_leader(target).await?;
            // Raft handles this query after the trigger, so the term is the transfer's or a later one.
            raft.with_raft_state(|state| state.vote_ref().leader_id.term).await
        };
        match transfer.begin(begin).await {
            Some(Ok(())) => Ok(target),
            Some(Err(_)) | None => Err(MembershipError::Stopped),
        }
    }

    /// Clears an alarm. It is raised again if its cause persists.
    pub async fn clear_alarm(&self, alarm: Alarm) -> Result<(), MembershipError> {
        self.require_leader()?;
        let result = self.proposer.propose_system(&SystemCommand::ClearAlarm(alarm)).await;
        result.map(drop).map_err(|error| MembershipError::TimedOut(error.to_string()))
    }

    /// Waits briefly for a voter that has the whole log. The returned permit pauses proposals, so that the voter stays
    /// caught up.
    async fn wait_for_successor(&self, eligible: Option<NodeId>) -> Option<(NodeId, Option<OwnedSemaphorePermit>)> {
        let candidates = self.candidates(eligible);
        let mut metrics = self.node.raft.metrics();
        let last = |metrics: &Metrics| metrics.last_log_index.unwrap_or(0);
        let close: BTreeSet<NodeId> = {
            let current = metrics.borrow_watched();
            let index = last(&current).saturating_sub(TRANSFER_LAG_MAX);
            candidates.iter().filter_map(|id| self.pick_successor(&current, &BTreeSet::from([*id]), index)).collect()
        };
        let eligible = &(&close - &self.node.query_blocked(close.iter().copied()).await);
        if eligible.is_empty() {
            return None;
        }
        // A timeout is harmless here: a slow entry blocks further proposals anyway.
        let permit =
            tokio::time::timeout(self.node.config.lease() / 5, self.proposer.batcher().pause()).await.ok().flatten();
        let last = last(&metrics.borrow_watched());
        let ready = async {
            loop {
                if let Some(target) = self.pick_successor(&metrics.borrow_watched(), eligible, last) {
                    return Some(target);
                }
                metrics.changed().await.ok()?;
            }
        };
        // A voter that needs longer receives the rest while proposals continue.
        let target = tokio::time::timeout(self.node.config.lease() / 5, ready).await.ok()??;
        Some((target, permit))
    }

    /// Returns the voters that may take over: `target` if given, else the voters with disk space, else all voters.
    fn candidates(&self, target: Option<NodeId>) -> BTreeSet<NodeId> {
        let candidates = target.map_or_else(|| self.disk.voters_with_space(), |target| BTreeSet::from([target]));
        if candidates.is_empty() { self.node.voters() } else { candidates }
    }

    /// Returns the most up-to-date eligible voter that has responded within the lease and has the log up to `index`.
    fn pick_successor(&self, metrics: &Metrics, eligible: &BTreeSet<NodeId>, index: u64) -> Option<NodeId> {
        let is_responsive = |id: &NodeId| {
            let acked = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
            Some(acked.elapsed() < self.node.config.lease())
        };
        let voters: BTreeSet<NodeId> = metrics.membership_config.voter_ids().collect();
        let may_lead = |id: &NodeId| voters.contains(id) && *id != metrics.id && eligible.contains(id);
        let candidates = metrics.replication.iter().flatten().filter(|(id, _)| may_lead(id));
        let matched = candidates.map(|(id, matched)| (matched.as_ref().map_or(0, |id| id.index()), *id));
        let ready = matched.filter(|(matched, id)| *matched >= index && is_responsive(id) == Some(true));
        ready.max().map(|(_, id)| id)
    }

    /// Fails unless a majority of `voters` is responsive and caught up. A membership takes effect as soon as it is
    /// appended, so without a majority neither it nor any later entry could be committed.
    async fn check_quorum(&self, voters: &BTreeSet<NodeId>, force: bool) -> Result<(), MembershipError> {
        if force {
            return Ok(());
        }
        let started = Instant::now();
        let last = self.node.raft.metrics().borrow_watched().last_log_index.unwrap_or(0);
        let with_space = voters - &self.query_low_disk_nodes(voters).await;
        loop {
            let responsive = self.caught_up_nodes(started, last, &with_space);
            if responsive.len() > voters.len() / 2 {
                return Ok(());
            }
            self.require_leader()?;
            if started.elapsed() >= RESPONSE_TIMEOUT {
                return Err(MembershipError::NoQuorum { voters: voters.iter().copied().collect(), responsive });
            }
            tokio::time::sleep(self.node.retry_delay).await;
        }
    }

    /// Returns the nodes that are low on disk space, or none if the quorum already depends on low-disk nodes.
    async fn query_low_disk_nodes(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        if self.disk.is_out_of_space() {
            return BTreeSet::new();
        }
        let replies = self.node.query_members(nodes.iter().copied()).await;
        let reported = replies.into_iter().filter(|(_, reply)| reply.short_of_space).map(|(node, _)| node);
        reported.chain(self.disk.low_disk_nodes()).collect()
    }

    /// Returns the nodes, including this one, that have acknowledged a message sent after `started` and have `index`.
    fn caught_up_nodes(&self, started: Instant, index: u64, nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let metrics = self.node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let elapsed = started.elapsed();
        let is_caught_up = |id: &NodeId| {
            let acked = metrics.heartbeat.as_ref()?.get(id)?.as_ref()?;
            let matched = metrics.replication.as_ref()?.get(id)?.as_ref()?;
            Some(acked.elapsed() < elapsed && matched.index() >= index)
        };
        nodes.iter().copied().filter(|id| *id == metrics.id || is_caught_up(id) == Some(true)).collect()
    }

    fn require_member(&self, id: NodeId) -> Result<(), MembershipError> {
        self.require_leader()?;
        match self.node.member(id) {
            Some(_) => Ok(()),
            None => Err(MembershipError::Invalid(format!("node {id} is not a member"))),
        }
    }

    fn require_leader(&self) -> Result<(), MembershipError> {
        let leadership = *self.node.leadership.borrow();
        if leadership.is_self { Ok(()) } else { Err(MembershipError::NotLeader { leader: leadership.leader }) }
    }
}

type WriteResult =
    Result<openraft::raft::ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

fn to_log_index(result: WriteResult) -> Result<u64, MembershipError> {
    match result {
        Ok(response) => Ok(response.log_id.index()),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            Err(MembershipError::NotLeader { leader: forward.leader_id })
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)))) => {
            Err(MembershipError::InProgress)
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
            Err(MembershipError::Invalid(error.to_string()))
        }
        Err(RaftError::APIError(error)) => Err(MembershipError::TimedOut(error.to_string())),
        Err(RaftError::Fatal(_)) => Err(MembershipError::Stopped),
    }
}
