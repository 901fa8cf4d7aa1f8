//! The segment RPCs that Milvus' nodes call.
//!
//! - this file: loads segments with their files; `read`: read-only RPCs; `totals`: sums of a segment's files;
//! - `save`: streaming nodes create segments and save their binlogs; `channel`: vchannel checkpoints;
//! - `mark`: explicit state changes; `legacy`: RPCs of older nodes; `rejected`: tracks rejected saves;
//! - `sweep`: drops the remaining segments of large partitions and vchannels.

mod channel;
mod legacy;
mod mark;
mod read;
mod rejected;
mod save;
mod sweep;
#[cfg(test)]
mod tests;
mod totals;

use std::io;

pub use rejected::RejectedSave;
pub(crate) use rejected::RejectedSaves;
pub use sweep::SegmentSweeper;

use roost_state_machine::pb::data;
use roost_state_machine::state::View;
use roost_state_machine::state::data::segment::to_info;

/// Returns complete segments with their files. Unknown ids are left out.
pub fn segment_infos(view: &View<'_>, ids: &[i64]) -> io::Result<Vec<data::SegmentInfo>> {
    let segments = view.segments();
    let mut infos = Vec::with_capacity(ids.len());
    for id in ids {
        if let Some(row) = segments.get(*id)? {
            infos.push(to_info(row, segments.files(*id)?));
        }
    }
    Ok(infos)
}
