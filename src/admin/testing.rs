//! An in-memory node for testing the real admin service. The tests of `roostctl` use it too.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use roost_cluster::peers::MemberAddress;
use roost_raft::apply::StateHash;
use roost_raft::kv::{MemTables, Space, Txn};
use roost_raft::snapshot::{SnapshotHeader, write_snapshot};
use roost_state_machine::pb::admin::*;
use tonic::transport::Server;

use crate::{AdminError, AdminNode, AdminService, KeyHistory, MemberClient, SnapshotSource};

/// A node whose membership changes as requested and whose learners catch up at once.
pub struct MemoryNode {
    status: Mutex<NodeStatus>,
    pub snapshot: Vec<u8>,
}

pub fn address(id: u64) -> Address {
    Address { peer: format!("h:{id}1"), client: format!("h:{id}2"), internal: format!("127.0.0.1:{id}") }
}

impl MemoryNode {
    /// Node 1 leads the voters 1, 2 and 3 in term 5, with 30 entries, of which the first 10 were truncated.
    pub fn new_leader() -> Arc<Self> {
        let members = (1..=3).map(|id| member(id, Role::Voter)).collect();
        let alarm = Alarm { kind: "NOSPACE".into(), node_id: 2, ..Default::default() };
        let status = NodeStatus {
            node_id: 1,
            cluster_id: "c".into(),
            state: NodeState::Leader.into(),
            term: 5,
            leader: Some(1),
            first_log_index: 11,
            last_log_index: 30,
            committed_index: 30,
            applied_index: 30,
            state_hash_index: 30,
            state_hash: vec![7; 32],
            members,
            alarms: vec![alarm],
            ..Default::default()
        };
        let snapshot = snapshot_bytes();
        Arc::new(MemoryNode { status: Mutex::new(status), snapshot })
    }

    pub fn change<T>(&self, change: impl FnOnce(&mut NodeStatus) -> T) -> T {
        change(&mut self.status.lock())
    }

    fn reconfigure(&self, change: impl FnOnce(&mut Vec<Member>)) -> Result<u64, AdminError> {
        self.change(|status| {
            change(&mut status.members);
            status.last_log_index += 1;
            status.committed_index += 1;
            Ok(status.committed_index)
        })
    }
}

/// Returns a snapshot file of 2500 rows of one kilobyte each.
fn snapshot_bytes() -> Vec<u8> {
    let tables = MemTables::default();
    let mut txn = Txn::new(&tables);
    let mut hash = StateHash::default();
    for row in 0..2500u32 {
        let key = row.to_be_bytes();
        let value = [row as u8; 1000];
        txn.put(Space::STATE, key, value);
        hash.add(Space::STATE, &key, &value);
    }
    let header =
        SnapshotHeader { cluster_id: None, node_id: 1, last_log_id: None, membership: Default::default(), hash };
    let mut bytes = Vec::new();
    write_snapshot(&txn, &header, &mut bytes).unwrap();
    bytes
}

pub fn member(id: u64, role: Role) -> Member {
    Member { id, role: role.into(), address: Some(address(id)), lag_entries: Some(0), ..Default::default() }
}

fn set_role(members: &mut [Member], id: u64, role: Role) {
    for member in members.iter_mut().filter(|member| member.id == id) {
        member.role = role.into();
    }
}

#[tonic::async_trait]
impl AdminNode for MemoryNode {
    fn status(&self) -> Result<NodeStatus, AdminError> {
        Ok(self.status.lock().clone())
    }

    fn stored_bytes(&self) -> u64 {
        4096
    }

    fn recent_hashes(&self) -> Vec<HashPoint> {
        Vec::new()
    }

    async fn initialize(&self, voters: Vec<(u64, Address)>) -> Result<String, AdminError> {
        let members = voters.into_iter().map(|(id, _)| member(id, Role::Voter)).collect();
        self.change(|status| status.members = members);
        Ok("c".into())
    }

    async fn add_learner(&self, id: u64, address: Address) -> Result<u64, AdminError> {
        let learner = Member { address: Some(address), ..member(id, Role::Learner) };
        self.reconfigure(|members| members.push(learner))
    }

    async fn invite(&self, peer: &str) -> Result<(), AdminError> {
        Err(AdminError::Invalid(format!("no node waits at {peer}")))
    }

    async fn move_member(&self, id: u64, address: Address) -> Result<u64, AdminError> {
        self.reconfigure(|members| {
            for member in members.iter_mut().filter(|member| member.id == id) {
                member.address = Some(address.clone());
            }
        })
    }

    async fn promote(&self, id: u64, _: bool) -> Result<u64, AdminError> {
        self.reconfigure(|members| set_role(members, id, Role::Voter))
    }

    async fn swap(&self, old: u64, new: u64, _: bool) -> Result<u64, AdminError> {
        self.reconfigure(|members| {
            set_role(members, old, Role::Learner);
            set_role(members, new, Role::Voter);
        })
    }

    async fn remove(&self, id: u64, _: bool) -> Result<u64, AdminError> {
        self.reconfigure(|members| members.retain(|member| member.id != id))
    }

    async fn start_transfer(&self, to: Option<u64>) -> Result<(), AdminError> {
        self.change(|status| {
            status.leader = Some(to.unwrap_or(2));
            status.term += 1;
            Ok(())
        })
    }

    async fn pin_snapshot(&self, _: KeyHistory) -> Result<SnapshotSource, AdminError> {
        let data = self.snapshot.clone();
        let begin = SnapshotBegin { node_id: 1, index: 30, ..Default::default() };
        Ok(SnapshotSource { begin, write: Box::new(move |out: &mut dyn io::Write| out.write_all(&data)) })
    }

    async fn build_snapshot(&self) -> Result<u64, AdminError> {
        Ok(self.change(|status| status.applied_index))
    }

    async fn timestamp(&self, _: Instant) -> Result<u64, AdminError> {
        Ok(42 << 18)
    }

    async fn entries(&self, from: u64, limit: usize) -> Result<Vec<LogEntry>, AdminError> {
        let committed = self.status()?.committed_index;
        let entry = |index| LogEntry { index, term: 5, kind: "command".into(), text: format!("entry {index}") };
        Ok((from..=committed).take(limit.min(7)).map(entry).collect())
    }

    async fn disarm(&self, alarms: &[Alarm]) -> Result<(), AdminError> {
        self.change(|status| status.alarms.retain(|alarm| !alarms.contains(alarm)));
        Ok(())
    }
}

/// A client for which every other member is unreachable.
struct UnreachableMembers;

#[tonic::async_trait]
impl MemberClient for UnreachableMembers {
    async fn status(&self, _: MemberAddress<'_>) -> Result<NodeStatus, String> {
        Err("refused".into())
    }
}

/// Serves `node` on loopback and returns its address.
pub async fn serve(node: Arc<dyn AdminNode>) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let service = AdminService::new(node, Arc::new(UnreachableMembers)).into_server();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    tokio::spawn(Server::builder().add_service(service).serve_with_incoming(incoming));
    address
}
