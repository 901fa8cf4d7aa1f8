//! The multi-version key space behind the etcd v3 API: current rows, their history, compaction, leases.

mod budget;
mod command;
mod error;
mod hash;
mod history;
mod internal;
mod lease;
mod query;
mod range;
mod rows;
mod sweep;
mod txn;
pub mod woodpecker;
mod write;

pub use command::{KeysChanged, KeyspaceCommand, KeyspaceReply};
pub use error::KeyspaceError;
pub use history::skip_revisions;
pub(crate) use internal::{current_row, grant_lease, put_all, revoke, write_all};
pub use query::{
    KeyspaceHash, Lease, MvccError, Revisions, changes, get, has_prefix, hash, is_read_only, lease, lease_keys, leases,
    range, range_bounded, read_txn, read_txn_bounded, revisions,
};
pub(crate) use rows::is_superseded;
pub use sweep::{HistorySweeper, SweepSizes};
