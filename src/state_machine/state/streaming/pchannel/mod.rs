//! Physical channels (pchannels): which ones exist, which node may append to each, and under which term.
//!
//! ```text
//! UNINITIALIZED ── Assign ──> ASSIGNING ── AssignDone ──> ASSIGNED ── MarkUnavailable ──> UNAVAILABLE
//!                              ^   │ Assign to another      │ Assign                         │ Assign
//!                              └───┴────────────────────────┴────────────────────────────────┘
//! ```
//!
//! Every Assign creates a new term, which is committed before any node is notified. Nodes that may still hold the
//! channel under older terms are recorded until the new node has opened it.

mod add;
mod assign;
mod finish_assignments;
mod mark_unavailable;
mod pin;
mod publish;
mod read;
mod recovery;
mod restore;
mod set_channels;
mod set_policy;
mod set_prefix;
mod transition;
mod validate;

pub use add::{AddPChannels, FIRST_TERM};
pub(super) use assign::reopen;
pub use assign::{AssignPChannel, AssignPChannels};
pub use finish_assignments::FinishAssignments;
pub use mark_unavailable::MarkUnavailable;
pub use pin::PinPChannel;
pub(super) use publish::publish;
pub(crate) use publish::{GENERATION, bump_revision};
pub(crate) use read::{all, assigning, count, find, may_have_fetched_collections, streaming_meta, terms, version};
pub use recovery::{RecoveryCheckpoint, recovery_checkpoint, recovery_key};
pub use restore::skip_terms;
pub use set_channels::SetChannels;
pub use set_policy::BalancePolicyChange;
pub use set_prefix::SetChannelPrefix;

use super::wal_change::{AdvanceChannelWal, AdvanceWalChange, BeginWalCheck, FollowWalChange};
use crate::state::engine::registry::{commands, replies};

commands! {
    pub enum PChannelCommand in Command {
        0 => Add(AddPChannels),
        1 => Assign(AssignPChannels),
        2 => AssignDone(FinishAssignments),
        3 => MarkUnavailable(MarkUnavailable),
        4 => SetPolicy(BalancePolicyChange),
        5 => Pin(PinPChannel),
        6 => SetPrefix(SetChannelPrefix),
        7 => SetChannels(SetChannels),
        8 => CheckWal(BeginWalCheck),
        9 => AdvanceWalChange(AdvanceWalChange),
        10 => AdvanceChannelWal(AdvanceChannelWal),
        11 => FollowWalChange(FollowWalChange),
    }
}

replies! {
    pub enum PChannelReply in Reply::PChannel {
        0 => Added {
            /// The number of new pchannels.
            count: u32,
        },
        /// The reply to `Assign`: the new term for each assignment, or `None` if it was skipped.
        1 => Assigning {
            terms: Vec<Option<i64>>,
        },
        /// The reply to `AssignDone` and `MarkUnavailable`.
        2 => Marked {
            /// The number of pchannels that changed their state.
            count: u32,
        },
        3 => PolicySet {
            changed: bool,
        },
        4 => Pinned {
            changed: bool,
        },
        /// The reply to `SetPrefix` and `SetChannels`.
        5 => Founded {
            changed: bool,
        },
        6 => WalCheckBegun {
            /// The number of the check to wait for, or 0 if none is needed.
            number: u64,
        },
        7 => WalAdvanced {
            /// False if the step is outdated, or its conditions do not hold.
            changed: bool,
        },
    }
}
