//! Implements `AdminNode` on top of the Raft host, and converts the host's types to protobuf messages.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use roost_cluster::leader::tso::{TsoAllocator, TsoError};
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::removal_message;
use roost_raft::Host;
use roost_raft::apply::StateHash;
use roost_raft::error::MembershipError;
use roost_raft::host::{HostStatus, LogLine, MemberStatus, NodeState};
use roost_raft::machine::Machine;
use roost_raft::snapshot::write_kept_rows;
use roost_raft::system::{self, AlarmKind};
use roost_raft::types::Member;
use roost_state_machine::pb::admin;
use roost_state_machine::state::engine::disarm::DisarmAlarm;
use roost_state_machine::state::engine::invariant::ALARM;
use roost_state_machine::state::keyspace::HistoryFilter;

use super::node::{AdminNode, KeyHistory, SnapshotSource};
use super::vitals::VitalsSource;
use super::{AdminError, invariant};
use crate::limits;

pub struct HostNode<M: Machine> {
    host: Arc<Host<M>>,
    oracle: Arc<TsoAllocator>,
    proposer: Arc<Proposer>,
    /// This node's configured addresses, which are reported until the node appears in the membership.
    advertised: Member,
    vitals: VitalsSource,
}

impl<M: Machine> HostNode<M> {
    pub fn new(
        host: Arc<Host<M>>,
        oracle: Arc<TsoAllocator>,
        proposer: Arc<Proposer>,
        advertised: Member,
        vitals: VitalsSource,
    ) -> Self {
        HostNode { host, oracle, proposer, advertised, vitals }
    }

    /// Clears the alarm of a command that was rolled back because it broke a state machine invariant.
    async fn disarm_invariant(&self, command: String) -> Result<(), AdminError> {
        let term = self.host.leadership().borrow().term;
        // A new leader may propose only after it has checked that its wall clock has not jumped ahead.
        let ready = tokio::time::timeout(limits::CLOCK_VERIFY_TIMEOUT, self.proposer.wait_clock_verified(term)).await;
        ready.map_err(|_| AdminError::NotLeader("this node has only just begun to lead".into()))?;
        let result = self.proposer.propose_internal(term, DisarmAlarm { command }).await;
        result.map(drop).map_err(|error| AdminError::Failed(error.to_string()))
    }
}

#[tonic::async_trait]
impl<M: Machine> AdminNode for HostNode<M> {
    fn status(&self) -> Result<admin::NodeStatus, AdminError> {
        let status = self.host.status().map_err(storage_error)?;
        let local = status.members.iter().find(|member| member.id == status.node_id);
        let address = local.map_or(&self.advertised, |local| &local.member).clone();
        let removed = removal_message(&self.host).unwrap_or_default();
        let mut status = admin::NodeStatus { removed, ..status_to_proto(status, address) };
        let guard = self.host.disk();
        status.disk = guard.state().ok().map(|state| admin::Disk {
            directory: guard.dir().display().to_string(),
            free_bytes: state.free,
            min_free_bytes: guard.min_free(),
            ample_bytes: guard.recovery_threshold(),
        });
        status.vitals = Some(self.vitals.read(self.host.recent_elections(), self.host.unreachable_peers()));
        status.receives_snapshot = self.host.is_receiving_snapshot();
        status.alarms.extend(self.host.view().and_then(|view| invariant::alarms(&view)).map_err(storage_error)?);
        Ok(status)
    }

    fn stored_bytes(&self) -> u64 {
        self.host.stored_bytes()
    }

    fn recent_hashes(&self) -> Vec<admin::HashPoint> {
        let points = self.host.recent_hashes().into_iter();
        points.map(|(index, hash)| admin::HashPoint { index, hash: hash_bytes(&hash) }).collect()
    }

    async fn initialize(&self, voters: Vec<(u64, admin::Address)>) -> Result<String, AdminError> {
        let members = voters.into_iter().map(|(id, address)| (id, member_from_proto(address))).collect();
        Ok(self.host.initialize(members).await?.to_string())
    }

    async fn add_learner(&self, id: u64, address: admin::Address) -> Result<u64, AdminError> {
        Ok(self.host.add_learner(id, member_from_proto(address)).await?)
    }

    async fn invite(&self, peer: &str) -> Result<(), AdminError> {
        self.host
            .invite(peer)
            .await
            .map_err(|reason| AdminError::Invalid(format!("cannot add the node at {peer}: {reason}")))
    }

