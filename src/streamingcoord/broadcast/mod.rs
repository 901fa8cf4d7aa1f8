//! Broadcasts: the leader appends each message to all of its vchannels, through the nodes that own their pchannels.
//!
//! - `request`: requests of callers and nodes; `service`: StreamingCoordBroadcastService;
//! - `resource_locks`: the order of conflicting broadcasts; `task`: the leader's task; `drive`: executes one broadcast;
//! - `notices`: sends the messages that go only to the control channel;
//! - `sweep`: deletes old broadcasts; `announcer`: writes the creation of old collections to the logs;
//! - `producer`: a stream of appends to one node; `producers`: the streams of all pchannels;
//! - `writer`: how other coordinators write to the logs; `progress`: read by waiting callers; `operate`: the operators'
//!   calls; `change_barrier`: delays the answers to changes of the catalogue; `metrics`;
//! - `orphans`: drops the vchannels that only the WALs have after a restore;
//! - `replication`: the configuration of replication between clusters.
//!
//! The replicated state is in `state/broadcast`. A leader that dies leaves tasks that have begun and are not fully
//! acknowledged. The next leader appends them to the remaining vchannels, as the same messages under the same broadcast
//! id.

mod announcer;
mod change_barrier;
mod drive;
mod metrics;
mod notices;
pub mod operate;
mod orphans;
mod producer;
mod producers;
mod progress;
mod replication;
mod request;
mod resource_locks;
mod service;
mod sweep;
mod task;
#[cfg(test)]
mod tests;
pub mod time_tick;
mod writer;

pub use announcer::Announcer;
pub use change_barrier::CatalogBarrier;
pub use metrics::BroadcastMetrics;
pub use orphans::OrphanedVChannels;
pub use progress::BroadcastProgress;
pub use replication::Replication;
pub use service::{BroadcastService, refused};
pub use sweep::Sweeper;
pub use task::Broadcaster;
pub use writer::LogWriter;
