//! The path to the replicated log and to the leader.

pub mod call;
pub mod call_error;
pub mod change_barrier;
mod channels;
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
pub mod recover;
pub mod relay;
pub mod replica;
pub mod restore;
pub mod retry;
