//! The files that garbage collection keeps for backups.
//!
//! A snapshot needs the records that were created before it and discarded after it. A backup's row is in the log before
//! its snapshot is taken, so a view that shows a later discard also shows the row. Files that are being deleted when a
//! backup begins belong to records that were discarded earlier, which its snapshot does not need.

use std::io;

use roost_raft::kv::Read;
use roost_raft::mutation;

use super::BACKUPS;
use crate::pb::store;

/// The object store's clock may differ by this from the cluster's.
const CLOCK_MS: u64 = 10 * 60 * 1000;
/// The folders whose files may lose their record although their segment or partition stays.
const REPLACEABLE: [&str; 3] = ["stats_log/", "delta_log/", "part_stats/"];

/// The backups of one view. Read them from the view that has the record, or from a later one.
#[derive(Clone, Debug, Default)]
pub struct Pins {
    backups: Vec<store::Backup>,
}

impl Pins {
    pub fn read(read: &dyn Read) -> io::Result<Self> {
        if mutation::active("collect-backed-up-files") {
            return Ok(Pins::default());
        }
        let mut backups = Vec::new();
        BACKUPS.for_each(read, &(), |_, row| backups.push(row))?;
        Ok(Pins { backups })
    }

    /// Whether a backup names the files of a segment or of an index's build. `discarded_ms` is `u64::MAX` for a record
    /// that is not discarded yet.
    pub fn keeps_record(&self, id: i64, discarded_ms: u64) -> bool {
        let has_id = |backup: &store::Backup| backup.ended_ms == 0 || id < backup.next_id;
        // A later backup may be that of another restore, in which the record was never discarded.
        self.backups.iter().any(|backup| (backup.later || backup.begun_ms <= discarded_ms) && has_id(backup))
    }

    /// Whether a backup may name a file that no record names now. The name is below the store's root path.
    pub fn keeps_file(&self, name: &str, written_ms: u64) -> bool {
        let is_replaceable = REPLACEABLE.iter().any(|folder| name.starts_with(folder));
        let ids = || name.split('/').filter_map(|part| part.parse::<i64>().ok());
        self.backups.iter().any(|backup| {
            let is_old = backup.ended_ms == 0 || written_ms <= backup.ended_ms.saturating_add(CLOCK_MS);
            // The files of a copied store have the time of the copy.
            let existed = is_old || ids().max().is_some_and(|id| id < backup.next_id);
            match (backup.later, backup.lists_open_ids) {
                (true, _) => existed,
                (false, true) => is_replaceable && ids().any(|id| backup.open_ids.binary_search(&id).is_ok()),
                (false, false) => is_replaceable && existed,
            }
        })
    }
}