    async fn move_member(&self, id: u64, address: admin::Address) -> Result<u64, AdminError> {
        Ok(self.host.update_member(id, member_from_proto(address)).await?)
    }

    async fn promote(&self, id: u64, force: bool) -> Result<u64, AdminError> {
        Ok(self.host.promote(id, force).await?)
    }

    async fn swap(&self, old: u64, new: u64, force: bool) -> Result<u64, AdminError> {
        Ok(self.host.swap(old, new, force).await?)
    }

    async fn remove(&self, id: u64, force: bool) -> Result<u64, AdminError> {
        Ok(self.host.remove(id, force).await?)
    }

    async fn start_transfer(&self, to: Option<u64>) -> Result<(), AdminError> {
        Ok(self.host.start_transfer(to).await.map(drop)?)
    }

    async fn pin_snapshot(&self, history: KeyHistory) -> Result<SnapshotSource, AdminError> {
        // A node without a quorum may hold the last copy of the state, so save the snapshot even if the barrier fails.
        let barrier = self.host.read_barrier((Instant::now() + limits::SNAPSHOT_BARRIER_TIMEOUT).into()).await;
        if let Err(error) = &barrier {
            tracing::warn!(%error, "saving a snapshot that may lack the latest writes");
        }
        let (header, rows) = self.host.pin_snapshot().map_err(storage_error)?;
        let begin = admin::SnapshotBegin {
            node_id: header.node_id,
            cluster_id: header.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
            index: header.last_log_id.map_or(0, |id| id.index()),
            term: header.last_log_id.map_or(0, |id| **id.committed_leader_id()),
            state_hash: hash_bytes(&header.hash),
            may_be_stale: barrier.is_err(),
        };
        let write = move |out: &mut dyn io::Write| {
            let mut filter = HistoryFilter::new(rows.as_ref());
            let keeps =
                |space, key: &[u8], row: &[u8]| Ok(history == KeyHistory::Included || filter.keeps(space, key, row)?);
            write_kept_rows(rows.as_ref(), &header, keeps, out).map(drop)
        };
        Ok(SnapshotSource { begin, write: Box::new(write) })
    }

    async fn build_snapshot(&self) -> Result<u64, AdminError> {
        Ok(self.host.build_snapshot().await?)
    }

    async fn timestamp(&self, deadline: Instant) -> Result<u64, AdminError> {
        self.oracle.allocate(1, deadline).await.map_err(|error| match error {
            TsoError::NotLeader => AdminError::NotLeader(error.to_string()),
            _ => AdminError::Failed(error.to_string()),
        })
    }

    async fn entries(&self, from: u64, limit: usize) -> Result<Vec<admin::LogEntry>, AdminError> {
        let host = self.host.clone();
        let task = tokio::task::spawn_blocking(move || host.log_lines(from, limit));
        let lines = task.await.map_err(|error| AdminError::Failed(error.to_string()))?.map_err(storage_error)?;
        Ok(lines.into_iter().map(entry_to_proto).collect())
    }

    async fn disarm(&self, alarms: &[admin::Alarm]) -> Result<(), AdminError> {
        for alarm in alarms {
            if alarm.kind == ALARM {
                self.disarm_invariant(alarm.command.clone()).await?;
                continue;
            }
            // The alarms come from `status`, so their kinds are known.
            let kind = AlarmKind::ALL.into_iter().find(|kind| kind.to_string() == alarm.kind);
            let Some(kind) = kind else { continue };
            self.host.clear_alarm(system::Alarm { kind, node: alarm.node_id }).await?;
        }
        Ok(())
    }
}

impl From<MembershipError> for AdminError {
    fn from(error: MembershipError) -> Self {
        let text = error.to_string();
        match error {
            MembershipError::NotLeader { leader: Some(leader) } => {
                AdminError::NotLeader(format!("node {leader} leads"))
            }
            MembershipError::NotLeader { leader: None } => AdminError::NoLeader,
            MembershipError::Invalid(_) => AdminError::Invalid(text),
            MembershipError::InProgress => AdminError::Busy(text),
            MembershipError::Lagging(_) => AdminError::Lagging(text),
            MembershipError::NoQuorum { .. } => AdminError::NoQuorum(format!(
                "not done: {text}, so no write would be accepted any more; bring them back first, or use --force"
            )),
            MembershipError::TimedOut(_) => AdminError::Unknown(text),
            MembershipError::Stopped => AdminError::Failed(text),
        }
    }
}

