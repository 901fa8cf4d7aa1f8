//! The server side of the peer protocol.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use openraft::raft::{TransferLeaderRequest, VoteRequest};
use tokio::sync::Semaphore;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::MESSAGE_BYTES_MAX;
use super::identity::{IdentityError, PeerClaims, VerifiedPeer};
use super::proto::peer_server::{Peer, PeerServer};
use super::proto::{
    HelloReply, HelloRequest, ReadIndexReply, ReadIndexRequest, Record, SnapshotChunk, StateHashRequest,
    VoteRequest as VoteMessage,
};
use super::snapshot::receive_snapshot;
use crate::codec;
use crate::error::DiskFault;
use crate::host::{DiskMonitor, Elections, Proposer, RaftNode, Reader};
use crate::machine::Machine;
use crate::record;
use crate::snapshot::SnapshotData;
use crate::system::{self, SystemCommand};
use crate::types::{TypeConfig, Vote};

type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Serves the peers of one host.
pub struct PeerService<M: Machine> {
    pub(crate) node: Arc<RaftNode<M>>,
    pub(crate) disk: DiskMonitor<M>,
    pub(crate) reader: Reader<M>,
    pub(crate) proposer: Proposer<M>,
    pub(crate) elections: Arc<Elections<M>>,
    /// Allows one incoming snapshot at a time: each is a file as large as the state.
    pub(crate) snapshot_slot: Arc<Semaphore>,
}

