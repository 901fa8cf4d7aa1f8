//! DataCoord's metadata: segments, their files, and vchannel checkpoints.
//!
//! - `rows`: writes a segment with its totals and secondary indexes; `files`, `encoded`: binlog list diffs;
//! - `alloc`, `save`: segment reports from streaming nodes; `channel`: their vchannel reports;
//! - `format`: Storage V3; `statistics`: its binlog summaries; `info`: conversion to and from `SegmentInfo`;
//! - `sweep`: segments of dropped partitions and truncated collections; `read`, `summary`: queries for services;
//! - `position`: which WAL positions are valid; `revival`: segments of undropped collections.
//!
//! Every command here may be repeated, even days later, because streaming nodes resend their reports when they replay a
//! WAL. So each command carries absolute values and none increments a count.

mod alloc;
mod channel;
mod encoded;
mod files;
mod format;
mod info;
mod position;
mod read;
mod revival;
mod rows;
mod save;
mod statistics;
mod summary;
mod sweep;
mod timestamps;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use alloc::{AllocDetails, AllocSegment};
pub use channel::{SaveCheckpoints, collection_of, is_dropped};
pub(crate) use channel::{delete_channel, drop_batch, init_checkpoint};
pub use files::{BinlogGroupChange, FilesChange};
pub use format::{ManifestPath, STORAGE_V3_SINCE, V2, V3, is_v3_available, may_list_files};
pub use info::{from_info, to_info};
pub use position::is_seekable;
pub(crate) use position::is_valid_start;
pub use read::SegmentView;
pub(crate) use revival::{precedes, revive, shard_of};
pub use rows::insert;
pub(crate) use rows::{drop_segment, emit_changed, remove, save_files, write};
pub use save::SaveSegment;
pub use statistics::summarize_v3;
pub use sweep::SetSegmentState;
pub(crate) use sweep::{on_partition_dropped, on_truncated};

use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;
use crate::state::engine::context::{CommandContext, CommandResult};
use crate::state::engine::reply::Reply;

/// The first apply version with segments.
pub(crate) const SINCE: u32 = 9;
/// Maximum number of segments that one Raft entry drops. The leader proposes further commands for the rest.
const DROP_BATCH_SIZE: usize = 1024;
pub const MAX_SEGMENTS_PER_COMMAND: usize = DROP_BATCH_SIZE;

/// The Raft log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SegmentCommand {
    Alloc(AllocSegment),
    Save(Box<SaveSegment>),
    Checkpoints(SaveCheckpoints),
    /// Permanently drops the vchannel and all its segments.
    DropChannel {
        vchannel: String,
    },
    SetState(SetSegmentState),
    /// Drops the next batch of a dropped partition's segments.
    SweepPartition {
        collection_id: i64,
        partition_id: i64,
    },
    /// Drops the next batch of a truncated vchannel's segments.
    SweepChannel {
        vchannel: String,
    },
    AllocWithDetails(AllocSegment, AllocDetails),
}

/// Variants are stored by index: only append them, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SegmentReply {
    /// The command succeeded, even if it changed nothing.
    Done,
    /// Nothing was saved, because the segment's files have changed since the change was computed.
    Conflict,
    /// Some segments are left for the next command.
    More,
}

/// A `MsgPosition` without the channel name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalPosition {
    /// The message id, in the encoding of the WAL backend.
    #[serde(with = "serde_bytes")]
    pub message_id: Vec<u8>,
    pub group: String,
    /// A hybrid timestamp.
    pub timestamp: u64,
    /// A `common.WALName`.
    pub wal: i32,
}

impl WalPosition {
    pub fn from_proto(position: &MsgPosition) -> Self {
        WalPosition {
            message_id: position.msg_id.clone(),
            group: position.msg_group.clone(),
            timestamp: position.timestamp,
            wal: position.wal_name,
        }
    }

    fn to_proto(&self, vchannel: &str) -> MsgPosition {
        MsgPosition {
            channel_name: vchannel.to_owned(),
            msg_id: self.message_id.clone(),
            msg_group: self.group.clone(),
            timestamp: self.timestamp,
            wal_name: self.wal,
        }
    }
}

impl SegmentCommand {
    /// Returns the name for metrics and traces.
    pub fn name(&self) -> &'static str {
        match self {
            SegmentCommand::Alloc(_) | SegmentCommand::AllocWithDetails(..) => "alloc_segment",
            SegmentCommand::Save(_) => "save_segment",
            SegmentCommand::Checkpoints(_) => "save_checkpoints",
            SegmentCommand::DropChannel { .. } => "drop_vchannel",
            SegmentCommand::SetState(_) => "set_segment_state",
            SegmentCommand::SweepPartition { .. } => "sweep_partition",
            SegmentCommand::SweepChannel { .. } => "sweep_vchannel",
        }
    }

    pub(crate) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> CommandResult {
        match self {
            SegmentCommand::Alloc(command) => command.apply(ctx, &AllocDetails::default()),
            SegmentCommand::AllocWithDetails(command, details) => command.apply(ctx, details),
            SegmentCommand::Save(command) => command.apply(ctx),
            SegmentCommand::Checkpoints(command) => command.apply(ctx),
            SegmentCommand::DropChannel { vchannel } => channel::drop_channel(ctx, vchannel),
            SegmentCommand::SetState(command) => command.apply(ctx),
            SegmentCommand::SweepPartition { collection_id, partition_id } => {
                sweep::resume_partition(ctx, *collection_id, *partition_id)
            }
            SegmentCommand::SweepChannel { vchannel } => sweep::sweep_channel(ctx, vchannel),
        }
        .map(Reply::Segment)
    }
}

/// Escapes the names, because they come from clients.
impl fmt::Display for SegmentCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SegmentCommand::Alloc(AllocSegment { segment_id, vchannel, .. })
            | SegmentCommand::AllocWithDetails(AllocSegment { segment_id, vchannel, .. }, _) => {
                write!(f, "alloc segment id={segment_id} vchannel={}", vchannel.escape_debug())
            }
            SegmentCommand::Save(save) => {
                let SaveSegment { segment_id, node, flushed, dropped, .. } = save.as_ref();
                write!(f, "save segment id={segment_id} node={node} flushed={flushed} dropped={dropped}")
            }
            SegmentCommand::Checkpoints(SaveCheckpoints { node, positions }) => {
                write!(f, "save checkpoints node={node}")?;
                positions.iter().try_for_each(|(vchannel, position)| {
                    write!(f, " {}={}", vchannel.escape_debug(), position.timestamp)
                })
            }
            SegmentCommand::DropChannel { vchannel } => write!(f, "drop vchannel {}", vchannel.escape_debug()),
            SegmentCommand::SetState(SetSegmentState { segments, state }) => {
                write!(f, "set segment state={state} ids={segments:?}")
            }
            SegmentCommand::SweepPartition { collection_id, partition_id } => {
                write!(f, "sweep partition collection={collection_id} id={partition_id}")
            }
            SegmentCommand::SweepChannel { vchannel } => write!(f, "sweep vchannel {}", vchannel.escape_debug()),
        }
    }
}

/// Returns the state as encoded in keys. Milvus' enum values are all below 8.
pub(crate) fn state_key(state: SegmentState) -> u8 {
    u8::try_from(i32::from(state)).unwrap_or(u8::MAX)
}
