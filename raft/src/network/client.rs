//! The client side of the peer protocol. It sends openraft's messages as streams and as calls with deadlines.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, TryStreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::MESSAGE_BYTES_MAX;
use super::acknowledged::Acknowledgements;
use super::addresses::AddressBook;
use super::append::{AppendStream, Line, Opening};
use super::channel::{Channels, Dial, Purpose};
use super::commit_coalescer::CommitCoalescer;
use super::frames::Frames;
use super::handshake::{GREETING_BYTES_MAX, greet};
use super::identity::{Identity, removed};
use super::proto::peer_client::PeerClient as Rpc;
use super::proto::{Record, StateHashRequest, VoteRequest as VoteMessage};
use crate::host::removal::{self, Removal};
use crate::record::{self, Recorded};
use crate::snapshot::SnapshotData;
use crate::types::{Member, NodeId, TypeConfig, Vote};

type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Creates clients, for openraft and for the host's own calls.
#[derive(Clone)]
pub struct Transport {
    pub(super) identity: Arc<Identity>,
    pub(super) channels: Arc<Channels>,
    /// A connection with unanswered appends is closed if no answer arrives for this long.
    pub(super) no_progress: Duration,
    /// Deadline of a vote or transfer call.
    pub(super) call_timeout: Duration,
    commits: Arc<CommitCoalescer>,
    pub(crate) acknowledgements: Acknowledgements,
    pub(crate) addresses: Arc<AddressBook>,
    /// Set once a peer has refused this node for that.
    removal: watch::Sender<Option<Removal>>,
}

impl Transport {
    pub fn new(identity: Arc<Identity>, dial: Dial, no_progress: Duration, call_timeout: Duration) -> Self {
        let (channels, commits, addresses) = (Arc::new(Channels::new(dial)), Arc::default(), Arc::default());
        Transport {
            identity,
            channels,
            no_progress,
            call_timeout,
            commits,
            acknowledgements: Acknowledgements::default(),
            addresses,
            removal: watch::Sender::new(None),
        }
    }

    /// Returns the commits that this node, as a leader, has announced to its peers. No peer shows anything above them.
    pub fn commits(&self) -> &CommitCoalescer {
        &self.commits
    }

    /// Set once a peer has rejected this node because it was removed.
    pub fn removal(&self) -> &watch::Sender<Option<Removal>> {
        &self.removal
    }

    /// Returns a client of `target`. Nothing is sent yet.
    pub fn client(&self, target: NodeId, member: &Member) -> PeerClient {
        self.purposed(target, member, Purpose::Calls)
    }

    /// Follows the membership, and drops the connections to nodes that are no longer members.
    pub fn follow(&self, members: &[(NodeId, Member)]) {
        members.iter().for_each(|(id, member)| self.addresses.learn(*id, &member.peer));
        self.channels.retain(&self.addresses.retain(|node| members.iter().any(|(id, _)| *id == node)));
    }

    fn purposed(&self, target: NodeId, member: &Member, purpose: Purpose) -> PeerClient {
        self.addresses.learn(target, &member.peer);
        let (transport, first_address) = (self.clone(), member.peer.clone());
        PeerClient { transport, target, first_address, purpose, line: Mutex::default(), failed_openings: 0 }
    }
}

impl RaftNetworkFactory<TypeConfig> for Transport {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, member: &Member) -> PeerClient {
        self.client(target, member)
    }

    /// Like every client, it has its own connection for appends: large ones must not delay a heartbeat.
    async fn new_heartbeat_client(&mut self, target: NodeId, member: &Member) -> PeerClient {
        self.client(target, member)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, member: &Member) -> PeerClient {
        self.purposed(target, member, Purpose::Snapshots)
    }
}

/// A client of one peer.
pub struct PeerClient {
    pub(super) transport: Transport,
    pub(super) target: NodeId,
    /// Counts while the target is no member.
    first_address: String,
    purpose: Purpose,
    /// The connection for appends. It is never locked: openraft requires clients to be `Sync`, which a connection is
    /// not.
    line: Mutex<Line>,
    /// Consecutive append streams that could not be opened.
    failed_openings: usize,
}

/// Waits between attempts to reach a peer. They are short, because traffic must resume within milliseconds after a
/// network recovers, and a refused connection costs little.
const BACKOFF_MS: [u64; 4] = [20, 40, 80, 160];
/// The wait after these steps.
const BACKOFF_MS_MAX: u64 = 200;
/// The wait before a snapshot is offered again to a peer that failed to receive it: its disk may be full.
const REFUSED_SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);

fn backoff_steps() -> impl Iterator<Item = Duration> {
    BACKOFF_MS.into_iter().chain(std::iter::repeat(BACKOFF_MS_MAX)).map(Duration::from_millis)
}

impl PeerClient {
    fn address(&self) -> String {
        self.transport.addresses.current(self.target).unwrap_or_else(|| self.first_address.clone())
    }

