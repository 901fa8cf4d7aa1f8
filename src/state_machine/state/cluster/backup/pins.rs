//! Decides which object storage files garbage collection must keep, so that metadata backups stay restorable.
//!
//! A backup references the files of each segment and index build (a *record*) that was created before the backup and
//! discarded by garbage collection after it. The backup's row is committed before the state is copied, so any view that
//! shows such a discard also shows the backup. Deletions already under way affect only records discarded earlier.
//!
//! In a backup's row, `ended_ms` is 0 while the backup runs, and `next_id` exceeds all ids in the backup. `open_ids`
//! lists the segments and partition stats whose files could still be replaced, and is complete if `lists_open_ids`.
//! `later` marks a backup that another cluster took after the backup from which this cluster was restored.

use std::io;

use roost_machine::injected_bug;
use roost_machine::kv::Read;

use super::BACKUPS;
use crate::pb::store;

/// Tolerated skew between the object store's clock and the cluster's.
const MAX_CLOCK_SKEW_MS: u64 = 10 * 60 * 1000;
/// Prefixes of files that can become unreferenced while their segment or partition still exists.
const REPLACEABLE_PREFIXES: [&str; 3] = ["stats_log/", "delta_log/", "part_stats/"];

/// The backups that pin files. Read them from the same view as the record to be checked, or from a later view.
#[derive(Clone, Debug, Default)]
pub struct BackupPins {
    backups: Vec<store::Backup>,
}

impl BackupPins {
    pub fn read(read: &dyn Read) -> io::Result<Self> {
        if injected_bug::is_active("collect-backed-up-files") {
            return Ok(BackupPins::default());
        }
        let mut backups = Vec::new();
        BACKUPS.for_each(read, &(), |_, row| backups.push(row))?;
        Ok(BackupPins { backups })
    }

    /// Whether a backup references the files of a segment or index build. `discarded_ms` is `u64::MAX` for a record
    /// that has not been discarded yet.
    pub fn pins_record(&self, id: i64, discarded_ms: u64) -> bool {
        let covers_id = |backup: &store::Backup| backup.ended_ms == 0 || id < backup.next_id;
        // The cluster that took a `later` backup may never have discarded the record.
        self.backups.iter().any(|backup| (backup.later || backup.begun_ms <= discarded_ms) && covers_id(backup))
    }

    /// Whether a backup may reference a file that no current record references. `name` is relative to the root path.
    pub fn pins_file(&self, name: &str, written_ms: u64) -> bool {
        let is_replaceable = REPLACEABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let ids = || name.split('/').filter_map(|part| part.parse::<i64>().ok());
        self.backups.iter().any(|backup| {
            let predates_backup =
                backup.ended_ms == 0 || written_ms <= backup.ended_ms.saturating_add(MAX_CLOCK_SKEW_MS);
            // Copying an object store resets its modification times, so check the ids in the path too.
            let existed = predates_backup || ids().max().is_some_and(|id| id < backup.next_id);
            if backup.later {
                existed
            } else if backup.lists_open_ids {
                is_replaceable && ids().any(|id| backup.open_ids.binary_search(&id).is_ok())
            } else {
                is_replaceable && existed
            }
        })
    }
}