impl<M: Machine> PeerService<M> {
    pub(crate) fn into_server(self) -> PeerServer<Self> {
        PeerServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn check(&self, metadata: &MetadataMap, may_join: bool) -> Result<VerifiedPeer, Status> {
        authenticate(&self.node, &PeerClaims::from_metadata(metadata), may_join)
    }

    /// Rejects votes after a restart until the lease that this node may have granted before has expired. Until then,
    /// the node must not help to elect a leader.
    fn check_may_vote(&self) -> Result<(), Status> {
        if self.elections.may_vote() {
            Ok(())
        } else {
            Err(Status::unavailable("this node was just restarted and does not vote until its old lease has expired"))
        }
    }
}

/// Verifies a caller. Stops this node if it is empty and the caller has recorded a different disk for it. A disk that
/// holds state is abandoned only if a majority says so, because the caller may be the stale node.
pub(super) fn authenticate<M: Machine>(
    node: &RaftNode<M>,
    claims: &PeerClaims,
    may_join: bool,
) -> Result<VerifiedPeer, Status> {
    node.identity.check(claims, may_join).map_err(|error| match error {
        IdentityError::Rejected(status) => status,
        IdentityError::DiskMismatch(reason) => {
            if node.shared.applied.borrow().is_none() {
                node.fail_disk(DiskFault::Foreign, &reason);
            }
            Status::failed_precondition(reason)
        }
    })
}

fn invalid_argument(error: std::io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

fn reply(record: io::Result<Vec<u8>>) -> Result<Response<Record>, Status> {
    let record = record.map_err(|error| Status::internal(error.to_string()))?;
    Ok(Response::new(Record { record: record.into() }))
}

#[tonic::async_trait]
impl<M: Machine> Peer for PeerService<M> {
    async fn vote(&self, request: Request<VoteMessage>) -> Result<Response<Record>, Status> {
        self.check(request.metadata(), true)?;
        self.check_may_vote()?;
        let message = request.into_inner();
        let mut vote: VoteRequest<TypeConfig> = record::decode(&message.record).map_err(invalid_argument)?;
        // A transfer only revokes the lease of the leader that started it. The term identifies that leader.
        let same_term = |local: &Vote, old: Vote| local.leader_id.term == old.leader_id.term;
        vote.leadership_transfer_from =
            vote.leadership_transfer_from.and_then(|old| self.node.stored_vote().filter(|local| same_term(local, old)));
        let raft = &self.node.raft;
        let response = if message.pre_vote { raft.pre_vote(vote).await } else { raft.vote(vote).await };
        reply(record::encode(&response.map_err(unavailable)?))
    }

    async fn transfer_leader(&self, request: Request<Record>) -> Result<Response<Record>, Status> {
        self.check(request.metadata(), false)?;
        self.check_may_vote()?;
        let transfer: TransferLeaderRequest<TypeConfig> =
            record::decode(&request.into_inner().record).map_err(invalid_argument)?;
        if self.elections.is_blocked() && *transfer.to_node_id() == self.node.node_id() {
            return Err(Status::unavailable("this node is blocked, and does not take the leadership"));
        }
        reply(record::encode(&self.node.raft.handle_transfer_leader(transfer).await.map_err(unavailable)?))
    }

    async fn install_snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<Record>, Status> {
        self.check(request.metadata(), true)?;
        let busy = |_| Status::unavailable("this node is receiving another snapshot");
        let _guard = self.snapshot_slot.try_acquire().map_err(busy)?;
        let is_needed = self.disk.is_needed_for_quorum();
        if self.disk.guard().can_write(0, is_needed).is_ok_and(|fits| !fits) {
            return Err(Status::resource_exhausted("this node's disk is nearly full; it accepts no snapshot"));
        }
        let (vote, file) = receive_snapshot(request.into_inner(), &self.node.config.snapshot_dir()).await?;
        // The previous rows stay until the snapshot is installed.
        let bytes = std::fs::metadata(&file.path).map_err(unavailable)?.len();
        if self.disk.guard().can_write(bytes, is_needed).is_ok_and(|fits| !fits) {
            return Err(Status::resource_exhausted("this node's disk has no room for the snapshot's rows"));
        }
        if file.header.cluster_id.is_some() && file.header.cluster_id != self.node.identity.cluster_id() {
            return Err(Status::failed_precondition("the snapshot belongs to another cluster"));
        }
        self.node.check_history(&vote, file.header.last_log_id.into_iter()).map_err(Status::failed_precondition)?;
        let snapshot = Snapshot { meta: file.header.meta(), snapshot: SnapshotData::File(file) };
        reply(record::encode(&self.node.raft.install_full_snapshot(vote, snapshot).await.map_err(unavailable)?))
    }

    async fn read_index(&self, request: Request<ReadIndexRequest>) -> Result<Response<ReadIndexReply>, Status> {
        let caller = self.check(request.metadata(), false)?;
        let read = self.reader.confirm_peer_read(caller.node_id, request.get_ref().term).await;
        let read = read.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(ReadIndexReply { index: read.index, term: read.term }))
    }

    async fn propose_system(&self, request: Request<Record>) -> Result<Response<Record>, Status> {
        self.check(request.metadata(), false)?;
        let command: SystemCommand = codec::decode(&request.into_inner().record).map_err(invalid_argument)?;
        let outcome = self.proposer.propose_system(&command).await;
        reply(codec::encode(&outcome.map_err(|error| Status::unavailable(error.to_string()))?))
    }

    async fn state_hash(&self, request: Request<StateHashRequest>) -> Result<Response<Record>, Status> {
        self.check(request.metadata(), false)?;
        let hash = self.node.shared.checkpoint_hash(request.get_ref().at);
        reply(codec::encode(&hash.ok_or_else(|| Status::not_found("this node has no state hash at that index"))?))
    }

    /// Reports this node's identity and state. The `your_*` fields hold its record of the caller's disk id and acks.
    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        // Check only the secret: a caller with a wiped disk needs this reply to detect the mismatch.
        if !self.node.identity.secret().is_in(request.metadata()) {
            return Err(Status::unauthenticated("the cluster's shared secret is missing or wrong"));
        }
        let caller = request.metadata().get("roost-from").and_then(|id| id.to_str().ok()?.parse().ok());
        let HelloRequest { applied_index, address } = request.get_ref();
        if let Some(caller) = caller.filter(|_| !address.is_empty()) {
            self.node.transport.addresses.set_advertised(caller, address);
        }
        let engine = self.node.shared.engine.as_ref();
        let record = caller.map(|id| system::member_record(engine, id)).transpose()?.flatten();
        let initialized = self.node.raft.is_initialized().await.map_err(unavailable)?;
        let lineage = self.node.lineage()?.as_ref().map(codec::encode).transpose()?;
        let ack = caller.map(|id| self.node.transport.acks.get(id)).unwrap_or_default();
        let common_index = self.node.applied_index_or_zero().min(*applied_index);
        let common_digest = if common_index == 0 { None } else { self.node.entry_digest(common_index)? };
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Ok(Response::new(HelloReply {
            node_id: self.node.identity.node_id,
            cluster_id: self.node.identity.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
            initialized,
            your_incarnation: record.map(|record| format!("{:016x}", record.incarnation)).unwrap_or_default(),
            clock_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
            short_of_space: self.disk.is_low_on_disk(),
            out_of_space: self.disk.is_out_of_space(),
            lineage: lineage.unwrap_or_default().into(),
            apply_version: self.node.config.offered_version::<M>(),
            has_quorum: self.node.leader_checks.has_quorum(),
            your_term: ack.term,
            your_entries: ack.entries,
            blocked: self.elections.is_blocked(),
            common_index,
            common_digest: common_digest.map(|digest| digest.as_bytes().to_vec()).unwrap_or_default().into(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_records_never_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..120),
        ) {
            let _ = record::decode::<VoteRequest<TypeConfig>>(&bytes);
            let _ = record::decode::<TransferLeaderRequest<TypeConfig>>(&bytes);
            let _ = codec::decode::<SystemCommand>(&bytes);
        }
    }
}
