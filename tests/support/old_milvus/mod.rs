//! Stands in for the Milvus of a live move: its coordinator, and the sessions of its nodes in its etcd.

mod endpoints;
mod mixcoord;
mod nodes;
mod session;

pub use endpoints::EtcdEndpoints;
pub use mixcoord::{Mixcoord, MixcoordState};
pub use nodes::NodeSessions;
pub use session::{Lease, Session};

pub const SESSIONS: &str = "by-dev/meta/session/";
pub const PCHANNELS: &str = "by-dev/meta/streamingcoord-meta/pchannel/";
/// Milvus' default `common.session.ttl`.
pub const SESSION_TTL_S: i64 = 15;
