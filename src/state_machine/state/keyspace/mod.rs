//! The multi-version key space behind the etcd v3 API: current rows, their history, compaction, leases.

mod budget;
mod command;
mod error;
mod hash;
mod history;
mod inside;
mod lease;
mod query;
mod range;
mod rows;
mod sweep;
mod txn;
mod write;

pub use command::{KeysChanged, KeyspaceCommand, KeyspaceReply};
pub use error::KeyspaceError;
pub use history::skip_revisions;
pub(in crate::state) use inside::{change_all, current, grant_new, put_all, revoke};
pub use query::{
    HashedKeys, Lease, QueryError, Revisions, changes, get, has_below, hash, lease, lease_keys, leases, range,
    range_up_to, read_txn, read_txn_up_to, reads_only, revisions,
};
pub(in crate::state) use rows::is_superseded;
pub use sweep::{HistorySweeper, SweepSizes};
