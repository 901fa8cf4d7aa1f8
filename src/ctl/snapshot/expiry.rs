//! Until when a snapshot file is complete. The cluster keeps no files for it, so garbage collection may delete those
//! that it names once the drop tolerance has passed.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use roost_raft::kv::{Batch, MemTables, Space};
use roost_raft::snapshot::SnapshotReader;

use crate::data::time;
use crate::output::note;
use roost_core::config::ObjectStorage;
use roost_core::state::View;
use roost_core::state::backup::{self, BACKUP_BOOK};

/// Returns the time in milliseconds since 1970, or `None` if the file cannot be read.
pub fn complete_until_ms(file: &Path) -> Option<u64> {
    let rows = first_rows(file).ok()?;
    // Released versions did not record their tolerance.
    let usual_ms = ObjectStorage::default().gc_drop_tolerance_ms;
    let tolerance_ms = backup::book(&rows).ok()?.drop_tolerance_ms.unwrap_or(usual_ms);
    Some(View::new(&rows).clock_ms().ok()?.saturating_add(tolerance_ms))
}

/// Reads the state up to the backup book, which comes after the clock.
fn first_rows(file: &Path) -> io::Result<MemTables> {
    let mut reader = SnapshotReader::open(BufReader::new(File::open(file)?))?;
    let (book, mut batch, mut tables) = (BACKUP_BOOK.key(&()), Batch::default(), MemTables::default());
    'file: while let Some(rows) = reader.next_chunk()? {
        for (space, key, value) in rows.into_iter().filter(|(space, ..)| *space == Space::STATE) {
            if key > book {
                break 'file;
            }
            batch.put(space, key, value);
        }
    }
    tables.write(&batch);
    Ok(tables)
}

/// Returns the line for people.
pub fn describe(until_ms: Option<u64>) -> (&'static str, String) {
    let text = match until_ms {
        Some(until_ms) if has_passed(until_ms) => format!("until {}; files that it names may be gone", shown(until_ms)),
        Some(until_ms) => format!("until {}; then files that it names may be deleted", shown(until_ms)),
        None => "-".to_owned(),
    };
    ("restorable", text)
}

/// Warns if files that the snapshot names may be gone.
pub fn warn_if_expired(file: &Path) {
    if let Some(until) = complete_until_ms(file).filter(|until_ms| has_passed(*until_ms)).map(shown) {
        note(&format!(
            "roostctl: warning: this snapshot was complete until {until}. If its cluster collected garbage after that, \
             collections that changed since the snapshot may not load. `roostctl backup` keeps such files"
        ));
    }
}

fn has_passed(time_ms: u64) -> bool {
    SystemTime::now().duration_since(UNIX_EPOCH).is_ok_and(|now| now.as_millis() > u128::from(time_ms))
}

fn shown(time_ms: u64) -> String {
    time(time_ms.min(u64::MAX >> roost_core::state::LOGICAL_BITS))
}
