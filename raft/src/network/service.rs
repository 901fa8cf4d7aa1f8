//! The server side of the peer protocol.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use openraft::raft::{TransferLeaderRequest, VoteRequest};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::MESSAGE_BYTES_MAX;
use super::identity::{Caller, Claims, Denied};
use super::proto::peer_server::{Peer, PeerServer};
use super::proto::{
    HelloReply, HelloRequest, ReadIndexReply, ReadIndexRequest, Record, SnapshotChunk, StateHashRequest,
    VoteRequest as VoteMessage,
};
use super::snapshot::receive_snapshot;
use crate::codec;
use crate::host::{DiskFault, HostCore};
use crate::machine::Machine;
use crate::record;
use crate::snapshot::SnapshotData;
use crate::system::{self, SystemCommand};
use crate::types::{TypeConfig, Vote};

type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Serves the peers of one host.
pub struct PeerService<M: Machine> {
    host: Arc<HostCore<M>>,
}

impl<M: Machine> PeerService<M> {
    pub(crate) fn server(host: Arc<HostCore<M>>) -> PeerServer<Self> {
        let service = PeerService { host };
        PeerServer::new(service)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn check(&self, metadata: &MetadataMap, joins: bool) -> Result<Caller, Status> {
        admit(&self.host, &Claims::of(metadata), joins)
    }

    /// Rejects votes after a restart until the lease that this node may have granted before has expired. Until then,
    /// the node must not help to elect a leader.
    fn check_may_vote(&self) -> Result<(), Status> {
        if self.host.may_vote() {
            Ok(())
        } else {
            Err(Status::unavailable("this node was just restarted and does not vote until its old lease has expired"))
        }
    }
}

/// Checks a caller. Stops this node if it is empty, and the caller has another disk on record for it. A disk with a
/// state is given up only on the word of a majority, because the caller may be the stale one.
pub(super) fn admit<M: Machine>(host: &HostCore<M>, claims: &Claims, joins: bool) -> Result<Caller, Status> {
    host.identity.check(claims, joins).map_err(|denied| match denied {
        Denied::Call(status) => status,
        Denied::Replaced(why) => {
            if host.shared.applied.borrow().is_none() {
                host.refuse_disk(DiskFault::Misplaced, &why);
            }
            Status::failed_precondition(why)
        }
    })
}

fn bad(error: std::io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn fatal(error: impl std::fmt::Display) -> Status {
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
        let mut vote: VoteRequest<TypeConfig> = record::decode(&message.record).map_err(bad)?;
        // A transfer ends the lease only of the leader that has begun it, and a term has one leader.
        let is_of = |own: &Vote, former: Vote| own.leader_id.term == former.leader_id.term;
        vote.leadership_transfer_from =
            vote.leadership_transfer_from.and_then(|former| self.host.stored_vote().filter(|own| is_of(own, former)));
        let raft = &self.host.raft;
        let answer = if message.pre_vote { raft.pre_vote(vote).await } else { raft.vote(vote).await };
        reply(record::encode(&answer.map_err(fatal)?))
    }

    async fn transfer_leader(&self, request: Request<Record>) -> Result<Response<Record>, Status> {
        self.check(request.metadata(), false)?;
        self.check_may_vote()?;
        let transfer: TransferLeaderRequest<TypeConfig> = record::decode(&request.into_inner().record).map_err(bad)?;
        reply(record::encode(&self.host.raft.handle_transfer_leader(transfer).await.map_err(fatal)?))
    }

    async fn install_snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<Record>, Status> {
        self.check(request.metadata(), true)?;
        let busy = |_| Status::unavailable("this node is receiving another snapshot");
        let _one = self.host.receiving.try_acquire().map_err(busy)?;
        let is_needed = self.host.is_needed();
        if self.host.disk.takes(0, is_needed).is_ok_and(|takes| !takes) {
            return Err(Status::resource_exhausted("this node's disk is nearly full; it accepts no snapshot"));
        }
        let (vote, file) = receive_snapshot(request.into_inner(), &self.host.snapshot_dir).await?;
        // The previous rows stay until the snapshot is installed.
        let rows = std::fs::metadata(&file.path).map_err(fatal)?.len();
        if self.host.disk.takes(rows, is_needed).is_ok_and(|takes| !takes) {
            return Err(Status::resource_exhausted("this node's disk has no room for the snapshot's rows"));
        }
        if file.header.cluster_id.is_some() && file.header.cluster_id != self.host.identity.cluster_id() {
            return Err(Status::failed_precondition("the snapshot belongs to another cluster"));
        }
        self.host.check_history(&vote, file.header.last_log_id.into_iter()).map_err(Status::failed_precondition)?;
        let snapshot = Snapshot { meta: file.header.meta(), snapshot: SnapshotData::File(file) };
        reply(record::encode(&self.host.raft.install_full_snapshot(vote, snapshot).await.map_err(fatal)?))
    }

    async fn read_index(&self, request: Request<ReadIndexRequest>) -> Result<Response<ReadIndexReply>, Status> {
        self.check(request.metadata(), false)?;
        let confirmed = self.host.confirm_peer_read().await;
        let confirmed = confirmed.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(ReadIndexReply { index: confirmed.index, term: confirmed.term }))
    }

