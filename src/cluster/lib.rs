//! Connects services to the Raft cluster: proposals, linearizable reads, leader tasks, and calls between nodes.
#![cfg_attr(not(test), warn(clippy::too_many_lines))]

pub mod call;
pub mod call_error;
pub mod change_barrier;
mod channel_pool;
pub mod data_dir;
pub mod delivery;
pub mod keyring;
pub mod leader;
pub mod lessor;
pub mod loads;
pub mod lookup;
pub mod metastore;
pub mod method_table;
pub mod peers;
pub mod proposer;
pub mod raft_node;
pub mod recover;
pub mod relay;
pub mod removal_record;
pub mod restore;
pub mod retry;
pub mod status;

pub mod backup_store;
pub mod budget;
pub mod client;
pub mod rpc;

#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, clippy::panic, reason = "only tests use it")]
pub mod testing;
