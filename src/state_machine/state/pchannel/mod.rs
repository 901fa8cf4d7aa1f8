//! The physical channels: which exist, which node may append to each, and under which term.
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
pub(super) use assign::{GENERATION, touch};
pub use command::{AssignOrder, PChannelCommand, PChannelReply, PolicyChange};
pub(super) use read::{all, assigning, count, find, may_be_learned, streaming, terms, version};
pub use recovery::{RecoveryCheckpoint, recovery_checkpoint};
pub use restore::skip_terms;