    pub(crate) fn rpc(&self) -> Result<Rpc<Channel>, Status> {
        let address = self.address();
        let channel = self.transport.channels.get(&address, self.purpose);
        let channel = channel.map_err(|error| Status::unavailable(format!("invalid address {address}: {error}")))?;
        Ok(Rpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Gives up the connection for calls. After a partition, TCP may wait for seconds before it sends on it again.
    pub(crate) fn reconnect(&self) {
        self.transport.channels.forget(&self.address(), self.purpose);
    }

    pub(crate) fn sign<T>(&self, message: T) -> tonic::Request<T> {
        self.transport.identity.sign(self.target, message)
    }

    /// Signs a call that must be answered within the transport's deadline.
    pub(crate) fn sign_bounded<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = self.sign(message);
        request.set_timeout(self.transport.call_timeout);
        request
    }

    /// Returns why the peer does not answer or refuses this node. The call is one that changes nothing, and for which
    /// all claims are checked. Version 0.1.0 lacks it.
    pub(crate) async fn probe(&self) -> Result<(), Status> {
        let mut rpc = self.rpc()?;
        let asked = rpc.state_hash(self.sign(StateHashRequest { at: 0 }));
        match tokio::time::timeout(self.transport.no_progress, asked).await {
            Ok(Err(status)) if !matches!(status.code(), Code::NotFound | Code::Unimplemented) => Err(status),
            Ok(_) => Ok(()),
            Err(_) => Err(Status::unavailable("no answer in time")),
        }
    }

    async fn call_vote(
        &self,
        vote: &VoteRequest<TypeConfig>,
        pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let record = encode(vote)?;
        let request = self.sign_bounded(VoteMessage { record, pre_vote });
        let mut rpc = self.rpc().map_err(rpc_error)?;
        let refused = |refusal: Status| {
            if let Some(when) = removed(&refusal) {
                removal::learn(&self.transport.removal, when);
            }
            rpc_error(refusal)
        };
        decode(rpc.vote(request).await.map_err(refused)?.into_inner())
    }
}

/// Opens a connection for appends to `target` at `address`.
fn opening(transport: &Transport, target: NodeId, address: &str) -> Opening {
    let (dialing, identity) = (transport.channels.dial(address.to_owned()), transport.identity.clone());
    let connected = tokio::time::timeout(transport.no_progress, async move {
        let wire = dialing.await.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut frames = Frames::new(wire, BytesMut::new(), GREETING_BYTES_MAX);
        greet(&mut frames, &identity.claims(target)).await?;
        Ok(frames)
    });
    Box::pin(async move {
        let late = |_| NetworkError::from_string("the peer did not accept a connection for appends in time");
        connected.await.map_err(late)?.map_err(rpc_error)
    })
}

pub(super) fn encode<T: Recorded>(value: &T) -> Result<Bytes, RPCError<TypeConfig>> {
    record::encode(value).map(Bytes::from).map_err(|error| NetworkError::new(&error).into())
}

pub(super) fn decode<T: Recorded>(reply: Record) -> Result<T, RPCError<TypeConfig>> {
    record::decode(&reply.record).map_err(|error| NetworkError::new(&error).into())
}

/// openraft waits before it retries an unreachable peer. Any other error is worth an immediate retry.
pub(super) fn rpc_error(status: Status) -> RPCError<TypeConfig> {
    match status.code() {
        Code::Unavailable | Code::Unauthenticated | Code::PermissionDenied | Code::FailedPrecondition => {
            Unreachable::new(&status).into()
        }
        _ => NetworkError::new(&status).into(),
    }
}

impl NetBackoff<TypeConfig> for PeerClient {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(backoff_steps()))
    }
}

impl NetStreamAppend<TypeConfig> for PeerClient {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let address = self.address();
            let (transport, line) = (&self.transport, self.line.get_mut());
            let (disk, no_progress) = (transport.identity.disk_of(self.target), transport.no_progress);
            match line.open(disk, no_progress, || opening(transport, self.target, &address)).await {
                Ok(()) => {
                    self.failed_openings = 0;
                    let (requests, filter) =
                        transport.acknowledgements.follow(self.target, transport.commits.merge(input));
                    let answers = AppendStream::new(line, Box::pin(requests), no_progress);
                    let answers: BoxStream<'s, _> =
                        Box::pin(answers.map(filter).map_ok(|result| result.map_err(Into::into)));
                    Ok(answers)
                }
                Err(error) => {
                    // openraft only waits where it creates requests, and a stream that cannot be opened requests none.
                    // Without this wait, a dead peer would be tried thousands of times a second.
                    if let Some(pause) = backoff_steps().nth(self.failed_openings) {
                        tokio::time::sleep(pause).await;
                    }
                    self.failed_openings = (self.failed_openings + 1).min(BACKOFF_MS.len());
                    Err(error)
                }
            }
        })
    }
}

impl NetVote<TypeConfig> for PeerClient {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call_vote(&request, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call_vote(&request, true).await
    }
}

impl NetTransferLeader<TypeConfig> for PeerClient {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = self.sign_bounded(Record { record: encode(&request)? });
        let mut rpc = self.rpc().map_err(rpc_error)?;
        decode(rpc.transfer_leader(request).await.map_err(rpc_error)?.into_inner())
    }
}

impl NetSnapshot<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sent = async {
            let sent = self.send_snapshot(vote, snapshot.snapshot).await;
            match (&sent, snapshot.meta.last_log_id) {
                (Ok(answer), Some(last)) if answer.vote == vote => {
                    self.transport.acknowledgements.record(self.target, vote.leader_id.term, last.index());
                }
                (Err(RPCError::Network(_)), _) => tokio::time::sleep(REFUSED_SNAPSHOT_PAUSE).await,
                _ => {}
            }
            sent
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sent => Ok(sent?),
        }
    }
}
