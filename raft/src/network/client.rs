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
use super::acks::AckTracker;
use super::addresses::AddressBook;
use super::append::{AppendConnection, AppendStream, ConnectFuture};
use super::channel::{ChannelKind, ChannelPool, Dialer};
use super::commit_coalescer::CommitCoalescer;
use super::frames::FramedIo;
use super::handshake::{HANDSHAKE_BYTES_MAX, send_handshake};
use super::identity::{NodeIdentity, parse_removal};
use super::proto::peer_client::PeerClient as Rpc;
use super::proto::{Record, StateHashRequest, VoteRequest as VoteMessage};
use crate::host::removal::{self, NodeRemoval};
use crate::record::{self, StableFormat};
use crate::snapshot::SnapshotData;
use crate::types::{Member, NodeId, TypeConfig, Vote};

type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// Creates clients, for openraft and for the host's own calls.
#[derive(Clone)]
pub struct PeerTransport {
    pub(super) identity: Arc<NodeIdentity>,
    pub(super) channels: Arc<ChannelPool>,
    /// A connection with appends in flight is closed if no reply arrives for this long.
    pub(super) stall_timeout: Duration,
    /// Deadline of a vote or transfer call.
    pub(super) call_timeout: Duration,
    commits: Arc<CommitCoalescer>,
    pub(crate) acks: AckTracker,
    pub(crate) addresses: Arc<AddressBook>,
    removal: watch::Sender<Option<NodeRemoval>>,
}

impl PeerTransport {
    pub fn new(identity: Arc<NodeIdentity>, dial: Dialer, stall_timeout: Duration, call_timeout: Duration) -> Self {
        let channels = Arc::new(ChannelPool::new(dial));
        let commits = Arc::default();
        let addresses = Arc::default();
        PeerTransport {
            identity,
            channels,
            stall_timeout,
            call_timeout,
            commits,
            acks: AckTracker::default(),
            addresses,
            removal: watch::Sender::new(None),
        }
    }

    /// Returns the tracker of the commit index that this leader has announced. No peer has applied beyond that index.
    pub fn commits(&self) -> &CommitCoalescer {
        &self.commits
    }

    /// Set once a peer has rejected this node because it was removed.
    pub fn removal(&self) -> &watch::Sender<Option<NodeRemoval>> {
        &self.removal
    }

    /// Returns a client of `target`. Nothing is sent yet.
    pub fn client(&self, target: NodeId, member: &Member) -> PeerClient {
        self.build_client(target, member, ChannelKind::Calls)
    }

    /// Records the members' addresses, and drops the connections to nodes that are no longer members.
    pub fn update_members(&self, members: &[(NodeId, Member)]) {
        for (id, member) in members.iter() {
            self.addresses.record(*id, &member.peer);
        }
        self.channels.retain(&self.addresses.retain(|node| members.iter().any(|(id, _)| *id == node)));
    }

    fn build_client(&self, target: NodeId, member: &Member, kind: ChannelKind) -> PeerClient {
        self.addresses.record(target, &member.peer);
        let transport = self.clone();
        let initial_address = member.peer.clone();
        PeerClient { transport, target, initial_address, kind, conn: Mutex::default(), connect_failures: 0 }
    }
}

impl RaftNetworkFactory<TypeConfig> for PeerTransport {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, member: &Member) -> PeerClient {
        self.client(target, member)
    }

    /// Every client has its own append connection, so large appends do not delay heartbeats.
    async fn new_heartbeat_client(&mut self, target: NodeId, member: &Member) -> PeerClient {
        self.client(target, member)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, member: &Member) -> PeerClient {
        self.build_client(target, member, ChannelKind::Snapshots)
    }
}

/// A client of one peer.
pub struct PeerClient {
    pub(super) transport: PeerTransport,
    pub(super) target: NodeId,
    /// The fallback address while the target is not a member.
    initial_address: String,
    kind: ChannelKind,
    /// The connection for appends. The mutex is never locked; it only makes the client `Sync`, as openraft requires.
    conn: Mutex<AppendConnection>,
    /// Consecutive append streams that could not be opened.
    connect_failures: usize,
}

/// The delays between attempts to reach a peer. They are short, because traffic must resume within milliseconds after
/// the network recovers, and a refused connection costs little.
const BACKOFF_MS: [u64; 4] = [20, 40, 80, 160];
/// The delay once `BACKOFF_MS` is exhausted.
const BACKOFF_MS_MAX: u64 = 200;
/// The wait before a snapshot is offered again to a peer that failed to receive it: its disk may be full.
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(5);

