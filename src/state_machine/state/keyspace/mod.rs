//! The multi-version key space behind the etcd v3 API: current rows, their history, compaction, leases.

mod adopt;
mod budget;
mod checkpoint_leases;
mod compact_history;
mod delete_keys;
mod error;
mod expire_leases;
mod grant_lease;
mod hash;
pub(super) mod history;
mod history_filter;
mod internal;
mod lease;
mod past;
mod put_key;
mod query;
mod range;
mod refusable;
mod request;
mod revoke_lease;
pub(super) mod rows;
mod run_txn;
mod sweep;
mod txn;
pub(super) mod versions;
pub mod woodpecker;
mod write;

pub(crate) use adopt::adopt;
pub use checkpoint_leases::CheckpointLeases;
pub use compact_history::CompactHistory;
pub use delete_keys::DeleteKeys;
pub use error::{KeyspaceError, MvccError};
pub use expire_leases::ExpireLeases;
pub use grant_lease::GrantLease;
pub use hash::{KeyspaceHash, hash};
pub use history::skip_revisions;
pub use history_filter::HistoryFilter;
pub(crate) use internal::{current_row, grant_lease, put_all, revoke, write_all};
pub use lease::{Lease, find as lease, keys as lease_keys, list as leases};
pub use put_key::PutKey;
pub use query::{changes, get, has_prefix, range, range_bounded, read_txn_bounded, revisions};
pub use refusable::Refusable;
pub use request::Written;
pub use revoke_lease::RevokeLease;
pub use rows::Revisions;
pub use run_txn::RunTxn;
pub use sweep::{HistorySweeper, SweepSizes};
pub use txn::is_read_only;

pub use crate::state::engine::event::KeysChanged;
use crate::state::engine::registry::{commands, replies};
pub use crate::state::upgrade::reclaim_history::ReclaimHistory;

commands! {
    pub enum KeyspaceCommand in Command {
        0 => Put(PutKey),
        1 => DeleteRange(DeleteKeys),
        2 => Txn(RunTxn),
        3 => Compact(CompactHistory),
        4 => GrantLease(GrantLease),
        5 => RevokeLease(RevokeLease),
        6 => ExpireLeases(ExpireLeases),
        7 => CheckpointLeases(CheckpointLeases),
        8 => ReclaimHistory(ReclaimHistory),
    }
}

replies! {
    pub enum KeyspaceReply in Reply::Keyspace {
        /// The error of a [`Refusable`].
        0 => Refused(KeyspaceError),
        /// [`Written`], with its response.
        1 => Done(#[serde(with = "serde_bytes")] Vec<u8>),
        /// [`Written`], without its response.
        2 => DoneBefore,
        3 => Compacted {
            /// The current revision, for the response's header.
            revision: i64,
        },
        4 => LeaseGranted { revision: i64 },
        5 => LeaseRevoked { revision: i64 },
        6 => LeasesExpired {
            /// The number of the given leases that still have keys to delete.
            remaining: u64,
        },
        7 => LeasesCheckpointed,
        8 => HistoryReclaimed {
            /// Whether compacted rows are left.
            more: bool,
        },
    }
}
