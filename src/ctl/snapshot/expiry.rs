//! Computes how long a saved Raft snapshot stays fully restorable. It pins no files in the object store, so garbage
//! collection may delete the files that it references after the grace period (`gc_drop_tolerance_ms`).

use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use roost_raft::kv::{Batch, MemTables, Space};
use roost_raft::snapshot::SnapshotReader;
use roost_state_machine::state::View;
use roost_state_machine::state::cluster::backup::{self, BACKUP_REGISTRY};

use crate::data::format_time;

/// Returns the expiry time in Unix milliseconds, or `None` if the file cannot be read.
pub fn complete_until_ms(file: &Path) -> Option<u64> {
    let rows = read_leading_rows(file).ok()?;
    let tolerance_ms = backup::registry(&rows).ok()?.shortest_window_ms();
    Some(View::new(&rows).clock_ms().ok()?.saturating_add(tolerance_ms))
}

/// Reads the state machine's keys up to the backup registry. They include the replicated clock, which sorts earlier.
pub(super) fn read_leading_rows(file: &Path) -> io::Result<MemTables> {
    let mut reader = SnapshotReader::open(BufReader::new(File::open(file)?))?;
    let last_key = BACKUP_REGISTRY.key(&());
    let mut batch = Batch::default();
    let mut tables = MemTables::default();
    'file: while let Some(rows) = reader.next_chunk()? {
        for (space, key, value) in rows.into_iter().filter(|(space, ..)| *space == Space::STATE) {
            if key > last_key {
                break 'file;
            }
            batch.put(space, key, value);
        }
    }
    tables.write(&batch);
    Ok(tables)
}

/// Returns the label and text of the expiry line in a report.
pub fn describe(until_ms: Option<u64>) -> (&'static str, String) {
    let text = match until_ms {
        Some(until_ms) if has_passed(until_ms) => {
            format!("until {}; files that it names may be gone", format_ms(until_ms))
        }
        Some(until_ms) => format!("until {}; then files that it names may be deleted", format_ms(until_ms)),
        None => "-".to_owned(),
    };
    ("restorable", text)
}

pub fn is_expired(file: &Path) -> bool {
    complete_until_ms(file).is_none_or(has_passed)
}

fn has_passed(time_ms: u64) -> bool {
    SystemTime::now().duration_since(UNIX_EPOCH).is_ok_and(|now| now.as_millis() > u128::from(time_ms))
}

fn format_ms(time_ms: u64) -> String {
    format_time(time_ms.min(u64::MAX >> roost_state_machine::state::LOGICAL_BITS))
}
