//! Segments, their files, and the checkpoints of vchannels: the data of DataCoord.
//!
//! - `rows`: writes a segment with its counts and indexes; `files`, `encoded`: changes of file lists;
//! - `alloc`, `save`: reports of streaming nodes about segments; `channel`: their reports about vchannels;
//! - `format`: segments of a storage format that Roost does not serve; `info`: Milvus' message of a segment;
//! - `sweep`: segments of dropped partitions and truncated collections; `read`, `outline`: queries for services;
//! - `position`: which positions name a place in a log; `returned`: collections that are back after a drop.
//!
//! Every command here may be repeated, even days later, because streaming nodes repeat their reports when they read a
//! log again. So each command states facts and none increments a count.

mod alloc;
mod channel;
mod encoded;
mod files;
mod format;
mod info;
mod outline;
mod position;
mod read;
mod returned;
mod rows;
mod save;
mod sweep;
mod times;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use alloc::{AllocDetails, AllocSegment};
pub use channel::{SaveCheckpoints, collection_of, is_dropped};
pub(super) use channel::{begin_channel, delete_channel, drop_some};
pub use files::{FilesChange, GroupChange};
pub use format::{V3, first_manifest};
pub use info::{from_info, info};
pub use position::is_seekable;
pub(super) use position::is_start;
pub use read::SegmentView;
pub(super) use returned::{precedes, revive, shard_of};
pub use rows::insert;
pub(super) use rows::{changed, drop_one, remove, save_files, write};
pub use save::SaveSegment;
pub use sweep::SetState;
pub(super) use sweep::{partition_dropped, truncated};

use super::context::{CommandContext, Outcome};
use super::reply::Reply;
use crate::pb::common::SegmentState;
use crate::pb::msg::MsgPosition;

/// The first apply version with segments.
pub(super) const SINCE: u32 = 9;
/// Maximum number of segments that one entry drops. The leader continues with the others.
const DROPPED_AT_ONCE: usize = 1024;
/// Maximum number of segments in one command.
pub const SEGMENTS_MARKED_AT_ONCE: usize = DROPPED_AT_ONCE;

/// The log stores variants by index: only append variants, never reorder, change or remove them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SegmentCommand {
    Alloc(AllocSegment),
    Save(Box<SaveSegment>),
    Checkpoints(SaveCheckpoints),
    /// Drops the vchannel for good, with everything on it.
    DropChannel {
        vchannel: String,
    },
    SetState(SetState),
    /// Drops further segments of a dropped partition.
    SweepPartition {
        collection_id: i64,
        partition_id: i64,
    },
    /// Drops further segments of a truncated vchannel.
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

/// A position in a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The message id as this kind of log encodes it.
    #[serde(with = "serde_bytes")]
    pub message_id: Vec<u8>,
    pub group: String,
    /// A hybrid timestamp.
    pub timestamp: u64,
    /// A `common.WALName`.
    pub wal: i32,
}

impl Position {
    pub fn of(position: &MsgPosition) -> Self {
        Position {
            message_id: position.msg_id.clone(),
            group: position.msg_group.clone(),
            timestamp: position.timestamp,
            wal: position.wal_name,
        }
    }

    fn on(&self, vchannel: &str) -> MsgPosition {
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

    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        match self {
            SegmentCommand::Alloc(command) => command.apply(ctx, &AllocDetails::default()),
            SegmentCommand::AllocWithDetails(command, details) => command.apply(ctx, details),
            SegmentCommand::Save(command) => command.apply(ctx),
            SegmentCommand::Checkpoints(command) => command.apply(ctx),
            SegmentCommand::DropChannel { vchannel } => channel::drop_channel(ctx, vchannel),
            SegmentCommand::SetState(command) => command.apply(ctx),
            SegmentCommand::SweepPartition { collection_id, partition_id } => {
                sweep::partition(ctx, *collection_id, *partition_id)
            }
            SegmentCommand::SweepChannel { vchannel } => sweep::channel(ctx, vchannel),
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
            SegmentCommand::SetState(SetState { segments, state }) => {
                write!(f, "set segment state={state} ids={segments:?}")
            }
            SegmentCommand::SweepPartition { collection_id, partition_id } => {
                write!(f, "sweep partition collection={collection_id} id={partition_id}")
            }
            SegmentCommand::SweepChannel { vchannel } => write!(f, "sweep vchannel {}", vchannel.escape_debug()),
        }
    }
}

/// Returns the state as encoded in keys. Milvus' numbers are below 8.
pub(super) fn state_key(state: SegmentState) -> u8 {
    u8::try_from(i32::from(state)).unwrap_or(u8::MAX)
}
