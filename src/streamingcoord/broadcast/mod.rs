//! Broadcasts: the leader appends each message to all of its vchannels, through the nodes that own their pchannels.
//!
//! - `service`: StreamingCoordBroadcastService; `request`: converts its requests to commands;
//! - `broadcaster`: the leader task; `resource_locks`: orders conflicting broadcasts; `drive`: executes one broadcast;
//! - `notices`: sends the messages that go only to the control channel; `notice_limiter`: limits how often;
//! - `sweep`: deletes old broadcasts; `announcer`: backfills CreateCollection messages for old collections;
//! - `producer`: an append stream to one node; `producer_pool`: the streams of all pchannels;
//! - `writer`: WAL access for other coordinators; `progress`: in-memory results for waiting callers;
//! - `operator`: the operator API; `change_barrier`: delays the replies to catalog changes; `metrics`;
//! - `orphans`: drops vchannels that exist only in the WALs after a restore;
//! - `replication`: the cross-cluster replication configuration.
//!
//! The replicated state is in `state/streaming/broadcast`. A leader that dies leaves tasks that have begun and are
//! not fully acknowledged. The next leader appends them to the remaining vchannels, as the same messages under the same
//! broadcast id.

mod announcer;
mod broadcaster;
mod change_barrier;
mod drive;
mod metrics;
mod notice_limiter;
mod notices;
pub mod operator;
mod orphans;
mod producer;
mod producer_pool;
mod progress;
mod replication;
mod request;
mod resource_locks;
mod service;
mod sweep;
#[cfg(test)]
mod tests;
pub mod time_tick;
mod writer;

pub use announcer::CollectionAnnouncer;
pub use broadcaster::Broadcaster;
pub use change_barrier::CatalogBarrier;
pub use drive::PartitionGate;
pub use metrics::BroadcastMetrics;
pub use orphans::OrphanVChannelGc;
pub use progress::BroadcastProgress;
pub use replication::ReplicationApi;
pub use service::{BroadcastService, to_streaming_status};
pub use sweep::BroadcastSweeper;
pub(crate) use writer::append_to_probe;
pub use writer::{AppendError, WalAppender, WalWriter};
