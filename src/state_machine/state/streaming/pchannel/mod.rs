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

mod assign;
mod command;
mod policy;
mod read;
mod recovery;
mod restore;

pub use assign::FIRST_TERM;
pub(crate) use assign::{GENERATION, bump_revision};
pub use command::{AssignPChannel, BalancePolicyChange, PChannelCommand, PChannelReply};
pub(crate) use read::{all, assigning, count, find, may_have_fetched_collections, streaming_meta, terms, version};
pub use recovery::{RecoveryCheckpoint, recovery_checkpoint};
pub use restore::skip_terms;
