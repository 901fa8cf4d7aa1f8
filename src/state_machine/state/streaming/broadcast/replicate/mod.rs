//! Configuration of cross-cluster WAL replication. Operators apply the same configuration to every cluster. The
//! validation rules and error messages follow Milvus.

mod check;
pub(super) mod config;
mod replicated;
mod update;

pub use replicated::ReplicatedUpdate;
pub use update::UpdateReplication;
