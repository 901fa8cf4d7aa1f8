//! The transport between peers. One port serves appends as frames and everything else by gRPC. Replication, heartbeats
//! and snapshots have separate connections.

mod acknowledged;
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
pub use append::{AppendService, put_request as put_append, request as decode_append};
pub(crate) use channel::{Channels, Purpose};
pub use channel::{Dial, Duplex, Wire, break_when_dead, connect_tcp, dial_tcp};
pub use client::{PeerClient, Transport};
pub use demux::{Accepted, demux};
pub use frames::Frames;
pub use handshake::APPENDS;
pub use identity::{Claims, Identity};
pub use secret::{SECRET_KEY, Secret};
pub use service::PeerService;
pub(crate) use snapshot::remove_partial_snapshots;

/// The largest message that a peer accepts. One read of the log (2 MiB) or one entry with the largest proposal fits
/// easily.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;
