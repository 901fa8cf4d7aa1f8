//! Raft log entries as rows of `Space::LOG`. A disk stores them so until its cluster can no longer be rolled back to a
//! release that knows no log files. The rows then stay until they are purged, and precede the files.

use std::io;
use std::ops::{ControlFlow, Range, RangeInclusive};

use bytes::Bytes;

use crate::codec::{self, log_key};
use crate::kv::{Batch, KeyRange, Read, Space};
use crate::record;
use crate::types::{LogEntry, LogId};

const COMMITTED_KEY: &[u8] = b"committed-below";
/// Up to this many entries are truncated one by one, because a range tombstone would slow every later scan of the tail.
const POINT_DELETES_MAX: u64 = 4096;

/// Returns the id of the last row, which may be purged.
pub(super) fn last(engine: &dyn Read) -> io::Result<Option<LogId>> {
    let mut newest = None;
    engine.scan(Space::LOG, KeyRange::ALL, true, &mut |_, value| {
        newest = Some(codec::decode_entry(Bytes::copy_from_slice(value))?.log_id);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(newest)
}

/// Returns what the last [`append`] was told.
pub(super) fn committed_below(engine: &dyn Read) -> io::Result<u64> {
    engine.get(Space::META, COMMITTED_KEY)?.map_or(Ok(0), |bytes| record::decode(&bytes))
}

pub(super) fn append(entries: &[LogEntry], committed_below: u64) -> io::Result<Batch> {
    let mut batch = Batch::default();
    for entry in entries {
        batch.put(Space::LOG, log_key(entry.log_id.index()), codec::encode_entry(entry)?);
    }
    batch.put(Space::META, COMMITTED_KEY, record::encode(&committed_below)?);
    Ok(batch)
}

pub(super) fn truncate(removed: RangeInclusive<u64>) -> Batch {
    let mut batch = Batch::default();
    if removed.end().saturating_sub(*removed.start()) < POINT_DELETES_MAX {
        for index in removed {
            batch.delete(Space::LOG, log_key(index));
        }
    } else {
        batch.delete_range(Space::LOG, log_key(*removed.start()), log_key(u64::MAX));
    }
    batch
}

/// Returns the first entries of `range`: at least one if there is one, and otherwise up to `bytes_max`.
pub(super) fn read(engine: &dyn Read, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    engine.scan(Space::LOG, KeyRange::new(&log_key(range.start), &log_key(range.end)), false, &mut |_, value| {
        if bytes > 0 && bytes + value.len() > bytes_max {
            return Ok(ControlFlow::Break(()));
        }
        bytes += value.len();
        entries.push(codec::decode_entry(Bytes::copy_from_slice(value))?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(entries)
}