    async fn propose_system(&self, request: Request<Record>) -> Result<Response<Record>, Status> {
        self.check(request.metadata(), false)?;
        let command: SystemCommand = codec::decode(&request.into_inner().record).map_err(bad)?;
        let outcome = self.host.propose_system(&command).await;
        reply(codec::encode(&outcome.map_err(|error| Status::unavailable(error.to_string()))?))
    }

    async fn state_hash(&self, request: Request<StateHashRequest>) -> Result<Response<Record>, Status> {
        self.check(request.metadata(), false)?;
        let hash = self.host.shared.boundary(request.get_ref().at);
        reply(codec::encode(&hash.ok_or_else(|| Status::not_found("this node has no state hash at that index"))?))
    }

    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloReply>, Status> {
        // A caller on a wiped disk is answered as well, because it detects the mismatch by this answer.
        if !self.host.identity.secret().is_in(request.metadata()) {
            return Err(Status::unauthenticated("the cluster's shared secret is missing or wrong"));
        }
        let caller = request.metadata().get("roost-from").and_then(|id| id.to_str().ok()?.parse().ok());
        let HelloRequest { applied_index, address } = request.get_ref();
        if let Some(caller) = caller.filter(|_| !address.is_empty()) {
            self.host.transport.addresses.claim(caller, address);
        }
        let engine = self.host.shared.engine.as_ref();
        let known = caller.and_then(|id| system::node_facts(engine, id).ok().flatten());
        let initialized = self.host.raft.is_initialized().await.map_err(fatal)?;
        let lineage = self.host.lineage()?.as_ref().map(codec::encode).transpose()?;
        let acknowledged = caller.map(|id| self.host.transport.acknowledgements.of(id)).unwrap_or_default();
        let common_index = self.host.applied_index_or_zero().min(*applied_index);
        let common_digest = if common_index == 0 { None } else { self.host.entry_digest(common_index)? };
        let clock = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Ok(Response::new(HelloReply {
            node_id: self.host.identity.node_id,
            cluster_id: self.host.identity.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
            initialized,
            your_incarnation: known.map(|facts| format!("{:016x}", facts.incarnation)).unwrap_or_default(),
            clock_ms: u64::try_from(clock.as_millis()).unwrap_or(u64::MAX),
            short_of_space: self.host.is_short(),
            out_of_space: self.host.is_out_of_space(),
            lineage: lineage.unwrap_or_default().into(),
            apply_version: self.host.config.offered_version::<M>(),
            has_quorum: self.host.leader_checks.has_quorum(),
            your_term: acknowledged.term,
            your_entries: acknowledged.entries,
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
