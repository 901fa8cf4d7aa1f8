//! The transport between peers. One port serves appends as frames and everything else by gRPC. Replication, heartbeats
//! and snapshots have separate connections.

mod acks;
mod addresses;
mod append;
mod channel;
mod client;
mod commit_coalescer;
mod demux;
mod frames;
mod handshake;
mod identity;
mod resolver;
mod secret;
mod service;
mod snapshot;

/// Generated from `proto/roost/peer.proto`.
#[allow(missing_docs, clippy::all, clippy::pedantic, clippy::unwrap_used)]
pub mod proto {
    tonic::include_proto!("roost.peer.v1");
}

pub(crate) use append::append_service;
pub use append::{AppendService, decode_request as decode_append, put_request as put_append};
pub use channel::{BoxedIo, Dialer, Duplex, connect_tcp, dial_tcp, enable_keepalive, root_cause};
pub(crate) use channel::{ChannelKind, ChannelPool};
pub use client::{PeerClient, PeerTransport};
pub use demux::{PeerConnection, demux};
pub use frames::FramedIo;
pub use handshake::APPEND_PROTOCOL;
pub use identity::{NodeIdentity, PeerClaims};
pub use secret::{SECRET_KEY, SharedSecret};
pub use service::PeerService;
pub(crate) use snapshot::remove_partial_snapshots;

/// The largest message that a peer accepts. It easily fits one log read (2 MiB) or the largest proposal.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;