fn storage_error(error: io::Error) -> AdminError {
    AdminError::Failed(format!("storage: {error}"))
}

fn member_from_proto(address: admin::Address) -> Member {
    Member { peer: address.peer, client: address.client, internal: address.internal }
}

fn address_to_proto(member: Member) -> admin::Address {
    admin::Address { peer: member.peer, client: member.client, internal: member.internal }
}

fn status_to_proto(status: HostStatus, local: Member) -> admin::NodeStatus {
    admin::NodeStatus {
        node_id: status.node_id,
        cluster_id: status.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
        state: state_to_proto(status.state).into(),
        term: status.term,
        leader: status.leader,
        last_log_index: status.last_log_index,
        committed_index: status.committed_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        snapshot_term: status.snapshot_term,
        first_log_index: status.first_log_index,
        state_hash_index: status.applied_index,
        state_hash: hash_bytes(&status.state_hash),
        apply_version: status.apply_version,
        apply_version_supported: status.apply_version_supported,
        members: status.members.into_iter().map(member_to_proto).collect(),
        alarms: status.alarms.into_iter().map(alarm_to_proto).collect(),
        wal_sync_p99_us: u64::try_from(status.wal_sync_p99.as_micros()).unwrap_or(u64::MAX),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_ms: u64::try_from(status.uptime.as_millis()).unwrap_or(u64::MAX),
        address: Some(address_to_proto(local)),
        incarnation: format_incarnation(status.incarnation),
        removed: String::new(),
        receives_snapshot: false,
        disk: None,
        vitals: None,
    }
}

fn state_to_proto(state: NodeState) -> admin::NodeState {
    match state {
        NodeState::Uninitialized => admin::NodeState::Uninitialized,
        NodeState::Learner => admin::NodeState::Learner,
        NodeState::Follower => admin::NodeState::Follower,
        NodeState::Candidate => admin::NodeState::Candidate,
        NodeState::Leader => admin::NodeState::Leader,
        NodeState::Stopped => admin::NodeState::Shutdown,
        NodeState::Removed => admin::NodeState::Removed,
    }
}

fn member_to_proto(status: MemberStatus) -> admin::Member {
    let role = if status.voter { admin::Role::Voter } else { admin::Role::Learner };
    admin::Member {
        id: status.id,
        name: status.name.unwrap_or_default(),
        role: role.into(),
        address: Some(address_to_proto(status.member)),
        incarnation: status.incarnation.map(format_incarnation).unwrap_or_default(),
        matched_index: status.matched_index,
        lag_entries: status.lag_entries,
    }
}

fn format_incarnation(incarnation: u64) -> String {
    format!("{incarnation:016x}")
}

fn alarm_to_proto(alarm: system::Alarm) -> admin::Alarm {
    let message = match alarm.kind {
        AlarmKind::NoSpace => "its disk is nearly full",
        AlarmKind::Corrupt if alarm.node == 0 => "the members' states differ, and no majority agrees on one",
        AlarmKind::Corrupt => "its state differed from most voters' at an equal applied index, so it stopped",
    };
    admin::Alarm {
        kind: alarm.kind.to_string(),
        node_id: alarm.node,
        message: message.to_owned(),
        command: String::new(),
    }
}

fn entry_to_proto(line: LogLine) -> admin::LogEntry {
    admin::LogEntry { index: line.index, term: line.term, kind: line.kind.to_owned(), text: line.text }
}

/// Converts the hash to bytes, in the order of its hexadecimal display form.
fn hash_bytes(hash: &StateHash) -> Vec<u8> {
    let digits = hash.to_string();
    let pairs = digits.as_bytes().as_chunks::<2>().0.iter().filter_map(|pair| std::str::from_utf8(pair).ok());
    pairs.filter_map(|pair| u8::from_str_radix(pair, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use roost_raft::kv::Space;

    use super::*;

    #[test]
    fn a_hash_looks_the_same_everywhere() {
        let mut hash = StateHash::default();
        hash.add(Space::STATE, b"key", b"value");
        let bytes = hash_bytes(&hash);
        assert_eq!(bytes.len(), 32);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, hash.to_string());
    }

    #[test]
    fn a_host_without_a_leader_says_so() {
        assert_eq!(AdminError::from(MembershipError::NotLeader { leader: None }), AdminError::NoLeader);
        assert!(matches!(AdminError::from(MembershipError::NotLeader { leader: Some(2) }), AdminError::NotLeader(_)));
    }
}
