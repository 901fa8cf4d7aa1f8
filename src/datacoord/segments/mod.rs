//! The segment calls of Milvus' processes.
//!
//! - this file: converts segments to Milvus' format; `ask`: read requests;
//! - `save`: streaming nodes create segments and save their files; `channel`: checkpoints of vchannels;
//! - `mark`: states that callers set; `former`: calls of older nodes; `rejected`: saves that were rejected;
//! - `sweep`: drops remaining segments of large partitions and vchannels.

mod ask;
mod channel;
mod former;
mod mark;
mod rejected;
mod save;
mod sweep;
#[cfg(test)]
mod tests;

use std::io;

pub(crate) use rejected::RejectedSaves;
pub use sweep::Sweeper;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica;
use roost_core::pb::{data, store};
use roost_core::state::{SegmentReply, View};

/// Maximum number of attempts for a command that loses against concurrent changes. Each lost attempt means that another
/// command has succeeded.
const ATTEMPTS: u32 = 16;

/// Returns complete segments with their files. Unknown ids are left out.
pub fn infos(view: &View<'_>, ids: &[i64]) -> io::Result<Vec<data::SegmentInfo>> {
    let segments = view.segments();
    let mut found = Vec::with_capacity(ids.len());
    for id in ids {
        if let Some(row) = segments.get(*id)? {
            found.push(info(row, segments.files(*id)?));
        }
    }
    Ok(found)
}

/// Converts a segment to Milvus' format.
pub(super) fn info(row: store::Segment, files: store::SegmentFiles) -> data::SegmentInfo {
    const NS_PER_MS: u64 = 1_000_000;
    data::SegmentInfo {
        id: row.id,
        collection_id: row.collection_id,
        partition_id: row.partition_id,
        insert_channel: row.vchannel,
        num_of_rows: row.rows,
        state: row.state,
        last_expire_time: row.last_expire_ts,
        start_position: row.start_position,
        dml_position: row.dml_position,
        binlogs: files.binlogs,
        statslogs: files.statslogs,
        deltalogs: files.deltalogs,
        bm25statslogs: files.bm25_logs,
        text_stats_logs: files.text_stats,
        json_key_stats: files.json_stats,
        created_by_compaction: row.created_by_compaction,
        compaction_from: row.compaction_from,
        dropped_at: row.dropped_at_ms.saturating_mul(NS_PER_MS),
        is_importing: row.importing,
        compacted: row.compacted,
        level: row.level,
        storage_version: row.storage_version,
        is_sorted: row.sorted,
        is_invisible: row.invisible,
        is_created_by_streaming: row.created_by_streaming,
        manifest_path: row.manifest_path,
        ..data::SegmentInfo::default()
    }
}

/// Checks that the command was executed completely.
fn done(reply: &SegmentReply) -> Result<(), CallError> {
    match reply {
        SegmentReply::Done => Ok(()),
        SegmentReply::Conflict | SegmentReply::More => Err(overtaken()),
    }
}

/// Returns an error that allows the caller to retry.
fn overtaken() -> CallError {
    CallError::Retry(replica::Error::Unknown("too many concurrent changes".into()))
}
