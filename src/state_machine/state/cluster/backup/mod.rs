//! Tracks the retained metadata backups and the backup in progress. A backup's row is committed before the state is
//! copied, so garbage collection knows in time which files to keep (pins.rs).
//!
//! A cluster numbers its backups within a *series*. A restored cluster starts a new series, and the earlier series
//! become its *ancestors*. All series that descend from one cluster form a *family*.
//!
//! `cuts` records how far a backup has flushed each vchannel, and `removals` the rights that ended after a backup.
//! The commands that take a backup are accepted while the disks are full or failing, because it matters most then.

mod begin;
mod configure;
pub mod cuts;
mod fail;
mod keep;
mod pins;
pub mod removals;
mod remove;
pub mod reopen;
mod request;
mod rows;
mod series;
#[cfg(test)]
mod tests;
mod verification;

use crate::pb::store;
use crate::state::engine::registry::{commands, replies};
use crate::state::engine::table::Table;

pub use begin::BeginBackup;
pub use configure::ConfigureBackups;
pub use cuts::RecordCuts;
pub use fail::FailBackup;
pub use keep::KeepBackup;
pub use pins::BackupPins;
pub use remove::RemoveBackup;
pub use reopen::ReopenCollection;
pub use request::RequestBackup;
pub use rows::{MAX_BACKUPS, list_retained, open_ids, parse_name, registry, sort_newest_first, without_open_ids};
pub use series::inherit;
pub(crate) use series::{retire_series, rewind};
pub use verification::RecordVerification;

commands! {
    pub enum BackupCommand in Command {
        0 => Request(RequestBackup),
        1 => Begin(BeginBackup),
        2 => Keep(KeepBackup),
        3 => Fail(FailBackup),
        4 => Remove(RemoveBackup),
        5 => Configure(ConfigureBackups),
        6 => Verified(RecordVerification),
        7 => RecordCuts(RecordCuts),
        8 => Reopen(ReopenCollection),
    }
}

replies! {
    pub enum BackupReply in Reply::Backup {
        0 => Done,
        1 => Requested {
            /// The lowest backup number that satisfies the request.
            number: u64,
        },
        2 => Begun {
            name: String,
        },
    }
}

/// `writing` names the backup in progress. `wanted` is the lowest backup number that an operator awaits, or 0.
pub const BACKUP_REGISTRY: Table<(), store::BackupBook> = Table::new(0x0c, "backup book");
/// Keyed by name, which begins with the time.
pub const BACKUPS: Table<String, store::Backup> = Table::new(0x0d, "backup");
