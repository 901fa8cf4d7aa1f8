//! DataCoord's metadata: segments, their files, and vchannel checkpoints. Each command has a file; they share:
//!
//! - `rows`: writes a segment with its totals and secondary indexes; `files`, `encoded`: binlog list diffs;
//! - `channel`: the state of a vchannel; `position`: WAL positions; `timestamps`: the time range of a segment's rows;
//! - `format`: Storage V3; `statistics`: its binlog summaries; `info`: conversion to and from `SegmentInfo`;
//! - `read`, `summary`: queries for services; `revival`: segments of undropped collections.
//!
//! Every command here may be repeated, even days later, because streaming nodes resend their reports when they replay a
//! WAL. So each command carries absolute values and none increments a count.

mod alloc;
mod channel;
mod drop_channel;
mod encoded;
mod files;
mod format;
mod info;
mod position;
mod read;
mod revival;
mod rows;
mod save;
mod save_checkpoints;
mod set_state;
mod statistics;
mod summary;
mod sweep_channel;
mod sweep_partition;
mod timestamps;

pub use alloc::{AllocDetails, AllocSegment, AllocSegmentWithDetails};
pub use channel::{collection_of, is_dropped, saved_until_ts};
pub(crate) use channel::{delete_channel, init_checkpoint, is_channel_live};
pub use drop_channel::DropChannel;
pub(crate) use drop_channel::drop_batch;
pub(crate) use encoded::EncodedFiles;
pub use files::{BinlogGroupChange, FilesChange};
pub use format::{ManifestPath, V2, V3, is_v3_available, may_list_files};
pub use info::{from_info, to_info};
pub(crate) use position::is_valid_start;
pub use position::{WalPosition, is_seekable};
pub use read::SegmentView;
pub(crate) use revival::{precedes, revive, shard_of};
pub use rows::insert;
pub(crate) use rows::{drop_segment, emit_changed, remove, save_files, write};
pub use save::{SaveOutcome, SaveSegment};
pub use save_checkpoints::SaveCheckpoints;
pub use set_state::SetSegmentState;
pub use statistics::summarize_v3;
pub use sweep_channel::SweepChannel;
pub(crate) use sweep_channel::on_truncated;
pub use sweep_partition::SweepPartition;
pub(crate) use sweep_partition::on_partition_dropped;

use crate::pb::common::SegmentState;
use crate::state::engine::registry::{commands, outcomes, replies};

/// Maximum number of segments that one Raft entry drops. The leader proposes further commands for the rest.
const DROP_BATCH_SIZE: usize = 1024;
pub const MAX_SEGMENTS_PER_COMMAND: usize = DROP_BATCH_SIZE;

commands! {
    pub enum SegmentCommand in Command {
        0 => Alloc(AllocSegment),
        1 => Save(Box<SaveSegment>),
        2 => Checkpoints(SaveCheckpoints),
        3 => DropChannel(DropChannel),
        4 => SetState(SetSegmentState),
        5 => SweepPartition(SweepPartition),
        6 => SweepChannel(SweepChannel),
        7 => AllocWithDetails(AllocSegmentWithDetails),
    }
}

replies! {
    pub enum SegmentReply in Reply::Segment {
        /// The command succeeded, even if it changed nothing.
        0 => Done,
        /// Nothing was saved, because the segment's files have changed since the change was computed.
        1 => Conflict,
        /// Some segments are left for the next command.
        2 => More,
    }
}

outcomes! {
    /// The reply of a command that drops one batch of segments.
    pub enum BatchOutcome of SegmentReply {
        Done,
        More,
    }
}

/// Returns the state as encoded in keys. Milvus' enum values are all below 8.
pub(crate) fn state_key(state: SegmentState) -> u8 {
    u8::try_from(i32::from(state)).unwrap_or(u8::MAX)
}