fn backoff_steps() -> impl Iterator<Item = Duration> {
    BACKOFF_MS.into_iter().chain(std::iter::repeat(BACKOFF_MS_MAX)).map(Duration::from_millis)
}

impl PeerClient {
    fn address(&self) -> String {
        self.transport.addresses.current(self.target).unwrap_or_else(|| self.initial_address.clone())
    }

    pub(crate) fn rpc(&self) -> Result<Rpc<Channel>, Status> {
        let address = self.address();
        let channel = self.transport.channels.get(&address, self.kind);
        let channel = channel.map_err(|error| Status::unavailable(format!("invalid address {address}: {error}")))?;
        Ok(Rpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Drops the gRPC connection, because after a partition TCP may wait for seconds before it retransmits.
    pub(crate) fn reconnect(&self) {
        self.transport.channels.evict(&self.address(), self.kind);
    }

    pub(crate) fn sign<T>(&self, message: T) -> tonic::Request<T> {
        self.transport.identity.sign(self.target, message)
    }

    pub(crate) fn sign_with_timeout<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = self.sign(message);
        request.set_timeout(self.transport.call_timeout);
        request
    }

    /// Fails if the peer is unreachable or rejects this node. Uses `StateHash`, which is read-only and verifies all
    /// identity claims.
    pub(crate) async fn probe(&self) -> Result<(), Status> {
        let mut rpc = self.rpc()?;
        let call = rpc.state_hash(self.sign(StateHashRequest { at: 0 }));
        match tokio::time::timeout(self.transport.stall_timeout, call).await {
            Ok(Err(status)) if status.code() != Code::NotFound => Err(status),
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
        let request = self.sign_with_timeout(VoteMessage { record, pre_vote });
        let mut rpc = self.rpc().map_err(rpc_error)?;
        let on_error = |status: Status| {
            if let Some(removed_ms) = parse_removal(&status) {
                removal::on_rejection(&self.transport.removal, removed_ms);
            }
            rpc_error(status)
        };
        decode(rpc.vote(request).await.map_err(on_error)?.into_inner())
    }
}

/// Opens a connection for appends to `target` at `address`.
fn connect(transport: &PeerTransport, target: NodeId, address: &str) -> ConnectFuture {
    let dialing = transport.channels.dial(address.to_owned());
    let identity = transport.identity.clone();
    let attempt = tokio::time::timeout(transport.stall_timeout, async move {
        let socket = dialing.await.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut frames = FramedIo::new(socket, BytesMut::new(), HANDSHAKE_BYTES_MAX);
        send_handshake(&mut frames, &identity.claims(target)).await?;
        Ok(frames)
    });
    Box::pin(async move {
        let timed_out = |_| NetworkError::from_string("the peer did not accept a connection for appends in time");
        attempt.await.map_err(timed_out)?.map_err(rpc_error)
    })
}

pub(super) fn encode<T: StableFormat>(value: &T) -> Result<Bytes, RPCError<TypeConfig>> {
    record::encode(value).map(Bytes::from).map_err(|error| NetworkError::new(&error).into())
}

pub(super) fn decode<T: StableFormat>(reply: Record) -> Result<T, RPCError<TypeConfig>> {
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
            let transport = &self.transport;
            let conn = self.conn.get_mut();
            let disk = transport.identity.recorded_disk(self.target);
            let stall_timeout = transport.stall_timeout;
            match conn.open(disk, stall_timeout, || connect(transport, self.target, &address)).await {
                Ok(()) => {
                    self.connect_failures = 0;
                    let (requests, filter) = transport.acks.track(self.target, transport.commits.coalesce(input));
                    let replies = AppendStream::new(conn, Box::pin(requests), stall_timeout);
                    let replies: BoxStream<'s, _> =
                        Box::pin(replies.map(filter).map_ok(|result| result.map_err(Into::into)));
                    Ok(replies)
                }
                Err(error) => {
                    // openraft backs off only when it creates a request, and a stream that fails to open never pulls
                    // one. Without this delay, a dead peer would be retried thousands of times a second.
                    if let Some(delay) = backoff_steps().nth(self.connect_failures) {
                        tokio::time::sleep(delay).await;
                    }
                    self.connect_failures = (self.connect_failures + 1).min(BACKOFF_MS.len());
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
        let request = self.sign_with_timeout(Record { record: encode(&request)? });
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
                (Ok(reply), Some(last)) if reply.vote == vote => {
                    self.transport.acks.record(self.target, vote.leader_id.term, last.index());
                }
                (Err(RPCError::Network(_)), _) => tokio::time::sleep(SNAPSHOT_RETRY_DELAY).await,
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
