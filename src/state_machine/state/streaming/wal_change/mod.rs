//! Changes the kind of Milvus' WAL, one pchannel after another. docs/internals/design/streaming.md has the reasons.
//!
//! ```text
//! IDLE ── Flush ──> FLUSHING ── Hold ──> DRAINING ── Close ──> CLOSING ── Switch ──> OPENING ── Finish ──> IDLE
//!  ^                   │                    │
//!  └───── Release ─────┴────────────────────┘
//! ```
//!
//! While DRAINING and CLOSING, a channel is *held*: clients may only read it. `Switch` moves all its positions to the
//! new WAL in one entry, so a node never sees a half of that.

mod advance;
mod advance_channel;
mod begin_check;
mod follow;
mod positions;
mod read;
#[cfg(test)]
mod tests;

pub use advance::{AdvanceWalChange, WalChangeStep};
pub use advance_channel::{AdvanceChannelWal, ChannelWalStep};
pub use begin_check::BeginWalCheck;
pub use follow::FollowWalChange;
pub use positions::{checkpoint_at_start, is_flushed, unflushed_vchannels};
pub(crate) use positions::{repair_recovery_checkpoint, wal_of_new_channel};
pub(crate) use read::has_left;
pub use read::{LOSS_ADVICE, channel_kind, is_past, kind_name, may_watch, parse_kind, running, setting_key};
