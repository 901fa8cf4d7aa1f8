//! The segment calls of Milvus' processes.
//!
//! - this file: reads complete segments; `ask`: read requests;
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

pub use rejected::RejectedSave;
pub(crate) use rejected::RejectedSaves;
pub use sweep::Sweeper;

use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica;
use roost_core::pb::data;
use roost_core::state::segment::info;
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
